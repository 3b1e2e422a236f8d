//! The dashboard's list of stacks, and the page of one stack with its tabs for the summary, the revisions and the logs.
//!
//! [`crate::pages`] calls this module each time a tab of the browser is rendered. The functions here only read: they
//! use the overview in the [`View`], and request anything else through [`View::load`].
//!
//! A stack is shown if it has services or revisions. One that another client has deployed has no revisions.

use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_cli::{commands::stack::history, connect::Daemon, error::Error, spec::difference};
use muster_proto::v1::{
    self,
    stack_change::{Kind, Operation},
    stack_revision::Status,
};
use muster_types::{service::ServiceSpec, show};

use super::{hosts, services, tasks};
use crate::{
    actions::{ActionKind, button},
    chart::{self, Quantity},
    logs,
    parts::{self, Tone},
    table::{Cell, table},
    view::{ON_CHANGE, View},
};

/// Maximum number of objects whose changes are listed.
const CHANGES_MAX: usize = 200;

/// The parts of the cluster's overview that belong to one stack.
#[derive(Default)]
struct StackSummary<'a> {
    services: Vec<&'a v1::ServiceOverview>,
    /// The revisions that are kept, the oldest first.
    revisions: &'a [v1::StackRevision],
    has_problem: bool,
}

/// Groups the overview by the names of the stacks.
fn stacks_by_name<'a>(view: &View<'a>) -> BTreeMap<&'a str, StackSummary<'a>> {
    let mut stacks = BTreeMap::<_, StackSummary<'_>>::new();
    for service in &view.cluster.services {
        if let Some(name) = service.stack.as_deref() {
            stacks.entry(name).or_default().services.push(service);
        }
    }
    for stack in &view.cluster.stacks {
        stacks.entry(&stack.name).or_default().revisions = &stack.revisions;
    }
    let names_with_problems = view
        .problems
        .iter()
        .filter_map(|problem| problem.stack.as_deref());
    for name in names_with_problems {
        if let Some(stack) = stacks.get_mut(name) {
            stack.has_problem = true;
        }
    }
    stacks
}

fn revision_state(revision: &v1::StackRevision) -> (Tone, &'static str) {
    let tone = match revision.status() {
        Status::Deploying | Status::RollingBack => Tone::Busy,
        Status::Deployed if revision.failure.is_some() => Tone::Bad,
        Status::Deployed => Tone::Good,
        Status::Failed | Status::RolledBack | Status::RollbackFailed => Tone::Bad,
        Status::Cancelled | Status::Unspecified => Tone::Idle,
    };
    (tone, history::status(revision))
}

impl<'a> StackSummary<'a> {
    /// Returns the stack's status. A deployment in progress takes precedence over a problem.
    fn state(&self) -> (Tone, &'static str) {
        if let Some(latest) = self.revisions.last() {
            let (tone, status) = revision_state(latest);
            if tone == Tone::Busy {
                return (tone, status);
            }
        }
        let (running, desired) = services::task_counts(&self.services);
        if self.has_problem {
            (Tone::Bad, "problem")
        } else if running < desired {
            (Tone::Busy, "starting")
        } else if desired > 0 {
            (Tone::Good, "running")
        } else if self.has_waiting_service() {
            (Tone::Idle, "waiting")
        } else {
            (Tone::Idle, "stopped")
        }
    }

    fn has_waiting_service(&self) -> bool {
        self.services
            .iter()
            .any(|service| service.waiting > 0 || service.has_schedule)
    }

