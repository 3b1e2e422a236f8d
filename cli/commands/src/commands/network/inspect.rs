//! `muster network inspect`.

use muster_types::{
    network::{MTU, Network, NetworkService},
    time::Timestamp,
};

use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
    flags::inspect::InspectFlags,
    format::{
        lines::Lines,
        text::{Truncate, ago, labels, one_line},
    },
    view::{
        self, NodeView,
        network::{container_aliases, service_aliases, service_name},
        node,
    },
};

/// Show detailed information about networks
///
/// This includes the network's services with their names and addresses.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network inspect app
  muster network inspect --pretty app
  muster network inspect --format '{{.Services.web.VIP}}' app")]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
    /// Names or ids of networks
    #[arg(required = true, value_name = "NETWORK")]
    pub networks: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let nodes = daemon.nodes().await?;
    let mut each = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for response in together(args.networks.iter().map(|network| daemon.network(network))).await {
        match response {
            Ok((network, members)) => {
                objects.push(view::network::network(&network, &members, &nodes));
                let now = context.environment.now();
                rendered.push(pretty(&network, &members, &nodes, now));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    each.outcome()
}

fn pretty(
    network: &Network,
    members: &[NetworkService],
    nodes: &[NodeView],
    now: Timestamp,
) -> String {
    let spec = &network.spec;
    let on = |is_on: bool| if is_on { "true" } else { "" };
    let mut lines = Lines::new();
    lines
        .top("ID", network.id)
        .top("Name", &spec.name)
        .top("Labels", labels(&spec.labels))
        .top("Created", ago(network.created_at, now))
        .top("Subnet", network.subnet);
    let range = spec.ip_range.map(|range| range.to_string());
    lines
        .top("IP Range", range.unwrap_or_default())
        .top("Encrypted", spec.encrypted)
        .top("Internal", on(spec.internal))
        .top("Attachable", on(spec.attachable))
        .top("MTU", spec.mtu.unwrap_or(MTU));
    lines.heading("Gateways");
    for (id, address) in &network.gateways {
        lines.under(&node::name(nodes, &id.to_string()), address);
    }
    for member in members {
        lines.top("Service", service_name(member));
        lines.under("Aliases", service_aliases(member).join(", "));
        let address = member.virtual_address.map(|address| address.to_string());
        lines.under("Virtual address", address.unwrap_or_default());
        for task in &member.tasks {
            let state = if task.is_ready { "" } else { ", not ready" };
            let id = Truncate::Short.id(&task.task_id.to_string());
            let node = node::name(nodes, &task.node_id.to_string());
            lines.under(
                "Task",
                format_args!("{} (task {id} on {node}{state})", task.address),
            );
        }
    }
    for attached in &network.containers {
        lines.top("Container", one_line(&attached.container.name));
        lines.under("Aliases", container_aliases(&attached.container).join(", "));
        let node = node::name(nodes, &attached.node_id.to_string());
        lines.under("Address", format_args!("{} (on {node})", attached.address));
    }
    lines.text()
}
