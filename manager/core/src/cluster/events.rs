//! Events for users: what a command has changed, and why.
//!
//! [`crate::apply`] passes each row that a command changes, as it was before and as it is now. Every manager
//! therefore derives the same events from the same log. A manager that receives a snapshot compares its
//! former state with the new one ([`between`]) and gets the events that it missed.
//!
//! Deliberately absent: times and positions, which are those of the command.

mod small;
mod task;
mod volume;

pub(crate) use self::volume::{of_operation, of_overdue, of_volume};
use std::collections::BTreeSet;

use muster_types::{
    event::{Action, Event, EventSubject},
    id::{ServiceId, TaskId},
    node::{Availability, Node},
    rollout::{Rollout, RolloutState},
    service::Service,
    version::Term,
};

pub(crate) use self::{
    small::{PriorRows, exec, of_file, of_network},
    task::of_task,
};
use crate::state::{RAFT_ID_BITS, State};

/// Returns the event of a new leader, whose term has begun with this command.
pub(crate) fn of_leader(state: &State, term: Term) -> Option<Event> {
    let part = |number: u64| number & ((1 << RAFT_ID_BITS) - 1);
    let leads = |node: &&Node| node.raft_id.is_some_and(|id| part(id.0) == part(term.0));
    let leader = state.managers().find(leads)?;
    let event = Event::new(
        EventSubject::Node(leader.id),
        Action::Lead,
        hostname(leader),
    );
    Some(changed(event, LEADER, &"false", &"true").labelled(&leader.spec.labels))
}

/// Returns the differences between two states of one cluster, in the order in which objects depend on each
/// other.
#[must_use]
pub fn between(before: &State, after: &State) -> Vec<Event> {
    let mut events = Vec::new();
    if before.applied().term != after.applied().term {
        events.extend(of_leader(after, after.applied().term));
    }
    small::between(before, after, &mut events);
    let nodes: BTreeSet<_> = before.nodes.keys().chain(after.nodes.keys()).collect();
    for id in nodes {
        let before = before.nodes.get(id);
        let after = after.nodes.get(id);
        of_node(before, after, &mut events);
        of_liveness(before, after, &mut events);
    }
    let services: BTreeSet<ServiceId> = before
        .services
        .keys()
        .chain(after.services.keys())
        .copied()
        .collect();
    for id in services {
        of_service(before.service(id), after.service(id), &mut events);
    }
    let volumes = before.volumes().pinned().chain(after.volumes().pinned());
    for name in volumes.map(|volume| &volume.name).collect::<BTreeSet<_>>() {
        of_volume(
            after,
            before.volumes().get(name),
            after.volumes().get(name),
            &mut events,
        );
    }
    let tasks: BTreeSet<TaskId> = before
        .tasks()
        .chain(after.tasks())
        .map(|task| task.id)
        .collect();
    for id in tasks {
        of_task(after, before.task(id), after.task(id), &mut events);
    }
    events
}

const IMAGE: [&str; 2] = ["image.old", "image.new"];
const REPLICAS: [&str; 2] = ["replicas.old", "replicas.new"];
const ROLLOUT: [&str; 2] = ["updatestate.old", "updatestate.new"];
const AVAILABILITY: [&str; 2] = ["availability.old", "availability.new"];
const ROLE: [&str; 2] = ["role.old", "role.new"];
const STATE: [&str; 2] = ["state.old", "state.new"];
const LEADER: [&str; 2] = ["leader.old", "leader.new"];
const ADDRESS: [&str; 2] = ["address.old", "address.new"];

