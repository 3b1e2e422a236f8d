//! A host's file system turns read-only after an error. A worker is drained as `status` advises. A check of the disk
//! and a boot repair it.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{Fault, Strike, Undo, Victim, undo};
use crate::{
    lab::{MANAGERS, Machine, ProcessKind, until},
    run::{next_steps::ListedProblem, record::Invariant},
};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "read-only-disk",
    victim: Victim::Any,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let run = strike.run;
    let host = strike.host;
    let name = &host.name;
    fail_between_writes(host)?;
    if host.index < MANAGERS {
        // Its daemon exits, so no step can stop its tasks.
        ListedProblem::wait(run, host, name, None)?;
        return undo(|| host.repair_disk());
    }
    let problem = ListedProblem::wait(run, host, name, Some("disk-failed"))?;
    undo(move || {
        problem.follow("drain")?;
        let drained = until(250, || {
            let left = host.find(ProcessKind::Task);
            ensure!(left.is_empty(), "{} still runs on {name}", left[0].name);
            ensure!(run.database_host().is_some(), "the database runs nowhere");
            Ok(())
        });
        drained.context(Invariant::NextStep)?;
        host.repair_disk()?;
        let activate = format!("muster node update --availability active {name}");
        until(500, || run.lab.machines[0].sh(&activate)).map(drop)
    })
}

/// Makes the disk read-only while the database's process is stopped.
///
/// An `fdatasync` that is under way when ext4 aborts its journal can succeed, although its data is lost. The database
/// would then acknowledge a row that no scheduler can keep.
fn fail_between_writes(host: &Machine) -> Result<()> {
    let mut tasks = host.find(ProcessKind::Task);
    tasks.retain(|task| task.is_of("db"));
    host.signal("STOP", &tasks)?;
    until(50, || {
        for task in &tasks {
            let status = fs::read_to_string(task.dir.join("status")).unwrap_or_default();
            let is_active = ["State:\tR", "State:\tS", "State:\tD"]
                .iter()
                .any(|state| status.contains(state));
            ensure!(!is_active, "{} has not stopped", task.name);
        }
        Ok(())
    })?;
    host.make_disk_read_only()?;
    host.signal("CONT", &tasks).map(drop)
}
