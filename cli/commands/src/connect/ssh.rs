//! Reaches a daemon through the system's ssh, which knows the user's configuration.

use std::{io, os::fd::OwnedFd, process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::UnixStream,
    process::{Child, Command},
    time::timeout,
};

use super::{
    Host,
    connection::{CONNECT_TIMEOUT, DialFailure, Duplex},
    host::RemoteHost,
};
use crate::format::text::one_line;

/// Maximum time until the remote daemon speaks. The user may have to type a password.
const SSH_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for the connection and the key exchange if there is no other address to try. A busy host needs seconds
/// for them.
const ONLY_ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the error output of ssh that is shown.
const STDERR_BYTES_MAX: u64 = 4 << 10;

/// Ctrl-C reaches the whole process group, and a command may still need its connection then. In a group of its own, ssh
/// could not prompt.
const SSH_SCRIPT: &str = r#"command -v ssh >/dev/null || exit 125; trap '' INT; exec ssh "$@""#;
/// The `secure_path` of some systems lacks `/usr/local/bin`.
const SUDO: [&str; 4] = ["sudo", "-n", "env", "PATH=/usr/local/bin:/usr/bin:/bin"];
const BATCH_MODE: &str = "-oBatchMode=yes";
/// The user has not named a learned address, and on this network it may be a stranger's. It gets no password and no
/// agent, and its key must be known already.
const LEARNED_ADDRESS_OPTIONS: [&str; 3] = [
    BATCH_MODE,
    "-oStrictHostKeyChecking=yes",
    "-oForwardAgent=no",
];

impl Host {
    /// Returns an ssh command for the first address that does not prompt. The caller adds the remote command. Returns
    /// `None` if that is no ssh address.
    pub(crate) async fn ssh_command(&self, options: &[&str]) -> Option<Command> {
        let remote = self.remotes.first().filter(|remote| remote.is_ssh)?;
        let mut batch_options = vec![BATCH_MODE];
        batch_options.extend_from_slice(options);
        Some(command(remote, &batch_options, ONLY_ADDRESS_TIMEOUT).await)
    }
}

/// Returns the timeouts that the user's configuration leaves open. `config` is the output of `ssh -G`.
fn default_options(config: &str, connect_timeout: Duration) -> Vec<String> {
    let is_set = |key: &str| {
        let mut settings = config.lines().filter_map(|line| line.split_once(' '));
        settings.any(|(name, value)| name == key && !matches!(value, "none" | "0"))
    };
    // Through a proxy, that timeout would include the login there.
    let connect = !["connecttimeout", "proxycommand", "proxyjump"]
        .into_iter()
        .any(is_set);
    let options = [
        connect.then(|| format!("-oConnectTimeout={}", connect_timeout.as_secs())),
        (!is_set("serveraliveinterval")).then(|| "-oServerAliveInterval=10".to_owned()),
    ];
    options.into_iter().flatten().collect()
}

fn login_options(remote: &RemoteHost, is_batch: bool) -> &'static [&'static str] {
    if remote.is_learned {
        &LEARNED_ADDRESS_OPTIONS
    } else if is_batch {
        &[BATCH_MODE]
    } else {
        &[]
    }
}

/// Returns the command up to and including the destination.
async fn command(remote: &RemoteHost, options: &[&str], connect_timeout: Duration) -> Command {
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
    let config = config.unwrap_or_default();
    let defaults = default_options(&String::from_utf8_lossy(&config), connect_timeout);
    let mut command = Command::new("/bin/sh");
    command.args(["-c", SSH_SCRIPT, "sh"]);
    command.args(["-T", "-oClearAllForwardings=yes", "-oRemoteCommand=none"]);
    command.args(defaults).args(options).args(destination);
    command
}

/// Stops ssh if another address has responded first. After SIGTERM, ssh restores the terminal of an open prompt.
struct PendingLogin(Option<Child>);

impl Drop for PendingLogin {
    fn drop(&mut self) {
        let id = self.0.as_ref().and_then(Child::id);
        if let Some(id) = id.and_then(|id| i32::try_from(id).ok()) {
            // It may have exited.
            kill(Pid::from_raw(id), Signal::SIGTERM).ok();
        }
    }
}

/// Runs `muster dial-stdio` on the host. ssh exits when the stream is dropped.
pub(super) async fn dial(
    remote: &RemoteHost,
    needs_leader: bool,
    is_batch: bool,
    is_only: bool,
) -> Result<Box<dyn Duplex>, DialFailure> {
    let connect_timeout = if is_only {
        ONLY_ADDRESS_TIMEOUT
    } else {
        CONNECT_TIMEOUT
    };
    let mut command = command(remote, login_options(remote, is_batch), connect_timeout).await;
    if remote.uses_sudo {
        command.args(SUDO);
    }
    command
        .args(["muster", "dial-stdio"])
        .args(needs_leader.then_some("--needs-leader"));
    command.args(remote.socket.iter().flat_map(|socket| ["--host", socket]));
    let (mut child, mut stream) = spawn(command).map_err(|error| {
        DialFailure::new(format!("cannot run ssh: {error}; install OpenSSH's client"))
    })?;
    let mut stderr = child.stderr.take().expect("it is piped");
    let mut may_lack_leader = false;
    let mut may_need_prompt = false;
    let mut login = PendingLogin(Some(child));
    // An HTTP/2 server speaks first, with a short frame.
    let first_bytes = timeout(SSH_TIMEOUT, stream.fill_buf()).await;
    let mut child = login.0.take().expect("it was set above");
    let reason = match first_bytes {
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
            may_lack_leader = needs_leader && code == Some(1);
            let said = String::from_utf8_lossy(&said);
            may_need_prompt = is_batch
                && !remote.is_learned
                && (said.contains("Permission denied (")
                    || said.contains("Host key verification failed"));
            explain(remote, code, &said)
        }
    };
    drop(child.kill().await);
    Err(DialFailure {
        reason,
        may_lack_leader,
        may_need_prompt,
    })
}

/// Consumes the command, which holds the other end of the stream open.
fn spawn(mut command: Command) -> io::Result<(Child, BufReader<UnixStream>)> {
    let (own, theirs) = std::os::unix::net::UnixStream::pair()?;
    command
        .stdin(OwnedFd::from(theirs.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::piped());
    own.set_nonblocking(true)?;
    Ok((command.spawn()?, BufReader::new(UnixStream::from_std(own)?)))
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
                .replacen("ssh+sudo://", "ssh://", 1)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learned_address_needs_a_known_key_and_never_prompts() {
        let typed = RemoteHost::parse("ssh://ops@host1").unwrap();
        assert!(login_options(&typed, false).is_empty());
        let learned = typed.with_learned_name("10.0.0.2").unwrap();
        let options = login_options(&learned, false);
        assert!(options.contains(&"-oStrictHostKeyChecking=yes"));
        assert!(options.contains(&BATCH_MODE));
    }

    #[test]
    fn the_suggested_ssh_command_has_an_address_that_ssh_accepts() {
        let remote = RemoteHost::parse("ssh+sudo://ops@host1:2222/run/m.sock").unwrap();
        let reason = explain(&remote, Some(255), "Host key verification failed.");
        assert!(reason.contains("`ssh ssh://ops@host1:2222`"), "{reason}");
    }
}
