//! Chooses the daemon of a command from the flags, the environment and the contexts.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use muster_proto::access_token::PrintedToken;
use muster_types::parse;

use super::{Daemon, following::FollowedContext};
use crate::{
    connect::context_file::{ContextFile, DEFAULT},
    environment::CommandEnvironment,
    error::Error,
};

const USUAL_SOCKET: &str = "/run/muster/muster.sock";
const VARIABLE: &str = "MUSTER_HOST";
const FORMS: &str = "write ssh://[USER@]HOST[:PORT], https://HOST:PORT or the path of a socket";

/// The machine at which the user is, which decides what to do about a daemon that does not run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserMachine {
    /// This machine, whose binary has the daemon.
    #[default]
    Local,
    /// This machine, whose binary is the command line only.
    ClientOnly,
    /// Another machine, from which ssh has started this process.
    Remote,
}

/// A local socket, or managers of which the first that responds is used.
#[derive(Clone, Debug, Default)]
pub struct Host {
    socket: Option<PathBuf>,
    pub(super) remotes: Vec<RemoteHost>,
    pub token: Option<PrintedToken>,
    pub context: Option<String>,
    /// Set if the command is for the cluster of a context, and not for one host.
    pub(super) followed: Option<Box<FollowedContext>>,
    /// The value of `MUSTER_CONTEXT`, if `MUSTER_HOST` has chosen the host.
    pub(crate) given_name: Option<String>,
    /// Keeps ssh from prompting.
    pub(crate) is_batch: bool,
    pub consent: super::Consent,
    pub user_machine: UserMachine,
    pub(super) connection: Arc<tokio::sync::OnceCell<Daemon>>,
}

#[derive(Clone, Debug)]
pub(super) struct RemoteHost {
    pub(super) url: String,
    pub(super) is_ssh: bool,
    pub(super) uses_sudo: bool,
    /// The cluster has reported this address, and the user has not named it.
    pub(super) is_learned: bool,
    pub(super) user: Option<String>,
    /// An IPv6 address has no brackets.
    pub(super) name: String,
    pub(super) port: Option<u16>,
    /// The daemon's socket on an ssh host.
    pub(super) socket: Option<String>,
}

impl RemoteHost {
    /// Accepts nothing that ssh or the remote shell would interpret.
    pub(super) fn parse(url: &str) -> Option<Self> {
        let url = url.trim().trim_end_matches('/');
        let (scheme, rest) = url.split_once("://")?;
        let (authority, socket) = rest
            .find('/')
            .map_or((rest, None), |at| (&rest[..at], Some(&rest[at..])));
        let (user, address) = authority
            .rsplit_once('@')
            .map_or((None, authority), |(user, address)| (Some(user), address));
        let (name, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((name, port)) => (name, Some(port.parse().ok()?)),
            None => (address, None),
        };
        let ipv6 = name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'))
            .filter(|name| name.parse::<Ipv6Addr>().is_ok());
        let is_plain = |word: &str| {
            !word.is_empty()
                && !word.starts_with('-')
                && word
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"._-/@".contains(&byte))
        };
        let uses_sudo = scheme == "ssh+sudo";
        let is_ssh = scheme == "ssh" || uses_sudo;
        let is_valid = (is_ssh || scheme == "https" && user.or(socket).is_none())
            && (ipv6.is_some() || is_plain(name))
            && user.into_iter().chain(socket).all(is_plain);
        is_valid.then(|| Self {
            url: url.to_owned(),
            is_ssh,
            uses_sudo,
            is_learned: false,
            user: user.map(str::to_owned),
            name: ipv6.unwrap_or(name).to_owned(),
            port,
            socket: socket.map(str::to_owned),
        })
    }

    /// Returns the address of another host with the same scheme, user, port and socket. Returns `None` unless `name` is
    /// a plain host name or an IP address.
    pub(super) fn with_learned_name(&self, name: &str) -> Option<Self> {
        let (scheme, _) = self.url.split_once("://")?;
        let user = self.user.as_ref().map(|user| format!("{user}@"));
        let host = if name.parse::<Ipv6Addr>().is_ok() {
            format!("[{name}]")
        } else {
            name.to_owned()
        };
        let port = self.port.map(|port| format!(":{port}"));
        let url = format!(
            "{scheme}://{}{host}{}{}",
            user.unwrap_or_default(),
            port.unwrap_or_default(),
            self.socket.as_deref().unwrap_or_default()
        );
        let remote = Self::parse(&url).filter(|remote| remote.name == name)?;
        Some(Self {
            is_learned: true,
            ..remote
        })
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_port = text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok());
        match text.split_once("://") {
            Some(("ssh" | "ssh+sudo" | "https", _)) => {
                let remotes = text
                    .split(',')
                    .map(RemoteHost::parse)
                    .collect::<Option<_>>();
                Ok(Self {
                    remotes: remotes
                        .ok_or_else(|| format!("it is not a valid address; {FORMS}"))?,
                    ..Self::default()
                })
            }
            Some((scheme, _)) if scheme != "unix" => {
                Err(format!("{scheme}:// is not supported; {FORMS}"))
            }
            // Docker's `--host` of `service create` adds such a name to /etc/hosts.
            _ if parse::host_entry(text).is_ok() => Err("--host is the daemon's socket here; add names to \
                 /etc/hosts with `muster service create --add-host NAME:ADDRESS IMAGE`, \
                 `muster service update --host-add NAME:ADDRESS SERVICE`, or extra_hosts in the Compose file"
                .to_owned()),
            _ if is_port => Err(format!("the address has no scheme; {FORMS}")),
            _ => Ok(Self::at(socket(text)?)),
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
        match &self.socket {
            Some(path) => write!(out, "unix://{}", path.display()),
            None => out.write_str(
                &self
                    .remotes
                    .iter()
                    .map(|remote| remote.url.as_str())
                    .collect::<Vec<_>>()
                    .join(","),
            ),
        }
    }
}

