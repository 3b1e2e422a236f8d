//! The dashboard's list of stacks, and the page of one stack with its summary, revisions, backups and logs.
//!
//! [`crate::pages`] calls this module each time a tab of the browser is rendered. The functions here only read: they
//! use the overview in the [`View`], and request anything else through [`View::load`].
//!
//! A stack is shown if it has services or revisions. One that another client has deployed has no revisions.

use maud::{Markup, html};
use muster_cli::{commands::stack::history, connect::Daemon, error::Error, spec::difference};
use muster_proto::v1::{
    self,
    stack_change::{Kind, Operation},
    stack_revision::Status,
};
use muster_types::{problem::Problem, service::ServiceSpec, show};

use super::{
    applications::{self, Application, RoutesAndVolumes, revision_state},
    hosts, incidents, services, tasks, volumes,
};
use crate::{
    actions::{ActionKind, button, restore_button},
    chart::{self, Quantity},
    logs, parts,
    table::{Cell, table},
    view::{ON_CHANGE, View},
};

/// Maximum number of objects whose changes are listed.
const CHANGES_MAX: usize = 200;

/// Returns the service whose failures the summary shows. That is the service which has failed the latest deployment, or
/// else the first one whose tasks are failing.
fn failing_service<'a>(
    view: &View<'_>,
    stack: &Application<'a>,
) -> Option<&'a v1::ServiceOverview> {
    if stack.has_problem
        && let Some(latest) = stack.revisions.last()
        && let Some(failure) = &latest.failure
        && let Some(service) = stack
            .services
            .iter()
            .find(|service| service.name == failure.name)
    {
        return Some(service);
    }
    stack
        .services
        .iter()
        .copied()
        .find(|service| tasks::are_failing(view, &service.name))
}

/// Renders the list of all stacks.
pub(super) fn list(view: &View<'_>) -> Markup {
    let usage = chart::usage(view, &[], "");
    let loaded = RoutesAndVolumes::load(view);
    let applications = loaded.applications(view);
    let rows = applications
        .iter()
        .filter(|application| application.is_stack)
        .map(|stack| stack_row(view, stack, usage.get()));
    let columns = [
        "Name",
        "Status",
        "Services",
        "Tasks",
        "CPU",
        "Memory",
        "Requests",
        "Last release",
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
    view: &View<'_>,
    stack: &Application<'a>,
    usage: Option<&v1::UsageHistory>,
) -> Vec<Cell<'a>> {
    let [cpu, memory, requests] = services::usage_cells(&stack.services, usage);
    let (running, desired) = services::task_counts(&stack.services);
    let (released_at, release) = stack.last_release(view).unwrap_or_default();
    vec![
        Cell::Link("stacks", stack.name),
        Cell::status(stack.state(&view.problems)),
        Cell::Number(Some(stack.services.len() as f32), Quantity::Whole),
        Cell::Count(running, desired),
        cpu,
        memory,
        requests,
        Cell::Custom(released_at, release),
    ]
}

/// Renders the page of one stack. `tab` is the rest of the path after the stack's name. Returns `None` if there is no
/// such stack or tab.
pub(super) fn detail(view: &View<'_>, name: &str, tab: &[&str]) -> Option<Markup> {
    let loaded = RoutesAndVolumes::load(view);
    let stack = loaded
        .applications(view)
        .into_iter()
        .find(|application| application.is_stack && application.name == name)?;
    let body = match tab {
        [] => summary_tab(view, &stack),
        ["revisions"] => revisions_tab(view, name, stack.revisions),
        ["backups"] => backups_tab(view, &stack),
        ["logs"] => logs_tab(view, name),
        _ => return None,
    };
    let subtitle = html! {
        "Stack · " (show::counted(stack.services.len(), "service"))
        @if let Some((_, release)) = stack.last_release(view) { " · " (release) }
    };
    Some(html! {
        (parts::header(name, Some(stack.state(&view.problems)), subtitle, rollback_button(view, name)))
        (parts::tabs(view, &["Summary", "Revisions", "Backups", "Logs"]))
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

fn summary_tab(view: &View<'_>, stack: &Application<'_>) -> Markup {
    let usage = chart::usage(view, &stack.services, "");
    let concerns = |problem: &Problem| problem.stack.as_deref() == Some(stack.name);
    html! {
        (incidents::cards(view, concerns))
        @if let Some(service) = failing_service(view, stack) { (tasks::evidence(view, service)) }
        (applications::addresses_section(view, &stack.addresses, &stack.services))
        (services::table(view, "Services", &stack.services, usage.get()))
        (volumes::section(view, &stack.volumes))
        @if !stack.services.is_empty() {
            (chart::charts(view, &usage, &stack.services, &chart::UsageBounds::of_services(&stack.services)))
        }
        (hosts::of_services(view, &stack.services, usage.get(), Some(stack.name)))
    }
}

/// Renders the backups of the whole stack, the newest first.
fn backups_tab(view: &View<'_>, stack: &Application<'_>) -> Markup {
    if stack.volumes.is_empty() {
        return parts::empty("The stack has no volumes.");
    }
    let request = v1::ListStackBackupsRequest {
        stack: stack.name.to_owned(),
        store: String::new(),
    };
    // The time of the last backup is part of the key, so a new backup loads the list again at once.
    let last_backup_at = stack
        .volumes
        .iter()
        .filter_map(|volume| volume.backup.as_ref()?.succeeded_at)
        .max();
    let key = (request, last_backup_at);
    let response = view.load(
        key,
        volumes::SLOW_REFRESH,
        |daemon, (request, _)| async move {
            let response = daemon.volumes().list_stack_backups(request).await?;
            Ok(response.into_inner())
        },
    );
    response.show(|response| {
        let rows = response
            .backups
            .iter()
            .rev()
            .map(|backup| backup_row(view, stack.name, backup));
        let columns = ["ID", "Created", "Age", "Size", "Volumes", ""];
        html! {
            @for warning in &response.warnings { p.bad { (parts::sentence(warning)) } }
            (table(view, "Backups", &columns, "No backups yet.", rows.collect()))
        }
    })
}

fn backup_row<'a>(view: &View<'_>, stack_name: &str, backup: &'a v1::StackBackup) -> Vec<Cell<'a>> {
    let size_bytes: u64 = backup.backups().map(|part| part.size_bytes).sum();
    let names: Vec<&str> = backup
        .parts
        .iter()
        .map(|part| part.volume.as_str())
        .collect();
    let mut contents = names.join(", ");
    if !backup.missing.is_empty() {
        contents = format!("{contents}; without {}", backup.missing.join(", "));
    }
    vec![
        Cell::text(backup.short_id()),
        Cell::Time(Some(backup.created_at())),
        Cell::Ago(Some(backup.created_at())),
        Cell::Number(Some(size_bytes as f32), Quantity::Bytes),
        Cell::Message(contents.into()),
        Cell::Custom(
            0,
            restore_button(view, ActionKind::RestoreStack, stack_name, &backup.id),
        ),
    ]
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
