//! Finds the page of a URL. The first page has the incidents, then the applications, and then the hosts.

mod access;
mod addresses;
mod applications;
mod history;
mod host_loss;
mod hosts;
mod incidents;
mod jobs;
mod node_status;
mod nodes;
mod resources;
mod routes;
mod services;
mod stacks;
mod tasks;
mod volumes;

use maud::{Markup, html};
use muster_proto::rights::Rpc;
use muster_types::{problem::Incident, show::counted};

use crate::{
    chart,
    parts::{self, Tone},
    view::View,
};

pub(crate) fn render(view: &View<'_>) -> Markup {
    let segments: Vec<_> = view.location.segments.iter().map(String::as_str).collect();
    let page = match segments.as_slice() {
        [] => Some(overview(view)),
        ["stacks"] => Some(stacks::list(view)),
        ["stacks", name, tab @ ..] => stacks::detail(view, name, tab),
        ["services"] => Some(services::list(view)),
        ["services", name, "tasks", id] => tasks::one(view, name, id),
        ["services", name, tab @ ..] => services::one(view, name, tab),
        ["nodes"] => Some(nodes::list(view)),
        ["nodes", name] => nodes::one(view, name),
        ["volumes"] => Some(volumes::list(view)),
        ["volumes", name] => volumes::detail(view, name),
        ["routes"] => Some(routes::list(view)),
        ["jobs"] => Some(jobs::list(view)),
        ["resources"] => Some(resources::list(view)),
        ["check"] => Some(host_loss::result(view)),
        ["access"] => Some(access::list(view)),
        ["events"] => Some(history::events(view)),
        ["audit"] if view.may(Rpc::ListAudit) => Some(history::audit(view)),
        _ => None,
    };
    page.unwrap_or_else(|| html! {
        (parts::header("Not found", None, "", ""))
        p.empty { "This was removed, or your role does not show it. " a href="/" { "Go to the overview." } }
    })
}

fn overview(view: &View<'_>) -> Markup {
    let services: Vec<_> = view.cluster.services.iter().collect();
    let usage = chart::usage(view, &[], "");
    let (running, desired) = services::task_counts(&services);
    let updating = services
        .iter()
        .filter(|service| service.is_updating)
        .count();
    let exposed = view.cluster.exposed_credentials as usize;
    let (tone, title) = match Incident::group(&view.problems).len() {
        0 if exposed > 0 => (Tone::Good, "Everything runs".to_owned()),
        0 => (Tone::Good, "All is well".to_owned()),
        count => (Tone::Bad, counted(count, "incident")),
    };
    html! {
        header.page.verdict {
            svg.(tone) viewBox="0 0 40 40" aria-hidden="true" {
                circle cx="20" cy="20" r="20" {}
                path d=(if tone == Tone::Good { "M12 21l6 6 11-13" } else { "M20 11v11m0 7v0" }) {}
            }
            div {
                h1 { (title) }
                p.muted {
                    (counted(view.cluster.nodes.len(), "node")) " · "
                        (counted(services.len(), "service")) " · " (running) " of " (desired)
                        " tasks running"
                    @if updating > 0 { " · " (counted(updating, "rollout")) " in progress" }
                    @if exposed > 0 {
                        " · " (counted(exposed, "credential")) " to replace, see "
                            code { "muster cluster rotate-keys --status" }
                    }
                }
            }
        }
        (incidents::cards(view, |_| true))
        (applications::list(view))
        (hosts::all(view, usage.get()))
        (chart::charts(view, &usage, &services, &chart::UsageBounds::of_hosts(view, &usage)))
    }
}
