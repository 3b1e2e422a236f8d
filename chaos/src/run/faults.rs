//! The faults of a run. Each file injects one kind, and returns its undo.

pub(super) mod broken_release;
pub(super) mod clock_jump;
mod cloned_worker;
mod delay;
mod failing_disk;
mod flapping_link;
mod flushed_rules;
mod full_disk;
mod kill;
mod one_way_partition;
mod packet_loss;
pub(super) mod partition;
mod pause;
pub(super) mod power_loss;
pub(super) mod read_only_disk;
mod registry_away;
mod shutdown;
mod slow_disk;
mod snapshot;
mod stopped_docker;
pub(super) mod upgrade;
pub(super) mod wiped_node;
pub(super) mod wrong_clock;

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};

use super::{
    Run,
    driver::Scenario,
    operations::{self, Operation},
    record::SpanKind,
};
use crate::lab::{HOSTS, Process, ProcessKind, Software};

/// Time for which a fault waits for its process. That of a backup starts with the operation.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) static ALL: &[Fault] = &[
    kill::fault("kill-daemon", ProcessKind::Daemon),
    kill::fault("kill-network", ProcessKind::Network),
    kill::fault("kill-ingress", ProcessKind::Ingress),
    kill::fault("kill-guard", ProcessKind::Guard),
    kill::fault("kill-shim", ProcessKind::Shim),
    kill::fault("kill-volume", ProcessKind::Volume),
    pause::fault("pause-daemon", ProcessKind::Daemon),
    pause::fault("pause-network", ProcessKind::Network),
    pause::fault("pause-ingress", ProcessKind::Ingress),
    pause::fault("pause-guard", ProcessKind::Guard),
    pause::fault("pause-shim", ProcessKind::Shim),
    pause::fault("pause-volume", ProcessKind::Volume),
    pause::fault("hung-docker", ProcessKind::DockerEngine),
    power_loss::FAULT,
    shutdown::FAULT,
    partition::FAULT,
    one_way_partition::FAULT,
    packet_loss::FAULT,
    flapping_link::FAULT,
    delay::FAULT,
    full_disk::FAULT,
    slow_disk::FAULT,
    failing_disk::FAULT,
    stopped_docker::FAULT,
    flushed_rules::FAULT,
    clock_jump::FAULT,
    registry_away::FAULT,
    wiped_node::FAULT,
    read_only_disk::FAULT,
    wrong_clock::FAULT,
    snapshot::OF_MANAGER,
    snapshot::OF_WORKER,
    cloned_worker::FAULT,
    broken_release::FAULT,
];

/// The faults in which hosts and tasks stay alive and are wrong. Each has a round to itself, without an operation,
/// because it checks what the cluster does about it.
pub const BAD_DAYS: [&str; 6] = [
    read_only_disk::FAULT.name,
    wrong_clock::FAULT.name,
    snapshot::OF_MANAGER.name,
    snapshot::OF_WORKER.name,
    cloned_worker::FAULT.name,
    broken_release::FAULT.name,
];

#[derive(Debug)]
pub(super) struct Fault<S: Scenario = Run> {
    pub name: &'static str,
    pub victim: Victim,
    /// It can restart processes or expire data, which would hide a leak from a soak.
    pub restarts: bool,
    /// Returns `None` if the fault has missed its process.
    pub inject: for<'a> fn(&'a Strike<'a, S>) -> Result<Option<Undo<'a>>>,
}

/// The hosts that a fault can hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victim {
    Any,
    With(ProcessKind),
    /// Not the host of the volume, which is not replicated.
    WithoutData,
    ManagerWithoutData,
    WorkerWithoutData,
    Worker,
    Registry,
    /// No single host.
    Cluster,
}

impl Victim {
    /// Returns whether the fault loses the data of its host.
    pub(super) fn loses_data(self) -> bool {
        matches!(
            self,
            Self::WithoutData | Self::ManagerWithoutData | Self::WorkerWithoutData
        )
    }
}

