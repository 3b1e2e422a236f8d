//! `muster stack move` takes a stack to another home. The managers carry the move out, and this module only follows it.

use std::time::Duration;

use muster_proto::v1::{self, stack_move::Step};
use muster_types::show;
use tokio::time::{Instant, sleep};

use super::objects;
use crate::{
    commands::volume::progress::{self, WaitFlags},
    connect::Daemon,
    context::Context,
    error::Error,
    format::text::one_line,
    out::{Out, Screen},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between two lines about the same step if the output is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of names in a line.
const NAMES_MAX: usize = 8;

/// Move a stack's volumes and services to another node
///
/// The volumes are copied while their services run. Those services then stop for the last changes, and start on the
/// new node. The project's other services follow. Further replicas, global services and services that constraints or
/// `x-muster.spread` place elsewhere stay where they are. Of a stack from `muster stack deploy`, the single replicas
/// with volumes move.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack move shop --to host2
  muster stack move --detach shop --to host2")]
pub struct Args {
    #[command(flatten)]
    pub flags: WaitFlags,
    /// The stack's new home
    #[arg(long, value_name = "NODE")]
    pub to: String,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let stack = args.stack.as_str();
    super::deploy::check_name(stack)?;
    let daemon = context.connect().await?;
    let request = v1::MoveStackRequest {
        stack: stack.to_owned(),
        node: args.to.clone(),
    };
    let id = daemon.stacks().move_stack(request).await?.into_inner().id;
    let title = format!("the move of stack {stack} to node {}", one_line(&args.to));
    let next_step = "`muster stack ls` shows its state";
    if args.flags.detach {
        return context
            .out
            .line(format_args!("{title} has begun; {next_step}"));
    }
    let finished = tokio::select! {
        finished = follow(&daemon, stack, id, args.flags.quiet, context.out) => finished,
        _ = tokio::signal::ctrl_c() => {
            Err(Error::Failed(format!("{title} continues in the background; {next_step}")))
        }
    };
    context.out.leave_live(&[]);
    let (home, finished) = finished?;
    if finished.step() == Step::Failed {
        return Err(Error::Failed(format!(
            "{title} failed, and lost no data: {}",
            one_line(&finished.error)
        )));
    }
    if !home.elsewhere.is_empty() {
        context.out.note(format_args!(
            "constraints, paths or a lack of room keep these on other nodes: {}",
            one_line(&show::listed(&home.elsewhere, NAMES_MAX))
        ));
    }
    context.out.line(format_args!(
        "stack {stack} is on node {}",
        one_line(&finished.node)
    ))
}

/// Returns the move of the stack that is in progress.
#[must_use]
pub fn active_move(home: &v1::StackHome) -> Option<&v1::StackMove> {
    let latest_move = home.latest_move.as_ref();
    latest_move.filter(|latest_move| matches!(latest_move.step(), Step::Volumes | Step::Tasks))
}

/// Returns two lines for each stack whose volumes or tasks are scattered: what is apart, and the command that joins it.
pub(crate) async fn advice(daemon: &Daemon) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    for stack in objects::revisions(daemon, "").await? {
        let Some(home) = stack.home else {
            continue;
        };
        if home.apart.is_empty() || active_move(&home).is_some() {
            continue;
        }
        lines.push(one_line(&format!(
            "stack {} depends on more nodes than its home, {}; other nodes have {}",
            stack.name,
            home.node,
            show::listed(&home.apart, NAMES_MAX)
        )));
        let command = format!("muster stack move {} --to {}", stack.name, home.node);
        lines.push(format!("    -> run `{}`", one_line(&command)));
    }
    Ok(lines)
}

/// Shows the progress of the move `id` until it has finished. Returns the stack's home then, and the move.
async fn follow(
    daemon: &Daemon,
    stack: &str,
    id: u64,
    is_quiet: bool,
    out: &mut Out,
) -> Result<(v1::StackHome, v1::StackMove), Error> {
    let mut printed: Option<(Step, Instant)> = None;
    loop {
        let mut stacks = objects::revisions(daemon, stack).await?;
        let mut home = stacks.pop().and_then(|row| row.home).unwrap_or_default();
        let Some(present) = home.latest_move.take().filter(|latest| latest.id == id) else {
            return Err(Error::Failed(format!(
                "stack {stack} was moved again or removed meanwhile; `muster stack ls` shows its home"
            )));
        };
        let step = present.step();
        if !matches!(step, Step::Volumes | Step::Tasks) {
            return Ok((home, present));
        }
        if !is_quiet && let Some(line) = describe(daemon, &present).await {
            let is_due =
                printed.is_none_or(|(last, at)| last != step || at.elapsed() >= LINE_INTERVAL);
            match out.screen {
                Screen::Terminal => out.show_live(&[line]),
                Screen::Lines if is_due => {
                    out.note(line);
                    printed = Some((step, Instant::now()));
                }
                Screen::Lines => {}
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a line of progress, or `None` between two steps.
async fn describe(daemon: &Daemon, present: &v1::StackMove) -> Option<String> {
    if !present.awaited_tasks.is_empty() {
        let tasks = show::listed(&present.awaited_tasks, NAMES_MAX);
        return Some(one_line(&format!("starting on {}: {tasks}", present.node)));
    }
    if present.operation_id.is_empty() {
        return None;
    }
    let request = v1::GetVolumeOperationRequest {
        id: present.operation_id.clone(),
    };
    let response = daemon.volumes().get_volume_operation(request).await.ok()?;
    let operation = response.into_inner();
    Some(one_line(&format!(
        "{}: {}",
        show::listed(&operation.volumes, NAMES_MAX),
        progress::describe(&operation)
    )))
}
