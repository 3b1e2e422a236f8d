//! Removed services leave nothing of their containers, and a host that has left the cluster is as it was before.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use crate::{
    lab::{self, Machine, until},
    run::{Run, record::Invariant},
};

/// Items that only containers have.
const OF_CONTAINERS: [&str; 7] = [
    "cgroup ",
    "secret ",
    "mount /var/lib/",
    "process nginx",
    "process redis",
    "process muster-shim",
    "process containerd-shim",
];

pub(in crate::run) fn inventory(machine: &Machine) -> Result<BTreeSet<String>> {
    Ok(machine
        .sh(include_str!("inventory.sh"))?
        .lines()
        .map(str::to_owned)
        .collect())
}

pub(in crate::run) fn check(run: &Run, pristine: &[BTreeSet<String>]) -> Result<()> {
    let machines = &run.lab.machines;
    let wait = |after: &str, counts: fn(&str) -> bool| {
        let clean = lab::each(machines, |machine| {
            until(1_000, || {
                let now = inventory(machine)?;
                let left: Vec<_> = now
                    .difference(&pristine[machine.index])
                    .map(String::as_str)
                    .filter(|item| counts(item))
                    .collect();
                ensure!(
                    left.is_empty(),
                    "after {after}, {} still has: {}",
                    machine.name,
                    left.join("; ")
                );
                Ok(())
            })
        });
        clean.context(Invariant::Leftovers).map(drop)
    };
    run.recorder.print("removing everything");
    machines[0].sh("muster stack rm site; muster service rm $(muster service ls -q)")?;
    wait("the removal of all services", |item| {
        OF_CONTAINERS.iter().any(|start| item.starts_with(start))
    })?;
    for machine in machines.iter().rev() {
        machine.sh("muster leave --force")?;
    }
    wait("leaving the cluster", |_| true)
}