/// Adds the old and the new value of a setting if they differ.
fn changed<T: PartialEq + ToString>(
    event: Event,
    [old, new]: [&'static str; 2],
    before: &T,
    after: &T,
) -> Event {
    if before == after {
        return event;
    }
    event
        .with(old, before.to_string())
        .with(new, after.to_string())
}

/// Empty before the node's first session.
fn hostname(node: &Node) -> &str {
    node.description
        .as_ref()
        .map_or("", |description| &description.hostname)
}

/// `before` is None for a new row, and `after` is None for a removed one.
pub(crate) fn of_service(
    before: Option<&Service>,
    after: Option<&Service>,
    events: &mut Vec<Event>,
) {
    let event = |service: &Service, action| {
        let subject = EventSubject::Service(service.id);
        Event::new(subject, action, &service.spec.name).labelled(&service.spec.all_labels())
    };
    let image = |service: &Service| service.spec.task.container.image.to_string();
    match (before, after) {
        (None, None) => {}
        (None, Some(new)) => events.push(event(new, Action::Create).with("image", image(new))),
        (Some(old), None) => events.push(event(old, Action::Remove)),
        (Some(old), Some(new)) => {
            if old.spec != new.spec {
                let updated = changed(event(new, Action::Update), IMAGE, &image(old), &image(new));
                let replicas = [old, new].map(|service| service.spec.mode.replicas().unwrap_or(0));
                events.push(changed(updated, REPLICAS, &replicas[0], &replicas[1]));
            }
            of_rollout(old, new, events);
        }
    }
}

fn of_rollout(old: &Service, new: &Service, events: &mut Vec<Event>) {
    let Some(now) = new.rollout.as_deref() else {
        return;
    };
    let was = old.rollout.as_deref();
    let is_same = |was: &&Rollout| (was.target, was.started_at) == (now.target, now.started_at);
    let same = was.filter(is_same);
    if same.is_some_and(|was| was.state == now.state) {
        return;
    }
    let is_resumed = was.is_some_and(|was| was.target == now.target && !was.state.is_moving());
    let action = match now.state {
        RolloutState::Updating | RolloutState::RollbackStarted if is_resumed => Action::Resume,
        RolloutState::Updating => Action::Start,
        RolloutState::RollbackStarted => Action::Rollback,
        RolloutState::Paused | RolloutState::RollbackPaused => Action::Pause,
        RolloutState::Completed | RolloutState::RollbackCompleted => Action::Complete,
    };
    let state = |rollout: Option<&Rollout>| rollout.map_or("", |rollout| rollout.state.as_str());
    let event = Event::new(EventSubject::Rollout(new.id), action, &new.spec.name);
    let mut event = event.labelled(&new.spec.labels);
    event = changed(event, ROLLOUT, &state(was), &state(Some(now)));
    event.details.clone_from(&now.message);
    events.push(event);
}

/// `before` is None for a new row, and `after` is None for a removed one.
pub(crate) fn of_node(before: Option<&Node>, after: Option<&Node>, events: &mut Vec<Event>) {
    let event = |node: &Node, action| {
        let event = Event::new(EventSubject::Node(node.id), action, hostname(node));
        event.labelled(&node.spec.labels)
    };
    match (before, after) {
        (None, None) => {}
        (None, Some(new)) => {
            let joined = event(new, Action::Create).with("role", new.spec.role);
            events.push(joined.with("address", &new.address));
        }
        (Some(old), None) => events.push(event(old, Action::Remove)),
        (Some(old), Some(new)) => {
            // Descriptions change by themselves, for example with each start of the engine.
            if (&old.spec, &old.address) == (&new.spec, &new.address) {
                return;
            }
            let availability = [old, new].map(|node| match node.spec.availability {
                Availability::Active => "active",
                Availability::Pause => "pause",
                Availability::Drain => "drain",
            });
            let mut updated = event(new, Action::Update);
            updated = changed(updated, AVAILABILITY, &availability[0], &availability[1]);
            updated = changed(updated, ROLE, &old.spec.role, &new.spec.role);
            events.push(changed(updated, ADDRESS, &old.address, &new.address));
        }
    }
}

/// The managers record the last heartbeat of a node while the node is down.
fn of_liveness(before: Option<&Node>, after: Option<&Node>, events: &mut Vec<Event>) {
    let Some(node) = after else { return };
    let is_down = |node: &Node| node.last_seen.is_some();
    let (action, state) = match (before.is_some_and(is_down), is_down(node)) {
        (false, true) => (Action::Down, ["ready", "down"]),
        (true, false) => (Action::Up, ["down", "ready"]),
        (false, false) | (true, true) => return,
    };
    let event = Event::new(EventSubject::Node(node.id), action, hostname(node));
    let event = changed(event, STATE, &state[0], &state[1]);
    events.push(event.labelled(&node.spec.labels));
}
