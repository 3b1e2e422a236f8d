//! Tries the managers of a remote host in turn, at the start and whenever the connection is lost.

use std::{io, os::fd::OwnedFd, process::Stdio, time::Duration};

use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader},
    net::UnixStream,
    process::Command,
    time::timeout,
};
use tonic::transport::Endpoint;

use super::{Daemon, Host, host::RemoteHost, tls};
use crate::{
    error::{Error, NoManager, cause},
    format::text::one_line,
};

/// Maximum time for a connection and its handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time until the remote daemon speaks. The user may have to type a password.
const SSH_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of the error output of ssh that is shown.
const STDERR_BYTES_MAX: u64 = 4 << 10;

/// Delay before a further connection. Servers ban clients that fail in quick succession.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Ctrl-C reaches the whole process group, and a command may still need its connection then. In a group of its own, ssh
/// could not prompt.
const SSH_SCRIPT: &str = r#"command -v ssh >/dev/null || exit 125; trap '' INT; exec ssh "$@""#;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub(super) async fn connect(host: &Host, mut endpoint: Endpoint) -> Result<Daemon, Error> {
    let token = host.token;
    let is_batch = host.is_batch;
    if host.uses_token() && token.is_none() {
        return Err(Error::Usage(format!(
            "{host} needs a token; set MUSTER_TOKEN to one from `muster token create`"
        )));
    }
    // A router chooses its route by the authority. The access port ignores it.
    let routed = host
        .remotes
        .iter()
        .find(|remote| tls::may_be_routed(remote));
    if let Some(origin) = routed.and_then(|remote| remote.url.parse().ok()) {
        endpoint = endpoint.origin(origin);
    }
    let remotes = host.remotes.clone();
    let mut has_dialed = false;
    let connector = tower::service_fn(move |_| {
        let remotes = remotes.clone();
        let is_repeated = std::mem::replace(&mut has_dialed, true);
        async move {
            if is_repeated {
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
            let mut reasons = Vec::new();
            for remote in &remotes {
                let needs_leader = reasons.len() + 1 < remotes.len();
                let dialed = match token.filter(|_| !remote.is_ssh) {
                    Some(token) => tls::dial(remote, token.certificate, needs_leader).await,
                    None => ssh(remote, needs_leader, is_batch || is_repeated).await,
                };
                match dialed {
                    Ok(stream) => return Ok(TokioIo::new(stream)),
                    Err(why) => reasons.push(format!("{}: {why}", remote.url)),
                }
            }
            Err(NoManager(reasons))
        }
    });
    let channel = endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|error| {
            Error::Failed(match (cause::<NoManager>(&error), &host.context) {
                (None, _) => format!("{host} has closed the connection; try again"),
                (Some(why), Some(name)) if host.remotes.len() == 1 => format!(
                    "{why}\ncontext {name} has no other host; if the cluster has more managers, add them with \
                     `muster context update {name} {host} ADDRESS`"
                ),
                (Some(why), _) => why.to_string(),
            })
        })?;
    Ok(token
        .iter()
        .fold(Daemon::of_channel(channel), |daemon, token| {
            daemon.with_bearer(token.bearer)
        }))
}

/// Returns the timeouts that the user's configuration leaves open. `config` is the output of `ssh -G`.
fn default_options(config: &str) -> Vec<String> {
    let is_set = |key: &str| {
        let mut settings = config.lines().filter_map(|line| line.split_once(' '));
        settings.any(|(name, value)| name == key && !matches!(value, "none" | "0"))
    };
    // Through a proxy, that timeout would include the login there.
    let connect = !["connecttimeout", "proxycommand", "proxyjump"]
        .into_iter()
        .any(is_set);
    let options = [
        connect.then(|| format!("-oConnectTimeout={}", CONNECT_TIMEOUT.as_secs())),
        (!is_set("serveraliveinterval")).then(|| "-oServerAliveInterval=10".to_owned()),
    ];
    options.into_iter().flatten().collect()
}

