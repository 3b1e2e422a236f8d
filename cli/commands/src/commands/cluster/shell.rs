//! Runs scripts as root on another host through the system's ssh, for `cluster setup` and `cluster upgrade`.
//!
//! Nothing here prompts. A login that needs a password fails, and so does a `sudo` that needs one.

use std::{
    fmt, io,
    process::{Output, Stdio},
    str::FromStr,
    time::Duration,
};

use muster_types::{parse, show};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::facts::{self, HostFacts};
use crate::{
    connect::{Daemon, Host},
    error::Error,
    format::text::one_line,
};

/// Maximum time for a script that only inspects a host. On a slow host, each program in it takes seconds.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs its arguments as root. Its first line of output marks the end of what the login's startup files print.
const AS_ROOT: &str = r#"if [ "$(id -u)" = 0 ]; then echo; echo muster-login=root; exec sh -c "$@"; fi
sudo -n true || exit 77
echo; echo muster-login=sudo; exec sudo -n env "SSH_CONNECTION=$SSH_CONNECTION" sh -c "$@""#;
const LOGIN_MARK: &str = "\nmuster-login=";
/// The exit codes of [`AS_ROOT`] without sudo, of a machine without ssh, and of ssh for its own errors.
const EXIT_NO_SUDO: i32 = 77;
const EXIT_NO_SSH: i32 = 125;
const EXIT_SSH: i32 = 255;
/// Parts of OpenSSH's messages about a connection that broke after the login. An upload begins before the script does.
const SESSION_LOST: [&str; 4] = [
    "client_loop: ",
    "Read from remote host ",
    " closed by remote host.",
    "Timeout, server ",
];

#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct SshFlags {
    /// Accept and store the ssh key of a host that ssh does not know yet
    ///
    /// A key that differs from the stored one is still rejected.
    #[arg(long)]
    pub trust_new_hosts: bool,
}

/// A destination of ssh, as `[USER@]HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshAddress {
    authority: String,
    /// An IPv6 address has no brackets.
    name: String,
}

impl SshAddress {
    /// Returns the host's name or IP address, without user and port.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the destination in the form that `ssh` takes.
    fn destination(&self) -> String {
        if self.authority.contains(':') {
            format!("ssh://{}", self.authority)
        } else {
            self.authority.clone()
        }
    }
}

impl FromStr for SshAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let authority = text
            .strip_prefix("ssh://")
            .or_else(|| text.strip_prefix("ssh+sudo://"))
            .unwrap_or(text);
        let is_valid = !authority.contains([',', '/'])
            && !authority.contains(char::is_whitespace)
            && format!("ssh://{authority}").parse::<Host>().is_ok();
        if !is_valid {
            return Err("it is not an address for ssh; write [USER@]HOST[:PORT]".to_owned());
        }
        let address = authority.rsplit('@').next().unwrap_or(authority);
        Ok(Self {
            authority: authority.to_owned(),
            name: parse::address(address).map_or_else(|_| address.to_owned(), |parsed| parsed.host),
        })
    }
}

impl fmt::Display for SshAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.authority)
    }
}

/// A host on which this user can be root. Each call opens a connection of its own.
#[derive(Clone, Debug)]
pub struct Shell {
    address: SshAddress,
    flags: SshFlags,
    uses_sudo: bool,
}

impl fmt::Display for Shell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.address, out)
    }
}

/// The output of a script that has succeeded.
#[derive(Debug, PartialEq, Eq)]
struct ScriptOutput {
    uses_sudo: bool,
    stdout: String,
}

/// A script that runs until its standard input closes. Dropping this closes it, too.
#[derive(Debug)]
pub struct RunningScript {
    pub first_line: String,
    ssh: Child,
}

impl RunningScript {
    /// Returns once the script has exited, or its connection is lost.
    pub async fn stop(mut self) {
        drop(self.ssh.stdin.take());
        drop(timeout(SCRIPT_TIMEOUT, self.ssh.wait()).await);
    }
}

impl Shell {
    /// Logs in and inspects the host. Changes nothing there.
    pub async fn open(address: &SshAddress, flags: SshFlags) -> Result<(Self, HostFacts), Error> {
        let mut shell = Self {
            address: address.clone(),
            flags,
            uses_sudo: false,
        };
        let output = shell
            .execute(facts::SCRIPT, &[], Stdio::null(), SCRIPT_TIMEOUT)
            .await?;
        shell.uses_sudo = output.uses_sudo;
        Ok((shell, HostFacts::parse(&output.stdout)))
    }

