//! Versions and the host, as clients read them.

use muster_types::id::NodeId;

use super::*;
use crate::version::SERVER;

#[test]
fn a_worker_knows_its_managers() {
    let own = Membership {
        node_id: NodeId::from_bits(1),
        role: Role::Worker,
        address: "10.0.0.2:7377".to_owned(),
        managers: vec![
            (Some(NodeId::from_bits(2)), "10.0.0.1:7377".to_owned()),
            (None, "10.0.0.3:7377".to_owned()),
        ],
        trouble: None,
    };
    let expected = json!({
        "NodeID": "0000000000000000000000001",
        "NodeAddr": "10.0.0.2",
        "LocalNodeState": "active",
        "ControlAvailable": false,
        "Error": "",
        "RemoteManagers": [
            {"NodeID": "0000000000000000000000002", "Addr": "10.0.0.1:7377"},
            {"NodeID": "", "Addr": "10.0.0.3:7377"},
        ],
    });
    assert_eq!(of_member(&own), expected);
}

#[test]
fn the_version_is_that_of_the_header() {
    assert_eq!(
        SERVER.to_str().unwrap(),
        format!("Docker/{VERSION} (linux)")
    );
}
