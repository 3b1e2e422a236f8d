//! A further host boots with a copy of a worker's disk. It must run nothing, and leaves as `status` advises.

use anyhow::{Context, Result, anyhow};

use super::{Fault, Strike, Undo, Victim, snapshot, undo};
use crate::{
    lab::ProcessKind,
    run::{next_steps::ListedProblem, record::Invariant},
};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "cloned-worker",
    victim: Victim::Worker,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let run = strike.run;
    let original = strike.host;
    let clone = &run.lab.spare;
    let tasks_before = original.find(ProcessKind::Task);
    snapshot::take_snapshot(run, original)?;
    clone.load_snapshot(original)?;
    clone.power_on()?;
    let problem = ListedProblem::wait(run, original, &original.name, Some("node-cloned"))?;
    undo(move || {
        if let Some(task) = clone.find(ProcessKind::Task).first() {
            return Err(anyhow!("{} runs on the clone", task.name)).context(Invariant::Identity);
        }
        problem.follow("leave")?;
        let tasks = original.find(ProcessKind::Task);
        if let Some(task) = tasks_before.iter().find(|task| !tasks.contains(task)) {
            let error = anyhow!("{} has stopped on {}", task.name, original.name);
            return Err(error).context(Invariant::Identity);
        }
        clone.power_off()
    })
}
