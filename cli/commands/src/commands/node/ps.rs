//! `muster node ps`.

use muster_proto::v1;

use super::SELF;
use crate::{
    commands::service::{failures, tasks::TaskFlags},
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
};

/// List the tasks on nodes
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node ps
  muster node ps --filter desired-state=running host2")]
pub struct Args {
    #[command(flatten)]
    pub shape: TaskFlags,
    /// Hostnames, addresses or ids of nodes; self is the current node
    #[arg(value_name = "NODE", default_value = SELF)]
    pub nodes: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let layout = args.shape.layout(context.environment.now())?;
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    let mut nodes = Vec::new();
    for response in together(args.nodes.iter().map(|node| daemon.node(node))).await {
        match response {
            Ok(node) => nodes.push(node),
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    if nodes.is_empty() {
        return each.outcome();
    }
    let task_lists = nodes.iter().map(|node| {
        daemon.tasks(v1::ListTasksRequest {
            service_id: String::new(),
            node_id: node.id.clone(),
        })
    });
    let mut tasks = Vec::new();
    for task_list in together(task_lists).await {
        tasks.extend(task_list?);
    }
    args.shape
        .list
        .print(&layout.list(&tasks, &nodes), context.out)?;
    if args.shape.list.is_default_table() {
        let left = failures::text(&[], &layout.select(&tasks, &nodes), &layout);
        context.out.bytes(left.as_bytes())?;
    }
    each.outcome()
}
