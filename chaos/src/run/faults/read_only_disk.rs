//! A host's file system turns read-only after an error. A worker is drained as `status` advises. A check of the disk
//! and a boot repair it.

use std::{thread, time::Duration};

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

/// Seconds within which a host that has booted reports its former data.
const REPORT_SECONDS_MAX: u32 = 25;

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let run = strike.run;
    let host = strike.host;
    let name = &host.name;
    let had_database = run.database_host() == Some(host.index);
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
        until(500, || run.lab.machines[0].sh(&activate))?;
        if had_database {
            dismiss_missed_writes(strike)?;
        }
        Ok(())
    })
}

/// A read-only disk cannot record that a move has copied everything, so its node may report missed writes afterwards.
/// The invariant `durability` checks that no row is missing.
fn dismiss_missed_writes(strike: &Strike<'_>) -> Result<()> {
    let kind = Some("volume-missed-writes");
    for _ in 0..REPORT_SECONDS_MAX {
        if let Ok(problem) = ListedProblem::find(strike.run, strike.host, "rows", kind) {
            return problem.follow("rm");
        }
        thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}
