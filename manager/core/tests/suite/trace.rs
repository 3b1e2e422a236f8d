//! Formats events as one line each, with short names: nodes n1, n2, tasks t1, t2, templates by
//! image.

use muster_core::{
    action::{Action, AddressGrant},
    plan::rebalance::{HoldReason, Rebalance},
    state::State,
};
use muster_types::{
    file::{FileMount, StoredFile},
    id::{NodeId, ServiceId, TaskId},
    rollout::Rollout,
    service::Service,
    task::{Slot, Task},
    task_state::DesiredState,
    time::Timestamp,
    version::TemplateVersion,
};

use crate::world::{Event, START, World};

pub(crate) fn clock(at: Timestamp) -> String {
    let millis = at.millis().saturating_sub(START.millis());
    format!("{}.{:03}", millis / 1000, millis % 1000)
}

fn node(id: NodeId) -> String {
    format!("n{}", id.bits())
}

fn task(id: TaskId) -> String {
    format!("t{}", id.bits())
}

fn place(state: &State, service: ServiceId, slot: Slot) -> String {
    let name = state
        .service(service)
        .map_or("?", |service| service.spec.name.as_str());
    match slot {
        Slot::Number(number) => format!("{name}.{number}"),
        Slot::Node(id) => format!("{name}.{}", node(id)),
    }
}

fn place_of(row: &Task) -> String {
    match row.slot {
        Slot::Number(number) => format!("{}.{number}", row.service_name),
        Slot::Node(id) => format!("{}.{}", row.service_name, node(id)),
    }
}

fn image(state: &State, service: ServiceId, version: TemplateVersion) -> String {
    let of_task = state
        .tasks_of_service(service)
        .find(|task| task.template_version == version);
    of_task.map_or_else(
        || "?".to_owned(),
        |task| task.template.spec.container.image.clone(),
    )
}

/// Replaces absolute times in a message with `(time)`.
fn plain(text: &str) -> String {
    let mut words = Vec::new();
    for word in text.split(' ') {
        let stamp = word.contains('T') && word.ends_with('Z') && word.len() == 24;
        words.push(if stamp {
            "(time)".to_owned()
        } else {
            word.to_owned()
        });
    }
    words.join(" ")
}

pub(crate) fn rollout(rollout: &Rollout) -> String {
    format!(
        "{} done={} failed={}: {}",
        rollout.state.as_str(),
        rollout.done.len(),
        rollout.failed.len(),
        rollout.message
    )
}

pub(crate) fn listen(world: &World, event: Event<'_>, trace: &mut Vec<String>) {
    let at = clock(world.now);
    match event {
        Event::Executed(action) => trace.push(format!("{at} {}", shown(world, action))),
        Event::Stale(action, why) => {
            trace.push(format!("{at} stale ({why}): {}", shown(world, action)))
        }
        Event::Reported(on, id) => {
            if let Some(row) = world.state.task(id) {
                let code = row
                    .status
                    .exit_code
                    .map(|code| format!(" code {code}"))
                    .unwrap_or_default();
                let removed = if row.status.removed { ", removed" } else { "" };
                trace.push(format!(
                    "{at}   {}: {} {} {}{code}{removed}",
                    node(on),
                    task(id),
                    place_of(row),
                    row.status.state
                ));
            }
        }
    }
}

fn addresses(grants: &[AddressGrant]) -> String {
    let each = grants
        .iter()
        .map(|grant| format!(", {} behind {}", grant.address, grant.gateway));
    each.collect()
}

fn shown(world: &World, action: &Action) -> String {
    let state = &world.state;
    let named = |id: TaskId| {
        let row = state.task(id);
        format!(
            "{} {}",
            task(id),
            row.map_or_else(|| "?".to_owned(), place_of)
        )
    };
    match action {
        Action::CreateTask {
            id,
            service_id,
            slot,
            template_version,
            desired,
            start_after,
            placement,
            grants,
            ..
        } => {
            let target = match placement {
                Ok(id) => format!("on {}", node(*id)),
                Err(waiting) => format!("waits: {}", plain(&waiting.to_string())),
            };
            let held = match (desired, start_after) {
                (DesiredState::Ready, Some(at)) => format!(", ready, starts at {}", clock(*at)),
                (DesiredState::Ready, None) => ", ready".to_owned(),
                (DesiredState::Running | DesiredState::Shutdown | DesiredState::Remove, _) => {
                    String::new()
                }
            };
            let image = image(state, *service_id, *template_version);
            format!(
                "create {} {} {image} {target}{held}{}",
                task(*id),
                place(state, *service_id, *slot),
                addresses(grants)
            )
        }
        Action::AssignTask {
            id,
            node_id,
            grants,
            ..
        } => {
            format!(
                "assign {} to {}{}",
                named(*id),
                node(*node_id),
                addresses(grants)
            )
        }
        Action::SetDesired { id, desired, .. } => format!("want {} {desired}", named(*id)),
        Action::SetWaiting { id, waiting, .. } => {
            let why = waiting.as_ref().map_or_else(
                || "nothing".to_owned(),
                |waiting| plain(&waiting.to_string()),
            );
            format!("{} waits: {why}", named(*id))
        }
        Action::BindVolumes { id, .. } => format!("pin the volumes of {}", named(*id)),
        Action::SetClaim { id, .. } => format!("set the claim of {}", named(*id)),
        Action::KeepTask { id, .. } => format!("keep {}", named(*id)),
        Action::ChangeTemplate { id, .. } => {
            format!("{} runs on with the new template", named(*id))
        }
        Action::OrphanTask { id, .. } => format!("orphan {}", named(*id)),
        Action::ForgetTask { id, .. } => format!("forget {}", task(*id)),
        Action::SetRollout {
            rollout: record, ..
        }
        | Action::StartRollback {
            rollout: record, ..
        } => {
            format!("rollout {}", rollout(record))
        }
    }
}

