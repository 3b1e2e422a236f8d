//! The list of services, and the pages of one: its tasks and rollout, its logs, and a terminal.

use std::collections::BTreeSet;

use maud::{Markup, html};
use muster_cli::{
    format::text::Truncate,
    spec::difference,
    view::{ServiceView, TaskView},
};
use muster_proto::rights::Rpc;
use muster_proto::v1::{self, task_overview::Phase};
use muster_types::{
    mount::MountSource,
    problem::SubjectKind,
    rollout::RolloutState,
    service::{Mode, ServiceSpec},
    show,
    task_state::TaskState,
};

use super::{
    applications::{self, RoutesAndVolumes},
    hosts, incidents, jobs, stacks, tasks, volumes,
};
use crate::{
    actions::{ActionKind, button},
    chart::{self, Quantity},
    logs,
    parts::{self, Tone, is_about},
    table::{self, Cell},
    view::{ON_CHANGE, View},
};

/// Maximum number of tasks that the terminal offers.
const CHOICES_MAX: usize = 200;

pub(super) fn state(service: &v1::ServiceOverview, has_problem: bool) -> (Tone, &'static str) {
    match (service.is_job, service.running >= service.desired) {
        _ if has_problem => (Tone::Bad, "problem"),
        _ if service.is_updating => (Tone::Busy, "updating"),
        (true, true) if service.has_schedule => (Tone::Idle, "scheduled"),
        (false, true) if service.desired == 0 && service.waiting > 0 => (Tone::Idle, "waiting"),
        (true, true) => (Tone::Idle, "completed"),
        (true, false) => (Tone::Busy, "working"),
        (false, true) if service.desired == 0 => (Tone::Idle, "stopped"),
        (false, true) => (Tone::Good, "running"),
        (false, false) => (Tone::Busy, "starting"),
    }
}

/// Returns the running and the desired tasks, without those of jobs.
pub(super) fn task_counts(services: &[&v1::ServiceOverview]) -> (u32, u32) {
    services
        .iter()
        .filter(|service| !service.is_job)
        .fold((0, 0), |sum, service| {
            (sum.0 + service.running, sum.1 + service.desired)
        })
}

/// Returns CPU, memory and requests.
pub(super) fn usage_cells<'a>(
    services: &[&v1::ServiceOverview],
    usage: Option<&v1::UsageHistory>,
) -> [Cell<'a>; 3] {
    let mut sum = None::<v1::UsagePoint>;
    services
        .iter()
        .filter_map(|service| usage?.services.get(&service.id))
        .for_each(|point| sum.get_or_insert_default().add(point));
    [
        Cell::Number(sum.map(|sum| sum.cpus), Quantity::Cores),
        Cell::Number(sum.map(|sum| sum.memory_bytes), Quantity::Bytes),
        Cell::Number(
            sum.map(|sum| sum.requests).filter(|rate| *rate > 0.0),
            Quantity::Rate,
        ),
    ]
}

pub(super) fn table<'a>(
    view: &View<'_>,
    title: &str,
    services: &[&'a v1::ServiceOverview],
    usage: Option<&v1::UsageHistory>,
) -> Markup {
    let failing: BTreeSet<_> = view
        .problems
        .iter()
        .map(|problem| &problem.subject)
        .filter(|it| it.kind == SubjectKind::Service)
        .map(|it| &it.name)
        .collect();
    let (first, rest): (Vec<&v1::ServiceOverview>, _) = services
        .iter()
        .partition(|service| failing.contains(&service.name));
    let row = |service: &'a v1::ServiceOverview| {
        let [cpu, memory, requests] = usage_cells(&[service], usage);
        vec![
            Cell::Link("services", &service.name),
            Cell::status(state(service, failing.contains(&service.name))),
            Cell::Count(service.running, service.desired),
            cpu,
            memory,
            requests,
            Cell::text(service.image.split('@').next().unwrap_or_default()),
            Cell::Ago(Some(service.deployed_at)),
        ]
    };
    let if_empty = "No services yet. Deploy a Compose project with `muster up`.";
    table::table_of(
        view,
        title,
        &[
            "Name", "Status", "Tasks", "CPU", "Memory", "Requests", "Image", "Deployed",
        ],
        if_empty,
        [first, rest].concat(),
        row,
    )
}

pub(super) fn list(view: &View<'_>) -> Markup {
    let services: Vec<_> = view.cluster.services.iter().collect();
    let (running, desired) = task_counts(&services);
    html! {
        (parts::header("Services", None, format!("{running} of {desired} tasks running"), ""))
        (table(view, "All services", &services, chart::usage(view, &[], "").get()))
    }
}

