//! A power loss does what `muster cluster check` has predicted.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    lab::{Machine, ProcessKind, lock, until},
    run::{Run, record::Invariant},
};

/// The replicas of each service after the loss of one host.
pub(in crate::run) struct Prediction(BTreeMap<&'static str, usize>);

impl Prediction {
    pub(in crate::run) fn without(run: &Run, host: &Machine) -> Result<Self> {
        let effects = until(250, || effects(run, host)).context(Invariant::Prediction)?;
        let names: Vec<_> = lock(&run.desired).services.keys().copied().collect();
        let replicas = names.into_iter().map(|name| {
            let effect = effects.iter().find(|effect| effect["Service"] == name);
            let predicted =
                effect.and_then(|effect| effect["ReplicasAfter"].as_u64()?.try_into().ok());
            // Of a service that is not named, no task starts elsewhere.
            (name, predicted.unwrap_or_else(|| replicas(run, name, host)))
        });
        Ok(Self(replicas.collect()))
    }

    /// Must follow the failover.
    pub(in crate::run) fn check(&self, run: &Run, lost: &Machine) {
        for (name, predicted) in &self.0 {
            let found = replicas(run, name, lost);
            let host = &lost.name;
            if found != *predicted {
                let message = format!(
                    "{found} processes of {name} run without {host}, and {predicted} were predicted"
                );
                run.recorder.violation(Invariant::Prediction, &message);
            }
        }
    }
}

/// Returns the effects that `muster cluster check` predicts for the loss of a host.
pub(in crate::run) fn effects(run: &Run, host: &Machine) -> Result<Vec<Value>> {
    let lines = run.lab.machines[0].sh("muster cluster check --format json || test $? = 1")?;
    let mut losses = lines
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let loss = losses
        .find(|loss| loss["Name"] == *host.name)
        .context("the check leaves out the host")?;
    let effects: Vec<Value> = serde_json::from_value(loss["Effects"].clone())?;
    ensure!(
        effects.iter().all(|effect| effect["Outcome"] != "unknown"),
        "the check has no result: {loss}"
    );
    Ok(effects)
}

fn replicas(run: &Run, service: &str, without: &Machine) -> usize {
    let others = run
        .lab
        .machines
        .iter()
        .filter(|machine| machine.index != without.index);
    let tasks = others.flat_map(|machine| machine.find(ProcessKind::Task));
    tasks.filter(|task| task.is_of(service)).count()
}