    /// Returns the service whose failures the summary shows. That is the service which has failed the latest
    /// deployment, or else the first one whose tasks are failing.
    fn failing_service(&self, view: &View<'_>) -> Option<&'a v1::ServiceOverview> {
        if self.has_problem
            && let Some(latest) = self.revisions.last()
            && let Some(failure) = &latest.failure
            && let Some(service) = self
                .services
                .iter()
                .find(|service| service.name == failure.name)
        {
            return Some(service);
        }
        self.services
            .iter()
            .copied()
            .find(|service| tasks::are_failing(view, &service.name))
    }
}

/// Renders the list of all stacks.
pub(super) fn list(view: &View<'_>) -> Markup {
    let usage = chart::usage(view, &[], "");
    let rows = stacks_by_name(view)
        .into_iter()
        .map(|(name, stack)| stack_row(name, &stack, usage.get()));
    let columns = [
        "Name", "Status", "Services", "Tasks", "CPU", "Memory", "Requests", "Revision", "Deployed",
    ];
    html! {
        (parts::header("Stacks", None, "Applications that were deployed from Compose files", ""))
        (table(
            view,
            "All stacks",
            &columns,
            "No stacks yet. Deploy a Compose project with `muster up`.",
            rows.collect()
        ))
    }
}

fn stack_row<'a>(
    name: &'a str,
    stack: &StackSummary<'_>,
    usage: Option<&v1::UsageHistory>,
) -> Vec<Cell<'a>> {
    let [cpu, memory, requests] = services::usage_cells(&stack.services, usage);
    let (running, desired) = services::task_counts(&stack.services);
    let latest = stack.revisions.last();
    vec![
        Cell::Link("stacks", name),
        Cell::status(stack.state()),
        Cell::Number(Some(stack.services.len() as f32), Quantity::Whole),
        Cell::Count(running, desired),
        cpu,
        memory,
        requests,
        Cell::Number(latest.map(|latest| latest.number as f32), Quantity::Whole),
        Cell::Ago(latest.map(|latest| latest.created_at)),
    ]
}

/// Renders the page of one stack. `tab` is the rest of the path after the stack's name. Returns `None` if there is no
/// such stack or tab.
pub(super) fn detail(view: &View<'_>, name: &str, tab: &[&str]) -> Option<Markup> {
    let stack = stacks_by_name(view).remove(name)?;
    let body = match tab {
        [] => summary_tab(view, name, &stack),
        ["revisions"] => revisions_tab(view, name, stack.revisions),
        ["logs"] => logs_tab(view, name),
        _ => return None,
    };
    let subtitle = html! {
        "Stack · " (show::counted(stack.services.len(), "service"))
        @if let Some(latest) = stack.revisions.last() {
            " · revision " (latest.number) ", " (parts::ago(view, latest.created_at))
        }
    };
    Some(html! {
        (parts::header(name, Some(stack.state()), subtitle, rollback_button(view, name)))
        (parts::tabs(view, &["Summary", "Revisions", "Logs"]))
        (body)
    })
}

/// Renders the button that undoes the stack's last deployment, or nothing if the stack has no earlier revision.
pub(super) fn rollback_button(view: &View<'_>, name: &str) -> Markup {
    let has_earlier_revision = view
        .cluster
        .stacks
        .iter()
        .any(|stack| stack.name == name && stack.revisions.len() > 1);
    html! { @if has_earlier_revision { (button(view, ActionKind::RollBackStack, name, 0)) } }
}

fn summary_tab(view: &View<'_>, name: &str, stack: &StackSummary<'_>) -> Markup {
    let usage = chart::usage(view, &stack.services, "");
    html! {
        (parts::problems(view, |problem| problem.stack.as_deref() == Some(name)))
        @if let Some(service) = stack.failing_service(view) { (tasks::evidence(view, service)) }
        (hosts::picture(view, &stack.services, usage.get(), Some(name)))
        @if !stack.services.is_empty() {
            (chart::charts(view, &usage, &stack.services, &chart::UsageBounds::of_services(&stack.services)))
        }
        (services::table(view, "Services", &stack.services, usage.get()))
    }
}

fn logs_tab(view: &View<'_>, name: &str) -> Markup {
    let request = v1::ServiceLogsRequest {
        stack: name.to_owned(),
        ..Default::default()
    };
    logs::panel(view, request, false)
}

