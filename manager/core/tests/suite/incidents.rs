//! Tests which problems are grouped, their advice, and the evidence that a crash loop keeps.

use muster_types::{problem::Incident, task_state::DesiredState};

use crate::problems::TestCluster;

#[test]
fn problems_are_grouped_only_by_their_cause() {
    for (script, expected) in [
        (
            "node 2 down; run 30s",
            &["db is offline, because n2 is down"][..],
        ),
        ("node 3 down; run 30s", &["n3 is down"]),
        (
            "node 2 down; run 30s; node 2 rm; run 30s",
            &["db is offline, because volume data is missing"],
        ),
        (
            "node 2 down; service create web image=bad; run 1m",
            &[
                "db is offline, because n2 is down",
                "service web keeps failing",
            ],
        ),
        (
            "service update db image=bad action=pause; run 1m",
            &["db is offline, because the rollout of service db failed"],
        ),
    ] {
        let problems =
            TestCluster::after("volume on data n2; service create db pinned=data; run 20s")
                .play(script)
                .problems();
        let headlines: Vec<_> = Incident::group(&problems)
            .iter()
            .map(Incident::headline)
            .collect();
        assert_eq!(headlines, expected, "{script}: {problems:#?}");
        assert!(
            problems
                .iter()
                .all(|problem| !problem.to_string().contains("restore")),
            "{problems:#?}"
        );
    }
}

#[test]
fn a_crash_loop_keeps_its_first_task_and_its_last_ones() {
    let mut cluster = TestCluster::after("service create web image=bad; run 10m");
    let history = cluster
        .world()
        .state
        .tasks()
        .filter(|task| task.desired == DesiredState::Shutdown);
    let mut failures: Vec<_> = history.map(|task| task.restarts.failures).collect();
    failures.sort_unstable();
    let last = failures[failures.len() - 1];
    assert!(last > 5);
    assert_eq!(failures, [0, last - 3, last - 2, last - 1, last]);
}
