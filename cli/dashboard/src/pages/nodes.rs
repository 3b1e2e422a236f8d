//! The list of nodes, and the page of one.

use maud::{Markup, html};
use muster_proto::v1::Availability;
use muster_types::{problem::SubjectKind, show};

use super::{
    hosts, incidents,
    node_status::{all, role, shares, state},
};
use crate::{
    actions::{ActionKind, button},
    chart::{self, Quantity},
    parts::{self, is_about},
    table::{Cell, table},
    view::View,
};

pub(super) fn list(view: &View<'_>) -> Markup {
    let usage = chart::usage(view, &[], "");
    let rows = all(view)
        .zip(hosts::by_node(view, &view.cluster.services))
        .map(|((name, node), tasks)| {
            let [cpu, memory, disk] = shares(node, usage.get()).map(Cell::Share);
            let version = node
                .description
                .as_ref()
                .map_or("", |it| &it.muster_version);
            vec![
                Cell::Link("nodes", name),
                Cell::status(state(view, name, node)),
                Cell::text(role(node)),
                Cell::Number(Some(tasks.len() as f32), Quantity::Whole),
                cpu,
                memory,
                disk,
                Cell::text(&node.address),
                Cell::text(version),
            ]
        });
    let columns = [
        "Name", "Status", "Role", "Tasks", "CPU", "Memory", "Disk", "Address", "Version",
    ];
    html! {
        (parts::header(
            "Nodes",
            None,
            parts::message("`muster join-token worker` prints the command that adds one."),
            ""
        ))
        (incidents::cards(view, |problem| problem.subject.kind == SubjectKind::Node))
        (table(view, "All nodes", &columns, "", rows.collect()))
    }
}

pub(super) fn one(view: &View<'_>, name: &str) -> Option<Markup> {
    let ((_, node), tasks) = all(view)
        .zip(hosts::by_node(view, &view.cluster.services))
        .find(|((own, _), _)| *own == name)?;
    let usage = chart::usage(view, &[], &node.id);
    let description = node.description.clone().unwrap_or_default();
    let groups = || tasks.chunk_by(|one, next| one.0.id == next.0.id);
    let rows = groups().map(|tasks| {
        let service = tasks[0].0;
        let worst = tasks
            .iter()
            .map(|(_, task)| task.phase())
            .max()
            .unwrap_or_default();
        let [cpu, memory, _] = super::services::usage_cells(&[service], usage.get());
        vec![
            Cell::Link("services", &service.name),
            Cell::status(hosts::phase(worst)),
            Cell::Number(Some(tasks.len() as f32), Quantity::Whole),
            cpu,
            memory,
        ]
    });
    let resources = description.resources.unwrap_or_default();
    let details = parts::facts(&[
        (
            "Resources",
            html! {
                (show::cpus(resources.nano_cpus)) " CPUs, " (
                    Quantity::Bytes.format(resources.memory_bytes as f32)
                )
            },
        ),
        (
            "Disk",
            shares(node, usage.get())[2]
                .map(parts::meter)
                .unwrap_or_default(),
        ),
        (
            "Platform",
            html! { (description.os) "/" (description.arch) },
        ),
        (
            "Engine",
            html! { (description.engine) " " (description.engine_version) },
        ),
        ("Muster", html! { (description.muster_version) }),
        (
            "Labels",
            parts::lines(
                node.labels
                    .iter()
                    .map(|(key, value)| format!("{key}={value}")),
            ),
        ),
        ("ID", parts::lines([&node.id])),
    ]);
    let action = if node.availability() == Availability::Active {
        ActionKind::Drain
    } else {
        ActionKind::Activate
    };
    let services: Vec<_> = groups().map(|tasks| tasks[0].0).collect();
    Some(html! {
        (parts::header(
            name,
            Some(state(view, name, node)),
            format!("Node · {} · {}", role(node), node.address),
            button(view, action, name, 0)
        ))
        (incidents::cards(view, is_about(SubjectKind::Node, name)))
        (chart::charts(view, &usage, &services, &chart::UsageBounds::of_hosts(view, &usage)))
        (table(view, "Services", &["Name", "Status", "Tasks", "CPU", "Memory"], "No task runs here.", rows.collect()))
        (parts::section("Details", "", details))
    })
}
