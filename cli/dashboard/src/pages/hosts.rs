//! The picture of the hosts with their tasks. A task appears, changes its colour and goes as a
//! rollout or failover proceeds.

use std::cmp::Reverse;

use maud::{Markup, html};
use muster_proto::v1::{self, task_overview::Phase};

use super::node_status;
use crate::{
    location::path,
    parts::{self, Tone},
    view::View,
};

/// Above this number on one host, tasks are squares without names.
const NAMED_MAX: usize = 24;
/// Maximum number of squares on one host, and of hosts. Those that need attention are kept.
const TASKS_MAX: usize = 96;
const HOSTS_MAX: usize = 12;
const PHASES: [Phase; 6] = [
    Phase::Running,
    Phase::Starting,
    Phase::Outdated,
    Phase::Stopping,
    Phase::Restarting,
    Phase::Lost,
];

type PlacedTask<'a> = (&'a v1::ServiceOverview, &'a v1::TaskOverview);
/// A node with its name, and its tasks.
type HostTasks<'a> = ((&'a str, &'a v1::Node), Vec<PlacedTask<'a>>);

pub(super) fn phase(phase: Phase) -> (Tone, &'static str) {
    match phase {
        Phase::Running => (Tone::Good, "running"),
        Phase::Outdated => (Tone::Good, "outdated"),
        Phase::Starting => (Tone::Busy, "starting"),
        Phase::Stopping => (Tone::Idle, "stopping"),
        Phase::Restarting => (Tone::Bad, "restarting"),
        Phase::Lost => (Tone::Bad, "lost"),
    }
}

/// Returns the tasks of each node, and last those without one.
pub(super) fn by_node<'a>(
    view: &View<'_>,
    services: impl IntoIterator<Item = &'a v1::ServiceOverview>,
) -> Vec<Vec<PlacedTask<'a>>> {
    let unplaced = view.cluster.nodes.len();
    let mut tasks = vec![Vec::new(); unplaced + 1];
    for service in services {
        for task in &service.tasks {
            tasks[task
                .node
                .map_or(unplaced, |node| unplaced.min(node as usize))]
            .push((service, task));
        }
    }
    tasks
}

/// Renders every host with all its tasks.
pub(super) fn all(view: &View<'_>, usage: Option<&v1::UsageHistory>) -> Markup {
    let mut tasks = by_node(view, &view.cluster.services);
    let unplaced = tasks.pop().unwrap_or_default();
    let hosts = node_status::all(view).zip(tasks).collect();
    picture(view, hosts, unplaced, usage, None)
}

/// Renders the hosts that have tasks of these services, or nothing if there are no tasks.
pub(super) fn of_services(
    view: &View<'_>,
    services: &[&v1::ServiceOverview],
    usage: Option<&v1::UsageHistory>,
    stack: Option<&str>,
) -> Markup {
    let mut tasks = by_node(view, services.iter().copied());
    let unplaced = tasks.pop().unwrap_or_default();
    let hosts: Vec<_> = node_status::all(view)
        .zip(tasks)
        .filter(|(_, tasks)| !tasks.is_empty())
        .collect();
    if hosts.is_empty() && unplaced.is_empty() {
        return Markup::default();
    }
    picture(view, hosts, unplaced, usage, stack)
}

/// The names of tasks lack the prefix of `stack`.
fn picture(
    view: &View<'_>,
    mut hosts: Vec<HostTasks<'_>>,
    unplaced: Vec<PlacedTask<'_>>,
    usage: Option<&v1::UsageHistory>,
    stack: Option<&str>,
) -> Markup {
    let has_names =
        unplaced.len() <= NAMED_MAX && hosts.iter().all(|(_, tasks)| tasks.len() <= NAMED_MAX);
    if hosts.len() > HOSTS_MAX {
        hosts.sort_by_cached_key(|((name, node), tasks)| {
            (
                node_status::state(view, name, node).0,
                Reverse(tasks.iter().map(|(_, task)| task.phase).max()),
            )
        });
    }
    let more = hosts.len().saturating_sub(HOSTS_MAX);
    let prefix = stack.map(|stack| format!("{stack}_")).unwrap_or_default();
    let legend = html! {
        span.legend {
            @for (tone, word) in PHASES.map(phase) { span { i.task.(tone).(word) {} (word) } }
        }
    };
    parts::section(
        "Hosts",
        legend,
        html! {
            div.hosts {
                @for ((name, node), tasks) in hosts.into_iter().take(HOSTS_MAX) {
                    article.card.host.down[node.state() == v1::NodeState::Down] data-key=(name) {
                        header {
                            strong { (parts::link("nodes", name)) }
                            span.muted { (node_status::role(node)) }
                            (parts::status(node_status::state(view, name, node)))
                        }
                        (squares(tasks, has_names, &prefix))
                        footer { @for (label, share) in
                            ["CPU", "Memory", "Disk"].into_iter().zip(node_status::shares(node, usage)) {
                            div {
                                (label) @if let Some(share) = share {
                                    (parts::meter(share))
                                } @else {
                                    span.meter { "–" }
                                }
                            }
                        } }
                    }
                }
                @if !unplaced.is_empty() {
                    article.card.host.unplaced {
                        header { strong { "Waiting for a host" } }
                        (squares(unplaced, has_names, &prefix))
                    }
                }
            }
            @if more > 0 { p { a href="/nodes" { (more) " more nodes" } } }
        },
    )
}

fn squares(mut tasks: Vec<PlacedTask<'_>>, has_names: bool, prefix: &str) -> Markup {
    let more = tasks.len().saturating_sub(TASKS_MAX);
    if more > 0 {
        tasks.sort_by_key(|(_, task)| Reverse(task.phase));
    }
    html! { div.tasks {
        @for (service, task) in tasks.iter().take(TASKS_MAX) {
            @let (tone, word) = phase(task.phase());
            @let name = if task.slot == 0 { service.name.clone() } else { format!("{}.{}", service.name, task.slot) };
            a.task.(tone).(word) href=(path(&["services", &service.name])) data-key=(name)
                title={ (name) ": " (word) } tabindex="-1" {
                @if has_names { (name.strip_prefix(prefix).unwrap_or(&name)) }
            }
        }
        @if more > 0 { span.muted { "+" (more) } }
        @if tasks.is_empty() { span.muted { "No tasks" } }
    } }
}
