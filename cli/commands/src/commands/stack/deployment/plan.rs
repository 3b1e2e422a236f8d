//! The plan of a deployment as lines: one for each object, followed by its changed fields and tasks.

use std::collections::BTreeMap;

use muster_proto::v1::{
    self, TaskEffect,
    stack_change::{Kind, Operation},
};
use muster_types::{project::SOURCE_LABEL, service::ServiceSpec, time::Timestamp};

use crate::{
    error::Error,
    format::text::{listed, one_line},
    object::unreadable,
    spec::difference,
};

const INDENT: &str = "         ";
/// Maximum number of tasks that a line names.
const TASKS_MAX: usize = 10;

pub fn lines(
    request: &v1::DeployStackRequest,
    plan: &v1::StackPlan,
    notes: &[String],
) -> Result<Vec<String>, Error> {
    let stack = &request.stack;
    let archives = archives(request);
    let preview = plan.tasks.clone().unwrap_or_default();
    let mut tasks: BTreeMap<&str, Vec<&v1::TaskChange>> = BTreeMap::new();
    for task in &preview.tasks {
        tasks.entry(&task.service).or_default().push(task);
    }
    let mut lines: Vec<_> = plan
        .returns_to
        .map(|number| format!("return stack {stack} to revision {number}"))
        .collect();
    for change in &plan.changes {
        // A rollback, or a machine without the source, has only the name of the archive.
        let is_archive = change.name.starts_with(&format!("{stack}_files."));
        if is_archive && change.kind() == Kind::Secret && change.operation() == Operation::Keep {
            continue;
        }
        if let Some(source) = archives
            .get(change.name.as_str())
            .filter(|_| change.kind() == Kind::Secret)
        {
            let line = format!("send   the files of {}", one_line(source));
            let is_sent = matches!(
                change.operation(),
                Operation::Create | Operation::NewContent
            );
            lines.extend((is_sent && !lines.contains(&line)).then_some(line));
            continue;
        }
        let of_service =
            (change.kind() == Kind::Service).then(|| tasks.remove(change.name.as_str()));
        let of_service = of_service.flatten().unwrap_or_default();
        let before = spec(change.before.as_ref())?;
        let after = spec(change.after.as_ref())?;
        lines.push(headline(
            change,
            after.as_ref(),
            &of_service,
            // The simulation ends at a `before_update` that cannot start.
            preview.is_partial || preview.before_update.contains(&change.name),
        ));
        let fields = after.map(|after| match before {
            Some(before) => difference::services(&before, &after),
            None => kept_volumes(&after),
        });
        let pushed = change.image_pushed_at.map(Timestamp::from_millis);
        let has_hook =
            change.kind() == Kind::Service && preview.before_update.contains(&change.name);
        let details = fields
            .unwrap_or_default()
            .into_iter()
            .chain(pushed.map(|time| format!("the image was pushed at {time}")))
            .chain(has_hook.then(|| "run before_update".to_owned()))
            .chain(effects(&of_service));
        lines.extend(details.map(|detail| format!("{INDENT}{}", one_line(&detail))));
    }
    for (service, tasks) in tasks {
        lines.push(format!("affect service {service}"));
        lines.extend(
            effects(&tasks)
                .iter()
                .map(|effect| format!("{INDENT}{effect}")),
        );
    }
    let partial = preview.is_partial.then(|| {
        "the stack is too large to simulate completely, so more tasks may change".to_owned()
    });
    let notes = skipped_jobs(&plan.skipped_jobs)
        .into_iter()
        .chain(partial)
        .chain(plan.notes.iter().chain(notes).cloned());
    lines.extend(notes.map(|note| format!("note: {note}")));
    Ok(lines)
}

/// Returns the sources of the secrets that have files of the project, by their names.
fn archives(request: &v1::DeployStackRequest) -> BTreeMap<&str, &str> {
    let Some(v1::deploy_stack_request::Target::Spec(spec)) = &request.target else {
        return BTreeMap::new();
    };
    let files = spec.files.iter().filter_map(|file| file.spec.as_ref());
    files
        .filter_map(|file| Some((&*file.name, &**file.labels.get(SOURCE_LABEL)?)))
        .collect()
}

