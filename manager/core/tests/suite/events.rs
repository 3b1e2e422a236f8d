//! Events agree with the state: after every entry, they show which objects exist. The same holds
//! for the difference of two states, with which a manager replaces the events that it has missed.

use std::{collections::BTreeSet, time::Duration};

use expect_test::expect;
use muster_core::{
    apply::apply_with_events,
    cluster::events::between,
    command::{Command, CommandEntry},
    state::{LogPosition, State},
};
use muster_types::{
    cluster::ClusterSpec,
    event::{Action, Event, EventSubject},
    file::FileKind,
    node::Availability,
    version::Term,
};
use proptest::prelude::*;

use crate::{
    nonsense, properties,
    scenario::update_node,
    spec,
    world::{World, node_id},
};

/// Objects that exist. Tasks count until they have terminated.
fn objects(state: &State) -> BTreeSet<EventSubject> {
    let files = |kind, subject: fn(_) -> EventSubject| {
        state.files_of(kind).map(move |file| subject(file.id))
    };
    let tasks = state.tasks().filter(|task| !task.status.state.is_final());
    let services = state
        .services()
        .map(|service| EventSubject::Service(service.id));
    services
        .chain(state.nodes().map(|node| EventSubject::Node(node.id)))
        .chain(
            state
                .networks()
                .map(|network| EventSubject::Network(network.id)),
        )
        .chain(
            state
                .volumes()
                .pinned()
                .map(|volume| EventSubject::Volume(volume.id)),
        )
        .chain(files(FileKind::Secret, EventSubject::Secret))
        .chain(files(FileKind::Config, EventSubject::Config))
        .chain(tasks.map(|task| EventSubject::Task(task.id)))
        .chain(
            state
                .cluster()
                .map(|cluster| EventSubject::Cluster(cluster.id)),
        )
        .collect()
}

/// Returns the objects that exist after these events.
fn after<'a>(
    mut there: BTreeSet<EventSubject>,
    events: impl IntoIterator<Item = &'a Event>,
) -> BTreeSet<EventSubject> {
    for event in events {
        match event.action {
            Action::Create => drop(there.insert(event.subject)),
            // An operation has ended, and its volume stays.
            Action::Complete | Action::Fail
                if matches!(
                    event.subject,
                    EventSubject::Volume(_) | EventSubject::Cluster(_)
                ) => {}
            Action::Remove
            | Action::Shutdown
            | Action::Complete
            | Action::Fail
            | Action::Reject
            | Action::Orphan => drop(there.remove(&event.subject)),
            _ => {}
        }
    }
    there
}

/// Checks the events of one entry.
pub(crate) fn check(before: &State, now: &State, emitted: &[Event]) {
    let expected = objects(now);
    assert_eq!(after(objects(before), emitted), expected, "{emitted:#?}");
    let difference = between(before, now);
    assert_eq!(
        after(objects(before), &difference),
        expected,
        "{difference:#?}"
    );
}

/// Nonsense gives out the ids of terminated tasks and of volumes again, and those of removed
/// secrets to configs.
fn lasting(objects: BTreeSet<EventSubject>) -> BTreeSet<EventSubject> {
    let objects = objects.into_iter().filter_map(|subject| match subject {
        EventSubject::Task(_) | EventSubject::Volume(_) => None,
        EventSubject::Config(id) => Some(EventSubject::Secret(id)),
        other => Some(other),
    });
    objects.collect()
}

