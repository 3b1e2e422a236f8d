//! The images that the cluster keeps itself, apart from any registry.
//!
//! This module decides which image a name stands for, which images services and backups need, and which nodes should
//! hold them. It reads only the state's list of images, which has the oldest first. So the last entry with a name is
//! the image that the name stands for.

pub mod cleanup;
pub mod unused;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    cluster_image::ClusterImage,
    id::NodeId,
    node::{Availability, Role},
    pin::{self, ImagePin, Resolution},
    problem::{Problem, ProblemCause, SubjectKind},
    service::{Service, ServiceSpec},
    stack::{RevisionStatus, owner},
    task::{Task, TaskSpec},
    task_state::TaskState,
    time::Timestamp,
};

use crate::{migrate::replay, services::predicates::has_started, state::State};

/// The number of nodes that should hold an image.
pub const HOLDERS: usize = 3;
/// The tag of an image that only its digest identifies.
pub(crate) const UNTAGGED: &str = "<none>";

/// Returns the last image that was pushed under this name, or the one with its digest.
#[must_use]
pub fn named<'a>(state: &'a State, name: &str) -> Option<&'a ClusterImage> {
    let tag = pin::full_tag(name);
    let digest = name.split_once('@').map(|(_, digest)| digest);
    let mut images = state.images().iter();
    let Some(digest) = digest else {
        return images.rfind(|image| image.name == tag);
    };
    let (repository, _) = tag.rsplit_once(':')?;
    images.rfind(|image| image.digest == digest && repository == image.repository())
}

/// Resolves a name to one of the cluster's images, with the platforms that it has.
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

/// Returns the pushed images that the stack has rolled back, each with a service that runs an earlier one.
pub fn rolled_back_in<'a>(
    state: &'a State,
    stack: &'a str,
) -> impl Iterator<Item = (&'a ClusterImage, &'a ServiceSpec)> {
    let specs = state.services().map(|service| &service.spec);
    specs
        .filter(move |spec| owner(&spec.labels) == Some(stack) && spec.role.run_kind().is_none())
        .filter_map(|spec| Some((rolled_back(state, spec)?, spec)))
}

/// Returns the pushed image with the name of the service's image, if the service was rolled back from it. That is the
/// case if a revision has run the image since its push, and the service no longer does.
#[must_use]
pub fn rolled_back<'a>(state: &'a State, service: &ServiceSpec) -> Option<&'a ClusterImage> {
    let image = named(state, &service.task.container.image)?;
    let runs_image = |spec: &ServiceSpec| cluster_digest(&spec.task) == Some(&image.digest);
    let stack = state.stack(owner(&service.labels)?)?;
    let is_recorded = stack.rolled_back.get(&image.digest) == Some(&image.pushed_at);
    let has_run = stack.revisions.iter().any(|revision| {
        // A deployment that has failed is repeated with its image, because the cause may lie elsewhere.
        let was_wanted = [RevisionStatus::Deployed, RevisionStatus::Cancelled];
        let earlier = revision.release.services.get(&service.name);
        was_wanted.contains(&revision.status)
            && revision.created_at >= image.pushed_at
            && earlier.is_some_and(|earlier| runs_image(&earlier.spec))
    });
    ((is_recorded || has_run) && !runs_image(service)).then_some(image)
}

/// Returns the time of the last push of the image that the task runs.
#[must_use]
pub fn pushed_at(state: &State, task: &TaskSpec) -> Option<Timestamp> {
    let digest = cluster_digest(task)?;
    let image = state.images().iter().rfind(|image| image.digest == digest);
    image.map(|image| image.pushed_at)
}

/// Returns the digest that the task is pinned to, if it is one of the cluster's images.
fn cluster_digest(task: &TaskSpec) -> Option<&str> {
    match task.container.pin.as_ref()? {
        ImagePin::Cluster(digest) => Some(digest),
        ImagePin::Digest(_) | ImagePin::LocalId(_) => None,
    }
}

/// Returns the digest of the cluster's image that the task runs, or that stands for the task's image in backups.
pub(crate) fn kept_for<'a>(state: &'a State, task: &'a TaskSpec) -> Option<&'a str> {
    match task.container.pin.as_ref()? {
        ImagePin::Cluster(digest) => Some(digest),

        ImagePin::Digest(_) | ImagePin::LocalId(_)
            if !replay::keeps_copies_of_engine_images(state) =>
        {
            None
        }
        ImagePin::Digest(pin) | ImagePin::LocalId(pin) => {
            let copy = state.images().iter().rfind(|image| image.stands_for(pin));
            copy.map(|image| image.digest.as_str())
        }
    }
}