    /// Returns the address under which a context reaches the host's daemon.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.uses_sudo { "ssh+sudo" } else { "ssh" };
        format!("{scheme}://{}", self.address)
    }

    #[must_use]
    pub fn host(&self) -> Host {
        let mut host: Host = self.url().parse().expect("the address was checked");
        host.is_batch = true;
        host
    }

    /// Opens a new connection to the host's daemon.
    pub async fn daemon(&self) -> Result<Daemon, Error> {
        Daemon::connect(&self.host()).await
    }

    /// Runs a short script for `sh`, and returns its output. A script that fails explains that in its last line of
    /// error output.
    pub async fn run(&self, script: &str, args: &[&str]) -> Result<String, Error> {
        self.run_with_input(script, args, Stdio::null(), SCRIPT_TIMEOUT)
            .await
    }

    pub async fn run_with_input(
        &self,
        script: &str,
        args: &[&str],
        input: Stdio,
        limit: Duration,
    ) -> Result<String, Error> {
        Ok(self.execute(script, args, input, limit).await?.stdout)
    }

    /// Starts a script for `sh`, and returns once it has printed a line.
    pub async fn start(&self, script: &str, args: &[&str]) -> Result<RunningScript, Error> {
        let mut command = self.command(script, args).await;
        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let ssh = command.spawn().map_err(|error| cannot_run_ssh(&error))?;
        let started = timeout(SCRIPT_TIMEOUT, self.await_first_line(ssh)).await;
        started.map_err(|_elapsed| self.timed_out(SCRIPT_TIMEOUT))?
    }

    async fn await_first_line(&self, mut ssh: Child) -> Result<RunningScript, Error> {
        let mut stdout = BufReader::new(ssh.stdout.take().expect("it is piped"));
        let mut printed = Vec::new();
        while let Ok(1..) = stdout.read_until(b'\n', &mut printed).await {
            let text = String::from_utf8_lossy(&printed);
            if let Some((_, rest)) = split_at_login(&text)
                && let Some((line, _)) = rest.split_once('\n')
            {
                let first_line = line.to_owned();
                return Ok(RunningScript { first_line, ssh });
            }
        }
        let output = ssh.wait_with_output().await;
        let mut output = output.map_err(|error| cannot_run_ssh(&error))?;
        output.stdout = printed;
        interpret(&self.address, &output).map_err(Error::Failed)?;
        Err(Error::Failed(format!(
            "a script on {self} exited without a result; run this command again"
        )))
    }

    async fn execute(
        &self,
        script: &str,
        args: &[&str],
        input: Stdio,
        limit: Duration,
    ) -> Result<ScriptOutput, Error> {
        let mut command = self.command(script, args).await;
        command.stdin(input);
        match timeout(limit, command.output()).await {
            Ok(Ok(output)) => interpret(&self.address, &output).map_err(Error::Failed),
            Ok(Err(error)) => Err(cannot_run_ssh(&error)),
            Err(_elapsed) => Err(self.timed_out(limit)),
        }
    }

    async fn command(&self, script: &str, args: &[&str]) -> Command {
        let options: &[&str] = if self.flags.trust_new_hosts {
            &["-oStrictHostKeyChecking=accept-new"]
        } else {
            &[]
        };
        let host = self.host();
        let mut command = host.ssh_command(options).await.expect("it is an ssh host");
        command.arg(remote_command(script, args));
        command.kill_on_drop(true);
        command
    }

    fn timed_out(&self, limit: Duration) -> Error {
        Error::Failed(format!(
            "{self} has not finished within {} seconds; check the host, and run this command again",
            limit.as_secs()
        ))
    }
}

fn cannot_run_ssh(error: &io::Error) -> Error {
    Error::Failed(format!("cannot run ssh: {error}; install OpenSSH's client"))
}

/// Returns the kind of login and the script's own output, or `None` if the script has not started.
fn split_at_login(stdout: &str) -> Option<(&str, &str)> {
    let (_, rest) = stdout.split_once(LOGIN_MARK)?;
    rest.split_once('\n')
}