impl Host {
    /// The order is `--host`, `--context`, `MUSTER_HOST`, `MUSTER_CONTEXT`, the context in use, and the usual socket.
    pub fn choose(
        given: Option<Self>,
        context: Option<&str>,
        environment: &dyn CommandEnvironment,
    ) -> Result<Self, Error> {
        let variable = |name| environment.variable(name).filter(|value| !value.is_empty());
        let mut host = match (given, context, variable(VARIABLE)) {
            (Some(given), ..) => given,
            (None, None, Some(named)) => Self {
                given_name: variable("MUSTER_CONTEXT"),
                ..named
                    .parse()
                    .map_err(|why| Error::Usage(format!("{VARIABLE} is {named:?}: {why}")))?
            },
            (None, Some(DEFAULT), _) => Self::usual(),
            (None, context, _) => ContextFile::read(environment)?
                .host(context.or(variable("MUSTER_CONTEXT").as_deref()))?,
        };
        if let Some(token) =
            variable("MUSTER_TOKEN").filter(|_| host.uses_token() && host.token.is_none())
        {
            host.token = Some(
                token
                    .parse()
                    .map_err(|why| Error::Usage(format!("MUSTER_TOKEN: {why}")))?,
            );
        }
        Ok(host)
    }

    #[must_use]
    pub fn usual() -> Self {
        Self::at(USUAL_SOCKET.into())
    }