/// Returns whether a node without the task's image can get it, from a registry elsewhere or from a holder that is up.
pub(crate) fn has_source(state: &State, down: &BTreeSet<NodeId>, task: &TaskSpec) -> bool {
    let is_up = |node: &NodeId| state.node(*node).is_some() && !down.contains(node);
    // A digest can also be that of a local image. Only a registry that has responded names the platforms.
    let is_in_registry = matches!(task.container.pin, Some(ImagePin::Digest(_)))
        && !task.placement.platforms.is_empty();
    if is_in_registry && !has_local_registry(state, task) {
        return true;
    }
    let Some(digest) = kept_for(state, task) else {
        return false;
    };
    let mut images = state.images().iter();
    images.any(|image| image.digest == digest && image.holders.iter().any(is_up))
}

/// Returns whether the image's registry runs on the cluster's own hosts, so it may be lost with one of them.
fn has_local_registry(state: &State, task: &TaskSpec) -> bool {
    fn host(address: &str) -> &str {
        address.rsplit_once(':').map_or(address, |(host, _)| host)
    }
    let registry = muster_types::registry::Registry::of_image(&task.container.image);
    let name = host(registry.as_str());
    let mut routes = state
        .services()
        .flat_map(|service| &service.spec.endpoint.routes);
    name == "localhost"
        || name.starts_with("127.")
        || state.nodes().any(|node| {
            host(&node.address) == name
                || node
                    .description
                    .iter()
                    .any(|description| description.hostname == name)
        })
        || routes.any(|route| route.host == name)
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
        if let Some(digest) = kept_for(state, task) {
            users.entry(digest).or_default().insert(name.as_str());
        }
    }
    users
}

/// Returns the task specs that services run now, or would run after one rollback.
fn restorable_tasks(state: &State) -> impl Iterator<Item = &TaskSpec> {
    let present = state.services().map(|service| &service.spec);
    let specs = present.chain(crate::volumes::removal::rollback_specs(state));
    specs.map(|spec| &spec.task)
}

/// An image that a backup of the state needs, unless a registry has it, and that the cluster does not keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineImage {
    pub name: String,
    /// `None` if the leader's host could not resolve the name.
    pub pin: Option<ImagePin>,
    /// Nodes that have run it.
    pub nodes: BTreeSet<NodeId>,
    /// A service has it now, not only after a rollback.
    pub is_current: bool,
    /// It is current, and only an engine can provide it.
    pub is_required: bool,
}

impl EngineImage {
    /// Returns the name of the cluster's copy. It has no tag, so it never hides a registry's image or a later load.
    #[must_use]
    pub fn name_of_copy(&self) -> String {
        let tag = pin::full_tag(&self.name);
        let repository = tag
            .rsplit_once(':')
            .map_or(&*tag, |(repository, _)| repository);
        format!("{repository}:{UNTAGGED}")
    }
}

/// Returns the images to copy from the engines before a backup of the state.
#[must_use]
pub fn in_engines(state: &State) -> Vec<EngineImage> {
    let key = |task: &TaskSpec| {
        let pin = task.container.pin.as_ref();
        pin.map_or_else(|| task.container.image.clone(), ToString::to_string)
    };
    let is_held = |pin: &str| {
        let mut copies = state.images().iter().filter(|image| image.stands_for(pin));
        copies.any(|image| image.holders.iter().any(|node| state.node(*node).is_some()))
    };
    let mut images = BTreeMap::new();
    for task in restorable_tasks(state).filter(|task| cluster_digest(task).is_none()) {
        let key = key(task);
        if !is_held(&key) {
            images.entry(key).or_insert_with(|| EngineImage {
                name: task.container.image.clone(),
                pin: task.container.pin.clone(),
                nodes: BTreeSet::new(),
                is_current: false,
                is_required: false,
            });
        }
    }
    for task in state.services().map(|service| &service.spec.task) {
        // A store may have a copy whose holders have left.
        if let Some(image) = images.get_mut(&key(task)) {
            image.is_current = true;
            image.is_required =
                matches!(image.pin, Some(ImagePin::LocalId(_))) && kept_for(state, task).is_none();
        }
    }
    for task in state.tasks().filter(|task| has_started(task)) {
        if let Some(image) = images.get_mut(&key(&task.template.spec)) {
            image.nodes.extend(task.node_id);
        }
    }
    images.into_values().collect()
}

