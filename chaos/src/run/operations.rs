//! What an operator does to the cluster. During faults, a command is repeated at the next manager until it is
//! acknowledged. Without faults, it must succeed at once.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};

use super::{Run, clients::witness, record::Invariant, services};
use crate::lab::{HOSTS, MANAGERS, Machine, ProcessKind, Registry, until};

pub(super) const JOB_SLOTS: usize = 3;

#[derive(Debug)]
pub(super) struct Operation {
    pub name: &'static str,
    /// It restarts processes of Muster, so it is neither part of a soak nor combined with faults.
    pub restarts: bool,
    /// It acts on [`Operator::host`].
    pub has_host: bool,
    pub perform: fn(&Operator<'_>) -> Result<()>,
}

const fn operation(name: &'static str, perform: fn(&Operator<'_>) -> Result<()>) -> Operation {
    Operation {
        name,
        restarts: false,
        has_host: false,
        perform,
    }
}

pub(super) const BACKUP: Operation = operation("backup", backup);
pub(super) const DRAIN: Operation = Operation {
    has_host: true,
    ..operation("drain", drain)
};
pub(super) const MOVE: Operation = Operation {
    has_host: true,
    ..operation("move", move_volume)
};
pub(super) const REBOOT: Operation = Operation {
    restarts: true,
    has_host: true,
    ..operation("reboot", reboot)
};
pub(super) const DEPLOY: Operation = operation("deploy", deploy);
pub(super) const UPDATE: Operation = operation("update", update);
pub(super) static ALL: [Operation; 10] = [
    DEPLOY,
    UPDATE,
    operation("scale", scale),
    operation("rollback", rollback),
    DRAIN,
    MOVE,
    BACKUP,
    operation("job", job),
    REBOOT,
    Operation {
        restarts: true,
        has_host: true,
        ..operation("restart", restart)
    },
];

#[derive(Debug)]
pub(super) struct Operator<'a> {
    pub run: &'a Run,
    pub host: &'a Machine,
    /// A version of the image that no service has had.
    pub version: u32,
    /// A random number.
    pub choice: usize,
    pub is_disturbed: bool,
    pub failures: Cell<usize>,
}

impl Operator<'_> {
    fn attempt(&self, script: &str) -> Result<String> {
        let manager = (self.choice + self.failures.get()) % MANAGERS;
        let result = self.run.lab.machines[manager].sh(script);
        if let Err(error) = &result {
            self.failures.set(self.failures.get() + 1);
            if !self.is_disturbed {
                self.run
                    .recorder
                    .violation(Invariant::Availability, &format!("{error:#}"));
            }
        }
        result
    }

    /// Runs a script that is safe to repeat.
    fn command(&self, script: &str) -> Result<String> {
        until(500, || self.attempt(script))
    }

    fn stateless(&self) -> &'static str {
        ["web", "api"][self.choice % 2]
    }

    fn set_version(&self, name: &'static str, version: u32) -> Result<()> {
        self.command(&format!(
            "muster service update -d --image {} {name}",
            Registry::image(version)
        ))?;
        self.run
            .expect(name, self.run.service(name).replicas, version);
        Ok(())
    }
}

fn deploy(operator: &Operator<'_>) -> Result<()> {
    operator.command(&services::deploy(operator.version))?;
    operator.run.expect("site_pages", 2, operator.version);
    Ok(())
}

fn update(operator: &Operator<'_>) -> Result<()> {
    ["web", "api", "db"]
        .into_iter()
        .try_for_each(|name| operator.set_version(name, operator.version))
}

fn scale(operator: &Operator<'_>) -> Result<()> {
    let name = operator.stateless();
    let before = operator.run.service(name);
    let replicas = if before.replicas > 2 { 2 } else { HOSTS };
    operator.command(&format!("muster service scale -d {name}={replicas}"))?;
    operator.run.expect(name, replicas, before.version);
    Ok(())
}

/// Rolls an update back as soon as its first task runs.
fn rollback(operator: &Operator<'_>) -> Result<()> {
    let name = operator.stateless();
    let before = operator.run.service(name);
    operator.set_version(name, operator.version)?;
    let new = format!("{name}@{}", operator.version);
    until(100, || {
        let mut processes = operator
            .run
            .lab
            .machines
            .iter()
            .flat_map(Machine::processes);
        processes
            .find(|process| process.name == new)
            .with_context(|| format!("{new} does not start"))
    })?;
    if operator.failures.get() == 0
        && operator
            .attempt(&format!("muster service rollback -d {name}"))
            .is_ok()
    {
        operator.run.expect(name, before.replicas, before.version);
        return Ok(());
    }
    // After a lost response, the previous spec is unknown, and a second rollback would undo the first.
    operator.set_version(name, before.version)
}

fn drain(operator: &Operator<'_>) -> Result<()> {
    let name = &operator.host.name;
    operator.command(&format!(
        "muster node update --availability drain --wait {name}"
    ))?;
    until(200, || {
        let left = operator.host.find(ProcessKind::Task);
        ensure!(
            left.is_empty(),
            "{} still runs on the drained {name}",
            left[0].name
        );
        Ok(())
    })?;
    operator
        .command(&format!("muster node update --availability active {name}"))
        .map(drop)
}

fn move_volume(operator: &Operator<'_>) -> Result<()> {
    let name = &operator.host.name;
    let has_arrived = || {
        ensure!(
            operator.run.database_host() == Some(operator.host.index),
            "the database does not run on {name}"
        );
        Ok(())
    };
    until(500, || {
        has_arrived().or_else(|_| {
            operator
                .attempt(&format!("muster volume move rows --to {name}"))
                .map(drop)
        })
    })?;
    until(200, has_arrived)
}

fn backup(operator: &Operator<'_>) -> Result<()> {
    let rows = operator.run.recorder.record().rows.len();
    operator.command("muster volume backup rows")?;
    operator.run.recorder.record().backed_up = Some(rows);
    Ok(())
}

fn job(operator: &Operator<'_>) -> Result<()> {
    let name = format!("job{}", operator.version);
    let list = "muster service ls --format '{{.Name}} {{.Replicas}}'";
    let job = witness::job(operator.run, &name);
    operator.command(&format!(
        "muster service inspect {name} || muster service create -d --mode replicated-job \
         --replicas {JOB_SLOTS} {job}"
    ))?;
    let line = || -> Result<_> {
        Ok(operator
            .command(list)?
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")))
            .map(str::to_owned))
    };
    until(300, || {
        let line = line()?.unwrap_or_default();
        ensure!(
            line.contains(&format!("({JOB_SLOTS}/{JOB_SLOTS} completed)")),
            "{name} does not complete: {line}"
        );
        Ok(())
    })?;
    operator.run.recorder.record().jobs.push(name.clone());
    until(500, || match line()? {
        Some(_) => operator
            .attempt(&format!("muster service rm {name}"))
            .map(drop),
        None => Ok(()),
    })
}

fn reboot(operator: &Operator<'_>) -> Result<()> {
    operator.host.shut_down()?;
    operator.host.power_on()
}

fn restart(operator: &Operator<'_>) -> Result<()> {
    operator.host.stop(ProcessKind::Daemon)?;
    operator.host.start()
}
