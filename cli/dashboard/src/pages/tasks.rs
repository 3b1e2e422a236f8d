//! The tasks of a service, the last output of those that failed, and the page of one.

use std::cmp::Reverse;

use maud::{Markup, html};
use muster_cli::{format::text::Truncate, view::TaskView};
use muster_proto::v1;
use muster_types::{
    problem::{ProblemCause, SubjectKind},
    restart::RestartPolicy,
    task_state::TaskState,
};

use super::node_status;
use crate::{
    location::path,
    logs,
    parts::{self, Tone, is_about},
    table::{Cell, table},
    view::{Loaded, ON_CHANGE, View},
};

pub(super) fn load(view: &View<'_>, service: &v1::ServiceOverview) -> Loaded<Vec<TaskView>> {
    let request = v1::ListTasksRequest {
        service_id: service.id.clone(),
        node_id: String::new(),
    };
    view.load(request, ON_CHANGE, |daemon, request| async move {
        daemon.tasks(request).await
    })
}

pub(super) fn url(service: &str, task: &str) -> String {
    path(&["services", service, "tasks", task])
}

fn node_name<'a>(view: &View<'a>, task: &'a TaskView) -> &'a str {
    let node = node_status::all(view).find(|(_, node)| Some(&node.id) == task.node_id.as_ref());
    node.map(|(name, _)| name)
        .or(task.node_hostname.as_deref())
        .unwrap_or_default()
}

fn state(task: &TaskView) -> (Tone, String) {
    let state = task.status.state;
    let word = task
        .mark()
        .map_or_else(|| state.to_string().to_lowercase(), str::to_owned);
    match (task.is_active(), state == TaskState::Running) {
        _ if task.is_lost() => (Tone::Bad, "lost".to_owned()),
        _ if state.is_failure() => (Tone::Bad, word),
        (true, true) if !task.status.is_ready() => (Tone::Bad, word),
        (true, true) => (Tone::Good, word),
        (true, false) => (Tone::Busy, word),
        (false, true) => (Tone::Idle, "stopping".to_owned()),
        (false, false) => (Tone::Idle, word),
    }
}

fn reason(task: &TaskView) -> &str {
    task.problem().unwrap_or(task.pending_reason())
}

pub(super) fn list(view: &View<'_>, service: &v1::ServiceOverview) -> Markup {
    load(view, service).show(|all| {
        // Tasks that were stopped as planned explain nothing.
        let mut shown: Vec<_> = all
            .iter()
            .filter(|task| task.status.state != TaskState::Shutdown)
            .collect();
        shown.sort_by_key(|task| (!task.is_active(), task.slot, Reverse(task.created_at)));
        let rows = shown.into_iter().map(|task| {
            vec![
                Cell::Url(url(&service.name, &task.id), task.name().into()),
                Cell::status(state(task)),
                Cell::Link("nodes", node_name(view, task)),
                Cell::text(Truncate::Short.image(&task.spec.container.image)),
                Cell::Ago(Some(task.status.at.millis())),
                Cell::Message(reason(task).into()),
            ]
        });
        let columns = ["Name", "Status", "Node", "Image", "Since", "Reason"];
        table(
            view,
            "Tasks",
            &columns,
            "The service has no tasks.",
            rows.collect(),
        )
    })
}

/// Returns whether failed tasks explain a problem of the service.
pub(super) fn are_failing(view: &View<'_>, service: &str) -> bool {
    use ProblemCause::{
        CrashLoop, JobFailed, RolledBack, RolloutFailed, RunFailed, TasksGivenUp, TasksUnhealthy,
    };
    let mut own = view
        .problems
        .iter()
        .filter(|problem| is_about(SubjectKind::Service, service)(problem));
    own.any(|problem| {
        matches!(
            problem.cause,
            CrashLoop { .. } | TasksUnhealthy { .. } | TasksGivenUp { .. } | JobFailed { .. }
        ) || matches!(
            problem.cause,
            RunFailed { .. } | RolloutFailed { .. } | RolledBack { .. }
        )
    })
}

fn last_output(task: &TaskView) -> String {
    let lines = task
        .status
        .evidence
        .iter()
        .flat_map(|evidence| evidence.log_tail.iter().chain(&evidence.health));
    lines
        .map(|line| console::strip_ansi_codes(line))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Shows the failure that began the latest series, and the last one if that differs.
pub(super) fn evidence(view: &View<'_>, service: &v1::ServiceOverview) -> Markup {
    load(view, service).show(|all| {
        let failed = all.iter().filter(|task| task.status.state.is_failure());
        let Some(last) = failed.clone().max_by_key(|task| task.created_at) else {
            return Markup::default();
        };
        let begins_series = |task: &&TaskView| {
            let ran_for = task.status.running_at.map(|at| task.status.at.since(at));
let has_lasted = ran_for >= Some(RestartPolicy::STABLE_AFTER);
            task.slot == last.slot && (task.failures == 0 || has_lasted)
        };
        let first = failed.filter(begins_series).max_by_key(|task| task.created_at);
        let first = first.filter(|first| (reason(first), last_output(first)) != (reason(last), last_output(last)));
        let shown = first.map(|first| ("First failure", first)).into_iter().chain([("Last failure", last)]);
        html! { @for (title, task) in shown {
            @let output = last_output(task);
            (parts::section(title, parts::ago(view, task.status.at.millis()), html! {
                p { a href=(url(&service.name, &task.id)) { (task.name()) } ": " (parts::message(reason(task))) }
                @if !output.is_empty() { pre.console.evidence { (output) } }
            }))
        } }
    })
}

pub(super) fn one(view: &View<'_>, service: &str, id: &str) -> Option<Markup> {
    let service = view
        .cluster
        .services
        .iter()
        .find(|one| one.name == service)?;
    let tasks = load(view, service);
    let subtitle = html! { "Task of " (parts::link("services", &service.name)) };
    let Some(task) = tasks
        .get()
        .and_then(|all| all.iter().find(|task| task.id == id))
    else {
        let gone =
            tasks.show(|_| parts::empty("This task is no longer in the history of its service."));
        return Some(html! { (parts::header("Task", None, subtitle, "")) (gone) });
    };
    let (tone, word) = state(task);
    let status = &task.status;
    let output = last_output(task);
    let time = |at: Option<muster_types::time::Timestamp>| {
        at.map(|at| parts::time(at.millis())).unwrap_or_default()
    };
    let details = parts::facts(&[
        ("Reason", parts::message(reason(task))),
        ("Exit code", parts::lines(status.exit_code)),
        ("Node", parts::link("nodes", node_name(view, task))),
        ("Image", parts::lines([&task.spec.container.image])),
        (
            "Command",
            parts::lines(
                Some(parts::command_of(&task.spec.container)).filter(|words| !words.is_empty()),
            ),
        ),
        ("Created", time(Some(task.created_at))),
        ("Started", time(status.running_at)),
        (
            "Finished",
            time(status.state.is_final().then_some(status.at)),
        ),
        ("ID", parts::lines([id])),
    ]);
    let scope = v1::ServiceLogsRequest {
        service_id: service.id.clone(),
        task_id: task.id.clone(),
        ..Default::default()
    };
    Some(html! {
        (parts::header(&task.name(), Some((tone, &word)), subtitle, ""))
        (details)
        @if !output.is_empty() { (parts::section("Last output", "", html! { pre.console.evidence { (output) } })) }
        @if !status.removed { (logs::panel(view, scope, false)) }
    })
}
