//! `muster service ps`.

use muster_proto::v1;
use muster_types::show::counted;

use super::{
    failures,
    tasks::{TaskFlags, TaskHistory},
};
use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
};

/// List the tasks of services
///
/// The ERROR column shows why a task failed, or what a task without a node waits for. Older tasks
/// of a slot are listed below the current one. The lines below the table show errors that are too
/// long for it, and the health check output and last log lines of failed tasks.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service ps web
  muster service ps --filter desired-state=running web worker
  muster service ps --format '{{.Name}}: {{.Error}}' web
  muster service ps --format '{{.Name}} {{.ExitCode}}\\n{{json .LogTail}}' web")]
pub struct Args {
    #[command(flatten)]
    pub shape: TaskFlags,
    /// Names or ids of services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    list(args, TaskHistory::Full, context).await
}

/// Lists the tasks of the services with this much of their history.
pub async fn list(
    args: Args,
    history: TaskHistory,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut layout = args.shape.layout(context.environment.now())?;
    layout.history = history;
    let daemon = context.connect().await?;
    let lookups = args.services.iter().map(|service| daemon.service(service));
    let (nodes, responses) = tokio::join!(daemon.nodes(), together(lookups));
    let nodes = nodes?;
    let mut each = BatchOutcome::default();
    let mut services = Vec::new();
    for response in responses {
        match response {
            Ok(service) => services.push(service),
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    if services.is_empty() {
        return each.outcome();
    }
    let task_lists = services.iter().map(|service| {
        daemon.tasks(v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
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
        let shown = layout.select(&tasks, &nodes);
        let left = failures::text(&services, &shown, &layout);
        context.out.bytes(left.as_bytes())?;
        if history == TaskHistory::Short && shown.len() < tasks.len() {
            let hidden = counted(tasks.len() - shown.len(), "earlier task");
            context.out.flush()?;
            context
                .out
                .note(format_args!("{hidden} not shown; --all shows every task"));
        }
    }
    each.outcome()
}
