//! Prints the last lines of `muster up`: the warnings of the stack's tasks, and the addresses at which its services can
//! be reached. An address is printed only if a task of its service is running.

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
    show,
    stack::owner,
    task::TaskStatus,
    task_state::TaskState,
};

use crate::{
    commands::stack::objects,
    connect::{CALLS_MAX, Daemon},
    context::Context,
    error::Error,
    format::text::one_line,
    view::{NodeView, ServiceView, TaskView},
};

pub(super) async fn print(
    stack: &str,
    is_quiet: bool,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut services = objects::services(daemon).await?;
    services.retain(|service| owner(&service.spec.labels) == Some(stack));
    services.retain(|service| !service.spec.is_stopped());
    services.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    let task_requests = stream::iter(&services).map(|service| {
        daemon.tasks(v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
        })
    });
    let (task_lists, nodes) = tokio::try_join!(
        task_requests.buffered(CALLS_MAX).try_collect::<Vec<_>>(),
        daemon.nodes()
    )?;
    let mut warnings = BTreeSet::new();
    let mut lines = Vec::new();
    let mut has_any_address = false;
    for (service, tasks) in services.iter().zip(&task_lists) {
        let name = &service.spec.name;
        let current_tasks: Vec<_> = tasks
            .iter()
            .filter(|task| is_current(task, service))
            .collect();
        for task in &current_tasks {
            if let Some(message) = task.warning()
                && let Some(warning) = message.strip_prefix(TaskStatus::WARNING)
            {
                warnings.insert(format!("service {name}: {}", one_line(warning)));
            }
        }
        let addresses = addresses(service, &current_tasks, &nodes);
        if addresses.is_empty() {
            continue;
        }
        has_any_address = true;
        let is_running = current_tasks
            .iter()
            .any(|task| task.status.state == TaskState::Running);
        if is_running {
            for address in &addresses {
                lines.push(format!("{name} is published at {address}"));
            }
        } else {
            warnings.insert(format!(
                "service {name} has a port or a route, but no task runs; see `muster service ps {name}`, and start it \
                 with `muster service restart {name}`"
            ));
        }
    }
    let warnings: Vec<String> = warnings.into_iter().collect();
    context.out.warn(&warnings);
    if is_quiet {
        return Ok(());
    }
    if !has_any_address {
        context.out.note(
            "no service has a published port or a route; `muster port-forward SERVICE PORT` reaches the others",
        );
    }
    lines.iter().try_for_each(|line| context.out.line(line))
}

/// Returns whether the task is active, or has completed with the service's current template.
fn is_current(task: &TaskView, service: &ServiceView) -> bool {
    let has_current_template = task.template_version == service.template_version;
    task.is_active() || (has_current_template && task.status.state == TaskState::Complete)
}

/// Returns the addresses of a service: its routes, then its ingress ports, then the host ports of its tasks.
fn addresses(service: &ServiceView, tasks: &[&TaskView], nodes: &[NodeView]) -> Vec<String> {
    let mut addresses = Vec::new();
    for route in &service.spec.endpoint.routes {
        if route.redirect.is_none() {
            let scheme = if route.tls == TlsMode::Off {
                "http"
            } else {
                "https"
            };
            addresses.push(format!("{scheme}://{}{}", route.host, route.path));
        }
    }
    for range in service.ports.chunk_by(show::port_follows) {
        if range[0].mode == PublishMode::Ingress {
            addresses.extend(ingress_address(range, nodes));
        }
    }
    for task in tasks.iter().filter(|task| task.is_active()) {
        let Some(node) = ready_nodes(nodes).find(|node| task.node_id.as_ref() == Some(&node.id))
        else {
            continue;
        };
        let ranges = task.host_ports.chunk_by(show::port_follows);
        for range in ranges.filter(|range| range[0].published != 0) {
            addresses.push(format!(
                "{}, on node {}",
                range_address(range, node),
                node.hostname()
            ));
        }
        if service.spec.task.container.options.host_network {
            addresses.push(format!("its own ports of node {}", node.hostname()));
        }
    }
    addresses
}

fn ready_nodes(nodes: &[NodeView]) -> impl Iterator<Item = &NodeView> {
    nodes.iter().filter(|node| node.state == NodeState::Ready)
}

/// Returns the address of a range of ingress ports on the first ready node that has opened all of them, and says where
/// else they are open.
fn ingress_address(range: &[PortConfig], nodes: &[NodeView]) -> Option<String> {
    let port = range.first()?;
    let published = port.published..=range.last()?.published;
    let is_open = |node: &&NodeView| {
        node.closed_ports
            .iter()
            .all(|closed| !published.contains(&closed.port))
    };
    let node = ready_nodes(nodes).find(is_open)?;
    let remark = match bound_ip(port) {
        Some(ip) if ip.is_loopback() => ", on each node itself",
        None if nodes.len() > 1 => ", and at that port of every other node",
        Some(ip) if !ready_nodes(nodes).any(|node| node.address.starts_with(&format!("{ip}:"))) => {
            ", if a node has this address"
        }
        Some(_) | None => "",
    };
    Some(format!("{}{remark}", range_address(range, node)))
}

/// Returns the only IP address on which the port is published, or `None` if it is published on all.
fn bound_ip(port: &PortConfig) -> Option<IpAddr> {
    port.host_ip.filter(|ip| !ip.is_unspecified())
}

/// Returns a string like `10.0.0.1:8080 (port 80/tcp)`, or `10.0.0.1:9000-9002 (ports 90-92/tcp)`. The range is not
/// empty.
fn range_address(range: &[PortConfig], node: &NodeView) -> String {
    let port = &range[0];
    let address = match bound_ip(port) {
        Some(ip) => SocketAddr::new(ip, port.published).to_string(),
        None => {
            let host = node
                .address
                .rsplit_once(':')
                .map_or(node.hostname(), |(host, _)| host);
            format!("{host}:{}", port.published)
        }
    };
    match range {
        [_, .., last] => format!(
            "{address}-{} (ports {}-{}/{})",
            last.published, port.target, last.target, port.protocol
        ),
        _ => format!("{address} (port {}/{})", port.target, port.protocol),
    }
}