/// Runs the system's ssh, which knows the user's configuration. It exits when the stream is dropped.
async fn ssh(
    remote: &RemoteHost,
    needs_leader: bool,
    is_batch: bool,
) -> Result<Box<dyn Duplex>, String> {
    let mut destination: Vec<_> = remote
        .user
        .iter()
        .flat_map(|user| ["-l".to_owned(), user.clone()])
        .collect();
    destination.extend(remote.port.map(|port| format!("-p{port}")));
    destination.extend(["--".to_owned(), remote.name.clone()]);
    // Debian's ssh has another default for ServerAliveInterval in batch mode.
    let config = Command::new("ssh")
        .args(["-G", "-oBatchMode=no"])
        .args(&destination)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let config = timeout(SSH_TIMEOUT, config)
        .await
        .ok()
        .and_then(Result::ok)
        .map(|output| output.stdout);
    let defaults = default_options(&String::from_utf8_lossy(&config.unwrap_or_default()));
    let start = || -> io::Result<_> {
        let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SSH_SCRIPT, "sh"]);
        command.args(["-T", "-oClearAllForwardings=yes", "-oRemoteCommand=none"]);
        command
            .args(defaults)
            .args(is_batch.then_some("-oBatchMode=yes"));
        command
            .args(destination)
            .args(["muster", "dial-stdio"])
            .args(needs_leader.then_some("--needs-leader"));
        command.args(remote.socket.iter().flat_map(|socket| ["--host", socket]));
        command
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::piped());
        own.set_nonblocking(true)?;
        Ok((command.spawn()?, BufReader::new(UnixStream::from_std(own)?)))
    };
    let (mut child, mut stream) =
        start().map_err(|error| format!("cannot run ssh: {error}; install OpenSSH's client"))?;
    let mut stderr = child.stderr.take().expect("it is piped");
    // An HTTP/2 server speaks first, with a short frame.
    let why = match timeout(SSH_TIMEOUT, stream.fill_buf()).await {
        Ok(Ok([0, ..])) => {
            tokio::spawn(async move { tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await });
            return Ok(Box::new(stream));
        }
        Ok(Ok([_, ..])) => "the remote shell prints something at its start; keep its startup \
                            files silent for commands"
            .to_owned(),
        Err(_) => {
            "the daemon does not respond; check it with `muster info` on that host".to_owned()
        }
        Ok(Ok([]) | Err(_)) => {
            let mut said = Vec::new();
            drop(
                timeout(
                    CONNECT_TIMEOUT,
                    (&mut stderr).take(STDERR_BYTES_MAX).read_to_end(&mut said),
                )
                .await,
            );
            let code = timeout(CONNECT_TIMEOUT, child.wait())
                .await
                .ok()
                .and_then(|status| status.ok()?.code());
            explain(remote, code, &String::from_utf8_lossy(&said))
        }
    };
    drop(child.kill().await);
    Err(why)
}

fn explain(remote: &RemoteHost, code: Option<i32>, stderr: &str) -> String {
    // Banners come first, and the reason is at the end.
    let last = one_line(
        stderr
            .trim()
            .lines()
            .last()
            .unwrap_or("ssh has exited")
            .trim_end_matches('.'),
    );
    match code {
        Some(1) if last.starts_with("muster: ") => last.trim_start_matches("muster: ").to_owned(),
        Some(2) => "its muster is too old for remote access; upgrade it".to_owned(),
        Some(125) => "there is no ssh on this machine; install OpenSSH's client".to_owned(),
        Some(127) => "it has no muster in its PATH; install muster there".to_owned(),
        _ => format!(
            "{last}; run `ssh {}` to check the host, its key and your login",
            remote
                .url
                .trim_end_matches(remote.socket.as_deref().unwrap_or("/"))
        ),
    }
}
