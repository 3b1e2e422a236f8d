//! Turns the plan of a deployment into lines of text.
//!
//! Each object has a headline, followed by indented lines about its changed fields and its tasks. Notes come last. The
//! managers have made all decisions, and this module only words them.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::v1::{
    self, TaskEffect,
    stack_change::{Kind, Operation},
};
use muster_types::{project::SOURCE_LABEL, service::ServiceSpec, time::Timestamp};

use super::clients;
use crate::{
    error::Error,
    format::text::{listed, one_line},
    response::unreadable,
    spec::difference,
};

const INDENT: &str = "         ";
/// Maximum number of tasks that a line names.
const TASKS_MAX: usize = 10;

/// Returns the lines of the plan. `client_notes` follow the notes of the managers.
pub fn lines(
    request: &v1::DeployStackRequest,
    plan: &v1::StackPlan,
    client_notes: &[String],
) -> Result<Vec<String>, Error> {
    let stack = &request.stack;
    let archive_sources = archive_sources(request);
    let archive_prefix = format!("{stack}_files.");
    let preview = plan.tasks.clone().unwrap_or_default();
    let mut tasks_by_service: BTreeMap<&str, Vec<&v1::TaskChange>> = BTreeMap::new();
    for task in &preview.tasks {
        tasks_by_service
            .entry(&task.service)
            .or_default()
            .push(task);
    }

    let awaited_jobs = awaited_by_changes(request, plan);

    let mut lines = Vec::new();
    if let Some(number) = plan.returns_to {
        lines.push(format!("return stack {stack} to revision {number}"));
    }
    for change in &plan.changes {
        // `muster up` sends the files of a project as archives in secrets. Those are not shown as secrets.
        if change.kind() == Kind::Secret {
            // The request of a rollback, or of a machine without the files, has no source. So the name decides here.
            if change.name.starts_with(&archive_prefix) && change.operation() == Operation::Keep {
                continue;
            }
            if let Some(source) = archive_sources.get(change.name.as_str()) {
                let is_sent = matches!(
                    change.operation(),
                    Operation::Create | Operation::NewContent
                );
                let line = format!("send   the files of {}", one_line(source));
                // A large archive has several secrets, but gets one line.
                if is_sent && !lines.contains(&line) {
                    lines.push(line);
                }
                continue;
            }
        }
        let tasks = if change.kind() == Kind::Service {
            tasks_by_service
                .remove(change.name.as_str())
                .unwrap_or_default()
        } else {
            Vec::new()
        };
        let is_rerun = change.operation() == Operation::Restart
            && awaited_jobs.contains(change.name.as_str())
            && decode_spec(change.after.as_ref())?.is_some_and(|spec| spec.mode.is_job());
        if is_rerun {
            let job = &change.name;
            lines.push(format!(
                "run    job {job} again, because a service that waits for it changes"
            ));
            continue;
        }
        let runs_hook = preview.before_update.contains(&change.name);
        lines.extend(change_lines(change, &tasks, runs_hook, preview.is_partial)?);
    }
    // The remaining tasks belong to services that the plan itself does not list.
    for (service, tasks) in tasks_by_service {
        lines.push(format!("affect service {service}"));
        for effect in effects(&tasks) {
            lines.push(format!("{INDENT}{effect}"));
        }
    }

    for note in notes(plan, client_notes) {
        lines.push(format!("note: {note}"));
    }
    Ok(lines)
}

/// Returns the services whose completion a changed service waits for.
fn awaited_by_changes<'a>(
    request: &'a v1::DeployStackRequest,
    plan: &v1::StackPlan,
) -> BTreeSet<&'a str> {
    let mut awaited = BTreeSet::new();
    let Some(v1::deploy_stack_request::Target::Spec(stack)) = &request.target else {
        return awaited;
    };
    let changed_services: BTreeSet<&str> = plan
        .changes
        .iter()
        .filter(|change| change.kind() == Kind::Service)
        .filter(|change| {
            !matches!(
                change.operation(),
                Operation::Keep | Operation::KeepUnsettled
            )
        })
        .map(|change| change.name.as_str())
        .collect();
    for service in &stack.services {
        if let Some(spec) = &service.spec
            && changed_services.contains(spec.name.as_str())
        {
            let dependencies = service.depends_on.iter();
            let completed = dependencies.filter(|name| !service.only_started.contains(name));
            awaited.extend(completed.map(String::as_str));
        }
    }
    awaited
}

