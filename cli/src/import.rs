//! `muster import`: takes over a running Docker Swarm.
//!
//! Each step reads what both clusters have and does what is missing, so a command that was killed continues when it is
//! repeated. A service starts in one cluster only after all tasks of its group have stopped in the other.

mod convert;
mod engine;
mod journal;
mod objects;
mod secrets;
mod survey;
mod switch;
mod undo;

use std::{path::PathBuf, time::Duration};

use muster_types::{parse, task::SettingsLevel};
use tokio::time::{Instant, sleep};

use self::{engine::SwarmEngine, survey::SwarmSurvey};
use crate::{
    context::Context,
    error::Error,
    spec::managers,
    standalone::{StandaloneCommands, daemon::DOCKER_SOCKET},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Clone, Debug)]
pub struct ImportFlags {
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,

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

pub async fn run(
    command: Command,
    standalone: &dyn StandaloneCommands,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let (Command::Swarm(flags) | Command::Switch { flags, .. }) = &command;
    let (engine, daemon) = (
        SwarmEngine::open(&flags.docker_socket).await?,
        context.connect().await?,
    );
    managers::check_settings(&daemon, SettingsLevel::Delivery).await?;
    let survey = SwarmSurvey::take(engine, daemon).await?;
    match &command {
        Command::Swarm(_) => objects::run(&survey, flags.dry_run, standalone, context).await,
        Command::Switch {
            undo: false,
            stack,
            timeout,
            ..
        } => switch::run(&survey, stack, *timeout, flags.dry_run, context).await,
        Command::Switch {
            undo: true,
            stack,
            timeout,
            ..
        } => {
            let journal = journal::SwitchJournal::find(&survey, stack)?.ok_or_else(|| {
                Error::Failed(format!(
                    "{stack} was not switched; `muster import swarm --dry-run` shows the state of \
                     each stack"
                ))
            })?;
            undo::run(&survey, &journal, *timeout, flags.dry_run, context.out).await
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
