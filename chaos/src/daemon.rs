//! A daemon under test with its command line. It is a child of this process and is killed with it,
//! so it is never looked up by name.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail};
use muster_processes::{Daemon, DaemonAddress};
use tokio::time::{Instant, sleep};

use crate::cli::{CommandOutcome, MusterCli};

/// Maximum time from the start of the process to its first response. Recovery takes milliseconds, but
/// longer on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of lines from the end of the log that an error shows.
const LOG_LINES_SHOWN: usize = 20;
/// Beginning of the standard library's panic message, after the name of the thread.
const PANIC: &str = "panicked at";

#[derive(Debug)]
pub(crate) struct Manager {
    pub daemon: Daemon,
    pub muster: MusterCli,
}

impl Manager {
    pub(crate) fn new(binary: &Path, dir: &Path, place: DaemonAddress) -> Self {
        let mut daemon = Daemon::new(binary, dir, place);
        daemon.flags = ["--engine", "sim"].map(Into::into).into();
        let muster = MusterCli {
            binary: binary.to_owned(),
            socket: daemon.socket(),
        };
        Self { daemon, muster }
    }

    /// Repeats a command until it succeeds, for at most `READY_WITHIN` since `begun`.
    pub(crate) async fn repeat(&mut self, command: &[&str], begun: Instant) -> anyhow::Result<()> {
        loop {
            let why = match self.muster.run(command).await? {
                CommandOutcome::Done(_) => return Ok(()),
                CommandOutcome::Rejected(_, text) | CommandOutcome::Unknown(text) => text,
            };
            if let Some(status) = self.daemon.exited()? {
                bail!(
                    "the daemon exited by itself ({status}); the end of its log:\n{}",
                    self.log_tail()
                );
            }
            if begun.elapsed() > READY_WITHIN {
                bail!(
                    "the daemon does not respond after {READY_WITHIN:?}: {why}; the end of its log:\n{}",
                    self.log_tail()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the manager responds to a query that needs a leader.
    pub(crate) async fn ready(&mut self, begun: Instant) -> anyhow::Result<()> {
        self.repeat(&["service", "ls"], begun).await
    }

    /// Kills the daemon. Returns an error if it had already exited, because then something else
    /// stopped it.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.daemon.exited()? {
            bail!(
                "the daemon exited by itself ({status}) before it was killed; its log is beside the history"
            );
        }
        self.daemon.kill().context("cannot kill the daemon")
    }

    /// Returns the log lines that report a panic. A daemon may survive a panic in one of its tasks,
    /// but it is a fault all the same.
    pub(crate) fn panics(&self) -> Vec<String> {
        let log = self.daemon.log();
        let found = log.lines().filter(|line| line.contains(PANIC));
        found.map(str::to_owned).collect()
    }

    fn log_tail(&self) -> String {
        let log = self.daemon.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}
