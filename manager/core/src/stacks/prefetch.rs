//! Decides which images the nodes fetch while the steps that need them wait for earlier ones.
//!
//! The leader sends these to the nodes. They are hints: the scheduler still chooses the node of each task, and a task
//! fetches an image that its node lacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    assignment::{Assignment, AwaitedPorts},
    container::ContainerSpec,
    id::{NodeId, ServiceId, TaskId},
    node::{Availability, NodeState},
    registry::Registry,
    resources::Limits,
    service::ServiceSpec,
    stack::{Stack, StepAction, StepState},
    task::{Slot, Task, TaskSpec, Template},
    task_state::DesiredState,
    version::Fence,
};

use crate::{
    cluster::liveness::ClusterView, plan::schedule::home, services::constraints, state::State,
    volumes::homes::Application,
};

/// Maximum number of images that a node is to fetch ahead at one time. It limits the size of a message.
const IMAGES_MAX: usize = 32;

/// Returns the images for each node, in the order of their steps. Each has the form of a task that is never started.
#[must_use]
pub fn upcoming_images(view: ClusterView<'_>, stack: &Stack) -> BTreeMap<NodeId, Vec<Assignment>> {
    let mut images: BTreeMap<NodeId, Vec<Assignment>> = BTreeMap::new();
    let Some(release) = stack.target().filter(|_| stack.is_active()) else {
        return images;
    };
    let steps = stack.deployment.steps.iter();
    let specs: Vec<&ServiceSpec> = steps
        .filter(|step| step.state == StepState::Pending && !step.after.is_empty())
        .filter(|step| step.action == StepAction::PutService)
        .filter_map(|step| release.services.get(&step.name))
        .map(|service| &service.spec)
        .filter(|spec| !spec.is_stopped() && spec.mode.replicas() != Some(0))
        .collect();
    if specs.is_empty() {
        return images;
    }
    let application = Application::of(view.state, stack);
    let home = home::node(view, &application);
    let at_home = application.services.iter();
    let at_home: BTreeSet<&str> = at_home.map(|service| service.spec.name.as_str()).collect();
    for spec in specs {
        let is_at_home = at_home.contains(spec.name.as_str());
        let container = &spec.task.container;
        for node in likely_nodes(view, spec, home.filter(|_| is_at_home)) {
            let of_node = images.entry(node).or_default();
            let is_listed = of_node.iter().any(|listed| {
                let other = &listed.template.spec.container;
                other.image == container.image && other.pin == container.pin
            });
            if !is_listed && of_node.len() < IMAGES_MAX {
                of_node.push(image_order(view.state, spec, node));
            }
        }
    }
    images
}

/// Returns the service's home and the nodes of its tasks. If it has a replica for each suitable node, returns them all.
fn likely_nodes(view: ClusterView<'_>, spec: &ServiceSpec, home: Option<NodeId>) -> Vec<NodeId> {
    let template = spec.template();
    let mut nodes: Vec<NodeId> = view
        .state
        .nodes()
        .filter(|node| node.spec.availability == Availability::Active)
        .filter(|node| view.liveness.of(node.id) == NodeState::Ready)
        .filter(|node| constraints::check(&template, node).is_ok())
        .map(|node| node.id)
        .collect();
    let node_count = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
    let replicas = spec.mode.replicas();
    let fills_all_nodes = replicas.is_none_or(|replicas| replicas >= node_count);
    // Data keeps replicas together.
    let is_bound = home.is_some() && !spec.task.container.mounts.is_empty();
    if is_bound || !fills_all_nodes {
        nodes.retain(|node| home == Some(*node) || task_on(view.state, spec, *node).is_some());
    }
    nodes
}

/// Returns an active task that the service has on the node.
fn task_on<'a>(state: &'a State, spec: &ServiceSpec, node: NodeId) -> Option<&'a Task> {
    let service = state.service_named(&spec.name)?;
    let mut tasks = state.tasks_of_service(service.id);
    tasks.find(|task| task.is_active() && task.node_id == Some(node))
}

/// Returns an assignment with nothing of the spec but its image, because the rest can have passwords.
///
/// A node gets credentials only for its own tasks. So the assignment has the id of the task that will be replaced, if
/// that task's image is from the same registry. Otherwise the node pulls without credentials.
fn image_order(state: &State, spec: &ServiceSpec, node: NodeId) -> Assignment {
    let container = &spec.task.container;
    let registry = Registry::of_image(&container.image);
    let predecessor = task_on(state, spec, node)
        .filter(|task| Registry::of_image(&task.template.spec.container.image) == registry);
    let only_image = ContainerSpec {
        pin: container.pin.clone(),
        ..ContainerSpec::new(&container.image)
    };
    Assignment {
        task_id: predecessor.map_or(TaskId::from_bits(0), |task| task.id),
        service_id: ServiceId::from_bits(0),
        service_name: spec.name.clone(),
        slot: Slot::Number(1),
        fence: Fence(0),
        desired: DesiredState::Ready,
        template: Arc::new(Template {
            spec: TaskSpec::new(only_image),
            host_ports: Vec::new(),
        }),
        limits: Limits::default(),
        networks: Vec::new(),
        no_new_privileges: true,
        volumes: Vec::new(),
        awaits_volumes: false,
        awaits_writers: false,
        data_owner: None,
        has_private_ipc: false,
        skips_image_check: false,
        is_confined: false,
        awaited_ports: AwaitedPorts::default(),
    }
}