/// One use of a fault.
#[derive(Debug)]
pub(super) struct Strike<'a, S: Scenario = Run> {
    pub run: &'a S,
    pub host: &'a S::Host,
    pub victim: Victim,
    /// A random number, which selects the variant.
    pub choice: usize,
}

pub(super) type Undo<'a> = Box<dyn FnOnce() -> Result<()> + 'a>;

pub(super) fn undo<'a>(undo: impl FnOnce() -> Result<()> + 'a) -> Result<Option<Undo<'a>>> {
    Ok(Some(Box::new(undo)))
}

impl<S: Scenario> Fault<S> {
    pub(super) fn fits(&self, software: Software) -> bool {
        let absent = if software == Software::Embedded {
            ProcessKind::DockerEngine
        } else {
            ProcessKind::Shim
        };
        self.victim != Victim::With(absent)
    }

    /// Returns the operation without which the fault has no effect.
    pub(super) fn operation(&self) -> Option<&'static Operation> {
        match self.victim {
            Victim::With(ProcessKind::Volume) => Some(&operations::BACKUP),
            Victim::Registry => Some(&operations::UPDATE),
            Victim::Any
            | Victim::With(_)
            | Victim::WithoutData
            | Victim::ManagerWithoutData
            | Victim::WorkerWithoutData
            | Victim::Worker
            | Victim::Cluster => None,
        }
    }

    /// Injects the fault, and undoes it after `hold`. Returns whether it has happened.
    pub(super) fn apply(
        &self,
        strike: &Strike<'_, S>,
        hold: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        let recorder = strike.run.recorder();
        let has_host = !matches!(self.victim, Victim::Registry | Victim::Cluster);
        let host = has_host.then(|| S::identify(strike.host));
        let title = host.map_or(self.name.to_owned(), |(_, name)| {
            format!("{} {name}", self.name)
        });
        let began = recorder.now();
        recorder.print(&format!("fault: {title}"));
        let Some(undo) = (self.inject)(strike)? else {
            recorder.print(&format!("missed: {title}"));
            return Ok(false);
        };
        let result = hold().and_then(|()| undo());
        recorder.span(
            SpanKind::Fault,
            self.name,
            host.map(|(index, _)| index),
            began,
        );
        result?;
        recorder.print(&format!("undone: {title}"));
        Ok(true)
    }
}

impl Strike<'_> {
    /// Sends a signal to the victim's processes, and returns them.
    fn signal(&self, signal: &str) -> Result<Option<Vec<Process>>> {
        let began = Instant::now();
        while began.elapsed() < PROCESS_TIMEOUT {
            let mut found = self.host.processes();
            found.retain(|process| Victim::With(process.kind) == self.victim);
            if !found.is_empty() && self.host.signal(signal, &found)? {
                return Ok(Some(found));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(None)
    }

    /// Returns the addresses of the next hosts, as a set of nftables.
    fn others(&self, count: usize) -> String {
        let address = |step| {
            self.run
                .lab
                .hosts
                .address((self.host.index + step) % HOSTS)
                .to_string()
        };
        format!(
            "{{ {} }}",
            (1..=count).map(address).collect::<Vec<_>>().join(", ")
        )
    }

    /// Drops the packets that match at each hook.
    fn drop_packets(&self, rules: &[(&str, String)]) -> Result<Option<Undo<'_>>> {
        let chain = |(hook, matches): &(&str, String)| {
            format!("chain {hook} {{ type filter hook {hook} priority -400; {matches} drop; }}; ")
        };
        let chains: String = rules.iter().map(chain).collect();
        self.host
            .sh(&format!("nft 'table ip fault {{ {chains}}}'"))?;
        undo(|| self.host.sh("nft delete table ip fault").map(drop))
    }
}

/// Repeats a step in the background. Returns the function that stops it.
fn repeat(interval: Duration, step: impl Fn() + Send + 'static) -> impl FnOnce() -> Result<()> {
    let (stop, stopped) = mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        loop {
            step();
            if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
    });
    move || {
        drop(stop);
        thread
            .join()
            .map_err(|_| anyhow!("a step of the fault has failed"))
    }
}
