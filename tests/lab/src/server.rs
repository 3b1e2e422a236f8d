//! A test host as a provider rents it out: a fresh Debian with systemd, sshd and sudo, and without Muster.
//!
//! Unlike a [`Machine`](crate::machine::Machine), it has none of this machine's files. It boots once.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{
    BOOT_SCRIPT,
    command::output,
    hosts::{self, Hosts},
    require,
    wait::retry,
};

/// The files of the system, which `tests/install full` makes.
const SYSTEM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/server");
/// Limit of a script, which may install a package on several servers of a loaded machine.
const SCRIPT_TIMEOUT: &str = "8m";
const POLL_MS: u64 = 100;

#[derive(Debug)]
pub struct Server {
    pub name: String,
    pub address: Ipv4Addr,
    systemd: Pid,
    parent: Child,
}

/// Checks that this machine can boot servers.
pub fn present() -> Result<(), String> {
    hosts::present()?;
    require::command(&["pivot_root", "--version"])?;
    if !Path::new(SYSTEM).exists() {
        return Err("it needs target/server, which `tests/install full` makes".to_owned());
    }
    Ok(())
}

impl Server {
    /// Boots a server on a host, and waits until its units have started. It sees `shared` at `/mnt`. Its users `root`,
    /// `admin` and `guest` accept the key `id_ed25519` from there. Only `guest` needs a password for sudo.
    pub fn boot(hosts: &Hosts, index: usize, name: &str, shared: &Path) -> Result<Self> {
        let disk = hosts.dir().join(name);
        fs::create_dir(&disk)?;
        let log = hosts.dir().join(format!("{name}-init.log"));
        let mut parent = hosts
            .command(index, "bash")
            .args(["-ec", BOOT_SCRIPT, "boot"])
            .args(["bash", "-ec", include_str!("server/init.sh")])
            .env("CGROUP", hosts.namespace(index))
            .env("NAME", name)
            .env("SYSTEM", SYSTEM)
            .env("DISK", &disk)
            .env("SHARED", shared)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        let systemd = retry(POLL_MS, || -> Result<_> {
            if parent.try_wait()?.is_some() {
                return Ok(None);
            }
            let parent_id = parent.id().to_string();
            let id = output(Command::new("pgrep").args(["-x", "-P", &parent_id, "systemd"]))?;
            fs::metadata(format!("/proc/{id}/root/run/systemd/private"))?;
            Ok(Some(Pid::from_raw(id.parse()?)))
        })?;
        let systemd =
            systemd.with_context(|| format!("{name} does not boot; read {}", log.display()))?;
        let server = Self {
            name: name.to_owned(),
            address: hosts.address(index),
            systemd,
            parent,
        };
        let script = "systemctl is-system-running --wait || { systemctl --failed; exit 1; }";
        output(&mut server.shell(script)).with_context(|| format!("a unit of {name} failed"))?;
        Ok(server)
    }

    /// Builds a command that runs a script as root in `/mnt`. The caller starts it.
    #[must_use]
    pub fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .env_clear()
            .env("HOME", "/root")
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .args(["-t", &self.systemd.to_string()])
            .args(["-n", "-m", "-u", "-p", "-i", "-C"])
            .args(["timeout", SCRIPT_TIMEOUT, "bash", "-eo", "pipefail", "-c"])
            .arg(format!("cd /mnt\n{script}"))
            .stdin(Stdio::null());
        command
    }

    /// Returns the path at which this process finds a file of the server.
    #[must_use]
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.systemd).into()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The guardian of the hosts removes whatever remains.
        if kill(self.systemd, Signal::SIGKILL).is_ok() {
            drop(self.parent.wait());
        }
    }
}
