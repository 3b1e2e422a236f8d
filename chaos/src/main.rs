//! The command line of the chaos runs.

use std::{path::PathBuf, process::ExitCode};

use clap::{Parser, Subcommand};
use muster_chaos::{
    bugs, compare,
    run::{self, Preset, PresetOptions},
    scale,
};

#[derive(Debug, Parser)]
#[command(
    name = "muster-chaos",
    about = "injects faults into real muster processes and checks that they keep their promises"
)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run real programs on five hosts through faults and planned changes; needs root
    Run(run::RunOptions),
    /// Run a read-only disk, a wrong clock, snapshots, a clone and a broken release, once each; needs root
    BadDays(run::BadDaysOptions),
    /// Plant each bug of the bank in the source tree, and report what catches it
    Bugs(bugs::BugsOptions),
    /// Measure the same work with Docker Swarm and with both engines of Muster; needs root
    Compare(compare::CompareOptions),
    /// Measure three managers with many simulated agents; needs root
    Scale(scale::ScaleOptions),
    /// Kill a daemon with SIGKILL at random moments while clients write through it
    KillDaemon(PresetOptions),
    /// Kill a random one of three managers while clients write through all of them
    KillManager(PresetOptions),
    /// Pause a random one of three managers while clients write, and resume it later
    PauseManager(PresetOptions),
    /// Cut a random one of three managers off the network, in one direction or both; needs root
    Partition(PresetOptions),
    /// Check the history of an earlier run
    Check {
        /// The run's history.jsonl
        history: PathBuf,
    },
}

fn main() -> ExitCode {
    match run(Args::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("muster-chaos: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the run passed.
fn run(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Run(options) => run::run(&options),
        Command::BadDays(options) => run::run(&options.into()),
        Command::Bugs(options) => bugs::run(&options, &tokio::runtime::Runtime::new()?),
        Command::Compare(options) => compare::run(&options).map(|()| true),
        Command::Scale(options) => scale::run(&options),
        Command::KillDaemon(options) => Preset::KillDaemon.run(&options),
        Command::KillManager(options) => Preset::KillManager.run(&options),
        Command::PauseManager(options) => Preset::PauseManager.run(&options),
        Command::Partition(options) => Preset::Partition.run(&options),
        Command::Check { history } => muster_chaos::check(&history),
    }
}
