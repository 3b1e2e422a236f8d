//! Jobs with real containers, while a leader dies.

use std::collections::BTreeMap;

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Daemon,
    engine::{self, Images},
};

/// Returns the ids and states of the job's tasks by slot.
fn tasks(daemon: &Daemon) -> BTreeMap<String, Vec<(String, String)>> {
    let format = "{{.Name}} {{.ID}} {{.CurrentState}}";
    let shown = daemon.ok(&["service", "ps", "--no-trunc", "--format", format, "job"]);
    let mut tasks: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    for line in shown.lines() {
        let mut words = line.split(' ').map(str::to_owned);
        if let (Some(name), Some(id), Some(state)) = (words.next(), words.next(), words.next()) {
            tasks.entry(name).or_default().push((id, state));
        }
    }
    tasks
}

#[muster_lab::test(full(embedded), release(docker), lease = 10)]
fn the_loss_of_the_leader_repeats_no_finished_task() {
    let images = Images::make(&["1.0.0"]);
    let mut cluster = Cluster::local(binary(), &engine::real(), 3, 0);
    cluster.wait_ready(0);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    let created = cluster[other].ok(&[
        "service",
        "create",
        "--detach",
        "--name",
        "job",
        "--mode",
        "replicated-job",
        "--replicas",
        "9",
        "--max-concurrent",
        "3",
        "--env",
        "EXIT_AFTER_MS=500",
        &images.name("1.0.0"),
    ]);
    assert_eq!(created.len(), 25, "{created}");
    let finished = wait::until("three tasks to finish", || {
        let mut tasks = tasks(&cluster[other]);
        tasks.retain(|_, of| of.iter().any(|(_, state)| state == "Complete"));
        if tasks.len() >= 3 {
            Ok(tasks)
        } else {
            Err(tasks)
        }
    });
    cluster[leader].kill();
    let complete = |cluster: &Cluster| {
        wait::until("the job to complete", || {
            // Without a leader, the command fails.
            let format = "{{.Mode}} {{.Replicas}}";
            let shown = cluster[other].run(&["service", "ls", "--format", format]);
            if shown.stdout == "replicated job 0/3 (9/9 completed)\n" {
                Ok(())
            } else {
                Err(shown)
            }
        });
    };
    complete(&cluster);
    cluster[leader].restart();
    cluster.wait_ready(other);
    // The daemon reports how its last tasks exited. None of them is repeated either.
    complete(&cluster);
    let after = tasks(&cluster[other]);
    for (slot, tasks) in finished {
        assert_eq!(after.get(&slot), Some(&tasks), "{slot} ran again");
    }
}
