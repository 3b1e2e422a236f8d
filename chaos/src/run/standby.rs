//! A stack with a standby copy, which is the ledger for busybox of `tests/ledger`, and its client.

use std::{
    fs,
    sync::Mutex,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use muster_lab::ledger::{LedgerClient, Loss, TaskStart};
use serde_json::Value;

use super::{
    Run,
    checks::prediction,
    record::{Invariant, SpanKind},
};
use crate::lab::{HOSTS, Machine, Registry, lock, until};

const COMPOSE: &str = include_str!("../../../tests/ledger/files.yml");
const SCRIPT: &str = include_str!("../../../tests/ledger/ledger.sh");
/// The longest faults outlast `after`, and the others do not.
const SETTINGS: &str = "x-muster: {standby: {max_loss: 90s, after: 15s, every: 2s, max_pause: 5s}}";
const MAX_LOSS: Duration = Duration::from_secs(90);
/// Time by which a loss or an outage may exceed its prediction. All hosts share the cores of one machine.
const PREDICTION_SLACK: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Standby {
    client: Mutex<LedgerClient>,
}

/// What `muster cluster check` has predicted for the loss of the ledger's host.
#[derive(Debug)]
pub(super) struct FailoverPrediction {
    host: usize,
    outage: Duration,
    loss: Duration,
    /// The task that is going to be lost.
    task: TaskStart,
}

fn volume(run: &Run) -> Result<Value> {
    let shown = run.lab.machines[0].sh("muster volume inspect shop_db")?;
    Ok(serde_json::from_str::<Value>(&shown)?[0].take())
}

fn host_named(run: &Run, name: &Value) -> Result<usize> {
    let mut machines = run.lab.machines.iter();
    machines
        .position(|machine| *name == machine.name)
        .with_context(|| format!("there is no host {name}"))
}

fn millis(value: &Value) -> Result<Duration> {
    let millis = value.as_u64().context("a time is missing")?;
    Ok(Duration::from_millis(millis))
}

/// Returns the host with the ledger's volumes.
pub(super) fn primary(run: &Run) -> Result<usize> {
    host_named(run, &volume(run)?["Node"])
}

impl Standby {
    pub(super) fn deploy(run: &Run) -> Result<Self> {
        run.recorder.print("deploying a stack with a standby");
        let dir = run.lab.hosts.dir().join("shop");
        fs::create_dir(&dir)?;
        fs::write(dir.join("compose.yml"), format!("{COMPOSE}{SETTINGS}\n"))?;
        fs::write(dir.join("ledger.sh"), SCRIPT)?;
        let image = Registry::image(1);
        run.lab.machines[0].sh(&format!("cd ~/../shop; IMAGE={image} muster up --quiet"))?;
        let client = Mutex::new(LedgerClient::start(&run.lab.machines));
        Ok(Self { client })
    }

    fn add_row(&self, run: &Run, host: usize) -> Result<TaskStart> {
        let name = &run.lab.machines[host].name;
        lock(&self.client)
            .add_row(host)
            .with_context(|| format!("the ledger takes no row at {name}"))
    }

    /// Waits until each host serves the ledger, and its copy is current. Then checks the rows.
    pub(super) fn converge(&self, run: &Run) -> Result<()> {
        for host in 0..HOSTS {
            until(250, || self.add_row(run, host)).context(Invariant::Convergence)?;
        }
        let loss = self.check(run, 0)?;
        let has_had_fault = {
            let record = run.recorder.record();
            let converged = record.converged.last().copied().unwrap_or_default();
            let mut faults = record.spans(SpanKind::Fault);
            faults.any(|fault| fault.ended > converged)
        };
        if !has_had_fault && !loss.rows.is_empty() {
            let message = format!(
                "the ledger has lost {} rows without a fault",
                loss.rows.len()
            );
            run.recorder.violation(Invariant::Durability, &message);
        }

        let began = Instant::now();
        let copied = until(500, || -> Result<()> {
            let waited = began.elapsed();
            let standby = &volume(run)?["Standby"];
            let is_new = millis(&standby["AgeMs"]).is_ok_and(|age| age < waited);
            ensure!(is_new, "the ledger has no new copy: {standby}");
            Ok(())
        });
        copied.context(Invariant::Convergence)?;
        lock(&self.client).note_copy(began);
        // An operator dismisses the writes of a host that has returned. Most rounds leave none.
        run.lab.machines[0].sh(
            "for volume in $(muster volume ls --former --format '{{.Name}}' | grep ^shop_ | sort -u); do
                muster volume rm --former --now $volume || true
            done",
        )?;
        Ok(())
    }

    fn check(&self, run: &Run, host: usize) -> Result<Loss> {
        let loss = lock(&self.client)
            .check(host)
            .context(Invariant::Durability)?;
        if loss.period > MAX_LOSS {
            let message = format!("the ledger has lost the rows of {:.1?}", loss.period);
            run.recorder.violation(Invariant::Durability, &message);
        }
        Ok(loss)
    }

    /// Returns the prediction for a power loss of the primary, or for a partition.
    pub(super) fn predict(
        &self,
        run: &Run,
        primary: &Machine,
        is_power_loss: bool,
    ) -> Result<FailoverPrediction> {
        let failover = until(500, || -> Result<Value> {
            let effects = prediction::effects(run, primary)?;
            let failover = effects
                .iter()
                .map(|effect| &effect["Failover"])
                .find(|failover| failover.is_object());
            failover
                .cloned()
                .with_context(|| format!("no failover is predicted: {effects:?}"))
        });
        let failover = failover.context(Invariant::Prediction)?;
        let loss = if is_power_loss {
            "LossMs"
        } else {
            "LossIfCutOffMs"
        };
        Ok(FailoverPrediction {
            host: host_named(run, &failover["Node"])?,
            outage: millis(&failover["OutageMs"])?,
            loss: millis(&failover[loss])?,
            task: until(250, || self.add_row(run, primary.index))?,
        })
    }

    /// Waits until the ledger serves again, and compares that with the prediction. Must follow the fault at once.
    pub(super) fn wait_failover(&self, run: &Run, predicted: &FailoverPrediction) -> Result<()> {
        let began = Instant::now();
        let served = until(250, || -> Result<()> {
            let task = self.add_row(run, predicted.host)?;
            ensure!(task > predicted.task, "the old task still serves");
            Ok(())
        });
        served.context(Invariant::Prediction)?;
        let outage = began.elapsed();
        let loss = self.check(run, predicted.host)?.period;
        let name = &run.lab.machines[predicted.host].name;
        let message = format!(
            "the ledger is back after {outage:.1?} and has lost {loss:.1?}; predicted: {:?} and {:?}, on {name}",
            predicted.outage, predicted.loss
        );
        run.recorder.print(&message);
        let is_there = run.lab.machines[predicted.host]
            .sh("pgrep -f '^sh /ledger.sh'")
            .is_ok();
        if !is_there
            || outage > predicted.outage + PREDICTION_SLACK
            || loss > predicted.loss + PREDICTION_SLACK
        {
            run.recorder.violation(Invariant::Prediction, &message);
        }
        Ok(())
    }
}
