//! `muster node inspect`.

use muster_types::{show, time::Timestamp};

use super::{SELF, last_seen};
use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
    flags::inspect::InspectFlags,
    format::{
        lines::Lines,
        text::{ago, labels},
    },
    view::{self, NodeView},
};

/// Show detailed information about nodes
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node inspect
  muster node inspect --pretty host2
  muster node inspect --format '{{.Status.State}}' host2")]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
    /// Hostnames, addresses or ids of nodes; self is the current node
    #[arg(value_name = "NODE", default_value = SELF)]
    pub nodes: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for response in together(args.nodes.iter().map(|node| daemon.node(node))).await {
        match response {
            Ok(node) => {
                objects.push(view::node::node(&node));
                rendered.push(pretty(&node, context.environment.now()));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    each.outcome()
}

/// Returns an empty text for a manager that has all entries.
fn counted_entries(lag: u64) -> String {
    match lag {
        0 => String::new(),
        1 => "1 entry".to_owned(),
        _ => format!("{lag} entries"),
    }
}

fn pretty(node: &NodeView, now: Timestamp) -> String {
    let mut lines = Lines::new();
    lines
        .top("ID", &node.id)
        .top("Hostname", node.hostname())
        .top("Labels", labels(&node.labels));
    lines
        .top("Joined", ago(node.created_at, now))
        .top("Role", node.role)
        .top("Address", &node.address)
        .top("Public", node.public_ips.join(", "));
    lines
        .heading("Status")
        .under("State", node.state)
        .under("Availability", node.availability);
    lines.under("Last seen", last_seen(node, now));
    lines.under(
        "Certificate until",
        node.certificate_expires_at
            .map_or_else(String::new, |at| at.to_string()),
    );
    lines
        .heading("Manager")
        .under("Status", node.manager_status());
    if let Some(manager) = node.manager {
        lines
            .under("Raft ID", manager.raft_id)
            .under("Behind by", counted_entries(manager.lag));
    }
    if let Some(description) = &node.description {
        lines
            .heading("Platform")
            .under("OS", &description.os)
            .under("Architecture", &description.arch);
        lines
            .heading("Resources")
            .under("CPUs", show::cpus(description.resources.nano_cpus));
        lines.under("Memory", show::bytes(description.resources.memory_bytes));
        if let Some(kept) = node.system_memory {
            lines.under("System memory", show::bytes(kept.bytes(description)));
        }
        lines
            .heading("Engine")
            .under("Name", &description.engine)
            .under("Version", &description.engine_version);
        lines.under("Labels", labels(&description.engine_labels));
        lines.under(
            "Unavailable",
            description
                .engine_health
                .problem()
                .cloned()
                .unwrap_or_default(),
        );
        lines.top("Muster Version", &description.muster_version);
        for problem in &description.problems {
            lines.top("Problem", problem);
        }
    }
    lines.text()
}
