//! What the audit record of a command says about its change.

use std::time::Duration;

use muster_core::{
    cluster::audit::AuditedRows,
    command::{AccessCommand, Command, VolumeCommand},
};
use muster_types::{
    access::{Grant, GrantKind},
    file::SealedContent,
    id::VolumeId,
    node::{Availability, NodeSpec},
    registry::Registry,
};

use crate::{
    host_loss::confirm_volumes,
    problems::TestCluster,
    world::{World, node_id},
};

/// Applies the command, and returns the detail of its record.
fn detail(world: &mut World, subject: &str, command: Command) -> String {
    let rows = AuditedRows::before(&world.state, &command).expect("a command that is compared");
    world.commit(command);
    rows.changes(&world.state, subject).join("; ")
}

fn node_update(world: &mut World, change: impl FnOnce(&mut NodeSpec)) -> String {
    let id = node_id(1);
    let node = world.state.node(id).expect("a node");
    let version = node.version;
    let mut spec = node.spec.clone();
    change(&mut spec);
    detail(world, "n1", Command::UpdateNode { id, version, spec })
}

#[test]
fn the_record_of_a_node_has_only_what_has_changed() {
    let mut cluster = TestCluster::after("run 1s");
    let world = cluster.world();
    let labelled = node_update(world, |spec| {
        spec.labels.insert("trustzone".to_owned(), "a".to_owned());
    });
    assert_eq!(labelled, "label trustzone none -> a");
    assert_eq!(node_update(world, |_| {}), "");
    let paused = node_update(world, |spec| {
        spec.availability = Availability::Pause;
        spec.labels.remove("trustzone");
    });
    assert_eq!(
        paused,
        "availability Active -> Pause, label trustzone a -> none"
    );
}

#[test]
fn the_record_of_the_cluster_has_the_old_and_the_new_value() {
    let mut cluster = TestCluster::after("run 1s");
    let world = cluster.world();
    let known = world.state.cluster().expect("a cluster");
    let version = known.version;
    let mut spec = Box::new(known.spec.clone());
    spec.standby_max_loss = Some(Duration::from_mins(2));
    let command = Command::UpdateCluster { version, spec };
    assert_eq!(
        detail(world, "", command.clone()),
        "standby_max_loss none -> 2m"
    );
    // The version is outdated now.
    assert_eq!(detail(world, "", command), "");
}

#[test]
fn a_record_names_a_password_or_a_label_without_its_value() {
    let mut cluster = TestCluster::after("run 1s");
    confirm_volumes(&mut cluster);
    let world = cluster.world();
    let registry = Registry::of_image("registry.test/app");
    let login = |password: &str| Command::StoreCredentials {
        registry: registry.clone(),
        username: "hunter1".to_owned(),
        secret: SealedContent::new(password.into()),
    };
    assert_eq!(
        detail(world, "registry.test", login("hunter2")),
        "created with password, user"
    );
    assert_eq!(
        detail(world, "registry.test", login("hunter3")),
        "password changed"
    );
    assert_eq!(
        detail(world, "", Command::RemoveCredentials { registry }),
        "registry registry.test: removed"
    );

    let creation = VolumeCommand::Create {
        id: VolumeId::from_bits(1),
        name: "data".to_owned(),
        labels: [("token".to_owned(), "hunter2".to_owned())].into(),
        node: Some(node_id(2)),
    };
    let created = detail(world, "data", Command::Volumes(creation));
    assert!(created.ends_with("label token, node n2"), "{created}");
}

#[test]
fn a_grant_that_a_stack_has_already_is_no_change() {
    let mut cluster = TestCluster::after("run 1s");
    let world = cluster.world();
    let grant = Grant::new(GrantKind::Network, "proxy");
    let expected = format!("grant {grant} of stack shop added");
    let command = Command::from(AccessCommand::Grant {
        stack: "shop".to_owned(),
        grants: [grant].into(),
    });
    assert_eq!(detail(world, "shop", command.clone()), expected);
    assert_eq!(detail(world, "shop", command), "");
}
