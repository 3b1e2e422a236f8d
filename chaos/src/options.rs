//! Options that all runs have in common.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::ensure;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of rounds, each with faults while clients write
    #[arg(long, default_value_t = 20)]
    pub rounds: u32,
    /// Number of clients that write at the same time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub clients: u32,
    /// Seed for the writes and the moments of the faults (default: a random one, which is printed)
    #[arg(long)]
    pub seed: Option<u64>,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    pub muster: Option<PathBuf>,
    /// Keep the history, the daemons' logs and their data even if the run passes
    #[arg(long)]
    pub keep: bool,
}

impl Options {
    /// Returns the absolute path of the binary under test.
    pub(crate) fn binary(&self) -> anyhow::Result<PathBuf> {
        binary(self.muster.as_deref())
    }

    /// Returns the command line that repeats the same load.
    pub(crate) fn replay(&self, subcommand: &str, seed: u64, binary: &Path) -> String {
        let (rounds, clients, binary) = (self.rounds, self.clients, binary.display());
        format!(
            "muster-chaos {subcommand} --rounds {rounds} --clients {clients} --seed {seed} --muster {binary}"
        )
    }
}

/// Returns when this process receives SIGINT or SIGTERM.
pub(crate) async fn stop_signal() {
    let (interrupt, terminate) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    );
    match (interrupt, terminate) {
        (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        },
        // Without signal handlers, this process cannot receive a stop signal.
        (Err(_), _) | (_, Err(_)) => std::future::pending().await,
    }
}

/// Returns the absolute path of the chosen binary, or of `muster` beside this program. Under `cargo run`, builds
/// that first with the same profile, so a run never tests stale code.
pub(crate) fn binary(chosen: Option<&Path>) -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe()?.with_file_name("muster");
    if chosen.is_none() && std::env::var_os("CARGO").is_some() {
        let dir = beside.parent().and_then(Path::file_name);
        let profile = dir.filter(|dir| *dir != "debug").unwrap_or("dev".as_ref());
        let built = cargo()
            .args(["build", "-p", "muster", "--profile"])
            .arg(profile)
            .status()?;
        ensure!(built.success(), "cannot build muster");
    }
    let binary = chosen.unwrap_or(&beside);
    ensure!(
        binary.is_file(),
        "there is no {}; build it with `cargo build`, or name it with --muster",
        binary.display()
    );
    Ok(binary.canonicalize()?)
}

/// Returns Cargo without the variables of `cargo run`. Build scripts watch some of them, and would run again.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            cargo.env_remove(name);
        }
    }
    cargo
}
