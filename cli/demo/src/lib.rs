//! `muster demo`: shows the main job on this machine, from nothing and back to nothing.
//!
//! The demo runs the muster binary as a new user would, in child processes. It starts three daemons
//! at loopback addresses of this machine, in a temporary directory, and then runs the commands. At the
//! end, and also after an error or Ctrl-C, the demo removes everything it created, by the ids that
//! it noted.

/// Works like `println!`, but ignores a closed stdout (`muster demo | head`), because the demo
/// still has to clean up.
macro_rules! say {
    ($($text:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*))))
    };
}

mod clients;
mod cluster;
mod engine;
pub mod image;
mod leader;
pub mod load;
mod node;
pub mod route;
mod script;
mod steps;
mod writer;

use muster_cli::{commands::standalone::demo::Args, connect::Host};
use tokio::signal::unix::{SignalKind, signal};

use cluster::Cluster;
use engine::{Engine, ImageStore};

/// Runs the demo, or makes images for the daemon at `host`.
pub async fn run(args: Args, host: &Host) -> anyhow::Result<()> {
    if !args.images.is_empty() {
        let place = ImageStore::choose(&args, host).await?;
        return make_images(&place, &args.images).await;
    }
    let engine = Engine::choose(&args).await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    let mut cluster = Cluster::prepare(engine, &args).await?;
    let outcome = tokio::select! {
        outcome = script::run(&mut cluster) => outcome,
        _ = interrupt.recv() => Err(anyhow::anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow::anyhow!("stopped by SIGTERM")),
        _ = hang_up.recv() => Err(anyhow::anyhow!("the terminal was closed")),
    };
    if args.keep && outcome.is_ok() {
        cluster.keep();
        return Ok(());
    }
    say!(
        "\ncleaning up: containers, daemons, images, {}",
        cluster.dir().display()
    );
    let cleaned = cluster.remove().await;
    outcome.and(cleaned)
}

async fn make_images(place: &ImageStore, references: &[String]) -> anyhow::Result<()> {
    for reference in references {
        let id = place.make(reference).await?;
        say!("{reference}  {id}");
    }
    Ok(())
}
