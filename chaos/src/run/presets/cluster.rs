//! The managers of a preset. They are children of this process and are killed with it. They use loopback addresses,
//! which need no root, or hosts of their own for faults of the network.

use std::{
    cell::Cell,
    fmt,
    path::Path,
    slice,
    sync::{Arc, Mutex, atomic::AtomicU32},
};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use muster_child_daemon::{Daemon, Loopback};
use muster_lab::hosts::{self, Hosts};

use super::{
    Preset,
    cli::{CommandOutcome, CommandRunner, MusterCli},
};
use crate::{
    history::Event,
    lab::{BOUND, lock, until},
    run::{
        driver::Scenario,
        record::{Invariant, Recorder},
    },
};

/// Number of lines from the end of the log that an error shows.
const LOG_LINES_SHOWN: usize = 20;

#[derive(Debug)]
pub(super) struct SimulatedCluster {
    pub managers: Vec<Manager>,
    pub recorder: Recorder,
    /// Number of the current round, from 1.
    pub round: AtomicU32,
    hosts: Option<Hosts>,
    runner: Arc<CommandRunner>,
}

#[derive(Debug)]
pub(super) struct Manager {
    pub index: usize,
    name: String,
    pub daemon: Mutex<Daemon>,
    pub muster: MusterCli,
}

/// Services that do not run their one task, such as `name 0/1`.
#[derive(Debug)]
struct UnsettledServices(Vec<String>);

impl fmt::Display for UnsettledServices {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.join(", "))
    }
}

/// The error message of a command that may succeed later.
#[derive(Debug)]
struct NoResponse(String);

impl fmt::Display for NoResponse {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl SimulatedCluster {
    pub(super) fn new(preset: Preset, binary: &Path, dir: &Path) -> Result<Self> {
        let count = preset.managers();
        let hosts = match preset {
            Preset::KillDaemon | Preset::KillManager | Preset::PauseManager => None,
            Preset::Partition => {
                hosts::present()
                    .map_err(Error::msg)
                    .context("it needs hosts of its own")?;
                Some(Hosts::make(count))
            }
        };
        let network = Loopback::random();
        let runner = Arc::new(CommandRunner::new()?);
        let manager = |index: usize| {
            let name = format!("manager{}", index + 1);
            let own = dir.join(&name);
            let place = hosts
                .as_ref()
                .map_or(network.place(index), |hosts| hosts.place(index));
            let mut daemon = Daemon::new(binary, if count == 1 { dir } else { &own }, place);
            daemon.flags = ["--engine", "sim"].map(Into::into).into();
            Manager {
                index,
                name,
                muster: MusterCli {
                    binary: binary.to_owned(),
                    socket: daemon.socket(),
                    runner: runner.clone(),
                },
                daemon: Mutex::new(daemon),
            }
        };
        Ok(Self {
            managers: (0..count).map(manager).collect(),
            recorder: Recorder::in_files(dir)?,
            round: AtomicU32::new(0),
            hosts,
            runner,
        })
    }

    pub(super) fn hosts(&self) -> Result<&Hosts> {
        self.hosts
            .as_ref()
            .context("a fault of the network needs hosts")
    }

    /// Starts all managers and forms one cluster.
    pub(super) fn form(&self) -> Result<()> {
        let first = &self.managers[0];
        first.start()?;
        self.repeat(slice::from_ref(first), &["init"])?;
        let address = lock(&first.daemon).address().to_string();
        for other in &self.managers[1..] {
            let token = first.muster.query(&["join-token", "--quiet", "manager"])?;
            other.start()?;
            self.repeat(
                slice::from_ref(other),
                &["join", "--token", token.trim(), &address],
            )?;
        }
        self.wait_ready()
    }

    /// Waits until every manager responds to a query that needs a leader.
    pub(super) fn wait_ready(&self) -> Result<()> {
        self.repeat(&self.managers, &["service", "ls"])
    }

    /// Waits until every service runs its task. Each one that does not is a violation.
    pub(super) fn settle(&self) -> Result<()> {
        let settled = self.retry(|| {
            let listed = self.managers[0].muster.list()?.into_iter();
            let unsettled: Vec<_> = listed
                .filter(|service| service.replicas != "1/1")
                .map(|service| format!("{} {}", service.name, service.replicas))
                .collect();
            ensure!(unsettled.is_empty(), UnsettledServices(unsettled));
            Ok(())
        });
        if let Err(error) = settled {
            for service in error.downcast::<UnsettledServices>()?.0 {
                self.recorder.violation(Invariant::Convergence, &service);
            }
        }
        Ok(())
    }

