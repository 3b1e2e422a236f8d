//! Decides what a name of the cluster's images stands for, which images stay, and which nodes hold them.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    cluster_image::ClusterImage,
    id::NodeId,
    node::{Availability, Role},
    pin::{self, ImagePin, Resolution},
    problem::{Problem, ProblemCause, SubjectKind},
    service::ServiceSpec,
    stack::{RevisionStatus, owner},
    task::TaskSpec,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::state::State;

/// The number of nodes that should hold an image.
pub const HOLDERS: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ImageError {
    #[error("the cluster has no image {0}; `muster image ls --cluster` lists them")]
    NoImage(String),

    #[error("the cluster keeps at most {0} images; remove some with `muster image rm --cluster`")]
    TooMany(usize),
}

/// Returns the last image that was pushed under this name, or the one with its digest.
#[must_use]
pub fn named<'a>(state: &'a State, name: &str) -> Option<&'a ClusterImage> {
    let (tag, digest) = (
        pin::full_tag(name),
        name.split_once('@').map(|(_, digest)| digest),
    );
    state.images().iter().rfind(|image| {
        digest.map_or(image.name == tag, |digest| {
            image.digest == digest
                && tag
                    .rsplit_once(':')
                    .is_some_and(|(repository, _)| repository == image.repository())
        })
    })
}

#[must_use]
pub fn resolve(state: &State, name: &str) -> Option<Resolution> {
    named(state, name).map(|image| Resolution {
        platforms: image
            .variants
            .iter()
            .map(|variant| variant.platform.clone())
            .collect(),
        ..ImagePin::Cluster(image.digest.clone()).into()
    })
}

/// Returns the image of the service's name if a revision has run it since its push, and the service was taken off it.
#[must_use]
pub fn rolled_back<'a>(state: &'a State, service: &ServiceSpec) -> Option<&'a ClusterImage> {
    let image = named(state, &service.task.container.image)?;
    let has_it = |spec: &ServiceSpec| digest_in(&spec.task) == Some(&image.digest);
    let mut revisions = state.stack(owner(&service.labels)?)?.revisions.iter();
    let has_run = revisions.any(|revision| {
        // A deployment that has failed is repeated with its image, because the cause may lie elsewhere.
        let was_wanted = [RevisionStatus::Deployed, RevisionStatus::Cancelled];
        let earlier = revision.release.services.get(&service.name);
        was_wanted.contains(&revision.status)
            && revision.created_at >= image.pushed_at
            && earlier.is_some_and(|earlier| has_it(&earlier.spec))
    });
    (has_run && !has_it(service)).then_some(image)
}

/// Returns the time of the last push of the image that the task runs.
#[must_use]
pub fn pushed_at(state: &State, task: &TaskSpec) -> Option<Timestamp> {
    let digest = digest_in(task)?;
    let image = state.images().iter().rfind(|image| image.digest == digest);
    image.map(|image| image.pushed_at)
}

fn digest_in(task: &TaskSpec) -> Option<&str> {
    match task.container.pin.as_ref()? {
        ImagePin::Cluster(digest) => Some(digest),
        ImagePin::Digest(_) | ImagePin::LocalId(_) => None,
    }
}

/// Returns the services that run each digest or can roll back to it.
#[must_use]
pub fn users(state: &State) -> BTreeMap<&str, BTreeSet<&str>> {
    let of_services = state.services().flat_map(|service| {
        service
            .previous
            .iter()
            .map(|previous| &previous.spec)
            .chain([&service.spec])
    });
    let of_stacks = state
        .stacks()
        .flat_map(|stack| &stack.revisions)
        .flat_map(|revision| revision.release.services.values())
        .map(|service| &service.spec);
    let of_tasks = state
        .tasks()
        .filter(|task| task.is_active())
        .map(|task| (&task.service_name, &task.template.spec));
    let mut users = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, task) in of_services
        .chain(of_stacks)
        .map(|spec| (&spec.name, &spec.task))
        .chain(of_tasks)
    {
        if let Some(digest) = digest_in(task) {
            users.entry(digest).or_default().insert(name.as_str());
        }
    }
    users
}

/// Returns the images that a backup of the state includes: those that services run now, or after one rollback.
#[must_use]
pub fn needed(state: &State) -> Vec<&ClusterImage> {
    let present = state.services().map(|service| &service.spec);
    let specs = present.chain(crate::volumes::removal::rollback_specs(state));
    let mut digests: BTreeSet<_> = specs.filter_map(|spec| digest_in(&spec.task)).collect();
    let images = state.images().iter().rev();
    images
        .filter(|image| digests.remove(image.digest.as_str()))
        .collect()
}

/// Returns the nodes that are up, with the best holder first. Those of the same repository have most layers.
#[must_use]
pub fn candidates(state: &State, down: &BTreeSet<NodeId>, image: &ClusterImage) -> Vec<NodeId> {
    let related = state
        .images()
        .iter()
        .rfind(|other| other.repository() == image.repository());
    let mut nodes: Vec<_> = state
        .nodes()
        .filter(|node| !down.contains(&node.id))
        .collect();
    nodes.sort_by_key(|node| {
        (
            !image.holders.contains(&node.id),
            node.spec.availability == Availability::Drain,
            related.is_none_or(|other| !other.holders.contains(&node.id)),
            node.spec.role != Role::Manager,
            node.id,
        )
    });
    nodes.into_iter().map(|node| node.id).collect()
}

pub(crate) fn problems(state: &State, down: &BTreeSet<NodeId>) -> Vec<Problem> {
    let is_up = |node: &NodeId| state.node(*node).is_some() && !down.contains(node);
    let held: BTreeSet<_> = state
        .images()
        .iter()
        .filter(|image| image.holders.iter().any(is_up))
        .map(|image| image.digest.as_str())
        .collect();
    let specs = state.services().map(|service| &service.spec);
    specs
        .filter(|spec| digest_in(&spec.task).is_some_and(|digest| !held.contains(digest)))
        .map(|spec| Problem {
            stack: owner(&spec.labels).map(str::to_owned),
            ..Problem::new(
                SubjectKind::Service,
                &spec.name,
                ProblemCause::ImageUnavailable {
                    detail: spec.task.container.image.clone(),
                },
            )
        })
        .collect()
}
