//! Resolves `--host` and creates clients for the daemon's local socket. Only this file knows how to
//! reach a daemon, and how to report that there is none.

mod dial;
mod retrying;

use muster_proto::v1::{
    self, routes_client::RoutesClient, stacks_client::StacksClient,
    volume_data_client::VolumeDataClient, volumes_client::VolumesClient,
};
use std::{error::Error as StdError, fmt, io, path::PathBuf, str::FromStr, time::Duration};

use muster_proto::v1::{
    containers_client::ContainersClient, control_client::ControlClient,
    doctor_client::DoctorClient, events_client::EventsClient, images_client::ImagesClient,
    local_client::LocalClient,
};
use muster_types::parse;
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint},
};

use crate::{environment::CommandEnvironment, error::Error};
use dial::{DIAL_TIMEOUTS, DialError};

pub use retrying::RetryingChannel;

/// Client for requests about a cluster.
pub type Control = ControlClient<RetryingChannel>;

const USUAL_SOCKET: &str = "/run/muster/muster.sock";
const VARIABLE: &str = "MUSTER_HOST";

/// Maximum time until a response begins. Creating a service waits for a registry to resolve the
/// image, which may take a while.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval of pings during a request. A healthy daemon replies to them at any time, so they detect a
/// daemon that hangs without limiting long requests.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for the reply to a ping. A daemon on an overloaded host needs far less.
const PING_MAX: Duration = Duration::from_secs(15);
/// Maximum size of a response. Lists of tens of thousands of tasks exceed tonic's default of 4 MiB.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Address of the daemon's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host(PathBuf);

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Docker's `--host` of `service create` adds such a name to /etc/hosts.
        let is_hosts_line = parse::host_entry(text).is_ok();
        let is_port = text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok());
        match (is_hosts_line, is_port) {
            (true, _) => Err(
                "--host is the daemon's socket here; add names to /etc/hosts with `muster service create --add-host` or \
                 `muster service update --host-add`"
                    .to_owned(),
            ),
            (false, true) => Err(
                "a daemon takes commands on its local socket only; write unix:///path or the path"
                    .to_owned(),
            ),
            (false, false) => socket(text).map(Self),
        }
    }
}

/// Returns the path of a local socket. The prefix `unix://` is optional.
pub fn socket(text: &str) -> Result<PathBuf, String> {
    let path = match text.split_once("://") {
        Some(("unix", path)) => path,
        Some((scheme, _)) => {
            return Err(format!(
                "{scheme}:// is not supported, only a local socket; write unix:///path or the path"
            ));
        }
        None => text.strip_prefix("unix:").unwrap_or(text),
    };
    if path.is_empty() {
        return Err("it contains no path; write unix:///path or the path".to_owned());
    }
    Ok(PathBuf::from(path))
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "unix://{}", self.0.display())
    }
}

impl Host {
    /// Uses the flag, else the environment variable, else the default socket.
    pub fn choose(
        given: Option<Self>,
        environment: &dyn CommandEnvironment,
    ) -> Result<Self, Error> {
        let named = environment
            .variable(VARIABLE)
            .filter(|named| !named.is_empty());
        match (given, named) {
            (Some(given), _) => Ok(given),
            (None, Some(named)) => named
                .parse()
                .map_err(|why| Error::Usage(format!("{VARIABLE} is {named:?}: {why}"))),
            (None, None) => Ok(Self::usual()),
        }
    }

    #[must_use]
    pub fn usual() -> Self {
        Self(PathBuf::from(USUAL_SOCKET))
    }
}

#[derive(Clone, Debug)]
pub struct Daemon {
    channel: Channel,
}

impl Daemon {
    /// Time after which a daemon that is silent on a new connection counts as starting or hanging.
    pub const SILENT_AFTER: Duration = DIAL_TIMEOUTS.silent_after;

