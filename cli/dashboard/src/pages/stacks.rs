//! The list of stacks, and the pages of one: its services, its revisions with their changes, and its logs.

use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_cli::{commands::stack::history, spec::difference};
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

#[derive(Default)]
struct StackSummary<'a> {
    services: Vec<&'a v1::ServiceOverview>,
    revisions: &'a [v1::StackRevision],
    has_problem: bool,
}

fn all<'a>(view: &View<'a>) -> BTreeMap<&'a str, StackSummary<'a>> {
    let mut stacks = BTreeMap::<_, StackSummary<'_>>::new();
    for service in view
        .cluster
        .services
        .iter()
        .filter(|service| service.stack.is_some())
    {
        stacks
            .entry(service.stack())
            .or_default()
            .services
            .push(service);
    }
    for stack in &view.cluster.stacks {
        stacks.entry(&stack.name).or_default().revisions = &stack.revisions;
    }
    for name in view
        .problems
        .iter()
        .filter_map(|problem| problem.stack.as_deref())
    {
        stacks
            .get_mut(name)
            .into_iter()
            .for_each(|stack| stack.has_problem = true);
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

impl StackSummary<'_> {
    fn state(&self) -> (Tone, &'static str) {
        match (
            self.revisions.last().map(revision_state),
            services::task_counts(&self.services),
        ) {
            (Some(state @ (Tone::Busy, _)), _) => state,
            _ if self.has_problem => (Tone::Bad, "problem"),
            (_, (running, desired)) if running < desired => (Tone::Busy, "starting"),
            (_, (_, 0))
                if self
                    .services
                    .iter()
                    .any(|one| one.waiting > 0 || one.has_schedule) =>
            {
                (Tone::Idle, "waiting")
            }
            (_, (_, 0)) => (Tone::Idle, "stopped"),
            _ => (Tone::Good, "running"),
        }
    }
}

pub(super) fn list(view: &View<'_>) -> Markup {
    let usage = chart::usage(view, &[], "");
    let rows = all(view).into_iter().map(|(name, stack)| {
        let [cpu, memory, requests] = services::usage_cells(&stack.services, usage.get());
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
    });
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

pub(super) fn one(view: &View<'_>, name: &str, tab: &[&str]) -> Option<Markup> {
    let stack = all(view).remove(name)?;
    let failed = stack
        .revisions
        .last()
        .filter(|_| stack.has_problem)
        .and_then(|latest| latest.failure.as_ref());
    let culprit = stack
        .services
        .iter()
        .find(|service| failed.is_some_and(|failure| failure.name == service.name));
    let failing = culprit.or_else(|| {
        stack
            .services
            .iter()
            .find(|service| tasks::are_failing(view, &service.name))
    });
    let body = match tab {
        [] => html! {
            @let usage = chart::usage(view, &stack.services, "");
            (parts::problems(view, |problem| problem.stack.as_deref() == Some(name)))
            @if let Some(service) = failing { (tasks::evidence(view, service)) }
            (hosts::picture(view, &stack.services, usage.get(), Some(name)))
            @if !stack.services.is_empty() {
                (chart::charts(view, &usage, &stack.services, &chart::UsageBounds::of_services(&stack.services)))
            }
            (services::table(view, "Services", &stack.services, usage.get()))
        },
        ["revisions"] => revisions(view, name, stack.revisions),
        ["logs"] => logs::panel(
            view,
            v1::ServiceLogsRequest {
                stack: name.to_owned(),
                ..Default::default()
            },
            false,
        ),
        _ => return None,
    };
    let subtitle = html! {
        "Stack · " (show::counted(stack.services.len(), "service"))
        @if let Some(latest) = stack.revisions.last() {
            " · revision " (latest.number) ", " (parts::ago(view, latest.created_at))
        }
    };
    Some(html! {
        (
            parts::header(name, Some(stack.state()), subtitle, rollback_button(view, name))
        ) (parts::tabs(view, &["Summary", "Revisions", "Logs"])) (body)
    })
}

/// Undoes the stack's last deployment.
pub(super) fn rollback_button(view: &View<'_>, name: &str) -> Markup {
    let has_earlier = view
        .cluster
        .stacks
        .iter()
        .any(|stack| stack.name == name && stack.revisions.len() > 1);
    html! { @if has_earlier { (button(view, ActionKind::RollBackStack, name, 0)) } }
}

fn revisions(view: &View<'_>, name: &str, all: &[v1::StackRevision]) -> Markup {
    let latest = all.last().map(|latest| latest.number);
    let chosen = view.location.get("revision").parse().ok().or(latest);
    let rows = all.iter().rev().map(|one| {
        let link = html! {
            a href=(
                view.location.with("revision", &one.number.to_string())
            ) aria-current=[(chosen == Some(one.number)).then_some("true")] {
                "Revision " (one.number)
            }
        };
        let action = (one.status() == Status::Deployed && Some(one.number) != latest)
            .then(|| button(view, ActionKind::RollBackStack, name, one.number));
        vec![
            Cell::Custom(one.number, link),
            Cell::status(revision_state(one)),
            Cell::text(history::cause(one)),
            Cell::text(one.author.clone()),
            Cell::Ago(Some(one.created_at)),
            Cell::Message(
                one.failure
                    .as_ref()
                    .map_or("", |failure| &failure.summary)
                    .into(),
            ),
            Cell::Custom(0, action.unwrap_or_default()),
        ]
    });
    let compared = chosen.map(|revision| {
        let request = v1::CompareRevisionRequest {
            stack: name.to_owned(),
            revision,
        };
        let changes = view.load(
            request,
            ON_CHANGE.end..ON_CHANGE.end,
            |daemon, request| async move {
                Ok(changes(
                    daemon
                        .overview()
                        .compare_revision(request)
                        .await?
                        .into_inner(),
                ))
            },
        );
        parts::section(
            &format!("Changes of revision {revision}"),
            "",
            changes.show(Markup::clone),
        )
    });
    let if_empty = "Another client has deployed this stack. The next `muster stack deploy` records a revision.";
    let columns = [
        "Number", "Status", "Cause", "Author", "Created", "Reason", "",
    ];
    html! {
        (table(view, "Revisions", &columns, if_empty, rows.collect()))
        (compared.unwrap_or_default())
    }
}

fn changes(compared: v1::CompareRevisionResponse) -> Markup {
    let rows = compared.changes.iter().take(CHANGES_MAX).map(|change| {
        let kind = match change.kind() {
            Kind::Service | Kind::Unspecified => "service",
            Kind::Network => "network",
            Kind::Secret => "secret",
            Kind::Config => "config",
        };
        let specs =
            [&change.before, &change.after].map(|spec| ServiceSpec::try_from(spec.clone()?).ok());
        let lines = match (change.operation(), specs) {
            (_, [Some(before), Some(after)]) => difference::services(&before, &after),
            (Operation::Create, _) => vec![format!("new {kind}")],
            (Operation::Remove, _) => vec![format!("{kind} removed")],
            _ => Vec::new(),
        };
        (
            change.name.as_str(),
            parts::lines(if lines.is_empty() {
                vec![format!("{kind} changed")]
            } else {
                lines
            }),
        )
    });
    html! {
        @if compared.changes.is_empty() { (parts::empty("Nothing has changed.")) } @else {
            (parts::facts(&rows.collect::<Vec<_>>()))
        }
        p.muted {
            @if compared.changes.len() > CHANGES_MAX {
                (compared.changes.len() - CHANGES_MAX) " more objects have changed. "
            }
            @if compared.basis == 0 { "No earlier deployed revision is kept." } @else {
                "Compared with revision " (compared.basis) "."
            }
        }
    }
}
