//! Metrics that each node reports about itself.

use muster_agent::metrics::{NodeMetrics, PORTS_MAX, PortTraffic};
use muster_raft::platform::Space;
use muster_types::endpoint::Protocol;

use super::{exposition::Exposition, services::OTHERS};

/// The daemon and its host, whether or not it is in a cluster.
pub(super) fn write_host(out: &mut Exposition, version: &str, disk: Option<Space>) {
    out.gauge(
        "muster_build_info",
        "Version of the daemon. The value is always 1.",
    )
    .add(&[("version", version)], true);
    if let Some(disk) = disk {
        let help = "Free space on the disk with the daemon's data directory.";
        out.gauge("muster_disk_free_bytes", help)
            .add(&[], disk.free_bytes);
        let help = "Size of the disk with the daemon's data directory.";
        out.gauge("muster_disk_size_bytes", help)
            .add(&[], disk.total_bytes);
    }
}

/// The node's agent, with the containers and the published ports of this host.
pub(super) fn write(out: &mut Exposition, node: &NodeMetrics) {
    let help = "Whether this node has a session with a manager, or is opening its first one.";
    out.gauge("muster_agent_connected", help)
        .add(&[], node.is_connected);
    out.gauge(
        "muster_engine_up",
        "Whether the container engine of this node responds.",
    )
    .add(&[], node.is_engine_up);
    let help = "Containers of this node's tasks. Stopped ones are kept for their logs.";
    let mut containers = out.gauge("muster_containers", help);
    containers.add(&[("state", "running")], node.containers.running);
    containers.add(&[("state", "stopped")], node.containers.stopped);
    let help = "Published ports that this node cannot open.";
    out.gauge("muster_ingress_closed_ports", help)
        .add(&[], node.closed_ports);
    ingress(out, &node.ports);
    super::routes::write_requests(out, &node.routes);
}

fn ingress(out: &mut Exposition, ports: &[PortTraffic]) {
    let help = format!(
        "Connections of clients to this node's published ports. Ports beyond {PORTS_MAX} are added up in the \
         series of {OTHERS}."
    );
    let mut accepted = out.counter("muster_ingress_connections_total", &help);
    each(ports, |labels, port| accepted.add(labels, port.accepted));
    let help =
        "Connections that no task accepted, or whose task exited before its response was complete.";
    let mut failed = out.counter("muster_ingress_failed_connections_total", help);
    each(ports, |labels, port| failed.add(labels, port.failed));
    let mut open = out.gauge(
        "muster_ingress_open_connections",
        "Connections that are open now.",
    );
    each(ports, |labels, port| open.add(labels, port.open));
    let help = "Time from a client's request to the first byte of the response. A connection without HTTP/1 counts \
                as one request.";
    let mut waits = out.histogram("muster_ingress_response_seconds", help);
    each(ports, |labels, port| match port.protocol {
        Protocol::Tcp => waits.add_timings(labels, &port.waits),
        // Datagrams do not distinguish requests from responses.
        Protocol::Udp => {}
    });
}

fn each(ports: &[PortTraffic], mut add: impl FnMut(&[(&str, &str)], &PortTraffic)) {
    for port in ports {
        let number = port.port.map_or(OTHERS.to_owned(), |port| port.to_string());
        let protocol = port.protocol.to_string();
        add(&[("port", &number), ("protocol", &protocol)], port);
    }
}