/// Returns the notes of the managers, followed by `client_notes`.
pub(super) fn notes(plan: &v1::StackPlan, client_notes: &[String]) -> Vec<String> {
    let mut notes = Vec::new();
    notes.extend(skipped_jobs(&plan.skipped_jobs));
    if plan
        .tasks
        .as_ref()
        .is_some_and(|preview| preview.is_partial)
    {
        notes.push(
            "the stack is too large to simulate completely, so more tasks may change".to_owned(),
        );
    }
    notes.extend_from_slice(&plan.notes);
    notes.extend_from_slice(client_notes);
    notes
}

/// Returns the headline and the indented details of one object.
///
/// `runs_hook` says that a service of this name runs its `before_update` job. `is_preview_partial` says that the
/// managers' simulation has stopped early, so `tasks` may be incomplete.
fn change_lines(
    change: &v1::StackChange,
    tasks: &[&v1::TaskChange],
    runs_hook: bool,
    is_preview_partial: bool,
) -> Result<Vec<String>, Error> {
    let before = decode_spec(change.before.as_ref())?;
    let after = decode_spec(change.after.as_ref())?;
    // The simulation also stops at a `before_update` that cannot start.
    let may_change_more_tasks = is_preview_partial || runs_hook;
    let mut lines = vec![headline(
        change,
        after.as_ref(),
        tasks,
        may_change_more_tasks,
    )];

    let mut details = match (&before, &after) {
        (Some(before), Some(after)) => difference::services(before, after),
        (None, Some(after)) => kept_volumes(after),
        (_, None) => Vec::new(),
    };
    if let Some(millis) = change.image_pushed_at {
        let time = Timestamp::from_millis(millis);
        details.push(format!("the image was pushed at {time}"));
    }
    if runs_hook && change.kind() == Kind::Service {
        details.push("run before_update".to_owned());
    }
    details.extend(effects(tasks));
    if let Some(before) = &before
        && let Some(after) = &after
    {
        let replaced_tasks = tasks.iter().filter(|task| replaces_existing_task(task));
        for effect in clients::effects(before, after, replaced_tasks.count(), change.stops_first) {
            details.push(format!("clients: {effect}"));
        }
    }
    for detail in details {
        lines.push(format!("{INDENT}{}", one_line(&detail)));
    }
    Ok(lines)
}

/// Maps the name of each secret that holds files of the project to their source, such as `./config`.
fn archive_sources(request: &v1::DeployStackRequest) -> BTreeMap<&str, &str> {
    let Some(v1::deploy_stack_request::Target::Spec(spec)) = &request.target else {
        return BTreeMap::new();
    };
    let mut sources = BTreeMap::new();
    for file in spec.files.iter().filter_map(|file| file.spec.as_ref()) {
        if let Some(source) = file.labels.get(SOURCE_LABEL) {
            sources.insert(file.name.as_str(), source.as_str());
        }
    }
    sources
}

/// Returns a line for each unnamed volume of a new service whose data is kept from one task to the next.
fn kept_volumes(spec: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for mount in &spec.task.container.mounts {
        if spec.keeps(mount) {
            let target = &mount.target;
            lines.push(format!(
                "keep {target} in a volume, which pins each task to its node"
            ));
        }
    }
    lines
}

/// Returns the note about completed jobs that do not run again, or `None` if there are none.
pub(super) fn skipped_jobs(jobs: &[String]) -> Option<String> {
    match jobs {
        [] => None,
        [job] => Some(format!(
            "job {job} has completed before and does not run again; its effects stay"
        )),
        _ => Some(format!(
            "the jobs {} have completed before and do not run again; their effects stay",
            jobs.join(", ")
        )),
    }
}

pub(super) fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Service => "service",
        Kind::Network => "network",
        Kind::Secret => "secret",
        Kind::Config => "config",
        Kind::Unspecified => "object",
    }
}

pub(super) fn decode_spec(wire: Option<&v1::ServiceSpec>) -> Result<Option<ServiceSpec>, Error> {
    let spec = wire.cloned().map(ServiceSpec::try_from).transpose();
    spec.map_err(|error| unreadable("the spec of a service", error))
}

