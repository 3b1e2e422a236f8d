//! One node of the demo. It waits for its processes without blocking the demo's clients, which run
//! in the same thread.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use muster_child_daemon::Daemon;
use nix::sys::signal::Signal;
use tokio::{net::UnixStream, process::Command, time::sleep};

/// These limits only keep the demo from hanging. They leave room for a machine that is starved of CPU time.
const DAEMON_START: Duration = Duration::from_mins(2);
const COMMAND_MAX: Duration = Duration::from_mins(15);
const POLL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Node {
    /// Name in the demo. The hostname is the machine's, and therefore the same for all nodes.
    pub(super) name: String,
    pub(super) daemon: Daemon,
}

impl Node {
    /// Starts the daemon and waits until its socket accepts connections.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        self.daemon.start()?;
        let began = Instant::now();
        while UnixStream::connect(self.daemon.socket()).await.is_err() {
            if self.daemon.exited()?.is_some() || began.elapsed() > DAEMON_START {
                let name = &self.name;
                let log = self.daemon.log();
                bail!("the daemon of {name} did not start: {}", log.trim_end());
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Kills the daemon with SIGKILL. Returns once the process has exited.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        if self.daemon.pid().is_none() {
            return Ok(());
        }
        let cannot = || format!("cannot stop the daemon of {}", self.name);
        self.daemon.signal(Signal::SIGKILL).with_context(cannot)?;
        while self.daemon.exited()?.is_none() {
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Runs `muster ARGS` as a user of this node would, and returns the output.
    pub(super) async fn muster(&self, args: &[&str]) -> anyhow::Result<String> {
        let shown = format!("`muster {}`", args.join(" "));
        let mut command = Command::from(self.daemon.muster(args));
        let output = tokio::time::timeout(COMMAND_MAX, command.kill_on_drop(true).output())
            .await
            .with_context(|| format!("{shown} did not exit within {COMMAND_MAX:?}"))?
            .context("cannot run muster")?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            bail!("{shown} failed: {}", errors.trim_end());
        }
        let printed = String::from_utf8_lossy(&output.stdout);
        Ok(printed.trim_end().to_owned())
    }
}