pub(super) fn one(view: &View<'_>, name: &str, tab: &[&str]) -> Option<Markup> {
    let summary = view
        .cluster
        .services
        .iter()
        .find(|service| service.name == name)?;
    let service = view.load(summary.id.clone(), ON_CHANGE, |daemon, id| async move {
        daemon.service(&id).await
    });
    let logs = |is_summary| {
        logs::panel(
            view,
            v1::ServiceLogsRequest {
                service_id: summary.id.clone(),
                ..Default::default()
            },
            is_summary,
        )
    };
    let concerns = is_about(SubjectKind::Service, name);
    let may_exec = view.may(Rpc::Exec);
    let has_problem = view.problems.iter().any(&concerns);
    let is_failing = tasks::are_failing(view, name);
    let body = match tab {
        [] => html! {
            @let usage = chart::usage(view, &[summary], "");
            @let loaded = RoutesAndVolumes::load(view);
            @let addresses = loaded.addresses_of(summary);
            (incidents::cards(view, |problem| {
                concerns(problem) || addresses.iter().any(|address| address.suffers_from(problem))
            }))
            @if is_failing { (tasks::evidence(view, summary)) }
            @if has_problem { (logs(true)) }
            (applications::addresses_section(view, &addresses, &[summary]))
            @if summary.has_schedule { (jobs::runs(view, summary)) }
            @if let Some(service) = service.get() { (rollout(view, service, summary)) (later_change(service)) }
            (tasks::list(view, summary))
            (volumes::section(view, &loaded.volumes_of(summary)))
            (chart::charts(view, &usage, &[summary], &chart::UsageBounds::of_services(&[summary])))
            @if !has_problem { (logs(true)) }
            (hosts::of_services(view, &[summary], usage.get(), summary.stack.as_deref()))
            (parts::section("Details", "", service.show(details)))
        },
        ["logs"] => logs(false),
        ["terminal"] if may_exec => Markup::default(),
        _ => return None,
    };
    let subtitle = html! {
        @if summary.is_job { "Job" } @else { "Service" }
        @if let Some(stack) = &summary.stack { " of " (parts::link("stacks", stack)) }
        " · " (summary.running) " of " (summary.desired) " tasks · " (Truncate::Short.image(&summary.image))
    };
    let actions = html! { @if let Some(service) = service.get() {
        @if service.rollout.as_ref().is_some_and(|rollout| rollout.awaits_promotion) {
            (button(view, ActionKind::Promote, name, service.template_version))
        }
        @if let Mode::Replicated { replicas } = service.spec.mode {
            (button(view, ActionKind::Scale, name, replicas.into()))
        }
        @if summary.has_schedule { (jobs::buttons(view, summary)) } @else {
            (button(view, ActionKind::Restart, name, 0))
        }
        @if service.previous.is_some() && !summary.is_job {
            (button(view, ActionKind::RollBack, name, service.template_version))
        }
        @if has_problem { (stacks::rollback_button(view, summary.stack())) }
    } };
    Some(html! {
        (parts::header(name, Some(state(summary, has_problem)), subtitle, actions))
        (parts::tabs(view, &["Summary", "Logs", "Terminal"][..2 + usize::from(may_exec)]))
        (body)
        // It stays in the document, so the shell outlasts a visit to another tab.
        @if may_exec { div #shell hidden[tab != ["terminal"]] {
            (terminal(name, tasks::load(view, summary).get().map_or(&[], Vec::as_slice)))
        } }
    })
}

/// Returns whether the change has begun a rollout. Any other change is later than the service's last rollout.
fn replaces_tasks(previous: &ServiceSpec, current: &ServiceSpec) -> bool {
    !current.is_of(&previous.template())
}

/// Renders the service's last change if that has replaced no task.
fn later_change(service: &ServiceView) -> Markup {
    let Some(previous) = &service.previous else {
        return Markup::default();
    };
    let lines = difference::services(previous, &service.spec);
    if lines.is_empty() || replaces_tasks(previous, &service.spec) {
        return Markup::default();
    }
    parts::section(
        "Last change",
        "",
        html! { div.card { (parts::lines(lines)) } },
    )
}

