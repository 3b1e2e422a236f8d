//! The cluster returns to what was requested within the bound, and Muster's reports agree with that.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::{
    lab::{self, HOSTS, MANAGERS, Machine, ProcessKind, lock, until},
    run::{
        Run,
        clients::{database::Database, requests::Entry},
        faults::upgrade,
        record::{Invariant, SpanKind},
        services::DesiredState,
    },
};

/// Problems that describe the past. They outlast the fault that has caused them.
const AFTERMATH: [&str; 4] = [
    "crash-loop",
    "tasks-unhealthy",
    "run-failed",
    "backup-failed",
];

pub(in crate::run) fn wait(run: &Run) -> Result<()> {
    let desired = lock(&run.desired).clone();
    let mut waited = run.recorder.now();
    until(250, || {
        let result = converged(run, &desired);
        if let Err(error) = &result
            && run.recorder.now() > waited + 15.0
        {
            waited = run.recorder.now();
            run.recorder.print(&format!("waiting: {error:#}"));
        }
        result
    })?;
    if let Some(postgres) = run.postgres.get() {
        postgres.converge(run)?;
    }
    if let Some(standby) = run.standby.get() {
        standby.converge(run)?;
    }
    let now = run.recorder.now();
    run.recorder.record().converged.push(now);
    Ok(())
}

fn converged(run: &Run, desired: &DesiredState) -> Result<()> {
    let tasks = || -> Vec<_> {
        run.lab
            .machines
            .iter()
            .map(|machine| machine.find(ProcessKind::Task))
            .collect()
    };
    let before = tasks();
    reality(run).context(Invariant::Convergence)?;
    let manager = &run.lab.machines[rand::random_range(0..MANAGERS)];
    let has_faults = run
        .recorder
        .record()
        .spans(SpanKind::Fault)
        .any(|span| span.name != upgrade::NAME);
    let reported = services(manager, desired).and_then(|()| {
        let mut problems = problems(manager)?;
        problems.retain(|problem| {
            !(has_faults && AFTERMATH.iter().any(|kind| problem.starts_with(kind)))
        });
        if has_faults && run.standby.get().is_some() {
            problems.retain(|problem| !problem.starts_with("volume-missed-writes"));
        }
        ensure!(
            problems.is_empty(),
            "all is well, and `muster status` lists: {}",
            problems.join("; ")
        );
        let nodes = manager.sh("muster node ls --format '{{.Status}}'")?;
        ensure!(
            nodes.lines().eq(["Ready"; HOSTS]),
            "all hosts are up, and `node ls` lists: {nodes:?}"
        );
        Ok(())
    });
    reported.context(Invariant::Reporting)?;
    ensure!(before == tasks(), "tasks are still being replaced");
    Ok(())
}

/// Exactly the requested processes run, and each service responds at each host.
pub(in crate::run) fn reality(run: &Run) -> Result<()> {
    let desired = lock(&run.desired).clone();
    processes(run, &desired)?;
    let entries = Entry::ALL.into_iter().filter(|entry| entry.is_open(run));
    lab::each(
        entries.flat_map(|entry| (0..HOSTS).map(move |host| (entry, host))),
        |(entry, host)| {
            // One call can miss the only replica that does not reach the other service.
            let calls = if entry == Entry::ServiceCall { 5 } else { 1 };
            let client = entry.client(run, host)?;
            (0..calls)
                .try_for_each(|_| entry.request(&client))
                .with_context(|| format!("{} at host{}", entry.exchange().0, host + 1))
        },
    )?;
    lab::each(0..HOSTS, |host| {
        let written =
            Database::connect(run, host).and_then(|mut database| database.count("INCR probes"));
        written.with_context(|| format!("the database at host{}", host + 1))
    })
    .map(drop)
}

/// While one host is off, its replicas run elsewhere, and Muster says what is missing.
pub(in crate::run) fn failover(run: &Run, lost: &Machine) -> Result<()> {
    let mut desired = lock(&run.desired).clone();
    for (name, replicas) in [
        ("edge", HOSTS - 1),
        ("db", run.database_host().iter().count()),
    ] {
        desired
            .services
            .entry(name)
            .and_modify(|service| service.replicas = replicas);
    }
    until(250, || processes(run, &desired)).context(Invariant::Convergence)?;
    let manager = &run.lab.machines[(lost.index + 1) % MANAGERS];
    let reported = until(250, || {
        let problems = problems(manager)?;
        let name = &lost.name;
        let is_listed = problems
            .iter()
            .any(|problem| problem.starts_with(&format!("node-down {name}")));
        ensure!(
            is_listed,
            "{name} is off, and `muster status` lists only: {}",
            problems.join("; ")
        );
        services(manager, &desired)
    });
    reported.context(Invariant::Reporting)
}

fn processes(run: &Run, desired: &DesiredState) -> Result<()> {
    let mut counts = BTreeMap::<String, (usize, usize)>::new();
    for (name, service) in &desired.services {
        counts.insert(format!("{name}@{}", service.version), (0, service.replicas));
    }
    for task in run
        .lab
        .machines
        .iter()
        .flat_map(|machine| machine.find(ProcessKind::Task))
    {
        counts.entry(task.name).or_default().0 += 1;
    }
    for (name, (running, wanted)) in counts {
        ensure!(
            running == wanted,
            "{running} processes of {name} run instead of {wanted}"
        );
    }
    Ok(())
}

fn services(manager: &Machine, running: &DesiredState) -> Result<()> {
    let list =
        manager.sh("muster service ls --format '{{.Name}} {{.Replicas}} {{.UpdateStatus}}'")?;
    for (name, service) in &running.services {
        let line = list
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .unwrap_or_default();
        let is_rolling = ["updating", "started", "paused"]
            .iter()
            .any(|word| line.contains(word));
        let count = service.replicas;
        ensure!(
            line.starts_with(&format!("{count}/")) && !is_rolling,
            "{count} tasks of {name} run, and `service ls` shows {line:?}"
        );
    }
    Ok(())
}

/// Returns the lines of `muster status`, including its errors.
fn problems(manager: &Machine) -> Result<Vec<String>> {
    let list = manager
        .sh("muster status --format '{{.Kind}} {{.Subject}}: {{.Reason}}' 2>&1 || test $? = 1")?;
    Ok(list.lines().map(str::to_owned).collect())
}
