//! `muster rebalance`.

use std::time::Duration;

use muster_proto::v1::{self, ProgressState};
use muster_types::{
    parse,
    show::{self, counted},
    task::Slot,
};
use tokio::time::sleep;

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    flags::{self, whole},
    format::{
        flag::{self, Format},
        list::{Column, List},
        text::one_line,
    },
    out::Out,
    response,
    view::{self, NodeView},
    wait::{
        follow::{ResumingStream, StreamEvent},
        tally::{Tally, TallySnapshot, word},
    },
};

/// Move running tasks to nodes that have fewer
///
/// Use it after a node has joined or returned. Tasks move to where the scheduler would place them
/// now. It first spreads the tasks of each service over its placement preferences and the nodes,
/// then evens out the number of tasks on each node. It respects constraints, the maximum of
/// replicas per node and the free resources of nodes.
///
/// A move starts the task on its new node, waits until it is ready, and only then stops the old
/// one. The update parallelism of the service limits how many of its tasks move at once. If the new
/// task does not become ready, the old one stays.
///
/// Tasks do not move if their service cannot run twice at once (host port, writable volume,
/// --on-isolation stop), has the update order stop-first, or has a rollout in progress. Nothing
/// moves while a node is down. The command shows why a task stays that would be better placed
/// elsewhere.
///
/// `muster cluster update --auto-rebalance true` moves tasks automatically, a few at a time.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster rebalance --dry-run
  muster rebalance --max-moves 3
  muster rebalance --detach")]
pub struct Args {
    /// Only show which tasks would move, and where
    #[arg(long)]
    pub dry_run: bool,
    /// Maximum number of tasks to move, up to 500
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = whole(1..=500_u32))]
    pub max_moves: u32,
    /// Return immediately instead of waiting for the moves
    #[arg(short, long)]
    pub detach: bool,
    /// Maximum time to wait (default: no limit)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub timeout: Option<Duration>,
    /// Output format: table, json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
}

/// A move as the managers planned it, with the names of its nodes.
#[derive(Clone, Debug)]
struct Relocation {
    wire: v1::rebalance_response::Move,
    slot: Slot,
    from: String,
    to: String,
}

const COLUMNS: &[Column] = &[
    Column::new("Service", "SERVICE"),
    Column::new("Slot", "SLOT"),
    Column::new("From", "FROM"),
    Column::new("To", "TO"),
    Column::new("Task", "TASK"),
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let timeout = ("--timeout", args.timeout.is_some());
    flags::apart(
        ("--dry-run", args.dry_run),
        &[("--detach", args.detach), timeout],
    )?;
    flags::apart(("--detach", args.detach), &[timeout])?;
    let daemon = context.connect().await?;
    let request = v1::RebalanceRequest {
        max_moves: args.max_moves,
        dry_run: args.dry_run,
    };
    let response = daemon.control().rebalance(request).await?.into_inner();
    if let Some(held) = response.held {
        return Err(Error::Failed(held));
    }
    let nodes = daemon.nodes().await?;
    let moves = response
        .moves
        .into_iter()
        .map(|one| relocation(one, &nodes))
        .collect::<Result<Vec<_>, _>>()?;
    if !moves.is_empty() {
        table(&moves).print(&args.format, context.out)?;
    }
    for staying in &response.staying {
        context.out.note(format_args!(
            "service {} stays as it is: {}",
            staying.service_name, staying.reason
        ));
    }
    if moves.is_empty() {
        context.out.note(if response.staying.is_empty() {
            "no task would be better placed elsewhere; nothing moves"
        } else {
            "no other task would be better placed elsewhere; nothing moves"
        });
        return Ok(());
    }
    if response.more {
        context.out.note(format_args!(
            "more than {} would be better placed elsewhere; repeat the command to move the others",
            counted(args.max_moves as usize, "task")
        ));
    }
    if args.dry_run || args.detach {
        return Ok(());
    }
    context.out.flush()?;
    follow(&args, moves, &daemon, context.out).await
}

fn relocation(wire: v1::rebalance_response::Move, nodes: &[NodeView]) -> Result<Relocation, Error> {
    let slot: Slot = response::required("a task's slot", wire.slot.clone())?;
    Ok(Relocation {
        from: one_line(&view::node::name(nodes, &wire.from)),
        to: one_line(&view::node::name(nodes, &wire.to)),
        slot,
        wire,
    })
}

