//! The notes of a plan about the home of a project: its first home, tasks that find no room there, and tasks that
//! return to it.

use muster_types::{id::NodeId, service::Service, show, stack::Stack, task::Task};

use crate::{
    cluster::liveness::ClusterView,
    plan::schedule::{self, home},
    state::State,
    volumes::{
        homes::{self, Application},
        node_name,
        operations::stack_moves,
    },
};

/// Maximum number of names in a note.
const NAMES_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HomeNote {
    #[error(
        "the project's home is node {node}, where its services and volumes stay together; \
         `muster stack move {stack} --to NODE` moves it"
    )]
    First { stack: String, node: String },
    #[error(
        "the project's reservations do not fit on its home, node {node}, so other nodes run {}",
        show::listed(.tasks, NAMES_MAX)
    )]
    Overflow { node: String, tasks: Vec<String> },
    #[error(
        "tasks on other nodes rejoin the project on its home, node {node}: {}",
        show::listed(.tasks, NAMES_MAX)
    )]
    Rejoin { node: String, tasks: Vec<String> },
}

/// Returns the notes on a deployment whose simulation has led to the state `after`.
pub(super) fn of(before: ClusterView<'_>, after: &State, name: &str) -> Vec<HomeNote> {
    let Some(stack) = after.stack(name) else {
        return Vec::new();
    };
    if after.nodes.len() < 2 || !homes::is_project(stack) {
        return Vec::new();
    }
    let view = ClusterView {
        state: after,
        ..before
    };
    let application = Application::of(after, stack);
    let Some(home) = home::node(view, &application).and_then(|id| after.node(id)) else {
        return Vec::new();
    };
    let node = node_name(after, home.id);
    let mut notes = Vec::new();
    if before.state.stack(name).is_none() {
        notes.push(HomeNote::First {
            stack: name.to_owned(),
            node: node.clone(),
        });
    }

    let lacks_room = |service: &Service| {
        let reserved = service.template.spec.resources.reservations;
        (reserved.nano_cpus > 0 || reserved.memory_bytes > 0)
            && schedule::eligible(after, view.liveness, service, home).is_ok()
    };
    let mut overflowing = Vec::new();
    for service in application
        .services
        .iter()
        .filter(|service| lacks_room(service))
    {
        let tasks = after
            .tasks_of_service(service.id)
            .filter(|task| task.node_id.is_some_and(|id| id != home.id))
            .filter(|task| before.state.task(task.id).is_none())
            .filter(|task| homes::belongs_at_home(after, service, task.slot))
            .filter(|task| !crate::volumes::is_pinned(before.state, task));
        overflowing.extend(tasks.map(Task::name));
    }
    overflowing.dedup();
    if !overflowing.is_empty() {
        notes.push(HomeNote::Overflow {
            node,
            tasks: overflowing,
        });
    }
    notes.extend(rejoining(before.state, stack, home.id));
    notes
}

/// Returns whether a deployment that changes nothing still has to bring tasks back to the home.
pub(super) fn has_rejoining_tasks(view: ClusterView<'_>, name: &str) -> bool {
    let stack = view.state.stack(name);
    stack.is_some_and(|stack| stack_moves::rejoining_tasks(view, stack).is_some())
}

/// Returns the note on the move to the home that the simulated deployment of `stack` has begun.
fn rejoining(before: &State, stack: &Stack, home: NodeId) -> Option<HomeNote> {
    let begun = stack
        .latest_move
        .as_ref()
        .filter(|latest_move| latest_move.id > stack.deployment.id && latest_move.to == home)?;
    let moved = begun.step.tasks().iter();
    Some(HomeNote::Rejoin {
        node: node_name(before, begun.to),
        tasks: moved
            .filter_map(|moved| before.task(moved.task))
            .map(Task::name)
            .collect(),
    })
}