/// Formats the moves of a rebalance, and the reasons why there are not more.
pub(crate) fn plan(state: &State, plan: &Rebalance) -> Vec<String> {
    let name = |id: ServiceId| {
        state
            .service(id)
            .map_or("?", |service| service.spec.name.as_str())
    };
    let mut lines = Vec::new();
    lines.extend(plan.held.as_ref().map(|held| match held {
        HoldReason::NodesAway(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(|id| node(*id)).collect();
            format!("held: {} away", nodes.join(", "))
        }
        HoldReason::Quiet { until } => format!("held: quiet until {}", clock(*until)),
        HoldReason::Moving => "held: tasks are moving".to_owned(),
    }));
    lines.extend(plan.moves.iter().map(|one| {
        format!(
            "move {} {} from {} to {}",
            task(one.task),
            place(state, one.service, one.slot),
            node(one.from),
            node(one.to)
        )
    }));
    lines.extend(
        plan.staying
            .iter()
            .map(|(id, why)| format!("{} stays: {why}", name(*id))),
    );
    lines.extend(plan.is_cut.then(|| "and more".to_owned()));
    lines
}

/// Returns the secret with its stored revisions.
pub(crate) fn file(file: &StoredFile) -> String {
    let revisions: Vec<String> = file.revisions.keys().map(ToString::to_string).collect();
    format!("secret {}: {}", file.spec.name, revisions.join(", "))
}

fn files(files: &[FileMount]) -> String {
    let shown = files.iter().map(|file| {
        let revision = file.pin.map(|pin| pin.revision.to_string());
        format!(" {}@{}", file.name, revision.unwrap_or_default())
    });
    shown.collect()
}

/// Returns one line for the service and one for each of its tasks.
pub(crate) fn show(world: &World, service: &Service) -> Vec<String> {
    let mut lines = Vec::new();
    let ports: Vec<String> = service
        .ports
        .iter()
        .map(|port| port.published.to_string())
        .collect();
    let ports = if ports.is_empty() {
        String::new()
    } else {
        format!(" ports {}", ports.join(","))
    };
    let image = &service.spec.task.container.image;
    let previous = service
        .previous
        .as_ref()
        .map(|p| format!(", before {}", p.spec.task.container.image));
    lines.push(format!(
        "{} {image}{}{ports}{}",
        service.spec.name,
        previous.unwrap_or_default(),
        service
            .virtual_addresses
            .iter()
            .map(|at| format!(" at {}", at.address))
            .chain([files(&service.spec.task.container.files)])
            .collect::<String>()
    ));
    lines.extend(
        service
            .rollout
            .as_ref()
            .map(|record| format!("  {}", rollout(record))),
    );
    lines.extend(service.run.as_ref().map(|run| {
        let completed = run.completed.iter();
        let names = completed.map(|slot| format!(" {}", place(&world.state, service.id, *slot)));
        format!("  succeeded:{}", names.collect::<String>())
    }));
    for row in world.state.tasks_of_service(service.id) {
        let on = row.node_id.map_or_else(|| "-".to_owned(), node);
        let moves = row
            .moves_to
            .map(|to| format!(" to {}", node(to)))
            .filter(|_| row.is_active());
        let waiting = row
            .waiting
            .as_ref()
            .map(|w| format!(" waits: {}", plain(&w.to_string())));
        lines.push(format!(
            "  {} {} {}{} {on}{} {} {}{}",
            place_of(row),
            task(row.id),
            row.template.spec.container.image,
            files(&row.template.spec.container.files),
            moves.unwrap_or_default(),
            row.desired,
            row.status.state,
            waiting.unwrap_or_default()
        ));
    }
    lines
}