fn table(moves: &[Relocation]) -> List {
    let row = |one: &Relocation| {
        vec![
            one.wire.service_name.clone(),
            one.slot.to_string(),
            one.from.clone(),
            one.to.clone(),
            one.wire.task_id.clone(),
        ]
    };
    List::new(COLUMNS, moves.iter().map(row).collect())
}

async fn follow(
    args: &Args,
    moves: Vec<Relocation>,
    daemon: &Daemon,
    out: &mut Out,
) -> Result<(), Error> {
    let mut tally = Tally::default();
    let mut latest = Vec::new();
    let late = async {
        match args.timeout {
            Some(timeout) => {
                sleep(timeout).await;
                timeout
            }
            None => std::future::pending().await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = until_over(&moves, daemon, &mut tally, &mut latest, out) => outcome,
        timeout = late => Err(Error::Failed(unfinished(&moves, &latest, timeout))),
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(
            "the moves continue in the background; watch them with `muster rebalance --dry-run` and `muster node ps`"
                .to_owned(),
        )),
    };
    tally.end(out);
    outcome?;
    report_moves(&moves, &latest, out)
}

/// Waits until all moves are over. `latest` gets their progress in the order of `moves`.
async fn until_over(
    moves: &[Relocation],
    daemon: &Daemon,
    tally: &mut Tally,
    latest: &mut Vec<v1::TaskProgress>,
    out: &mut Out,
) -> Result<(), Error> {
    let mut responses = ResumingStream::new(async |_| {
        let request = v1::WatchMovesRequest {
            moves: moves.iter().map(|one| one.wire.clone()).collect(),
        };
        Ok(daemon.control().watch_moves(request).await?.into_inner())
    });
    loop {
        let StreamEvent::Response(response) = responses.next(out).await? else {
            return Err(Error::Failed(
                "the moves have begun, but the leader does not report their progress; watch them \
                 with `muster node ps`"
                    .to_owned(),
            ));
        };
        let state = response.state();
        *latest = response.tasks;
        tally.show(&tallied(moves, latest), out);
        if state == ProgressState::Converged {
            return Ok(());
        }
    }
}

fn tallied(moves: &[Relocation], progress: &[v1::TaskProgress]) -> TallySnapshot {
    let count = |state| progress.iter().filter(|one| one.state() == state).count();
    let moved = count(ProgressState::Converged);
    let stayed = count(ProgressState::Stuck);
    let rest = if stayed > 0 {
        format!(", {stayed} stayed")
    } else {
        String::new()
    };
    let overall = format!("{moved} of {} moved{rest}", counted(moves.len(), "task"));
    let open = progress.iter().filter(|one| !is_over(one));
    TallySnapshot {
        done: moved + stayed,
        of: moves.len(),
        overall,
        each: open.map(word).collect(),
    }
}

fn is_over(one: &v1::TaskProgress) -> bool {
    matches!(one.state(), ProgressState::Converged | ProgressState::Stuck)
}

fn unfinished(moves: &[Relocation], progress: &[v1::TaskProgress], timeout: Duration) -> String {
    let left = moves.len() - progress.iter().filter(|one| is_over(one)).count();
    format!(
        "{left} of {} {} not finished after {}; the rest continues, watch it with `muster node ps`",
        counted(moves.len(), "move"),
        if left == 1 { "is" } else { "are" },
        show::duration(timeout)
    )
}

/// Prints the outcome of each move. Fails if a task stayed in place.
fn report_moves(
    moves: &[Relocation],
    progress: &[v1::TaskProgress],
    out: &mut Out,
) -> Result<(), Error> {
    let mut all_moved = true;
    for (one, end) in moves.iter().zip(progress) {
        let name = one_line(&end.name);
        let from = &one.from;
        let to = &one.to;
        if end.state() == ProgressState::Converged {
            out.note(format_args!("{name} moved from {from} to {to}"));
        } else {
            all_moved = false;
            let why = one_line(&end.reason);
            out.note(format_args!(
                "{name} did not move from {from} to {to}: {why}"
            ));
        }
    }
    if all_moved {
        Ok(())
    } else {
        Err(Error::AlreadyReported)
    }
}