/// Renders the table of revisions, the newest first. Below it are the changes of the revision that the URL selects, or
/// else of the latest one.
fn revisions_tab(view: &View<'_>, name: &str, revisions: &[v1::StackRevision]) -> Markup {
    let latest_number = revisions.last().map(|latest| latest.number);
    let selected_number = view.location.get("revision").parse().ok().or(latest_number);
    let rows = revisions
        .iter()
        .rev()
        .map(|revision| revision_row(view, name, revision, selected_number, latest_number));
    let changes = selected_number.map(|number| changes_section(view, name, number));
    let if_empty = "Another client has deployed this stack. The next `muster stack deploy` records a revision.";
    let columns = [
        "Number", "Status", "Cause", "Author", "Created", "Reason", "",
    ];
    html! {
        (table(view, "Revisions", &columns, if_empty, rows.collect()))
        (changes.unwrap_or_default())
    }
}

fn revision_row<'a>(
    view: &View<'_>,
    stack_name: &str,
    revision: &'a v1::StackRevision,
    selected_number: Option<u64>,
    latest_number: Option<u64>,
) -> Vec<Cell<'a>> {
    let number = revision.number;
    let url = view.location.with("revision", &number.to_string());
    let is_selected = selected_number == Some(number);
    let link = html! {
        a href=(url) aria-current=[is_selected.then_some("true")] { "Revision " (number) }
    };
    let can_roll_back_to = revision.status() == Status::Deployed && latest_number != Some(number);
    let action = html! {
        @if can_roll_back_to { (button(view, ActionKind::RollBackStack, stack_name, number)) }
    };
    let reason = revision
        .failure
        .as_ref()
        .map_or("", |failure| &failure.summary);
    vec![
        Cell::Custom(number, link),
        Cell::status(revision_state(revision)),
        Cell::text(history::cause(revision)),
        Cell::text(revision.author.clone()),
        Cell::Ago(Some(revision.created_at)),
        Cell::Message(reason.into()),
        Cell::Custom(0, action),
    ]
}

/// Renders what a revision has changed, compared with the deployed revision before it.
fn changes_section(view: &View<'_>, stack_name: &str, revision: u64) -> Markup {
    let request = v1::CompareRevisionRequest {
        stack: stack_name.to_owned(),
        revision,
    };
    let changes = view.load(request, ON_CHANGE.end..ON_CHANGE.end, load_changes);
    let title = format!("Changes of revision {revision}");
    parts::section(&title, "", changes.show(Markup::clone))
}

async fn load_changes(
    daemon: Daemon,
    request: v1::CompareRevisionRequest,
) -> Result<Markup, Error> {
    let response = daemon.overview().compare_revision(request).await?;
    Ok(render_changes(response.get_ref()))
}

fn render_changes(comparison: &v1::CompareRevisionResponse) -> Markup {
    let changes = &comparison.changes;
    let rows: Vec<_> = changes
        .iter()
        .take(CHANGES_MAX)
        .map(|change| (change.name.as_str(), parts::lines(describe_change(change))))
        .collect();
    html! {
        @if changes.is_empty() {
            (parts::empty("Nothing has changed."))
        } @else {
            (parts::facts(&rows))
        }
        p.muted {
            @if changes.len() > CHANGES_MAX {
                (changes.len() - CHANGES_MAX) " more objects have changed. "
            }
            @if comparison.basis == 0 {
                "No earlier deployed revision is kept."
            } @else {
                "Compared with revision " (comparison.basis) "."
            }
        }
    }
}

/// Returns at least one line about a changed object. For an updated service, there is a line for each changed field.
fn describe_change(change: &v1::StackChange) -> Vec<String> {
    let kind = match change.kind() {
        Kind::Service | Kind::Unspecified => "service",
        Kind::Network => "network",
        Kind::Secret => "secret",
        Kind::Config => "config",
    };
    let lines = if let Some(before) = read_spec(change.before.as_ref())
        && let Some(after) = read_spec(change.after.as_ref())
    {
        difference::services(&before, &after)
    } else if change.operation() == Operation::Create {
        vec![format!("new {kind}")]
    } else if change.operation() == Operation::Remove {
        vec![format!("{kind} removed")]
    } else {
        Vec::new()
    };
    if lines.is_empty() {
        return vec![format!("{kind} changed")];
    }
    lines
}

/// Returns `None` if the spec is missing or cannot be read.
fn read_spec(spec: Option<&v1::ServiceSpec>) -> Option<ServiceSpec> {
    ServiceSpec::try_from(spec?.clone()).ok()
}
