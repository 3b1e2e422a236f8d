//! Stopped services in deployments and rollbacks.

use muster_types::{service::ServiceSpec, stack::RevisionStatus};

use super::harness::{StackFile, StackWorld};
use crate::stopped::edit;

fn deploy(world: &mut StackWorld, image: &str) -> RevisionStatus {
    world.deploy(&StackFile::new(&[&format!("web image={image}")]))
}

#[test]
fn only_a_deployment_that_succeeds_starts_a_stopped_service() {
    let mut world = StackWorld::new();
    deploy(&mut world, "v1");
    deploy(&mut world, "v2");
    let name = world.service("web").spec.name.clone();
    edit(&mut world.world, &name, ServiceSpec::stop);

    world.roll_back(None);
    assert_eq!(world.image_of("web"), "v1");
    assert!(world.service("web").spec.is_stopped());

    assert_eq!(deploy(&mut world, "broken"), RevisionStatus::RolledBack);
    assert!(world.service("web").spec.is_stopped());

    assert_eq!(deploy(&mut world, "v1"), RevisionStatus::Deployed);
    assert_eq!(world.running().len(), 1);
}
