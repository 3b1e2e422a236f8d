//! `muster import`: takes over a running Docker Swarm.
//!
//! The `survey` reads both clusters, the pure `plan` decides, and `copy`, `switch` and `undo` carry that out.
//! A plan names only what is missing, so a command that was killed continues when it is repeated. A service starts in
//! one cluster only after all tasks of its group have stopped in the other.

mod copy;
mod engine;
mod journal;
mod plan;
mod probes;
mod secrets;
mod survey;
mod swarm;
mod switch;
mod undo;

use std::{path::PathBuf, time::Duration};

use muster_types::{parse, task::SettingsLevel};
use tokio::time::{Instant, sleep};

use self::{engine::SwarmEngine, plan::AnonymousVolumes};
use crate::{
    commands::standalone::{StandaloneCommands, daemon::DOCKER_SOCKET},
    connect::Daemon,
    context::Context,
    error::Error,
    spec::managers,
};

/// Each wait of a switch adds up to this to its pause.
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
    managers::check_settings(&clusters.daemon, SettingsLevel::Privileges).await?;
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

/// Repeats a check until it names nothing to wait for. Fails at the timeout with what it named last.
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