    /// Repeats a command until it has succeeded on each of the managers. They share one time limit.
    fn repeat(&self, managers: &[Manager], command: &[&str]) -> Result<()> {
        let done = Cell::new(0);
        let repeated = self.wait(|| {
            for manager in &managers[done.get()..] {
                match manager.muster.run(command)? {
                    CommandOutcome::Done(_) => done.set(done.get() + 1),
                    CommandOutcome::Rejected(_, why) | CommandOutcome::Unknown(why) => {
                        return Ok(Err(Error::msg(NoResponse(why))));
                    }
                }
            }
            Ok(Ok(()))
        });
        repeated.map_err(|error| match error.downcast() {
            Ok(NoResponse(why)) => anyhow!(
                "the daemon does not respond after {BOUND:?}: {why}; {}",
                log_tail(&lock(&managers[done.get()].daemon))
            ),
            Err(other) => other,
        })
    }

    /// Repeats a query until it succeeds. An election may still be under way after the faults are over.
    fn retry<T>(&self, query: impl Fn() -> Result<T>) -> Result<T> {
        self.wait(|| Ok(query()))
    }

    /// Repeats an attempt while its inner result is an error. Stops at once after an outer error, a signal or the
    /// exit of a daemon.
    fn wait<T>(&self, attempt: impl Fn() -> Result<Result<T>>) -> Result<T> {
        let checked = || {
            self.runner.ensure_not_interrupted()?;
            self.managers.iter().try_for_each(Manager::ensure_alive)?;
            attempt()
        };
        until(50, || match checked() {
            Ok(result) => result.map(Ok),
            Err(fatal) => Ok(Err(fatal)),
        })?
    }
}

impl Scenario for SimulatedCluster {
    type Host = Manager;

    fn identify(host: &Manager) -> (usize, &str) {
        (host.index, &host.name)
    }

    fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Records the services that each manager shows, and the digests of the managers' states once
    /// all have the same applied index.
    fn converge(&self) -> Result<()> {
        // A single manager that has responded has no election left that could excuse an error.
        if let [only] = &self.managers[..] {
            let services = only.muster.services().context("after a restart")?;
            return self.recorder.event(&Event::Observed { services });
        }
        for manager in &self.managers {
            let services = self.retry(|| manager.muster.services())?;
            self.recorder.event(&Event::Observed { services })?;
        }
        let managers = self.retry(|| {
            let copies = self.managers.iter().map(|manager| manager.muster.copy());
            let copies = copies.collect::<Result<Vec<_>>>()?;
            ensure!(
                copies.iter().all(|copy| copy.applied == copies[0].applied),
                "the managers did not apply as much as each other within {BOUND:?}: {copies:?}"
            );
            Ok(copies)
        })?;
        self.recorder.event(&Event::Compared { managers })
    }

    fn logs(&self) -> Vec<(String, String)> {
        let log = |manager: &Manager| lock(&manager.daemon).log();
        self.managers
            .iter()
            .map(|manager| ("the daemon panicked".to_owned(), log(manager)))
            .collect()
    }
}

impl Manager {
    pub(super) fn start(&self) -> Result<()> {
        Ok(lock(&self.daemon).start()?)
    }

    /// Returns an error if the daemon has already exited, because then something else has stopped it.
    pub(super) fn kill(&self) -> Result<()> {
        self.ensure_alive()?;
        lock(&self.daemon).kill().context("cannot kill the daemon")
    }

    fn ensure_alive(&self) -> Result<()> {
        let mut daemon = lock(&self.daemon);
        if let Some(status) = daemon.exited()? {
            bail!(
                "the daemon exited by itself ({status}); {}",
                log_tail(&daemon)
            );
        }
        Ok(())
    }
}

fn log_tail(daemon: &Daemon) -> String {
    let log = daemon.log();
    let lines: Vec<&str> = log.lines().collect();
    let tail = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
    format!("the end of its log:\n{}", tail.join("\n"))
}
