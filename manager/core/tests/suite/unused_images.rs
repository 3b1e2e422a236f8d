//! Images of the cluster that nothing needs.

use std::time::Duration;

use muster_core::{
    command::{Command, ImageCommand, PruneScope},
    images::unused::KEPT_FOR,
};
use muster_types::{
    cluster::ClusterSpec, cluster_image::ClusterImage, id::ServiceId, pin::ImagePin,
    service::ServiceSpec, time::Timestamp,
};

use crate::world::World;

/// Each image is `NAME=DIGEST`, the oldest first.
fn world(images: &[&str]) -> World {
    let mut world = World::new(ClusterSpec::default(), 1);
    for (name, digest) in images.iter().filter_map(|image| image.split_once('=')) {
        let image = ClusterImage {
            name: format!("docker.io/{name}:1"),
            digest: digest.to_owned(),
            variants: Vec::new(),
            size_bytes: 0,
            holders: [].into(),
            pushed_at: Timestamp::EPOCH,
            copy_of: None,
            unused_since: None,
        };
        world.commit(ImageCommand::Push(image).into());
    }
    world
}

fn run(world: &mut World, digest: &str) -> ServiceId {
    let id = world.next_service_id();
    let mut spec = Box::new(ServiceSpec::new(digest, "app:1"));
    spec.task.container.pin = Some(ImagePin::Cluster(digest.to_owned()));
    world.commit(Command::CreateService { id, spec });
    id
}

fn prune(world: &mut World, scope: PruneScope) -> String {
    world.commit(ImageCommand::Prune(scope).into());
    let images = world.state.images().iter();
    images
        .map(|image| image.digest.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn prune_keeps_what_services_need_and_the_names_that_they_have() {
    let mut world = world(&["web=w1", "web=w2", "web=w3", "preview=p1", "preview=p2"]);
    run(&mut world, "w2");
    assert_eq!(prune(&mut world, PruneScope::Unnamed), "w2 w3 p2");
    assert_eq!(prune(&mut world, PruneScope::All), "w2 w3");
}

#[test]
fn an_image_expires_after_its_last_use() {
    let mut world = world(&["web=web", "nightly=nightly", "preview=old", "preview=new"]);
    let at = |time: Duration| PruneScope::Expired(Timestamp::EPOCH + time);
    let day = Duration::from_hours(24);
    let earlier = run(&mut world, "old");
    run(&mut world, "web");
    assert_eq!(prune(&mut world, at(day)), "web nightly old new");
    let id = run(&mut world, "nightly");
    for id in [id, earlier] {
        world.commit(Command::RemoveService { id });
    }
    assert_eq!(prune(&mut world, at(KEPT_FOR)), "web nightly old new");
    assert_eq!(prune(&mut world, at(KEPT_FOR + day)), "web nightly old new");
    assert_eq!(prune(&mut world, at(KEPT_FOR * 2)), "web");
}

#[test]
fn a_clock_that_jumps_ahead_removes_no_image() {
    let mut world = world(&["web=web"]);
    world.commit(Command::AdoptFormat(muster_core::formats::LOG_FORMAT));
    let at = |time: Duration| PruneScope::Expired(Timestamp::EPOCH + time);
    assert_eq!(prune(&mut world, at(Duration::ZERO)), "web");
    assert_eq!(prune(&mut world, at(KEPT_FOR * 3)), "web");
    assert_eq!(prune(&mut world, at(KEPT_FOR * 4)), "");
}
