//! `muster unlock`.

use std::{
    io::{self, Read as _},
    path::Path,
};

use muster_proto::{
    unlock_key::{InvalidKey, UnlockKey},
    v1,
};

use crate::{
    context::Context,
    environment::{CommandEnvironment, terminal::Echo},
    error::Error,
};

/// Maximum size of standard input. A key is far shorter.
const INPUT_BYTES_MAX: u64 = 4096;

/// Start a manager whose keys are locked
///
/// Prompts for the key that `muster unlock-key` prints on another manager, or reads it from standard
/// input.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster unlock
  muster unlock < key.txt")]
pub struct Args {}

pub async fn run(_args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let host = daemon.local().info(v1::InfoRequest::default()).await?;
    if !host.into_inner().membership.is_some_and(|own| own.locked) {
        return Err(Error::Failed(
            "this host has no locked manager; see its state with `muster info`".to_owned(),
        ));
    }
    let key = read(context.environment)?;
    let request = v1::UnlockRequest {
        key: key.to_string(),
    };
    let unlocked = daemon.local().unlock(request).await?.into_inner();
    context.out.line(format_args!(
        "this manager ({}) is unlocked, and continues in cluster {}",
        unlocked.node_id, unlocked.cluster_id
    ))
}

fn read(environment: &dyn CommandEnvironment) -> Result<UnlockKey, Error> {
    let typed = match typed(environment) {
        Ok(typed) => typed,
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            return Err(Error::AlreadyReported);
        }
        Err(error) => {
            return Err(Error::Failed(format!(
                "cannot read the key: {error}; pass it like `muster unlock < FILE`"
            )));
        }
    };
    typed
        .parse()
        .map_err(|invalid: InvalidKey| Error::Failed(invalid.to_string()))
}

fn typed(environment: &dyn CommandEnvironment) -> io::Result<String> {
    let input = environment.open(Path::new("-"))?;
    if input.is_terminal
        && let Some(typed) = environment.prompt("unlock key: ", Echo::Hidden)?
    {
        return Ok(typed);
    }
    io::read_to_string(input.reader.take(INPUT_BYTES_MAX))
}
