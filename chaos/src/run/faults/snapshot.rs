//! A host returns to a snapshot of its disk, from before an update that has replaced one of its tasks.

use anyhow::{Result, ensure};

use super::{Fault, Strike, Undo, Victim, undo};
use crate::{
    lab::{MANAGERS, Machine, Process, until},
    run::Run,
};

pub(in crate::run) const OF_MANAGER: Fault = Fault {
    name: "manager-snapshot",
    victim: Victim::ManagerWithoutData,
    restarts: true,
    inject,
};

pub(in crate::run) const OF_WORKER: Fault = Fault {
    name: "worker-snapshot",
    victim: Victim::WorkerWithoutData,
    ..OF_MANAGER
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let lab = &strike.run.lab;
    let host = strike.host;
    let via = (host.index + 1) % MANAGERS;
    take_snapshot(strike.run, host)?;
    let before = edge_tasks(host);
    let round = strike.choice;
    let update = format!("muster service update -d --env-add ROUND={round} edge");
    until(500, || lab.machines[via].sh(&update))?;
    until(250, || {
        let now = edge_tasks(host);
        ensure!(
            !now.is_empty() && now != before,
            "the update does not reach {}",
            host.name
        );
        Ok(())
    })?;
    host.power_off()?;
    host.load_snapshot(host)?;
    undo(move || {
        // A manager that has lost entries could otherwise elect another one that lacks them.
        until(250, || {
            ensure!(lab.leader(via)? != host.index, "no other manager leads");
            Ok(())
        })?;
        host.power_on()
    })
}

/// Avoids the start of a scheduled run. A snapshot from that moment would repeat the run's task at its boot.
pub(super) fn take_snapshot(run: &Run, host: &Machine) -> Result<()> {
    until(250, || {
        let origin = run.recorder.record().origin;
        let second = (origin + run.recorder.now()) % 60.0;
        ensure!((8.0..55.0).contains(&second), "a scheduled run is due");
        Ok(())
    })?;
    host.take_snapshot()
}

fn edge_tasks(host: &Machine) -> Vec<Process> {
    let mut processes = host.processes();
    processes.retain(|process| process.is_of("edge"));
    processes
}
