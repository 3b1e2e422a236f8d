//! Samples of the tasks, the leader, and the resources that Muster uses.

use std::collections::BTreeMap;

use crate::{
    lab::{HOSTS, MANAGERS, ProcessKind},
    run::{
        Run,
        checks::observation::FAILING_MAX,
        record::{Invariant, Resource},
    },
};

/// Counts the tasks, and checks that at most one has the volume.
pub(super) fn tasks(run: &Run) {
    let machines = &run.lab.machines;
    let tasks: [_; HOSTS] = std::array::from_fn(|host| machines[host].find(ProcessKind::Task));
    let mut writers = Vec::new();
    for (machine, tasks) in machines.iter().zip(&tasks) {
        writers.extend(
            tasks
                .iter()
                .filter(|task| task.is_of("db"))
                .map(|task| (machine, task)),
        );
    }
    // A scan is not atomic. Processes that are still there after it have run at the same time.
    if writers.len() > 1
        && writers
            .iter()
            .all(|(machine, task)| machine.processes().contains(task))
    {
        let writers: Vec<_> = writers
            .iter()
            .map(|(machine, task)| format!("process {} on {}", task.pid, machine.name))
            .collect();
        run.recorder.violation(
            Invariant::SingleWriter,
            &format!("the database runs as {}", writers.join(" and ")),
        );
    }
    let sample = (run.recorder.now(), tasks.map(|tasks| tasks.len()));
    run.recorder.record().tasks.push(sample);
}

pub(super) fn leader(run: &Run) {
    let leader = (0..MANAGERS).find_map(|via| run.lab.leader(via).ok());
    let sample = (run.recorder.now(), leader);
    run.recorder.record().leaders.push(sample);
}

/// Runs `muster status` while requests fail.
pub(super) fn status(run: &Run) {
    let began = run.recorder.now();
    let is_failing = {
        let record = run.recorder.record();
        let mut latest = record
            .requests
            .iter()
            .rev()
            .take_while(|one| one.began + one.seconds > began - FAILING_MAX);
        latest.any(|request| request.error.is_some())
    };
    if is_failing
        && run.lab.machines[rand::random_range(0..MANAGERS)]
            .sh("timeout 10 muster status")
            .is_ok()
    {
        let sample = (began, run.recorder.now());
        run.recorder.record().all_is_well.push(sample);
    }
}

pub(super) fn usage(run: &Run) {
    for machine in &run.lab.machines {
        // Of several processes with one name, the largest counts.
        let mut samples = BTreeMap::<_, f64>::new();
        let mut note = |resource, name: &str, value: f64| {
            let largest = samples
                .entry((resource, format!("{} {name}", machine.name)))
                .or_default();
            *largest = largest.max(value);
        };
        for process in machine.processes() {
            if !matches!(
                process.kind,
                ProcessKind::Task | ProcessKind::Volume | ProcessKind::DockerEngine
            ) && let Some((memory, descriptors)) = process.usage()
            {
                note(Resource::Memory, &process.name, memory);
                note(Resource::Descriptors, &process.name, descriptors);
            }
        }
        // Volumes hold the application's data, which grows. Files can vanish during the count.
        let sizes = machine
            .sh("cd /var/lib/muster; du -skx --exclude volumes */ || true")
            .unwrap_or_default();
        for (kibibytes, dir) in sizes.lines().filter_map(|line| line.split_once('\t')) {
            note(
                Resource::Disk,
                dir,
                kibibytes.parse().unwrap_or(0.0) / 1024.0,
            );
        }
        let now = run.recorder.now();
        let mut record = run.recorder.record();
        for ((resource, name), value) in samples {
            record
                .usage
                .entry(resource)
                .or_default()
                .entry(name)
                .or_default()
                .push((now, value));
        }
    }
}
