//! `muster import` takes over a running Docker Swarm. It runs on a Swarm manager, and is a client of both clusters.
//!
//! `import swarm` copies Swarm's objects. Its services arrive *held*: they exist in Muster, but get no tasks.
//! `import switch` then stops a *group* of services in Swarm and starts it in Muster. A group has all services that
//! share a stack, a network or a volume. `import switch --undo` gives the group back.
//!
//! Each command has three steps. `survey` reads both clusters, `plan` decides without any I/O, and `copy`, `switch` or
//! `undo` carries the plan out. They keep two invariants:
//!
//! - A service starts in one cluster only after all tasks of its group have stopped in the other.
//! - A plan names only what is still missing, so a command that was killed continues when it is repeated. The `journal`
//!   stores what a survey can no longer see once a switch has removed the services from Swarm.

mod copy;
mod engine;
mod journal;
mod migrate;
mod plan;
mod probes;
mod secrets;
mod survey;
mod swarm;
mod switch;
mod undo;

use std::{path::PathBuf, time::Duration};

use muster_types::parse;
use tokio::time::{Instant, sleep};

use self::{engine::SwarmEngine, plan::AnonymousVolumes};
use crate::{
    commands::standalone::{StandaloneCommands, daemon::DOCKER_SOCKET},
    connect::Daemon,
    context::Context,
    error::Error,
};

/// Interval of the checks in [`wait`]. Each wait during a switch can lengthen the services' downtime by this much.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of simultaneous requests to one cluster.
const CONCURRENT_MAX: usize = 16;

#[derive(clap::Args, Clone, Debug)]
pub struct ImportFlags {
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,

    /// Accept that the switch deletes volumes without a name, such as those that an image declares
    #[arg(long)]
    discard_anonymous_volumes: bool,

    /// Socket of Docker Engine on a Swarm manager
    #[arg(long, value_name = "PATH", default_value = DOCKER_SOCKET, value_parser = crate::connect::socket)]
    docker_socket: PathBuf,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Copy networks, configs, secrets, node labels and services; Swarm keeps running them
    #[command(after_help = "Examples:\n  muster import swarm --dry-run\n  muster import swarm")]
    Swarm(ImportFlags),
    /// Stop a stack in Swarm and start it here, with the stacks that share its networks or volumes
    ///
    /// A switch that fails is undone. One that was interrupted continues when you repeat it.
    #[command(
        after_help = "Examples:\n  muster import switch shop\n  muster import switch --undo shop"
    )]
    Switch {
        /// Give it back to Swarm, with the specs that it had there
        #[arg(long)]
        undo: bool,
        /// Undo the switch although the services have changed since
        #[arg(long)]
        discard_changes: bool,
        /// Time for the tasks to start
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse::duration)]
        timeout: Duration,
        #[command(flatten)]
        flags: ImportFlags,
        /// Name of the stack, or of a service without one
        #[arg(value_name = "STACK")]
        stack: String,
    },
}

/// The clients of both clusters.
struct Clusters {
    engine: SwarmEngine,
    daemon: Daemon,
}

impl ImportFlags {
    fn anonymous_volumes(&self) -> AnonymousVolumes {
        if self.discard_anonymous_volumes {
            AnonymousVolumes::Discard
        } else {
            AnonymousVolumes::Protect
        }
    }
}

pub async fn run(
    command: Command,
    standalone: &dyn StandaloneCommands,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if let Command::Switch {
        undo: false,
        discard_changes: true,
        ..
    } = command
    {
        return Err(Error::Usage(
            "--discard-changes is only for --undo; add that flag, or leave this one out".to_owned(),
        ));
    }
    let (Command::Swarm(flags) | Command::Switch { flags, .. }) = &command;
    let clusters = Clusters {
        engine: SwarmEngine::open(&flags.docker_socket).await?,
        daemon: context.connect().await?,
    };
    match &command {
        Command::Swarm(_) => copy::run(&clusters, flags, standalone, context.out).await,
        Command::Switch {
            undo: false,
            stack,
            timeout,
            ..
        } => switch::run(&clusters, stack, *timeout, flags, context).await,
        Command::Switch {
            undo: true,
            discard_changes,
            stack,
            timeout,
            ..
        } => {
            let request = undo::UndoRequest {
                stack,
                timeout: *timeout,
                is_dry_run: flags.dry_run,
                discards_changes: *discard_changes,
            };
            undo::run(&clusters, &request, context.out).await
        }
    }
}

/// Repeats `check` until it returns `None`. Until then, it returns a message that says what it is waiting for. After
/// the timeout, the last such message becomes the error.
async fn wait(
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<String>, Error>,
) -> Result<(), Error> {
    let began = Instant::now();
    while let Some(reason) = check().await? {
        if began.elapsed() > timeout {
            return Err(Error::Failed(reason));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
