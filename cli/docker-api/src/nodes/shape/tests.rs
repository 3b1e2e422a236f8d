//! The exact form of nodes in responses.

use expect_test::expect;
use muster_types::{
    as_written::AsWritten,
    id::NodeId,
    node::NodeSpec as Spec,
    resources::Resources,
    time::Timestamp,
    version::{RaftId, Version},
};

use super::*;

fn node(role: Role) -> Node {
    Node {
        id: NodeId::from_bits(7),
        version: Version(12),
        created_at: Timestamp::from_millis(1_234),
        updated_at: Timestamp::from_millis(5_678),
        spec: Spec {
            role,
            ..Spec::default()
        },
        description: Some(NodeDescription {
            missing_paths: Default::default(),
            hostname: "host1".to_owned(),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            resources: Resources {
                nano_cpus: 2_000_000_000,
                memory_bytes: 1 << 30,
            },
            engine: "docker".to_owned(),
            engine_version: "20.10.24".to_owned(),
            engine_labels: BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]),
            engine_health: EngineHealth::Ok,
            problems: Vec::new(),
            muster_version: "0.1.0".to_owned(),
            networking: Default::default(),
            takes_files: true,
            devices: Default::default(),
            settings: Default::default(),
        }),
        address: "10.0.0.1:7377".to_owned(),
        raft_id: (role == Role::Manager).then_some(RaftId(1)),
        certificate: None,
        certified_until: None,
        log_format: 1,
        last_seen: None,
    }
}

fn pretty(mut value: Value) -> String {
    value.sort_all_objects();
    serde_json::to_string_pretty(&value).unwrap()
}

#[test]
fn a_manager_has_a_status_of_its_own() {
    let live = v1::Node {
        state: v1::NodeState::Ready.into(),
        leader: true,
        manager: Some(v1::ManagerStatus {
            reachable: true,
            ..v1::ManagerStatus::default()
        }),
        ..v1::Node::default()
    };
    let shown = show(&node(Role::Manager), Some(&live), &State::default());
    expect![[r#"
        {
          "CreatedAt": "1970-01-01T00:00:01.234000000Z",
          "Description": {
            "Engine": {
              "EngineVersion": "20.10.24",
              "Labels": {
                "disk": "ssd"
              }
            },
            "Hostname": "host1",
            "Platform": {
              "Architecture": "x86_64",
              "OS": "linux"
            },
            "Resources": {
              "MemoryBytes": 1073741824,
              "NanoCPUs": 2000000000
            }
          },
          "ID": "0000000000000000000000007",
          "ManagerStatus": {
            "Addr": "10.0.0.1:7377",
            "Leader": true,
            "Reachability": "reachable"
          },
          "Spec": {
            "Availability": "active",
            "Labels": {},
            "Role": "manager"
          },
          "Status": {
            "Addr": "10.0.0.1",
            "State": "ready"
          },
          "UpdatedAt": "1970-01-01T00:00:05.678000000Z",
          "Version": {
            "Index": 12
          }
        }"#]]
    .assert_eq(&pretty(shown));
}

#[test]
fn a_worker_that_has_never_spoken_is_shown() {
    let mut silent = node(Role::Worker);
    silent.description = None;
    silent.address = "[fd00::1]:7377".to_owned();
    let shown = show(&silent, None, &State::default());
    expect![[r#"
        {
          "CreatedAt": "1970-01-01T00:00:01.234000000Z",
          "Description": {
            "Hostname": ""
          },
          "ID": "0000000000000000000000007",
          "Spec": {
            "Availability": "active",
            "Labels": {},
            "Role": "worker"
          },
          "Status": {
            "Addr": "fd00::1",
            "State": "unknown"
          },
          "UpdatedAt": "1970-01-01T00:00:05.678000000Z",
          "Version": {
            "Index": 12
          }
        }"#]]
    .assert_eq(&pretty(shown));
}

/// Returns the settings that are shown after a client has written `text`.
fn round(text: &str) -> Result<Value, ApiError> {
    let change = serde_json::from_str::<NodeSpec>(text).unwrap().change()?;
    let mut node = node(Role::Worker);
    node.spec = Spec {
        system_memory: Default::default(),
        public_ips: Default::default(),
        role: change.role.unwrap(),
        availability: change.availability,
        labels: change.labels,
        as_written: change.as_written.unwrap(),
    };
    Ok(show(&node, None, &State::default())["Spec"].clone())
}

#[test]
fn settings_come_back_as_written() {
    for text in [
        r#"{"Availability":"active","Labels":{},"Role":"manager"}"#,
        r#"{"Availability":"drain","Labels":{"a":"b"},"Name":"first","Role":"worker"}"#,
    ] {
        let written: Value = serde_json::from_str(text).unwrap();
        assert_eq!(round(text).unwrap(), written);
    }
    let loose =
        round(r#"{"Availability":"PAUSE","Role":"Worker","Labels":null,"Name":""}"#).unwrap();
    assert_eq!(
        loose,
        json!({"Availability": "pause", "Labels": {}, "Role": "worker"})
    );
    // An update without a name removes the old one.
    let bare: NodeSpec =
        serde_json::from_str(r#"{"Availability":"active","Role":"worker"}"#).unwrap();
    assert_eq!(
        bare.change().unwrap().as_written,
        Some(AsWritten::default())
    );
}

#[test]
fn a_change_names_the_role_and_the_availability() {
    for wrong in [
        "{}",
        r#"{"Role":"worker"}"#,
        r#"{"Role":"boss","Availability":"active"}"#,
    ] {
        assert_eq!(round(wrong).unwrap_err().status.as_u16(), 400, "{wrong}");
    }
}