fn rollout(view: &View<'_>, service: &ServiceView, summary: &v1::ServiceOverview) -> Markup {
    let Some(rollout) = &service.rollout else {
        return Markup::default();
    };
    let state = match rollout.state {
        _ if rollout.awaits_promotion => (Tone::Busy, "waits for promotion"),
        RolloutState::Updating => (Tone::Busy, "updating"),
        RolloutState::RollbackStarted => (Tone::Busy, "rolling back"),
        RolloutState::Paused | RolloutState::RollbackPaused => (Tone::Bad, "paused"),
        RolloutState::Completed => (Tone::Good, "completed"),
        RolloutState::RollbackCompleted => (
            if rollout.failures.is_empty() {
                Tone::Idle
            } else {
                Tone::Bad
            },
            "rolled back",
        ),
    };
    let current = summary
        .tasks
        .iter()
        .filter(|task| task.phase() == Phase::Running)
        .count();
    let name = &service.spec.name;
    parts::section(
        "Rollout",
        "",
        html! { div.card.rollout {
            header {
                (parts::status(state)) span { (parts::sentence(&rollout.reason(name))) }
                (parts::ago(view, rollout.started_at.millis()))
            }
            @if rollout.completed_at.is_none() {
                progress value=(current) max=(summary.desired.max(1))
                    aria-label="Tasks of the new version" {}
            }
            @if let Some(previous) = &service.previous {
                @if replaces_tasks(previous, &service.spec) {
                    (parts::lines(difference::services(previous, &service.spec)))
                }
            }
            @for failure in &rollout.failures {
                p { strong { (name) "." (failure.slot) ": " } (failure.error) }
                @if let Some(evidence) = failure.evidence.as_ref().filter(|it| !it.log_tail.is_empty()) {
                    pre.console { (console::strip_ansi_codes(&evidence.log_tail.join("\n"))) }
                }
            }
        } },
    )
}

fn details(
    ServiceView {
        spec,
        ports,
        limits,
        ..
    }: &ServiceView,
) -> Markup {
    let limits = limits.as_ref().unwrap_or(&spec.task.resources.limits);
    let limit = |value, show: fn(u64) -> String| html! { @if value == 0 { "none" } @else { (show(value)) } };
    let container = &spec.task.container;
    let mounts = html! { @for mount in &container.mounts { div.mono {
        @match &mount.source {
            MountSource::Volume { name, .. } => (parts::link("volumes", name)),
            MountSource::Bind { path, .. } => (path),
            MountSource::Tmpfs { .. } => "tmpfs",
        }
        " → " (mount.target)
    } } };
    parts::facts(&[
        ("Image", parts::lines([&container.image])),
        (
            "Command",
            parts::lines(Some(parts::command_of(container)).filter(|words| !words.is_empty())),
        ),
        ("Memory limit", limit(limits.memory_bytes, show::bytes)),
        ("CPU limit", limit(limits.nano_cpus, show::cpus)),
        ("Routes", parts::lines(&spec.endpoint.routes)),
        (
            "Ports",
            parts::lines(ports.first().map(|_| show::ports(ports))),
        ),
        ("Networks", parts::lines(spec.task.network_names())),
        ("Mounts", mounts),
        (
            "Secrets and configs",
            parts::lines(
                container
                    .files
                    .iter()
                    .map(|file| format!("{} → {}", file.name, file.path())),
            ),
        ),
        // A dashboard is often on a shared screen.
        (
            "Variables",
            parts::lines(
                container
                    .env
                    .iter()
                    .filter_map(|variable| variable.split('=').next()),
            ),
        ),
        (
            "Labels",
            parts::lines(
                spec.all_labels()
                    .iter()
                    .map(|(key, value)| format!("{key}={value}")),
            ),
        ),
    ])
}

/// Only a click starts the shell, because any site can link to this page.
fn terminal(name: &str, tasks: &[TaskView]) -> Markup {
    let running: Vec<_> = tasks
        .iter()
        .filter(|task| {
            matches!(task.status.state, TaskState::Starting | TaskState::Running) && !task.is_lost()
        })
        .take(CHOICES_MAX)
        .collect();
    let tools = html! {
        select #task aria-label="Task" {
            @for task in &running { option value=(task.id) data-key=(task.id) { (task.name()) } }
        }
        button #start .primary disabled[running.is_empty()] { "Start a shell" }
    };
    parts::section(
        "Terminal",
        tools,
        html! {
            div #terminal .console.tall data-keep {
                div #screen data-empty="Choose a task, and start a shell." {}
                textarea #keys aria-label="Terminal input" autocapitalize="off" autocomplete="off"
                    spellcheck="false" disabled {}
            }
            p #ended role="status" data-keep {}
            p.muted {
                "The same from a shell: " code { "muster exec -it " (name) " sh" }
                ". Shift+Tab leaves the terminal."
            }
        },
    )
}
