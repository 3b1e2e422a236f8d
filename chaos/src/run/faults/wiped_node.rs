//! A host returns with an empty disk, and replaces its old node as the runbook says.

use anyhow::Result;

use super::{Fault, Strike, Undo, Victim, undo};
use crate::lab::{MANAGERS, until};

pub(in crate::run) const FAULT: Fault = Fault {
    name: "wiped-node",
    victim: Victim::WithoutData,
    restarts: true,
    inject,
};

fn inject<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let lab = &strike.run.lab;
    let host = strike.host;
    // `no-panic` reads the daemon's log, which is not on this disk.
    host.sh(&format!(
        "grep 'panicked at' /var/lib/muster/agent/*.log >>'{}/{}-muster.log' || true",
        strike.run.logs.display(),
        host.name
    ))?;
    host.power_off()?;
    host.wipe()?;
    undo(move || {
        host.power_on()?;
        let via = (host.index + 1) % MANAGERS;
        let name = &host.name;
        let remove = format!(
            "nodes=$(muster node ls); case $nodes in *{name}*) muster node rm --force {name}; esac"
        );
        until(500, || lab.machines[via].sh(&remove))?;
        until(500, || lab.join(host.index, via))
    })
}
