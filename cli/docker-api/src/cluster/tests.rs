//! The cluster as clients read and change it.

use expect_test::{Expect, expect};
use muster_core::{
    apply::apply,
    command::{Command, CommandEntry},
    state::LogPosition,
};
use muster_types::{
    id::{ClusterId, NodeId},
    node::{NodeSpec, Role},
    time::Timestamp,
    trust::Digest,
    version::Term,
};

use super::*;

const ROOT: &str = "-----BEGIN CERTIFICATE-----
MIIBczCCARmgAwIBAgIUHRjma345SIuT/1ZhuGoGdEOZflAwCgYIKoZIzj0EAwIw
DzENMAsGA1UECgwEdGVzdDAeFw0yNjEyMjQwNTQ3MzBaFw0zNjEyMjEwNTQ3MzBa
MA8xDTALBgNVBAoMBHRlc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQXwUmx
l/jfN0wJZ8OmuFZ486yLIVPkekMqmWmo+JliL84+b+vUrTciLy21ezJrl2RZp8Co
drw0bPZjRfJU4TSqo1MwUTAdBgNVHQ4EFgQUNpYiaxszI1t9t/W2q7Vdbvomq4kw
HwYDVR0jBBgwFoAUNpYiaxszI1t9t/W2q7Vdbvomq4kwDwYDVR0TAQH/BAUwAwEB
/zAKBggqhkjOPQQDAgNIADBFAiAb8eM8K4ur/8BR2SQ7bNFsFNolNx+Y47Z8id5O
jHxKkwIhAMoJeWrJpWGUl0zOeD2nF9plsfRqJgWs5uawO6f8ujXA
-----END CERTIFICATE-----
";

fn pretty(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    serde_json::to_string_pretty(&sorted).unwrap()
}

fn spec(text: &str) -> SwarmSpec {
    serde_json::from_str(text).unwrap()
}

fn pools(text: &str) -> Pools {
    serde_json::from_str(text).unwrap()
}

/// Returns the state of a cluster with one node.
fn state(spec: ClusterSpec) -> State {
    let mut initial = muster_fixtures::initial_trust();
    initial.authority.root.certificate_pem = ROOT.to_owned();
    let command = Command::CreateCluster {
        id: ClusterId::from_bits(1),
        spec,
        node_id: NodeId::from_bits(2),
        node: NodeSpec {
            role: Role::Manager,
            ..NodeSpec::default()
        },
        address: "10.0.0.1:7377".to_owned(),
        trust: initial,
    };
    let mut state = State::default();
    let at = LogPosition {
        term: Term(1),
        index: 1,
    };
    apply(
        &mut state,
        at,
        &CommandEntry::new(Timestamp::from_millis(1_234), None, command),
    );
    state
}