proptest! {
    #![proptest_config(properties::config(96))]

    /// A manager applies some commands, gets a snapshot in place of others, and applies the rest. Tasks are
    /// left to [`check`].
    #[test]
    fn a_snapshot_in_between_reports_the_same_objects(
        commands in prop::collection::vec(
            (nonsense::command(), nonsense::at(), nonsense::request()), 1..40
        ),
        cuts in (0..40usize, 0..40usize),
    ) {
        let mut state = State::default();
        let mut events = Vec::new();
        let from = cuts.0.min(cuts.1);
        let to = cuts.0.max(cuts.1);
        let mut missed = None;
        for (number, (command, at, request)) in commands.into_iter().enumerate() {
            if number == from {
                missed = Some(state.clone());
            }
            if number == to && let Some(former) = missed.take() {
                events.extend(between(&former, &state));
            }
            let command = nonsense::informed(&state, command);
            let position = LogPosition { term: Term(1), index: number as u64 + 1 };
            let mut emitted = Vec::new();
            apply_with_events(&mut state, position, &CommandEntry::new(at, request, command), &mut emitted);
            if missed.is_none() {
                events.extend(emitted);
            }
        }
        events.extend(missed.iter().flat_map(|former| between(former, &state)));
        let emitted = lasting(after(BTreeSet::new(), &events));
        let there = lasting(objects(&state));
        prop_assert_eq!(emitted, there);
    }
}

fn line(event: &Event) -> String {
    let mut line = format!(
        "{} {} {}",
        event.subject.type_name(),
        event.action.as_str(),
        event.name
    );
    if let Some(node) = &event.node {
        line.push_str(&format!(" on {}", node.name));
    }
    for (name, value) in &event.attributes {
        let id = value.trim_start_matches('0');
        line.push_str(&format!(" {name}={id}"));
    }
    if let Some(reason) = event.reason {
        line.push_str(&format!(" because {reason}"));
    }
    if !event.details.is_empty() {
        line.push_str(&format!(": {}", event.details));
    }
    line + "\n"
}

/// Lets some time pass, and returns the events since the last call.
fn next_events(world: &mut World) -> String {
    world.run_until(world.now + Duration::from_secs(30));
    std::mem::take(&mut world.events).iter().map(line).collect()
}

#[test]
fn the_life_of_a_service_with_its_reasons() {
    let mut world = World::new(ClusterSpec::default(), 2);
    world.events.clear();
    let id = world.next_service_id();
    let mut spec = spec::base("web");
    let create = Command::CreateService {
        id,
        spec: Box::new(spec.clone()),
    };
    world.commit(create);
    expect![[r#"
        service create web image=v1
        task create web.1 on n1 image=v1
        task start web.1 on n1
    "#]]
    .assert_eq(&next_events(&mut world));

    spec::set(&mut spec, "image=v2");
    let version = world.state.service(id).expect("there").version;
    let update = Command::UpdateService {
        id,
        version,
        spec: Box::new(spec.clone()),
    };
    world.commit(update);
    expect![[r#"
        service update web image.new=v2 image.old=v1
        rollout start web updatestate.new=updating updatestate.old=: replacing tasks by the new version
        task create web.1 on n1 image=v2 replaces=1 because the service has a new version
        task start web.1 on n1
        task stop web.1 on n1 because the service has a new version
        task shutdown web.1 on n1
        rollout complete web updatestate.new=completed updatestate.old=updating: 1 task of web runs the new version
    "#]].assert_eq(&next_events(&mut world));

    let of_task = world.state.tasks().find(|task| task.is_active());
    let node = of_task.and_then(|task| task.node_id).expect("a node");
    let drain = |spec: &mut muster_types::node::NodeSpec| spec.availability = Availability::Drain;
    assert_eq!(update_node(&mut world, node, drain), None);
    expect![[r#"
        node update n1 availability.new=drain availability.old=active
        task create web.1 on n2 image=v2 replaces=2 because its node is drained
        task start web.1 on n2
        task stop web.1 on n1 because its node is drained
        task shutdown web.1 on n1
    "#]]
    .assert_eq(&next_events(&mut world));

    world.commit(Command::RemoveService { id });
    expect![[r#"
        service remove web
        task stop web.1 on n2 because its service was removed
        task shutdown web.1 on n2
    "#]]
    .assert_eq(&next_events(&mut world));
    assert!(world.state.node(node_id(1)).is_some());
}
