//! The last lines of `muster up`: the warnings of tasks, and the addresses at which the application answers.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_proto::v1;
use muster_types::{
    endpoint::{PortConfig, PublishMode},
    node::NodeState,
    route::TlsMode,
    stack::owner,
    task::TaskStatus,
    task_state::TaskState,
};

use crate::{
    commands::stack::objects,
    connect::Daemon,
    context::Context,
    error::Error,
    format::text::one_line,
    object::{Node, Service, Task},
};

/// Number of services whose tasks are listed at a time.
const REQUESTS_MAX: usize = 16;

pub(super) async fn print(
    stack: &str,
    is_quiet: bool,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut services = objects::services(daemon).await?;
    services.retain(|service| owner(&service.spec.labels) == Some(stack));
    services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    let tasks = stream::iter(&services).map(|service| {
        daemon.tasks(v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
        })
    });
    let (tasks, nodes) = tokio::try_join!(
        tasks.buffered(REQUESTS_MAX).try_collect::<Vec<_>>(),
        daemon.nodes()
    )?;
    let mut warnings = BTreeSet::new();
    let mut lines = Vec::new();
    let mut is_any_silent = false;
    for (service, tasks) in services.iter().zip(&tasks) {
        let own: Vec<_> = tasks
            .iter()
            .filter(|task| {
                let is_current = task.template_version == service.template_version;
                task.is_active() || is_current && task.status.state == TaskState::Complete
            })
            .collect();
        for warning in own
            .iter()
            .filter_map(|task| task.warning()?.strip_prefix(TaskStatus::WARNING))
        {
            warnings.insert(format!(
                "service {}: {}",
                service.spec.name,
                one_line(warning)
            ));
        }
        let name = &service.spec.name;
        let addresses = addresses(service, &own, &nodes);
        if own
            .iter()
            .any(|task| task.status.state == TaskState::Running)
        {
            lines.extend(
                addresses
                    .iter()
                    .map(|address| format!("{name} is published at {address}")),
            );
        } else if !addresses.is_empty() {
            is_any_silent = true;
            warnings.insert(format!(
                "service {name} has a port or a route, but no task runs; see `muster service ps {name}`, and start it \
                 with `muster service restart {name}`"
            ));
        }
    }
    context.out.warn(&warnings.into_iter().collect::<Vec<_>>());
    if is_quiet {
        return Ok(());
    }
    if lines.is_empty() && !is_any_silent {
        context.out.note(
            "no service has a published port or a route; `muster port-forward` reaches the others",
        );
    }
    lines.iter().try_for_each(|line| context.out.line(line))
}

fn addresses(service: &Service, tasks: &[&Task], nodes: &[Node]) -> Vec<String> {
    let routes = service
        .spec
        .endpoint
        .routes
        .iter()
        .filter(|route| route.redirect.is_none());
    let mut all: Vec<_> = routes
        .map(|route| {
            let scheme = if route.tls == TlsMode::Off {
                "http"
            } else {
                "https"
            };
            format!("{scheme}://{}{}", route.host, route.path)
        })
        .collect();
    let ready = || nodes.iter().filter(|node| node.state == NodeState::Ready);
    for port in service
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
    {
        let is_open = |node: &&Node| {
            node.closed_ports
                .iter()
                .all(|closed| closed.port != port.published)
        };
        let place = match port.host_ip.filter(|ip| !ip.is_unspecified()) {
            Some(ip) if ip.is_loopback() => ", on each node itself",
            None if nodes.len() > 1 => ", and at that port of every other node",
            Some(ip) if !ready().any(|node| node.address.starts_with(&format!("{ip}:"))) => {
                ", if a node has this address"
            }
            Some(_) | None => "",
        };
        all.extend(
            ready()
                .find(is_open)
                .map(|node| format!("{}{place}", address(port, node))),
        );
    }
    for task in tasks.iter().filter(|task| task.is_active()) {
        let Some(node) = ready().find(|node| task.node_id.as_ref() == Some(&node.id)) else {
            continue;
        };
        let ports = task.host_ports.iter().filter(|port| port.published != 0);
        all.extend(
            ports.map(|port| format!("{}, on node {}", address(port, node), node.hostname())),
        );
        if service.spec.task.container.options.host_network {
            all.push(format!("its own ports of node {}", node.hostname()));
        }
    }
    all
}

fn address(port: &PortConfig, node: &Node) -> String {
    let of_node = node
        .address
        .rsplit_once(':')
        .map_or(node.hostname(), |(host, _)| host);
    let at = |ip: IpAddr| SocketAddr::new(ip, port.published).to_string();
    let address = port
        .host_ip
        .filter(|ip| !ip.is_unspecified())
        .map_or_else(|| format!("{of_node}:{}", port.published), at);
    format!("{address} (port {}/{})", port.target, port.protocol)
}