#[test]
fn a_cluster_looks_like_a_swarm() {
    let state = state(ClusterSpec::default());
    let shown = show(state.cluster().unwrap(), &state);
    expect![[r#"
        {
          "CreatedAt": "1970-01-01T00:00:01.234000000Z",
          "DataPathPort": 7377,
          "DefaultAddrPool": [
            "10.64.0.0/10"
          ],
          "ID": "0000000000000000000000001",
          "RootRotationInProgress": false,
          "Spec": {
            "CAConfig": {
              "ForceRotate": 0,
              "NodeCertExpiry": 7776000000000000
            },
            "Dispatcher": {
              "HeartbeatPeriod": 1000000000
            },
            "EncryptionConfig": {
              "AutoLockManagers": false
            },
            "Labels": {},
            "Name": "default",
            "Orchestration": {
              "TaskHistoryRetentionLimit": 5
            },
            "Raft": {
              "ElectionTick": 10,
              "HeartbeatTick": 1,
              "KeepOldSnapshots": 0,
              "LogEntriesForSlowFollowers": 500,
              "SnapshotInterval": 10000
            },
            "TaskDefaults": {}
          },
          "SubnetSize": 20,
          "TLSInfo": {
            "CertIssuerPublicKey": "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEF8FJsZf43zdMCWfDprhWePOsiyFT5HpDKplpqPiZYi/OPm/r1K03Ii8ttXsya5dkWafAqHa8NGz2Y0XyVOE0qg==",
            "CertIssuerSubject": "MA8xDTALBgNVBAoMBHRlc3Q=",
            "TrustRoot": "-----BEGIN CERTIFICATE-----\nMIIBczCCARmgAwIBAgIUHRjma345SIuT/1ZhuGoGdEOZflAwCgYIKoZIzj0EAwIw\nDzENMAsGA1UECgwEdGVzdDAeFw0yNjEyMjQwNTQ3MzBaFw0zNjEyMjEwNTQ3MzBa\nMA8xDTALBgNVBAoMBHRlc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQXwUmx\nl/jfN0wJZ8OmuFZ486yLIVPkekMqmWmo+JliL84+b+vUrTciLy21ezJrl2RZp8Co\ndrw0bPZjRfJU4TSqo1MwUTAdBgNVHQ4EFgQUNpYiaxszI1t9t/W2q7Vdbvomq4kw\nHwYDVR0jBBgwFoAUNpYiaxszI1t9t/W2q7Vdbvomq4kwDwYDVR0TAQH/BAUwAwEB\n/zAKBggqhkjOPQQDAgNIADBFAiAb8eM8K4ur/8BR2SQ7bNFsFNolNx+Y47Z8id5O\njHxKkwIhAMoJeWrJpWGUl0zOeD2nF9plsfRqJgWs5uawO6f8ujXA\n-----END CERTIFICATE-----\n"
          },
          "UpdatedAt": "0001-01-01T00:00:00Z",
          "Version": {
            "Index": 1
          }
        }"#]].assert_eq(&pretty(&shown));
}

/// Checks the settings of a new cluster as clients read them.
fn started(init: &str, expected: &Expect) {
    let spec = spec(init).first_settings(&pools(init)).unwrap();
    expected.assert_eq(&pretty(&shown(&spec)));
}

#[test]
fn settings_that_muster_lacks_are_shown_as_written() {
    let expected = expect![[r#"
        {
          "DataPathPort": 4242,
          "DefaultAddrPool": [
            "2.0.0.0/16",
            "3.0.0.0/16"
          ],
          "Spec": {
            "CAConfig": {
              "ForceRotate": 6000000000000,
              "NodeCertExpiry": 7776000000000000
            },
            "Dispatcher": {
              "HeartbeatPeriod": 5000000000
            },
            "EncryptionConfig": {
              "AutoLockManagers": false
            },
            "Labels": {
              "a": "b"
            },
            "Name": "default",
            "Orchestration": {
              "TaskHistoryRetentionLimit": 3
            },
            "Raft": {
              "ElectionTick": 10,
              "HeartbeatTick": 1,
              "KeepOldSnapshots": 0,
              "LogEntriesForSlowFollowers": 1200,
              "SnapshotInterval": 5000
            },
            "TaskDefaults": {
              "LogDriver": {
                "Name": "syslog"
              }
            }
          },
          "SubnetSize": 28
        }"#]];
    started(
        r#"{
            "Name": "default", "Labels": {"a": "b"},
            "Orchestration": {"TaskHistoryRetentionLimit": 3},
            "Raft": {"SnapshotInterval": 5000, "KeepOldSnapshots": null, "LogEntriesForSlowFollowers": 1200},
            "Dispatcher": {"HeartbeatPeriod": 5000000000},
            "CAConfig": {"NodeCertExpiry": 7776000000000000, "ForceRotate": 6000000000000, "ExternalCAs": null},
            "TaskDefaults": {"LogDriver": {"Name": "syslog"}},
            "EncryptionConfig": {"AutoLockManagers": false},
            "DefaultAddrPool": ["2.0.0.0/16", "3.0.0.0/16"], "SubnetSize": 28, "DataPathPort": 4242
        }"#,
        &expected,
    );
}

#[test]
fn a_new_cluster_has_dockers_pool_or_the_first_one_named() {
    let pool = |text: &str| {
        let spec = SwarmSpec::default().first_settings(&pools(text)).unwrap();
        let shown = shown(&spec);
        format!(
            "{}/{} {} {}",
            spec.address_pool.range,
            spec.address_pool.prefix,
            shown["DefaultAddrPool"],
            shown["SubnetSize"]
        )
    };
    assert_eq!(pool("{}"), r#"10.64.0.0/10/24 ["10.0.0.0/8"] 24"#);
    assert_eq!(
        pool(r#"{"DefaultAddrPool": null, "SubnetSize": 0}"#),
        pool("{}")
    );
    assert_eq!(
        pool(r#"{"SubnetSize": 26}"#),
        r#"10.64.0.0/10/26 ["10.0.0.0/8"] 26"#
    );
    assert_eq!(
        pool(r#"{"DefaultAddrPool": ["2.0.0.0/16", "3.0.0.0/16"]}"#),
        r#"2.0.0.0/16/24 ["2.0.0.0/16","3.0.0.0/16"] 24"#
    );
}

#[test]
fn an_update_changes_what_it_names() {
    let before = spec(r#"{"Raft": {"SnapshotInterval": 5000}, "Labels": {"a": "b"}}"#);
    let before = before.first_settings(&Pools::default()).unwrap();
    let mut written = shown(&before)["Spec"].clone();
    // A client that writes back the same changes nothing.
    assert_eq!(
        spec(&written.to_string()).settings(&before),
        Ok(before.clone())
    );

    written["Orchestration"]["TaskHistoryRetentionLimit"] = json!(-1);
    written["Dispatcher"]["HeartbeatPeriod"] = json!(2_000_000_000);
    written["CAConfig"]["ForceRotate"] = json!(1);
    let update = spec(&written.to_string());
    let after = update.settings(&before).unwrap();
    assert_eq!(shown(&after)["Spec"], written);
    assert_eq!(after.task_history_limit, ClusterSpec::TASK_HISTORY_MAX);
    assert_eq!((after.heartbeat.as_secs(), after.lease.as_secs()), (2, 6));
    assert!(update.rotates_root(&before) && !update.rotates_root(&after));

    let bare = spec("{}").settings(&after).unwrap();
    let shown = shown(&bare);
    assert_eq!(shown["Spec"]["Labels"], json!({}));
    assert_eq!(shown["Spec"]["Raft"]["SnapshotInterval"], json!(5_000));
}

#[test]
fn settings_that_would_promise_too_much_are_rejected() {
    for (text, status) in [
        (
            r#"{"CAConfig": {"ExternalCAs": [{"URL": "https://ca"}]}}"#,
            501,
        ),
        (
            r#"{"CAConfig": {"SigningCACert": "x", "SigningCAKey": "y"}}"#,
            501,
        ),
        (r#"{"Dispatcher": {"HeartbeatPeriod": -1}}"#, 400),
        (r#"{"Dispatcher": {"HeartbeatPeriod": 1}}"#, 400),
        (r#"{"CAConfig": {"NodeCertExpiry": 1}}"#, 400),
    ] {
        let rejected = spec(text)
            .settings(&ClusterSpec::default())
            .expect_err(text);
        assert_eq!(rejected.status.as_u16(), status, "{text}");
    }
    for wrong in [
        r#"{"DefaultAddrPool": ["x"]}"#,
        r#"{"DefaultAddrPool": ["fd00::/8"]}"#,
        r#"{"DefaultAddrPool": ["2.0.0.0/16"], "SubnetSize": 8}"#,
        r#"{"SubnetSize": 300}"#,
        r#"{"DataPathPort": 80}"#,
    ] {
        let rejected = SwarmSpec::default()
            .first_settings(&pools(wrong))
            .expect_err(wrong);
        assert_eq!(rejected.status.as_u16(), 400, "{wrong}");
    }
}

#[test]
fn a_root_is_described_by_its_subject_and_key() {
    let root = Root {
        certificate_pem: ROOT.to_owned(),
        digest: Digest([0; 32]),
    };
    let info = tls_info(&root);
    assert_eq!(info["CertIssuerSubject"], json!("MA8xDTALBgNVBAoMBHRlc3Q="));
    assert!(
        info["CertIssuerPublicKey"]
            .as_str()
            .unwrap()
            .starts_with("MFkwEwYHKoZIzj0CAQ")
    );
}
