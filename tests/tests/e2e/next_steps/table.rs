//! Lists for each kind of problem the test that follows its next step, or why no test does.

use std::{collections::BTreeSet, fs, path::Path};

use self::Coverage::{Followed, NotFollowed};

const KIND_NAMES: &str = include_str!("../../../../proto/types/src/problem/kind.rs");

enum Coverage {
    /// Has the name of the test that brings the problem about, follows its step, and sees it end.
    Followed(&'static str),
    /// Has the reason.
    NotFollowed(&'static str),
}

const KINDS: &[(&str, Coverage)] = &[
    (
        "no-leader",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "quorum-at-risk",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "root-rotation-blocked",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "node-down",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "clock-differs",
        Followed("a_follower_with_a_wrong_clock_is_named_and_returns"),
    ),
    (
        "clock-rejected",
        Followed("a_leader_that_was_a_year_ahead_leaves_no_wrong_time"),
    ),
    (
        "certificate-expired",
        Followed("a_worker_whose_certificate_has_expired_for_good_joins_again"),
    ),
    (
        "session-rejected",
        NotFollowed("it needs a program of another protocol"),
    ),
    (
        "engine-unavailable",
        Followed("services_come_back_with_the_engine"),
    ),
    (
        "networks-unavailable",
        NotFollowed("it needs a kernel without the modules for networks"),
    ),
    (
        "node-degraded",
        NotFollowed(
            "its reasons differ, and only `journalctl` on a host with systemd diagnoses them",
        ),
    ),
    (
        "node-unknown",
        NotFollowed("it ends by itself within seconds, and its step only waits"),
    ),
    (
        "node-cloned",
        Followed("a_cloned_worker_runs_nothing_until_it_leaves_or_joins_as_a_new_node"),
    ),
    (
        "node-unreachable",
        Followed("a_blocked_path_is_a_problem_and_a_node_that_cannot_serve_fails_its_health_path"),
    ),
    (
        "memory-low",
        Followed("tasks_get_their_reservations_and_leave_the_host_its_memory"),
    ),
    (
        "host-loss-risk",
        Followed("a_cluster_can_require_to_survive_each_loss"),
    ),
    (
        "disk-low",
        Followed("what_has_filled_the_disk_is_named_and_can_be_removed"),
    ),
    (
        "disk-failed",
        Followed("a_node_whose_disk_turns_read_only_gets_no_work_and_gives_its_data_away"),
    ),
    (
        "service-offline",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "manager-locked",
        Followed("a_locked_manager_starts_with_the_key_of_the_others"),
    ),
    (
        "manager-unreachable",
        Followed("the_steps_end_the_problems_of_tokens_webhooks_and_a_silent_manager"),
    ),
    (
        "manager-disk-full",
        Followed("a_removal_gets_through_when_the_disks_of_all_managers_are_full"),
    ),
    (
        "certificate-not-renewed",
        NotFollowed(
            "it needs a node that is up and fails to renew for a sixth of a certificate's life",
        ),
    ),
    (
        "drain-stuck",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "deployment-failed",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "deployment-rolled-back",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "rollback-failed",
        Followed("the_steps_run_again_what_has_failed_for_a_reason_outside"),
    ),
    (
        "tasks-unplaced",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "no-eligible-node",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "crash-loop",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "tasks-unhealthy",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "tasks-given-up",
        Followed("the_steps_run_again_what_has_failed_for_a_reason_outside"),
    ),
    (
        "job-failed",
        Followed("the_steps_run_again_what_has_failed_for_a_reason_outside"),
    ),
    (
        "replicas-missing",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "tasks-unready",
        Followed("the_steps_end_the_problems_of_tasks"),
    ),
    (
        "out-of-memory",
        Followed("a_project_gets_what_its_file_says_and_a_kill_for_memory_is_reported"),
    ),
    (
        "no-primary",
        Followed("the_name_the_ports_and_the_routes_follow_the_primary"),
    ),
    (
        "two-primaries",
        Followed("the_name_the_ports_and_the_routes_follow_the_primary"),
    ),
    (
        "rollout-failed",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "rollout-paused",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "canary-waiting",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "rolled-back",
        Followed("the_steps_end_the_problems_of_releases"),
    ),
    (
        "port-closed",
        Followed("the_steps_end_the_problems_of_ports_and_routes"),
    ),
    (
        "port-exposed",
        Followed("a_port_in_host_mode_that_the_firewall_denies_is_a_problem"),
    ),
    (
        "volume-node-down",
        Followed("the_steps_after_the_loss_of_a_host_with_data_work_in_their_order"),
    ),
    (
        "volume-node-removed",
        Followed("the_steps_after_the_loss_of_a_host_with_data_work_in_their_order"),
    ),
    (
        "volume-missing",
        Followed("the_steps_give_a_volume_a_store_and_bring_its_removed_data_back"),
    ),
    (
        "volume-superseded",
        Followed("after_a_restore_no_task_starts_on_the_copy_that_a_move_has_left"),
    ),
    (
        "volume-inaccessible",
        NotFollowed("it needs a daemon under systemd that is denied one directory"),
    ),
    (
        "volume-unconfirmed",
        Followed("a_copy_that_missed_its_successor_waits_and_two_with_writes_are_a_conflict"),
    ),
    (
        "volume-conflict",
        Followed("a_copy_that_missed_its_successor_waits_and_two_with_writes_are_a_conflict"),
    ),
    (
        "volume-writers-unknown",
        Followed(
            "a_daemon_that_cannot_see_other_processes_says_so_and_prunes_none_of_their_writes",
        ),
    ),
    (
        "data-not-kept",
        Followed("data_that_cannot_be_pinned_is_a_problem"),
    ),
    (
        "volume-missed-writes",
        Followed("a_returned_host_with_writes_that_a_restore_lacks_is_a_problem"),
    ),
    (
        "standby-missing",
        Followed("a_standby_that_is_absent_full_stalled_or_gone_never_harms_the_primary"),
    ),
    (
        "standby-behind",
        Followed("a_standby_that_is_absent_full_stalled_or_gone_never_harms_the_primary"),
    ),
    (
        "failover-pending",
        Followed("the_printed_promotion_ends_the_wait_for_a_failover"),
    ),
    (
        "failover-blocked",
        Followed("the_printed_promotion_ends_a_failover_that_is_blocked"),
    ),
    (
        "second-writer",
        Followed("writers_of_the_previous_release_keep_running_and_are_named_after_the_upgrade"),
    ),
    (
        "replicas-share-data",
        Followed("writers_of_the_previous_release_keep_running_and_are_named_after_the_upgrade"),
    ),
    (
        "writer-starts-first",
        Followed("writers_of_the_previous_release_keep_running_and_are_named_after_the_upgrade"),
    ),
    (
        "volume-foreign-writer",
        Followed("a_task_waits_for_a_database_of_the_host_unless_its_service_shares_the_data"),
    ),
    (
        "backup-failed",
        Followed("a_store_that_is_full_read_only_or_damaged_fails_the_backup"),
    ),
    (
        "backup-overdue",
        NotFollowed("it needs a scheduled backup that is late, and has not failed"),
    ),
    (
        "verification-failed",
        Followed("a_backup_is_verified_without_network_and_without_touching_the_cluster"),
    ),
    (
        "backup-missing",
        Followed("the_steps_give_a_volume_a_store_and_bring_its_removed_data_back"),
    ),
    (
        "backup-announced",
        Followed("the_upgrade_announces_the_default_backups_with_their_sizes"),
    ),
    (
        "cluster-confined",
        Followed("a_rehearsal_reaches_nothing_outside_until_it_replaces_the_original"),
    ),
    (
        "token-suspended",
        Followed("a_restore_revives_no_revoked_access"),
    ),
    (
        "store-inherited",
        Followed("a_rehearsal_leaves_the_store_alone_until_it_replaces_the_original"),
    ),
    (
        "route-closed",
        Followed("the_steps_end_the_problems_of_ports_and_routes"),
    ),
    (
        "route-refused",
        Followed("no_request_fails_at_a_slow_start_or_a_move_and_a_closed_port_is_reported"),
    ),
    (
        "route-failing",
        Followed("a_release_that_fails_every_request_is_a_problem_and_a_probe_is_none"),
    ),
    (
        "port-refused",
        Followed("a_release_that_listens_at_another_port_is_rolled_back_or_reported"),
    ),
    (
        "route-exposed",
        NotFollowed("only a cluster that began with version 0.2 can have it"),
    ),
    (
        "route-port-closed",
        Followed("the_steps_end_the_problems_of_ports_and_routes"),
    ),
    (
        "acme-not-configured",
        Followed("failures_are_explained_and_tls_alpn_takes_over_from_a_blocked_port_80"),
    ),
    (
        "wildcard-not-certified",
        Followed("the_steps_end_the_problems_of_ports_and_routes"),
    ),
    (
        "zone-inherited",
        Followed("a_restored_cluster_waits_for_the_decision_and_its_original_then_stops"),
    ),
    (
        "address-not-updated",
        Followed("records_outlast_a_lost_provider_and_the_loss_of_all_nodes"),
    ),
    (
        "address-conflict",
        Followed("records_outlast_a_lost_provider_and_the_loss_of_all_nodes"),
    ),
    (
        "address-unserved",
        Followed("records_outlast_a_lost_provider_and_the_loss_of_all_nodes"),
    ),
    (
        "address-unreachable",
        Followed("records_outlast_a_lost_provider_and_the_loss_of_all_nodes"),
    ),
    (
        "address-stale",
        NotFollowed("it needs a DNS server that differs from its provider"),
    ),
    (
        "order-failed",
        Followed("failures_are_explained_and_tls_alpn_takes_over_from_a_blocked_port_80"),
    ),
    (
        "own-certificate-expires",
        Followed("the_steps_end_the_problems_of_ports_and_routes"),
    ),
    (
        "webhook-failed",
        Followed("the_steps_end_the_problems_of_tokens_webhooks_and_a_silent_manager"),
    ),
    (
        "log-sink-failed",
        Followed("each_line_reaches_an_http_sink_or_is_counted"),
    ),
    (
        "logs-dropped",
        NotFollowed("no step ends it; it ends an hour after the last loss"),
    ),
    (
        "key-rotation-unfinished",
        Followed("the_steps_end_the_problems_of_lost_nodes"),
    ),
    (
        "token-expires",
        Followed("the_steps_end_the_problems_of_tokens_webhooks_and_a_silent_manager"),
    ),
    (
        "run-failed",
        Followed("the_steps_run_again_what_has_failed_for_a_reason_outside"),
    ),
    (
        "image-unavailable",
        NotFollowed("it needs a quorum that outlives all holders of an image"),
    ),
    (
        "unknown",
        NotFollowed("only a leader of a later version can report it"),
    ),
];

fn read_sources(directory: &Path, sources: &mut String) {
    for entry in fs::read_dir(directory).expect("a directory of tests") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            read_sources(&path, sources);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            sources.push_str(&fs::read_to_string(path).expect("a source file"));
        }
    }
}

#[test]
fn each_kind_of_problem_has_a_test_of_its_step_or_a_reason() {
    let names = KIND_NAMES.lines().filter_map(|line| line.split('"').nth(1));
    let kinds: BTreeSet<&str> = names.collect();
    let listed: BTreeSet<&str> = KINDS.iter().map(|(kind, _)| *kind).collect();
    let differing: Vec<_> = kinds.symmetric_difference(&listed).collect();
    assert!(
        differing.is_empty(),
        "add to the table, or remove from it: {differing:?}"
    );

    let mut sources = String::new();
    read_sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e"),
        &mut sources,
    );
    for (kind, coverage) in KINDS {
        match coverage {
            Followed(test) => {
                let rest = sources
                    .split_once(&format!("fn {test}() {{"))
                    .map(|(_, rest)| rest);
                let body = rest.and_then(|rest| rest.split("\n}\n").next());
                let has_kind = body.is_some_and(|body| body.contains(&format!("\"{kind}\"")));
                assert!(has_kind, "there is no test {test} that waits for {kind}");
            }
            NotFollowed(reason) => assert!(!reason.is_empty(), "{kind} needs a reason"),
        }
    }
}
