//! Fault tests with real Muster processes. Each subcommand starts the processes in its own directory,
//! disturbs them, records the responses to the clients, and checks whether the cluster kept its promises.
//! [`run`] has the driver, and its presets with simulated containers.
//!
//! A seed decides the clients' writes and the moments of the faults. The processes themselves run
//! freely, so the same seed repeats the load but not the interleaving. Only a recorded history
//! replays exactly, with `check FILE`.
//!
//! The checks deliberately know only Muster's command line and Docker's API. The agents of [`scale`] also
//! speak the protocol between nodes.

pub mod bugs;
mod chart;
mod check;
pub mod compare;
mod history;
pub mod lab;
mod model;
mod options;
pub mod run;
pub mod scale;
pub mod traffic;

use std::path::Path;

use anyhow::Context;

/// Judges a history that an earlier run wrote, and prints the verdict. Returns whether the history
/// has no violations.
pub fn check(history: &Path) -> anyhow::Result<bool> {
    let file = std::fs::File::open(history)
        .with_context(|| format!("cannot open {}", history.display()))?;
    let verdict = check::check(&history::read(file)?);
    println!("{verdict}");
    Ok(verdict.violations.is_empty())
}
