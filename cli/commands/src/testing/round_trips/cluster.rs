//! The cluster's settings.

use expect_test::expect;
use muster_proto::v1;
use muster_types::cluster::ClusterSpec;

use super::{
    super::fake::{DaemonState, run},
    check, shown, world,
};

#[test]
fn the_settings_are_shown() {
    check(
        "cluster inspect",
        expect![[r#"
            [
              {
                "ID": "c100000000000000000000000",
                "Version": {
                  "Index": 1
                },
                "CreatedAt": "2026-11-22T00:00:00.000Z",
                "Incarnation": 1,
                "Spec": {
                  "Orchestration": {
                    "TaskHistoryRetentionLimit": 5,
                    "AutoRebalance": false
                  },
                  "Dispatcher": {
                    "HeartbeatPeriod": 1000000000,
                    "Lease": 3000000000,
                    "KeepFor": 30000000000
                  },
                  "CAConfig": {
                    "NodeCertExpiry": 7776000000000000
                  },
                  "TaskDefaults": {
                    "MemoryBytes": 1073741824,
                    "Pids": 4096,
                    "NoNewPrivileges": false
                  },
                  "EncryptionConfig": {
                    "AutoLockManagers": false
                  },
                  "RequiredPractices": [],
                  "BackupsOptional": false,
                  "Routing": {
                    "TrustedProxies": []
                  },
                  "Access": {
                    "Port": 0,
                    "Host": "",
                    "Privileges": "",
                    "ClusterName": "",
                    "LogSink": "",
                    "Allow": [],
                    "SessionMax": 2592000000000000
                  }
                },
                "DefaultAddrPool": [
                  "10.64.0.0/10"
                ],
                "SubnetSize": 20,
                "Managers": 1,
                "Nodes": 1,
                "Services": 2,
                "TasksRunning": 7
              }
            ]
            exit code 0
        "#]],
    );
    check(
        "cluster inspect --pretty",
        expect![[r#"
            ID:                 c100000000000000000000000
            Created:            2026-11-22T00:00:00.000Z
            Incarnation:        1
            Holds:
             Managers:          1
             Nodes:             1
             Services:          2
             Tasks running:     7
            Settings:
             Task history:      5 for each slot
             Heartbeat:         1s
             Lease:             3s
             Keep tasks for:    30s
             Default memory:    1GiB
             Default pids:      4096
             Backups:           required
             No new privileges: off
             Certificates for:  2160h
             Auto rebalance:    off
             Autolock:          off
             Address pool:      10.64.0.0/10 in subnets of /20
             Required:          nothing
            Routes:
             Ports:             0, 0
             PROXY protocol:    off
             Access log:        off
             Traefik labels:    off
            Access:
             Port:              closed
             Session max:       720h
            exit code 0
        "#]],
    );
    check(
        "cluster inspect --format '{{.Spec.Dispatcher.Lease}} {{.Nodes}}'",
        expect![[r#"
        3000000000 1
        exit code 0
    "#]],
    );
}

#[test]
fn only_named_settings_are_changed() {
    let ran = run(
        DaemonState {
            aborts_left: 2,
            ..world()
        },
        "cluster update --lease 10s --auto-rebalance true",
    );
    assert_eq!(shown(&ran), "c100000000000000000000000\nexit code 0\n");
    let expected = v1::ClusterSpec {
        lease_ms: 10_000,
        auto_rebalance: true,
        ..(&ClusterSpec::default()).into()
    };
    assert_eq!(ran.world.settings.as_ref(), Some(&expected));

    let all = "cluster update --task-history-limit 2 --dispatcher-heartbeat 2s --default-memory-limit 0 \
               --default-pids-limit 64 --cert-expiry 1h --auto-rebalance false \
               --address-pool 172.20.0.0/14 --address-pool-mask-length 24 --require non-root,pinned-images";
    let ran = run(
        DaemonState {
            settings: Some(expected),
            ..world()
        },
        all,
    );
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let expected = v1::ClusterSpec {
        task_history_limit: 2,
        heartbeat_ms: 2_000,
        keep_for_ms: Some(30_000),
        must_survive_host_loss: Some(false),
        are_backups_optional: Some(false),
        standby_max_loss_ms: Some(0),
        lease_ms: 10_000,
        default_memory_limit_bytes: 0,
        default_pids_limit: 64,
        certificate_validity_ms: 3_600_000,
        auto_rebalance: false,
        address_pool: Some(v1::AddressPool {
            range: "172.20.0.0/14".to_owned(),
            prefix: 24,
        }),
        required: Some(v1::RequiredPractices {
            practices: vec![
                v1::Practice::PinnedImages.into(),
                v1::Practice::NonRoot.into(),
            ],
        }),
        as_written: Some(String::new()),
        no_new_privileges: Some(false),
    };
    assert_eq!(ran.world.settings, Some(expected));
}

#[test]
fn settings_that_contradict_each_other_are_not_sent() {
    for (flags, said) in [
        ("", "there is nothing to change"),
        (
            "--lease 1s",
            "a lease of 1s does not outlast 2 heartbeats of 1s; use a lease of 2s at least",
        ),
        ("--lease 0", "a lease of 0s does not outlast"),
        (
            "--heartbeat 2s",
            "a lease of 3s does not outlast 2 heartbeats of 2s",
        ),
        ("--heartbeat 0", "the heartbeat of 0s is too short"),
        (
            "--heartbeat 5m --lease 1h",
            "the heartbeat of 5m is too long",
        ),
        (
            "--cert-expiry 1s",
            "the certificates' validity of 1s is too short",
        ),
        ("--default-memory-limit 1m", "is too small to run anything"),
        (
            "--default-pids-limit 1",
            "a default limit of 1 processes cannot be set",
        ),
        (
            "--task-history-limit 101",
            "it is too large; write a whole number from 0 to 100",
        ),
        ("--task-history-limit -1", "it is negative"),
        (
            "--address-pool 10.0.0.1/8",
            "it does not begin with the first address of the subnet; write 10.0.0.0/8",
        ),
        (
            "--address-pool 10.9.0.0/24",
            "10.9.0.0/24 cannot be divided into subnets with a prefix of 20 bits; use 24 to 30 bits",
        ),
        ("--address-pool-mask-length 33", "it is too large"),
        ("--auto-rebalance sometimes", "invalid value 'sometimes'"),
    ] {
        let ran = run(world(), &format!("cluster update {flags}"));
        assert!(
            ran.code == 2 && ran.world.settings.is_none(),
            "{flags}: {}",
            ran.stderr
        );
        assert!(ran.stderr.contains(said), "{flags}: {}", ran.stderr);
    }
}
