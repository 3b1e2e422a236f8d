//! Connects to a daemon, by its socket, by ssh or with a token, and creates the clients. Only this module knows how to
//! reach a daemon, and how to report that there is none.

mod connection;
mod consent;
pub(crate) mod context_file;
mod dial;
mod following;
mod host;
mod known_cluster;
mod remote;
pub(crate) mod retry;
mod retrying;
mod ssh;
mod tls;
mod together;

use muster_proto::v1::{
    self, routes_client::RoutesClient, stacks_client::StacksClient,
    volume_data_client::VolumeDataClient, volumes_client::VolumesClient,
};
use std::{convert::Infallible, io, time::Duration};

use muster_proto::v1::{
    containers_client::ContainersClient, control_client::ControlClient,
    doctor_client::DoctorClient, events_client::EventsClient, images_client::ImagesClient,
    local_client::LocalClient,
};
use tonic::{
    codegen::http::Uri,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

use crate::error::{Error, cause};
use dial::{DIAL_TIMEOUTS, DialError};

pub use consent::Consent;
pub use host::{Host, UserMachine, socket};
use muster_proto::{access_token::Bearer, metadata::MEMBERSHIP_ONLY_METADATA};
pub use retrying::RetryingChannel;
pub(crate) use together::{CALLS_MAX, together};
use tonic::body::Body;
use tower::{BoxError, ServiceExt, util::BoxCloneSyncService};

pub type HttpService<E = Infallible> =
    BoxCloneSyncService<http::Request<Body>, http::Response<Body>, E>;
/// Carries the calls of all clients of one [`Daemon`].
pub type Transport = HttpService<tonic::Status>;
/// Client for requests about a cluster.
pub type Control = ControlClient<RetryingChannel>;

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

/// Has room for the windows of all streams of `port-forward`, so clients that do not read hold up no others.
const CONNECTION_WINDOW_BYTES: u32 = 256 << 20;

#[derive(Clone, Debug)]
pub struct Daemon {
    channel: Transport,
    consent: Consent,
}

impl Daemon {
    /// Time after which a daemon that is silent on a new connection counts as starting or hanging.
    pub const SILENT_AFTER: Duration = DIAL_TIMEOUTS.silent_after;

    pub async fn connect(host: &Host) -> Result<Self, Error> {
        Ok(Self {
            consent: host.consent.clone(),
            ..Self::open(host).await?
        })
    }

    /// All connections to one remote host are the same, because ssh servers throttle clients that open many.
    async fn open(host: &Host) -> Result<Self, Error> {
        let Some(path) = host.socket().map(std::path::Path::to_owned) else {
            return host
                .connection
                .get_or_try_init(|| remote::connect(host))
                .await
                .cloned();
        };
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { dial::dial(&path, DIAL_TIMEOUTS).await }
        });
        Endpoint::from_static("http://muster")
            .timeout(RESPONSE_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .connect_with_connector(connector)
            .await
            .map(Self::of_channel)
            .map_err(|error| unreachable(host, cause(&error)))
    }

    fn of_channel(channel: Channel) -> Self {
        Self::of_transport(Transport::new(
            channel.map_err(|error| tonic::Status::from_error(BoxError::from(error))),
        ))
    }

    fn of_transport(channel: Transport) -> Self {
        Self {
            channel,
            consent: Consent::default(),
        }
    }

    /// Calls a service in this process.
    #[must_use]
    pub fn of_service(service: HttpService) -> Self {
        Self {
            channel: Transport::new(service.map_err(|never| match never {})),
            consent: Consent::default(),
        }
    }

    #[must_use]
    pub fn with_bearer(self, bearer: Bearer) -> Self {
        let mut value =
            http::HeaderValue::try_from(format!("Bearer {bearer}")).expect("a token is ASCII");
        value.set_sensitive(true);
        Self {
            channel: Transport::new(self.channel.map_request(
                move |mut request: http::Request<Body>| {
                    request
                        .headers_mut()
                        .insert(http::header::AUTHORIZATION, value.clone());
                    request
                },
            )),
            consent: self.consent,
        }
    }

    fn retrying(&self) -> RetryingChannel {
        RetryingChannel {
            transport: self.channel.clone(),
            consent: self.consent.clone(),
        }
    }

    #[must_use]
    pub fn transport(&self) -> Transport {
        self.channel.clone()
    }

    #[must_use]
    pub fn access(&self) -> v1::access_client::AccessClient<RetryingChannel> {
        v1::access_client::AccessClient::new(self.retrying())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn audit(&self) -> v1::audit_client::AuditClient<RetryingChannel> {
        v1::audit_client::AuditClient::new(self.retrying())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn overview(&self) -> v1::overview_client::OverviewClient<RetryingChannel> {
        v1::overview_client::OverviewClient::new(self.retrying())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for requests about the cluster.
    #[must_use]
    pub fn control(&self) -> Control {
        ControlClient::new(self.retrying()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for commands in containers. Its calls are not repeated.
    #[must_use]
    pub fn containers(&self) -> ContainersClient<Transport> {
        ContainersClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn routes(&self) -> RoutesClient<RetryingChannel> {
        RoutesClient::new(self.retrying()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub async fn routing_settings(&self) -> Result<v1::RoutingSettings, Error> {
        let request = v1::GetRoutingSettingsRequest {};
        let response = self.routes().get_routing_settings(request).await?;
        Ok(response.into_inner())
    }

    /// Returns a client for the volumes of the cluster.
    #[must_use]
    pub fn volumes(&self) -> VolumesClient<RetryingChannel> {
        VolumesClient::new(self.retrying()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn stacks(&self) -> StacksClient<RetryingChannel> {
        StacksClient::new(self.retrying()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the data of volumes. Its calls are not repeated.
    #[must_use]
    pub fn volume_data(&self) -> VolumeDataClient<Transport> {
        VolumeDataClient::new(self.channel.clone())
    }

    /// Returns a client for the events of the cluster.
    #[must_use]
    pub fn events(&self) -> EventsClient<RetryingChannel> {
        EventsClient::new(self.retrying()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the images of this host's engine.
    #[must_use]
    pub fn images(&self) -> ImagesClient<Transport> {
        ImagesClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns a client for the checks of this host.
    #[must_use]
    pub fn doctor(&self) -> DoctorClient<Transport> {
        DoctorClient::new(self.channel.clone())
    }

    #[must_use]
    pub fn jobs(&self) -> v1::jobs_client::JobsClient<RetryingChannel> {
        v1::jobs_client::JobsClient::new(self.retrying())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    #[must_use]
    pub fn cluster_images(
        &self,
    ) -> v1::cluster_images_client::ClusterImagesClient<RetryingChannel> {
        v1::cluster_images_client::ClusterImagesClient::new(self.retrying())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns this host's part in its cluster, or `None` if it is in none. `quorum` requests the field `leaderless`.
    pub(crate) async fn membership(&self, quorum: bool) -> Result<Option<v1::Member>, Error> {
        let mut request = tonic::Request::new(v1::InfoRequest {
            state_digest: false,
            quorum,
        });
        request
            .metadata_mut()
            .insert(MEMBERSHIP_ONLY_METADATA, MetadataValue::from_static("1"));
        Ok(self.local().info(request).await?.into_inner().membership)
    }

    /// Returns a client for requests about this host.
    #[must_use]
    pub fn local(&self) -> LocalClient<Transport> {
        LocalClient::new(self.channel.clone())
    }
}

/// Opens the socket of a daemon on this host, without speaking gRPC.
pub(crate) async fn open_socket(
    host: &Host,
    path: &std::path::Path,
) -> Result<tokio::net::UnixStream, Error> {
    tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| unreachable(host, Some(&error.into())))
}

fn unreachable(host: &Host, cause: Option<&DialError>) -> Error {
    let text = match cause {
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
        Some(DialError::Io(_)) | None => {
            let next_step = match host.user_machine {
                UserMachine::Local => {
                    "is it running? start it with `muster daemon`, or name another socket with --host"
                }
                UserMachine::ClientOnly => {
                    "this binary has no daemon; reach a cluster with \
                    `muster context add NAME ssh://HOST` and `muster context use NAME`"
                }
                UserMachine::Remote => "start it on that host, or name another manager",
            };
            format!("cannot reach the muster daemon at {host}: {next_step}")
        }
    };
    Error::Failed(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_user_who_has_a_daemon_is_advised_to_start_it() {
        let advice = |user_machine| {
            let mut host = Host::usual();
            host.user_machine = user_machine;
            unreachable(&host, None).to_string()
        };
        assert!(advice(UserMachine::Local).contains("`muster daemon`"));
        assert!(advice(UserMachine::ClientOnly).ends_with("`muster context use NAME`"));
        assert!(advice(UserMachine::Remote).contains("on that host"));
    }
}