    pub async fn connect(host: &Host) -> Result<Self, Error> {
        let path = host.0.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { dial::dial(&path, DIAL_TIMEOUTS).await }
        });
        let endpoint = Endpoint::from_static("http://muster")
            .timeout(RESPONSE_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_MAX);
        let channel = endpoint
            .connect_with_connector(connector)
            .await
            .map_err(|error| unreachable(host, &error))?;
        Ok(Self { channel })
    }

    /// Returns a client for requests about the cluster.
    #[must_use]
    pub fn control(&self) -> Control {
        ControlClient::new(RetryingChannel(self.channel.clone()))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for commands in containers. Its calls are not repeated.
    #[must_use]
    pub fn containers(&self) -> ContainersClient<Channel> {
        ContainersClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn routes(&self) -> RoutesClient<RetryingChannel> {
        RoutesClient::new(RetryingChannel(self.channel.clone()))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns `None` if the daemon or the leader does not know routes.
    pub async fn routing_settings(&self) -> Result<Option<v1::RoutingSettings>, Error> {
        match self
            .routes()
            .get_routing_settings(v1::GetRoutingSettingsRequest {})
            .await
        {
            // A manager denies every call that its table lacks.
            Err(status)
                if matches!(
                    status.code(),
                    tonic::Code::Unimplemented | tonic::Code::PermissionDenied
                ) =>
            {
                Ok(None)
            }
            response => Ok(Some(response?.into_inner())),
        }
    }

    /// Returns a client for the volumes of the cluster.
    #[must_use]
    pub fn volumes(&self) -> VolumesClient<RetryingChannel> {
        VolumesClient::new(RetryingChannel(self.channel.clone()))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn stacks(&self) -> StacksClient<RetryingChannel> {
        StacksClient::new(RetryingChannel(self.channel.clone()))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the data of volumes. Its calls are not repeated.
    #[must_use]
    pub fn volume_data(&self) -> VolumeDataClient<Channel> {
        VolumeDataClient::new(self.channel.clone())
    }

    /// Returns a client for the events of the cluster.
    #[must_use]
    pub fn events(&self) -> EventsClient<RetryingChannel> {
        EventsClient::new(RetryingChannel(self.channel.clone()))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the images of this host's engine.
    #[must_use]
    pub fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the checks of this host.
    #[must_use]
    pub fn doctor(&self) -> DoctorClient<Channel> {
        DoctorClient::new(self.channel.clone())
    }

    /// Returns a client for requests about this host.
    #[must_use]
    pub fn local(&self) -> LocalClient<Channel> {
        LocalClient::new(self.channel.clone())
    }
}

fn unreachable(host: &Host, error: &tonic::transport::Error) -> Error {
    let text = match cause(error) {
        Some(DialError::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => format!(
            "permission denied on the muster daemon's socket at {host}; run this as root or as a user of the socket's \
             group"
        ),
        Some(DialError::Stopped(pid)) => format!(
            "the muster daemon at {host} does not respond: its process {pid} is stopped; resume it with `kill -CONT \
             {pid}`"
        ),
        Some(DialError::Silent) => format!(
            "the muster daemon at {host} accepts connections but does not respond; check its log, and restart it if \
             it hangs"
        ),
        Some(DialError::Io(_)) | None => format!(
            "cannot reach the muster daemon at {host}: is it running? start it with `muster daemon`, or name another \
             socket with --host"
        ),
    };
    Error::Failed(text)
}

fn cause(error: &tonic::transport::Error) -> Option<&DialError> {
    let mut source = StdError::source(error);
    while let Some(error) = source {
        if let Some(dialed) = error.downcast_ref::<DialError>() {
            return Some(dialed);
        }
        source = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeEnvironment;

    #[test]
    fn a_host_is_a_socket_in_any_of_its_spellings() {
        for text in ["unix:///run/m.sock", "unix:/run/m.sock", "/run/m.sock"] {
            assert_eq!(
                text.parse::<Host>().unwrap().to_string(),
                "unix:///run/m.sock"
            );
        }
        assert_eq!(
            "./m.sock".parse::<Host>().unwrap().to_string(),
            "unix://./m.sock"
        );
        assert!(
            "tcp://1.2.3.4:7377"
                .parse::<Host>()
                .unwrap_err()
                .contains("tcp:// is not supported")
        );
        assert!("unix://".parse::<Host>().is_err());
    }

    #[test]
    fn hosts_lines_and_remote_addresses_are_rejected() {
        for hosts_line in ["a:1.2.3.4", "a:fd00::1", "a:host-gateway"] {
            assert!(
                hosts_line
                    .parse::<Host>()
                    .unwrap_err()
                    .contains("/etc/hosts"),
                "{hosts_line}"
            );
        }
        for elsewhere in ["10.0.0.1:7377", "host1:7377", "[fd00::1]:7377"] {
            assert!(
                elsewhere
                    .parse::<Host>()
                    .unwrap_err()
                    .contains("local socket only"),
                "{elsewhere}"
            );
        }
        assert!("./a:1".parse::<Host>().is_ok());
    }

    #[test]
    fn the_flag_comes_before_the_environment() {
        let chosen = |given: Option<&str>, variable: &str| {
            let environment = FakeEnvironment::default().variable(VARIABLE, variable);
            Host::choose(given.map(|given| given.parse().unwrap()), &environment)
                .map(|host| host.to_string())
        };
        assert_eq!(chosen(Some("/a"), "/b").unwrap(), "unix:///a");
        assert_eq!(chosen(None, "unix:///b").unwrap(), "unix:///b");
        assert_eq!(chosen(None, "").unwrap(), "unix:///run/muster/muster.sock");
        let rejected = chosen(None, "tcp://a:1").unwrap_err().to_string();
        assert!(
            rejected.starts_with("MUSTER_HOST is \"tcp://a:1\": tcp:// is not supported"),
            "{rejected}"
        );
    }
}
