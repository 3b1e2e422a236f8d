//! The images that the cluster needs, and the tasks whose containers it can do without.
//!
//! The dispatcher sends both to a node that begins a clean-up. This module does not know which images a node has.

use std::{collections::BTreeSet, time::Duration};

use muster_types::{
    id::{NodeId, TaskId},
    pin,
    task::Task,
    time::Timestamp,
};

use crate::state::State;

/// Returns the digests of the images in present and previous specs, and in tasks that have not
/// terminated. An image without a digest is named by its full tag.
#[must_use]
pub fn needed_images(state: &State) -> BTreeSet<String> {
    let of_services = state.services().flat_map(|service| {
        let previous = service.previous.as_ref().map(|previous| &previous.template);
        [&service.template].into_iter().chain(previous)
    });
    let unfinished = state.tasks().filter(|task| !task.status.state.is_final());
    let templates = of_services.chain(unfinished.map(|task| &task.template));
    let specs = templates.map(|template| &template.spec.container);
    specs
        .map(|spec| pin::digest_of(spec).unwrap_or_else(|| pin::full_tag(&spec.image)))
        .collect()
}

/// Returns the node's tasks that terminated at least `retention` ago, and that have a successor.
/// The last task of a slot keeps its container, because it has the output of a job, or of a service
/// that has given up.
#[must_use]
pub fn old_tasks(state: &State, node: NodeId, now: Timestamp, retention: Duration) -> Vec<TaskId> {
    let tasks = state.tasks_of_node(node);
    tasks
        .filter(|task| is_old(state, task, now, retention))
        .map(|task| task.id)
        .collect()
}

fn is_old(state: &State, task: &Task, now: Timestamp, retention: Duration) -> bool {
    if !task.status.state.is_final() || task.status.removed || now.since(task.status.at) < retention
    {
        return false;
    }
    // The logs of a schedule's last runs stay, however rare those are.
    let service = state.service(task.service_id);
    let is_scheduled = service.is_some_and(|service| service.schedule().is_some());
    if is_scheduled && !retention.is_zero() {
        return false;
    }
    state
        .tasks_of_slot(task.service_id, task.slot)
        .any(|successor| successor.created_at > task.created_at)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        pin::ImagePin,
        service::{PreviousSpec, Service},
        task::TaskStatus,
        task_state::TaskState,
    };

    use super::*;
    use crate::plan::schedule::fixture;

    fn pinned(digest: &str) -> Service {
        let mut service = fixture::service(1);
        let container = &mut Arc::make_mut(&mut service.template).spec.container;
        container.pin = Some(ImagePin::Digest(digest.to_owned()));
        service
    }

    fn terminated(mut task: Task, at: u64) -> Task {
        task.created_at = Timestamp::from_millis(at - 1);
        task.status = TaskStatus::new(TaskState::Failed, Timestamp::from_millis(at), "failed");
        task
    }

    #[test]
    fn specs_and_unfinished_tasks_need_images() {
        let node = fixture::node(1);
        let tasks = [
            terminated(fixture::task(1, &pinned("ended"), 1, &node), 10),
            fixture::task(2, &pinned("running"), 2, &node),
        ];
        let (mut state, _) = fixture::cluster([node], tasks);
        let previous = pinned("previous");
        state.put_service(Service {
            previous: Some(Arc::new(PreviousSpec {
                spec: previous.spec,
                template: previous.template,
                template_version: previous.template_version,
            })),
            ..pinned("present")
        });
        let mut unpinned = fixture::service(2);
        let container = &mut Arc::make_mut(&mut unpinned.template).spec.container;
        container.image = "nginx".to_owned();
        container.pin = None;
        state.put_service(unpinned);
        assert_eq!(
            needed_images(&state).into_iter().collect::<Vec<_>>(),
            ["docker.io/nginx:latest", "present", "previous", "running"]
        );
    }

    #[test]
    fn a_task_is_old_after_the_retention_if_it_has_a_successor() {
        let service = fixture::service(1);
        let nodes = [fixture::node(1), fixture::node(2)];
        let task = |number, slot, node: usize, at| {
            terminated(fixture::task(number, &service, slot, &nodes[node]), at)
        };
        let tasks = [
            task(1, 1, 0, 1_000),
            task(2, 1, 1, 2_000),
            task(3, 1, 0, 9_000),
            task(4, 1, 0, 9_500),
            task(5, 2, 0, 1_000),
        ];
        let (state, _) = fixture::cluster(nodes.clone(), tasks);
        let old = |seconds| {
            let now = Timestamp::from_millis(10_000);
            old_tasks(&state, nodes[0].id, now, Duration::from_secs(seconds))
        };
        assert_eq!(old(5), [1].map(TaskId::from_bits));
        assert_eq!(old(0), [1, 3].map(TaskId::from_bits));
    }
}