/// Returns the first line about an object. `after` is the new spec if the object is a service. If
/// `may_change_more_tasks` is set, the line does not promise that the tasks stay.
fn headline(
    change: &v1::StackChange,
    after: Option<&ServiceSpec>,
    tasks: &[&v1::TaskChange],
    may_change_more_tasks: bool,
) -> String {
    let object = format!("{} {}", noun(change.kind()), change.name);
    let replaces_tasks = tasks.iter().any(|task| replaces_existing_task(task));
    match (change.operation(), after) {
        (Operation::Create, Some(spec)) => {
            format!("create {object} ({})", spec.task.container.image)
        }
        (Operation::Create, None) => format!("create {object}"),
        (Operation::Update, Some(spec)) if spec.mode.is_job() && !tasks.is_empty() => {
            format!("change {object} and run it")
        }
        (Operation::Update, Some(_)) if replaces_tasks => {
            format!("change {object} and replace its tasks")
        }
        (Operation::Update, Some(spec)) if runs_again(spec, tasks) => {
            format!("change {object} and run it")
        }
        (Operation::Update, Some(_)) if !may_change_more_tasks => {
            format!("change {object} without replacing its tasks")
        }
        (Operation::Update | Operation::Unspecified, _) => format!("change {object}"),
        (Operation::NewContent, _) => format!("change {object}, whose content differs"),
        (Operation::Restart, _) => format!("retry  {object}, which has failed"),
        (Operation::Restore, _) => format!("change {object} without running it"),
        (Operation::Keep | Operation::KeepUnsettled, _) if replaces_tasks => {
            format!("affect {object}, which is unchanged but gets new tasks")
        }
        (Operation::Keep | Operation::KeepUnsettled, _) => {
            format!("keep   {object}, which is unchanged")
        }
        (Operation::Vacate, _) => {
            format!("remove {object} first, because another one takes its port, name or volume")
        }
        (Operation::Remove, _) => format!("remove {object}"),
    }
}

pub(super) fn replaces_existing_task(task: &v1::TaskChange) -> bool {
    match task.effect() {
        TaskEffect::Replace | TaskEffect::Move => true,
        TaskEffect::Wait => task.from.is_some(),
        TaskEffect::Start | TaskEffect::Stop | TaskEffect::Unspecified => false,
    }
}

/// Returns whether a service of `muster up` starts all of its tasks anew, which happens if they had all exited.
fn runs_again(spec: &ServiceSpec, tasks: &[&v1::TaskChange]) -> bool {
    let started = tasks
        .iter()
        .filter(|task| task.effect() == TaskEffect::Start)
        .count();
    spec.task.has_compose_semantics
        && started > 0
        && spec.mode.replicas() == started.try_into().ok()
}

/// Groups the tasks by what happens to them. The nodes of new tasks are left out, because they depend on the
/// order in which tasks become ready.
fn effects(tasks: &[&v1::TaskChange]) -> Vec<String> {
    let mut names_by_effect: BTreeMap<(i32, String), Vec<String>> = BTreeMap::new();
    for task in tasks {
        let detail = match (task.effect(), &task.from, &task.waiting) {
            (TaskEffect::Wait, _, Some(reason)) => format!(": {}", one_line(reason)),
            (TaskEffect::Move, Some(from), _) => format!(" away from node {}", one_line(from)),
            (_, _, _) => String::new(),
        };
        names_by_effect
            .entry((task.effect, detail))
            .or_default()
            .push(one_line(&task.name));
    }
    let mut lines = Vec::new();
    for ((effect, detail), names) in names_by_effect {
        let verb = verb(TaskEffect::try_from(effect).unwrap_or_default());
        lines.push(format!("{verb} {}{detail}", listed(&names, TASKS_MAX)));
    }
    lines
}

fn verb(effect: TaskEffect) -> &'static str {
    match effect {
        TaskEffect::Start => "start",
        TaskEffect::Stop => "stop",
        TaskEffect::Replace => "replace",
        TaskEffect::Move => "move",
        TaskEffect::Wait => "cannot start",
        TaskEffect::Unspecified => "change",
    }
}
