//! Benchmarks for the figures of the README, to be run by hand on this machine. Build them in
//! the profile of packages with `cargo build --profile dist -p muster-tests --bins`, and run
//! `target/dist/bench [idle|converge|commands|failover|hop|writes|memory|nodes|networks|backends|engine|docker-api]`.
//!
//! The program prints distributions and ratios and does not judge them. The machine must be
//! otherwise idle. Benchmarks with containers need Docker Engine, `nodes`,
//! `networks` and `engine` need root, and `writes` needs etcd for a comparison.

mod api;
mod backends;
mod commands;
mod converge;
mod docker_api;
mod engine;
mod etcd;
mod failover;
mod hop;
mod idle;
mod memory;
mod networks;
mod nodes;
mod ports;
mod service;
mod volumes;
mod writes;

use std::{path::PathBuf, time::Duration};

use anyhow::Context;
use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
struct Args {
    #[command(subcommand)]
    what: Option<What>,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Memory and processor time of an idle daemon
    Idle {
        /// Number of windows to measure, one second each
        #[arg(long, default_value_t = 20)]
        windows: u32,
    },
    /// Start of a service, compared with the engine alone starting as many containers eight at a
    /// time
    Converge {
        #[arg(long, default_value_t = 50)]
        replicas: usize,
        /// Number of pairs of runs
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Single commands from end to end
    Commands {
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Three managers: time without accepted writes when the leader is killed, and when it stops
    Failover {
        #[arg(long, default_value_t = 50, value_parser = bounded(0, 1000))]
        kills: u64,
        /// Number of times that the leader stops in an orderly way
        #[arg(long, default_value_t = 20, value_parser = bounded(0, 1000))]
        hand_overs: u64,
    },
    /// Two nodes: requests to a task through its own node, and through the other
    Hop {
        #[arg(long, default_value_t = 4, value_parser = bounded(1, 512))]
        clients: u64,
        /// Duration of one turn in seconds
        #[arg(long, default_value_t = 3, value_parser = bounded(1, 600))]
        seconds: u64,
        /// Number of turns through each node
        #[arg(long, default_value_t = 3, value_parser = bounded(1, 50))]
        rounds: u64,
    },
    /// Three managers: acknowledged writes per second, compared with three members of etcd
    Writes {
        #[arg(long, default_value_t = 64, value_parser = bounded(1, 512))]
        clients: u64,
        #[arg(long, default_value_t = 256, value_parser = bounded(8, 4096))]
        value_bytes: u64,
        /// Duration of one run in seconds
        #[arg(long, default_value_t = 10, value_parser = bounded(1, 600))]
        seconds: u64,
        /// Number of runs of each system, which alternate
        #[arg(long, default_value_t = 3, value_parser = bounded(1, 50))]
        rounds: u64,
    },
    /// Three managers: resident memory without and with a long history, and time to serve again
    /// after a restart
    Memory {
        /// Number of services in the history
        #[arg(long, default_value_t = 10_000, value_parser = bounded(1, 20_000))]
        services: u64,
        /// Number of finished tasks of each service
        #[arg(long, default_value_t = 10, value_parser = bounded(1, 100))]
        tasks: u64,
    },
    /// Five hosts with an engine each: power failures of a worker and of the leader's host, short
    /// network cuts, a removal, an update and a join
    Nodes {
        /// Number of power failures of each kind
        #[arg(long, default_value_t = 20, value_parser = bounded(0, 200))]
        rounds: u64,
        /// Number of cuts of each length, spread over the hosts
        #[arg(long, default_value_t = 20, value_parser = bounded(0, 200))]
        cuts: u64,
        /// Lengths of the cuts in milliseconds
        #[arg(long, value_delimiter = ',', default_value = "2000")]
        cut_ms: Vec<u64>,
        #[arg(long, default_value_t = 20, value_parser = bounded(0, 200))]
        updates: u64,
        /// Number of replicas of the service that runs during the measurements
        #[arg(long, default_value_t = 10, value_parser = bounded(1, 100))]
        replicas: u64,
    },
    /// Two hosts: traffic between containers, compared with Docker Swarm's overlay network on the same
    /// engines, and through virtual addresses and a published port
    Networks(networks::Size),
    /// The embedded container engine, compared with Docker Engine and Docker Swarm
    Engine(engine::Size),
    /// Many nodes with simulated containers: time until each of them knows a change of a service's
    /// tasks
    Backends(backends::Size),
    /// Docker's API with many services: large lists, a client that waits, and memory over many requests
    DockerApi(docker_api::Size),
    /// The list of many volumes, and tasks beside the measurement of a large one
    Volumes(volumes::Size),
    /// Two hosts: a published port and an idle worker, compared with another version
    Ports(ports::Size),
}

fn bounded(least: u64, most: u64) -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(least..=most)
}

fn size(number: u64) -> usize {
    usize::try_from(number).expect("the flags are bounded")
}

fn main() -> anyhow::Result<()> {
    let program = program()?;
    match Args::parse().what {
        Some(What::Idle { windows }) => idle::run(&program, windows)?,
        Some(What::Converge { replicas, rounds }) => converge::run(&program, replicas, rounds)?,
        Some(What::Commands { rounds }) => commands::run(&program, rounds),
        Some(What::Failover { kills, hand_overs }) => {
            failover::run(&program, size(kills), size(hand_overs))?
        }
        Some(What::Hop {
            clients,
            seconds,
            rounds,
        }) => {
            hop::run(
                &program,
                hop::Size {
                    clients: size(clients),
                    seconds,
                    rounds: size(rounds),
                },
            )?;
        }
        Some(What::Writes {
            clients,
            value_bytes,
            seconds,
            rounds,
        }) => {
            let (clients, value_bytes, rounds) = (size(clients), size(value_bytes), size(rounds));
            writes::run(
                &program,
                writes::Size {
                    clients,
                    value_bytes,
                    seconds,
                    rounds,
                },
            )?;
        }
        Some(What::Memory { services, tasks }) => {
            memory::run(&program, size(services), size(tasks))?
        }
        Some(What::Nodes {
            rounds,
            cuts,
            cut_ms,
            updates,
            replicas,
        }) => {
            let rounds = nodes::Rounds {
                power: size(rounds),
                cuts: size(cuts),
                updates: size(updates),
            };
            let cut_spans: Vec<Duration> = cut_ms.into_iter().map(Duration::from_millis).collect();
            nodes::run(&program, rounds, size(replicas), &cut_spans)?;
        }
        Some(What::Networks(size)) => networks::run(&program, size)?,
        Some(What::Volumes(size)) => volumes::run(&program, &size)?,
        Some(What::Ports(size)) => ports::run(&program, &size)?,
        Some(What::Engine(size)) => engine::run(&program, size)?,
        Some(What::Backends(size)) => backends::run(&program, size)?,
        Some(What::DockerApi(size)) => docker_api::run(&program, size)?,
        None => {
            idle::run(&program, 20)?;
            converge::run(&program, 50, 3)?;
            commands::run(&program, 3);
        }
    }
    Ok(())
}

/// Returns the path of the binary under test. Cargo builds it into the same folder as this one.
fn program() -> anyhow::Result<String> {
    let folder = std::env::current_exe()?
        .parent()
        .context("a program has a folder")?
        .to_owned();
    let program: PathBuf = folder.join("muster-under-test");
    anyhow::ensure!(
        program.exists(),
        "{} is not built; run `cargo build --profile dist -p muster-tests --bins` first",
        program.display()
    );
    Ok(program.display().to_string())
}

/// Formats some figures as `min / median / max`.
fn spread(figures: &[f64], unit: &str) -> String {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    match (sorted.first(), sorted.get(sorted.len() / 2), sorted.last()) {
        (Some(min), Some(median), Some(max)) => {
            format!("min {min:.2}  median {median:.2}  max {max:.2} {unit}")
        }
        _ => "nothing measured".to_owned(),
    }
}

/// Formats many figures with their tail.
fn distribution(figures: &[f64], unit: &str) -> String {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at =
        |part: usize| sorted.get((sorted.len() * part / 100).min(sorted.len().saturating_sub(1)));
    match (at(0), at(50), at(90), at(99), sorted.last()) {
        (Some(min), Some(p50), Some(p90), Some(p99), Some(max)) => format!(
            "min {min:.1}  p50 {p50:.1}  p90 {p90:.1}  p99 {p99:.1}  max {max:.1} {unit}  ({} times)",
            sorted.len()
        ),
        _ => "nothing measured".to_owned(),
    }
}
