//! An update of `web` passes its health check, and responds to every visitor with an error. It is rolled back as
//! `status` advises.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::run::next_steps::ListedProblem;

pub(in crate::run) const FAULT: Fault = Fault {
    name: "broken-release",
    victim: Victim::Cluster,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let run = strike.run;
    run.lab.machines[0].sh("muster service update -d --env-add BROKEN=1 web")?;
    let problem = ListedProblem::wait(run, strike.host, "web", Some("route-failing"))?;
    undo(move || problem.follow("rollback"))
}