/// Returns whether the cluster has other blobs under the image's digest. Services of any stack may run those.
#[must_use]
pub fn is_contradicted(state: &State, image: &ClusterImage) -> bool {
    let mut images = state.images().iter();
    images.any(|stored| stored.digest == image.digest && stored.variants != image.variants)
}

/// Returns the images that a backup of the state includes.
#[must_use]
pub fn needed(state: &State) -> Vec<&ClusterImage> {
    let mut digests: BTreeSet<_> = restorable_tasks(state)
        .filter_map(|task| kept_for(state, task))
        .collect();
    let images = state.images().iter().rev();
    images
        .filter(|image| digests.remove(image.digest.as_str()))
        .collect()
}

/// Returns the nodes that are up, with the best holder for the image first.
///
/// The present holders come first, and drained nodes last among the others. Then the holders of the repository's latest
/// image are preferred, because they have most layers, and then managers.
#[must_use]
pub fn candidates(state: &State, down: &BTreeSet<NodeId>, image: &ClusterImage) -> Vec<NodeId> {
    let related = state
        .images()
        .iter()
        .rfind(|related_image| related_image.repository() == image.repository());
    let mut nodes: Vec<_> = state
        .nodes()
        .filter(|node| !down.contains(&node.id))
        .collect();
    nodes.sort_by_key(|node| {
        (
            !image.holders.contains(&node.id),
            node.spec.availability == Availability::Drain,
            related.is_none_or(|related_image| !related_image.holders.contains(&node.id)),
            node.spec.role != Role::Manager,
            node.id,
        )
    });
    nodes.into_iter().map(|node| node.id).collect()
}

/// Returns whether the service needs one of the cluster's images, and its digest is not among those that are `held`.
fn lacks_image(state: &State, service: &Service, held: &BTreeSet<&str>) -> bool {
    let spec = &service.spec.task;
    let Some(digest) = kept_for(state, spec) else {
        return false;
    };
    if held.contains(digest) {
        return false;
    }
    if cluster_digest(spec).is_some() {
        return true;
    }
    // The engines may still have the original of a copy, so the copy is missed only while no task runs.
    let has_running_task = state
        .tasks_of_service(service.id)
        .any(|task| task.status.state == TaskState::Running);
    !has_running_task && state.tasks_of_service(service.id).any(Task::is_active)
}

/// Returns a problem for each service that needs one of the cluster's images while none of its holders is up.
pub(crate) fn problems(state: &State, down: &BTreeSet<NodeId>) -> Vec<Problem> {
    let is_up = |node: &NodeId| state.node(*node).is_some() && !down.contains(node);
    let held: BTreeSet<_> = state
        .images()
        .iter()
        .filter(|image| image.holders.iter().any(is_up))
        .map(|image| image.digest.as_str())
        .collect();
    state
        .services()
        .filter(|service| lacks_image(state, service, &held))
        .map(|service| &service.spec)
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        formats::LOG_FORMAT,
        plan::schedule::fixture::{self, NOW},
    };

    const ID: &str = "sha256:loaded";

    fn with_loaded_image() -> State {
        let mut service = fixture::service(1);
        service.spec.task.container.pin = Some(ImagePin::LocalId(ID.to_owned()));
        let (mut state, _) = fixture::cluster([fixture::node(1)], []);
        state.put_service(service);
        state.newest_entry = LOG_FORMAT;
        state
    }

    fn add_copy(state: &mut State, holder: u128) {
        state.images = Arc::new(vec![ClusterImage {
            name: in_engines(state)[0].name_of_copy(),
            digest: "sha256:copy".to_owned(),
            variants: Vec::new(),
            size_bytes: 0,
            holders: [NodeId::from_bits(holder)].into(),
            pushed_at: NOW,
            copy_of: Some(ID.to_owned()),
            unused_since: None,
        }]);
    }

    #[test]
    fn a_copy_is_kept_and_backed_up_but_takes_no_name() {
        let mut state = with_loaded_image();
        let name = in_engines(&state)[0].name.clone();
        assert!(needed(&state).is_empty() && in_engines(&state)[0].is_required);
        add_copy(&mut state, 1);
        assert_eq!(in_engines(&state), []);
        assert_eq!(needed(&state).len(), 1);
        assert!(users(&state).contains_key("sha256:copy"));
        assert_eq!(resolve(&state, &name), None);
    }

    #[test]
    fn an_image_is_copied_again_once_its_holders_have_left() {
        let mut state = with_loaded_image();
        add_copy(&mut state, 2);
        assert!(!in_engines(&state)[0].is_required);
    }
}
