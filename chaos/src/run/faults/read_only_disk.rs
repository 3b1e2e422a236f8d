//! A host's file system turns read-only after an error. A worker is drained as `status` advises. A check of the disk
//! and a boot repair it.

use anyhow::{Context, Result, ensure};

use super::{Fault, Strike, Undo, Victim, undo};
use crate::{
    lab::{MANAGERS, ProcessKind, until},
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
    host.make_disk_read_only()?;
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