/// Returns the line for the login shell of the host.
fn remote_command(script: &str, args: &[&str]) -> String {
    let start = ["sh", "-c", AS_ROOT, "sh", script, "sh"];
    let words = start.iter().chain(args).map(|word| show::shell_word(word));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the script's output, or a sentence about its failure.
fn interpret(address: &SshAddress, output: &Output) -> Result<ScriptOutput, String> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let started = split_at_login(&stdout);
    // Banners come first, and the reason is at the end.
    let last_line = stderr.trim().lines().last().unwrap_or("no reason is given");
    let reason = one_line(last_line.trim_end_matches('.'));
    match (started, output.status.code()) {
        (Some((login, rest)), Some(0)) => Ok(ScriptOutput {
            uses_sudo: login == "sudo",
            stdout: rest.to_owned(),
        }),
        (Some(_), Some(EXIT_SSH) | None) => Err(explain_loss(address)),
        (Some(_), Some(_)) => Err(format!("on {address}: {reason}")),
        (None, Some(EXIT_NO_SSH)) => {
            Err("there is no ssh on this machine; install OpenSSH's client".to_owned())
        }
        (None, Some(EXIT_NO_SUDO)) => Err(format!(
            "{address} cannot use sudo without a password ({reason}); log in as root, or give the user NOPASSWD \
             in sudoers"
        )),
        (None, Some(EXIT_SSH) | None) => Err(explain_login(address, &stderr, &reason)),
        (None, Some(_)) => Err(format!(
            "the login {address} runs no shell commands ({reason}); name a user who has a POSIX shell"
        )),
    }
}

fn explain_loss(address: &SshAddress) -> String {
    format!("the connection to {address} broke; run this command again, and it continues")
}

/// OpenSSH has one exit code for all of its errors, so only its messages distinguish them.
fn explain_login(address: &SshAddress, stderr: &str, reason: &str) -> String {
    let destination = address.destination();
    if stderr.contains("HOST IDENTIFICATION HAS CHANGED") {
        format!(
            "the ssh key of {address} differs from the stored one; run `ssh {destination}` to see the details"
        )
    } else if stderr.contains("Host key verification failed") {
        format!(
            "ssh does not know the key of {address}; run `ssh {destination}` once to confirm it, or add \
             --trust-new-hosts"
        )
    } else if reason.contains("Permission denied (") {
        format!(
            "{address} asks for a password or rejects your key; load your key with `ssh-add`, or install it with \
             `ssh-copy-id {destination}`"
        )
    } else if SESSION_LOST.iter().any(|message| stderr.contains(message)) {
        explain_loss(address)
    } else {
        format!("cannot reach {address} ({reason}); check it with `ssh {destination}`")
    }
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::process::ExitStatusExt,
        process::{Command, ExitStatus},
    };

    use super::*;

    fn interpreted(code: i32, stdout: &str, stderr: &str) -> Result<ScriptOutput, String> {
        let output = Output {
            status: ExitStatus::from_raw(code << 8),
            stdout: stdout.into(),
            stderr: stderr.into(),
        };
        interpret(&"ops@a".parse().unwrap(), &output)
    }

    #[test]
    fn an_address_names_one_host_and_no_option() {
        for (text, name) in [
            ("a", "a"),
            ("root@a.example:2222", "a.example"),
            ("ssh+sudo://ops@[fd00::1]", "fd00::1"),
        ] {
            assert_eq!(text.parse::<SshAddress>().unwrap().name(), name);
        }
        for text in ["", "-oProxyCommand=x", "a,ssh://b", "a/b", "a ", "a;b"] {
            assert!(text.parse::<SshAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn arguments_stay_text_in_the_remote_shell() {
        let hostile = "it's $(echo x) `echo y` \"z\"";
        let line = remote_command(r#"printf %s "$1""#, &[hostile]);
        // The test may not run as root.
        let line = line.replace("$(id -u)", "0");
        let output = Command::new("sh").args(["-c", &line]).output().unwrap();
        let output = interpret(&"a".parse().unwrap(), &output).unwrap();
        assert_eq!(output.stdout, hostile);
    }

    #[test]
    fn the_output_of_startup_files_is_dropped() {
        assert_eq!(
            interpreted(0, "welcome\nmuster-login=sudo\nresult\n", ""),
            Ok(ScriptOutput {
                uses_sudo: true,
                stdout: "result\n".to_owned(),
            })
        );
    }

    #[test]
    fn each_failure_has_its_next_step() {
        let started = "\nmuster-login=root\n";
        for (code, stdout, stderr, expected) in [
            (255, "", "ssh: No route to host", "cannot reach ops@a"),
            (255, "", "Permission denied (password).", "ssh-copy-id"),
            (255, "", "Host key verification failed.", "--trust-new"),
            (77, "", "sudo: a password is required", "NOPASSWD"),
            (255, started, "", "run this command again"),
            (255, "", "client_loop: send disconnect", "ops@a broke"),
            (1, started, "banner\nno space", "on ops@a: no space"),
            (0, "log in as ubuntu\n", "", "runs no shell commands"),
        ] {
            let message = interpreted(code, stdout, stderr).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}