    pub(crate) fn at(socket: PathBuf) -> Self {
        Self {
            socket: Some(socket),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn socket(&self) -> Option<&Path> {
        self.socket.as_deref()
    }

    pub(crate) fn uses_token(&self) -> bool {
        self.remotes.iter().any(|remote| !remote.is_ssh)
    }

    /// Returns the ssh address that the user has given for a node, or else its advertised address with the login of the
    /// first ssh address. The caller must verify which node responds there.
    pub(crate) fn ssh_address(&self, node_id: &str, advertised: Option<IpAddr>) -> Option<String> {
        let given = self
            .followed
            .as_ref()
            .and_then(|followed| followed.given_address(node_id))
            .filter(|remote| remote.is_ssh);
        if let Some(remote) = given {
            return Some(remote.url);
        }
        let template = self.remotes.iter().find(|remote| remote.is_ssh)?;
        Some(template.with_learned_name(&advertised?.to_string())?.url)
    }

    /// Returns all ssh addresses at which a manager may be. The caller must verify which node responds there.
    pub(crate) fn ssh_addresses(&self) -> Vec<String> {
        let candidates = match &self.followed {
            Some(followed) => followed.candidates(&self.remotes),
            None => self.remotes.clone(),
        };
        let over_ssh = candidates.into_iter().filter(|remote| remote.is_ssh);
        over_ssh.map(|remote| remote.url).collect()
    }

    /// Returns the id of the cluster that the context has reached before.
    pub(crate) fn cluster_id(&self) -> Option<&str> {
        self.followed.as_ref()?.cluster_id()
    }

    /// Rejects a context that the user may have forgotten, for a command that changes a host's membership.
    pub(crate) fn explicit(self, is_context_typed: bool) -> Result<Self, Error> {
        match self.context.as_ref().filter(|_| !is_context_typed) {
            Some(name) => Err(Error::Usage(format!(
                "this command changes a single host, and context {name} is in use; add \
                 `--context default` for this host, or `--context {name}`"
            ))),
            None => Ok(self),
        }
    }

    /// Rejects several managers, for a command that concerns one host. Such a command never moves to another host.
    pub(crate) fn single(mut self) -> Result<Self, Error> {
        if self.remotes.len() > 1 {
            return Err(Error::Usage(format!(
                "this command concerns a single host, and {self} are several; name one with \
                 `-H ssh://HOST`"
            )));
        }
        self.followed = None;
        Ok(self)
    }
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
                elsewhere.parse::<Host>().unwrap_err().contains("ssh://"),
                "{elsewhere}"
            );
        }
        assert!("./a:1".parse::<Host>().is_ok());
    }

    #[test]
    fn the_flag_comes_before_the_environment() {
        let chosen = |given: Option<&str>, variable: &str| {
            let environment = FakeEnvironment::default().variable(VARIABLE, variable);
            Host::choose(
                given.map(|given| given.parse().unwrap()),
                None,
                &environment,
            )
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

    #[test]
    fn remote_hosts_are_read_and_nothing_in_them_reaches_ssh_as_an_option_or_a_command() {
        for text in [
            "ssh://h",
            "ssh+sudo://ops@h",
            "ssh://ops@h.example:2222/run/m.sock",
            "https://[fd00::1]:7443",
            "https://a:7443,ssh://b",
        ] {
            assert_eq!(text.parse::<Host>().unwrap().to_string(), text);
        }
        for text in [
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://-u@h",
            "ssh://u@-h",
            "ssh://h/a;b",
            "ssh://h/$(x)",
            "ssh://u:secret@h",
            "ssh://h:x",
            "ssh://h:99999",
            "https://u@h",
            "https://h/path",
            "ssh://a,/b",
            "http://h",
        ] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_learned_name_changes_only_the_host() {
        let template = RemoteHost::parse("ssh+sudo://ops@a:2222/run/m.sock").unwrap();
        let url = |name| template.with_learned_name(name).map(|remote| remote.url);
        assert_eq!(url("b").unwrap(), "ssh+sudo://ops@b:2222/run/m.sock");
        assert_eq!(
            url("fd00::2").unwrap(),
            "ssh+sudo://ops@[fd00::2]:2222/run/m.sock"
        );
        for name in ["", "-oProxyCommand=x", "root@b", "b/tmp", "b;c", "b c"] {
            assert_eq!(url(name), None, "{name}");
        }
    }

    #[test]
    fn a_node_has_its_given_ssh_address_and_a_command_for_one_host_does_not_follow() {
        let file = r#"{"contexts": {"a": {"hosts": ["ssh://ops@a"],
            "cluster": {"id": "c", "given_addresses": {"n2": "ssh://root@b"}}}}}"#;
        let environment = FakeEnvironment::default()
            .variable("HOME", "/h")
            .file("/h/.config/muster/contexts.json", file);
        let host = Host::choose(None, Some("a"), &environment).unwrap();
        let advertised = Some(IpAddr::from([10, 0, 0, 3]));
        assert_eq!(host.ssh_address("n2", advertised).unwrap(), "ssh://root@b");
        assert_eq!(
            host.ssh_address("n3", advertised).unwrap(),
            "ssh://ops@10.0.0.3"
        );
        assert!(host.single().unwrap().followed.is_none());
    }

    #[test]
    fn flags_come_before_variables_and_hosts_before_contexts() {
        let file = r#"{"current": "c", "contexts": {"a": {"hosts": ["ssh://a"]}, "b": {"hosts": ["ssh://b"]}, "c": {"hosts": ["ssh://c"]}}}"#;
        let chosen = |host: Option<&str>, context, variables: [&str; 2]| {
            let environment = FakeEnvironment::default()
                .variable("HOME", "/h")
                .file("/h/.config/muster/contexts.json", file);
            let environment = environment
                .variable(VARIABLE, variables[0])
                .variable("MUSTER_CONTEXT", variables[1]);
            Host::choose(
                host.map(|host| host.parse().unwrap()),
                context,
                &environment,
            )
            .map_or_else(|error| error.to_string(), |host| host.to_string())
        };
        assert_eq!(chosen(Some("/f"), Some("a"), ["/v", "b"]), "unix:///f");
        assert_eq!(chosen(None, Some("a"), ["/v", "b"]), "ssh://a");
        assert_eq!(chosen(None, None, ["/v", "b"]), "unix:///v");
        assert_eq!(chosen(None, None, ["", "b"]), "ssh://b");
        assert_eq!(chosen(None, None, ["", ""]), "ssh://c");
        assert_eq!(
            chosen(None, Some("default"), ["", ""]),
            Host::usual().to_string()
        );
        assert!(chosen(None, Some("x"), ["", ""]).contains("muster context ls"));
    }
}