fn kept_volumes(spec: &ServiceSpec) -> Vec<String> {
    let kept = spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| spec.keeps(mount));
    kept.map(|mount| {
        format!(
            "keep {} in a volume, which pins each task to its node",
            mount.target
        )
    })
    .collect()
}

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

fn spec(wire: Option<&v1::ServiceSpec>) -> Result<Option<ServiceSpec>, Error> {
    let spec = wire.cloned().map(ServiceSpec::try_from).transpose();
    spec.map_err(|why| unreadable("the spec of a service", why))
}

fn headline(
    change: &v1::StackChange,
    after: Option<&ServiceSpec>,
    tasks: &[&v1::TaskChange],
    is_partial: bool,
) -> String {
    let object = format!("{} {}", noun(change.kind()), change.name);
    let replaces = |task: &&v1::TaskChange| match task.effect() {
        TaskEffect::Replace | TaskEffect::Move => true,
        TaskEffect::Wait => task.from.is_some(),
        TaskEffect::Start | TaskEffect::Stop | TaskEffect::Unspecified => false,
    };
    match (change.operation(), after) {
        (Operation::Create, Some(spec)) => {
            format!("create {object} ({})", spec.task.container.image)
        }
        (Operation::Create, None) => format!("create {object}"),
        (Operation::Update, Some(spec)) if spec.mode.is_job() && !tasks.is_empty() => {
            format!("change {object} and run it")
        }
        (Operation::Update, Some(_)) if tasks.iter().any(replaces) => {
            format!("change {object} and replace its tasks")
        }
        (Operation::Update, Some(spec)) if runs_again(spec, tasks) => {
            format!("change {object} and run it")
        }
        (Operation::Update, Some(_)) if !is_partial => {
            format!("change {object} without replacing its tasks")
        }
        (Operation::Update | Operation::Unspecified, _) => format!("change {object}"),
        (Operation::NewContent, _) => format!("change {object}, whose content differs"),
        (Operation::Restart, _) => format!("retry  {object}, which has failed"),
        (Operation::Restore, _) => format!("change {object} without running it"),
        (Operation::Keep | Operation::KeepUnsettled, _) if tasks.iter().any(replaces) => {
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

/// Returns whether all tasks of a project's service start anew, as after a run that has exited.
fn runs_again(spec: &ServiceSpec, tasks: &[&v1::TaskChange]) -> bool {
    let started = tasks
        .iter()
        .filter(|task| task.effect() == TaskEffect::Start)
        .count();
    spec.task.is_lenient && started > 0 && spec.mode.replicas() == started.try_into().ok()
}

/// Groups the tasks by what happens to them. The nodes of new tasks are left out, because they depend on the
/// order in which tasks become ready.
fn effects(tasks: &[&v1::TaskChange]) -> Vec<String> {
    let mut groups: BTreeMap<(i32, String), Vec<String>> = BTreeMap::new();
    for task in tasks {
        let detail = match (task.effect(), &task.from, &task.waiting) {
            (TaskEffect::Wait, _, Some(reason)) => format!(": {}", one_line(reason)),
            (TaskEffect::Move, Some(from), _) => format!(" away from node {}", one_line(from)),
            (_, _, _) => String::new(),
        };
        groups
            .entry((task.effect, detail))
            .or_default()
            .push(one_line(&task.name));
    }
    let line = |((effect, detail), names): ((i32, String), Vec<String>)| {
        let verb = match TaskEffect::try_from(effect).unwrap_or_default() {
            TaskEffect::Start => "start",
            TaskEffect::Stop => "stop",
            TaskEffect::Replace => "replace",
            TaskEffect::Move => "move",
            TaskEffect::Wait => "cannot start",
            TaskEffect::Unspecified => "change",
        };
        format!("{verb} {}{detail}", listed(&names, TASKS_MAX))
    };
    groups.into_iter().map(line).collect()
}
