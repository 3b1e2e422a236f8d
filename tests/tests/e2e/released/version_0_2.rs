//! Clusters that began with version 0.2. They are upgraded one host at a time through version 0.3.0, because a program
//! of 0.2 cannot work under a leader of the present version.

use std::path::Path;

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine},
    released::{self, ReleasedBinary},
};

const UPGRADE_ADVICE: &str = "upgrade it to version 0.3";

/// Waits until all nodes, which must be managers, have applied the same number of commands. Their states must then be
/// the same.
#[track_caller]
fn check_digests(cluster: &Cluster) {
    let command = [
        "info",
        "--state-digest",
        "--format",
        "{{.State.AppliedIndex}} {{.State.Digest}}",
    ];
    let reports = wait::until("all managers to have the same applied index", || {
        let reports: Vec<String> = cluster
            .nodes()
            .iter()
            .map(|node| node.ok(&command))
            .collect();
        let first_index = reports[0].split(' ').next();
        if reports
            .iter()
            .all(|report| report.split(' ').next() == first_index)
        {
            Ok(reports)
        } else {
            Err(reports)
        }
    });
    assert!(
        reports.iter().all(|report| *report == reports[0]),
        "same applied index, different states: {reports:#?}"
    );
}

/// Restarts one of three managers with this binary, and waits until the cluster is whole again.
fn upgrade(cluster: &mut Cluster, host: usize, binary: &Path) {
    cluster[host].restart_with(binary);
    cluster.wait_ready(host);
    cluster.wait_managers(host, 3);
}

/// Returns the two other hosts of a cluster of three.
fn others(host: usize) -> [usize; 2] {
    [(host + 1) % 3, (host + 2) % 3]
}

#[muster_lab::test(full(embedded))]
fn a_cluster_that_has_not_adopted_format_16_is_upgraded_one_host_at_a_time() {
    require!(busybox::present());
    let version_0_2 = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let version_0_3 = require!(ReleasedBinary::of(released::V0_3));
    let mut lab = BusyboxCluster::with_managers(version_0_2.path().to_str().expect("UTF-8"), 3, 3);
    // Version 0.3.0 would adopt format 16 for a volume, a backup store, or a change of a stack or of a schedule.
    lab.muster("network create app");
    lab.create("web", "--replicas 3 --network app IMAGE");
    let tasks = lab.muster("service ps --quiet web");
    for host in 0..3 {
        upgrade(&mut lab.cluster, host, &version_0_3.path());
    }

    // The leader of 0.3.0 still writes the old formats.
    let old_leader = lab.cluster.leader();
    let followers = others(old_leader);
    for host in followers {
        upgrade(&mut lab.cluster, host, Path::new(binary()));
        lab.muster(&format!(
            "service update --quiet --label-add upgraded={host} web"
        ));
        check_digests(&lab.cluster);
    }

    // A leader of the present version raises the format, and the manager of 0.3.0 follows it.
    lab.cluster[old_leader].stop();
    wait::until("an upgraded manager to lead", || {
        let leader = lab.cluster.leader_by(followers[0]);
        if followers.contains(&leader) {
            Ok(())
        } else {
            Err(leader)
        }
    });
    lab.cluster[old_leader].restart();
    lab.cluster.wait_ready(old_leader);
    lab.cluster.wait_managers(old_leader, 3);
    lab.create("early", "--mount source=early,target=/v HOST1 IMAGE");
    assert_eq!(lab.host_of_volume(0, "early"), 1);
    check_digests(&lab.cluster);

    upgrade(&mut lab.cluster, old_leader, Path::new(binary()));
    lab.create("db", "--mount source=db,target=/v HOST2 IMAGE");
    assert_eq!(lab.host_of_volume(0, "db"), 2);
    check_digests(&lab.cluster);
    lab.cluster[0].wait_running("web", 3);
    assert_eq!(
        lab.muster("service ps --quiet web"),
        tasks,
        "no task is replaced"
    );
}

#[muster_lab::test(full)]
fn a_worker_gets_no_session_and_cannot_join() {
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let old_binary = release.path();
    let old_binary = old_binary.to_str().expect("UTF-8");
    let mut cluster = Cluster::local(old_binary, &Engine::Sim, 1, 1);
    cluster.wait_ready(0);

    cluster[0].stop();
    let log_start = cluster[1].log().len();
    cluster[0].install(Path::new(binary()));
    cluster[0].restart();
    let log = wait::until("the worker to log the rejection", || {
        let log = cluster[1].log().split_off(log_start);
        if log.contains(UPGRADE_ADVICE) {
            Ok(log)
        } else {
            Err(log)
        }
    });
    assert!(!log.contains("session begins"), "{log}");

    let newcomer = Daemon::start_at(old_binary, Engine::Sim, Loopback::random().place(0));
    let token = cluster[0].ok(&["join-token", "--quiet", "worker"]);
    let manager = cluster[0].address().to_string();
    let message = newcomer.rejected(&["join", "--token", &token, &manager]);
    assert!(message.contains(UPGRADE_ADVICE), "{message}");

    cluster[1].restart_with(Path::new(binary()));
    cluster.wait_ready(0);
}

#[muster_lab::test(full)]
fn a_manager_that_skips_version_0_3_leads_only_once_the_others_are_upgraded() {
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut cluster = Cluster::of(release.path().to_str().expect("UTF-8"), 3);
    cluster.wait_ready(0);
    let upgraded = cluster.after(cluster.leader());
    let old_managers = others(upgraded);
    for name in ["api", "web"] {
        cluster[0].ok(&["service", "create", "--quiet", "--name", name, "app:1"]);
    }
    // With the longer timeout of the tests, another manager would always stand for election first.
    cluster[upgraded].add_flag("--election-timeout=500ms");
    upgrade(&mut cluster, upgraded, Path::new(binary()));

    // A leader that stops hands the leadership over, so this round may have no election by timeout.
    let leader = cluster.leader();
    cluster[leader].stop();
    cluster[leader].restart();
    cluster.wait_managers(leader, 3);
    assert_ne!(cluster.leader(), upgraded);

    // Chance decides which manager misses the leader first.
    wait::until("the upgraded manager to decline the leadership", || {
        let leader = cluster.leader();
        cluster[leader].kill();
        cluster[leader].restart();
        cluster.wait_managers(leader, 3);
        assert_ne!(cluster.leader(), upgraded);
        let log = cluster[upgraded].log();
        if log.contains(UPGRADE_ADVICE) {
            Ok(())
        } else {
            Err(log)
        }
    });
    let old_manager = &cluster[old_managers[0]];
    old_manager.ok(&["service", "scale", "--detach", "web=3"]);
    old_manager.wait_running("web", 3);
    check_digests(&cluster);

    for host in old_managers {
        cluster[host].stop();
    }
    for host in old_managers {
        cluster[host].install(Path::new(binary()));
        cluster[host].restart();
    }
    cluster.wait_ready(upgraded);
    cluster.wait_managers(upgraded, 3);
    let services = cluster[upgraded].ok(&["service", "ls", "--format", "{{.Name}}"]);
    assert_eq!(services, "api\nweb");
    cluster[upgraded].ok(&["service", "scale", "--detach", "api=2"]);
    cluster[upgraded].wait_running("api", 2);
    cluster[upgraded].wait_running("web", 3);
    check_digests(&cluster);
}
