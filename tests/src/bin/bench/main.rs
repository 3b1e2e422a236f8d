//! The benchmarks of `docs/benchmarks.md`, which are run by hand. They measure the binary in `MUSTER_TEST_BINARY`, or
//! else the one that was built with them.
//!
//! The benchmark prints distributions and ratios and does not judge them. The machine must be
//! otherwise idle. Benchmarks with containers need Docker Engine, `nodes`,
//! `networks` and `engine` need root, and `writes` needs etcd for a comparison.

mod api;
mod backends;
mod commands;
mod converge;
mod dashboard;
mod delivery;
mod docker_api;
mod engine;
mod etcd;
mod failover;
mod features;
mod hop;
mod idle;
mod log_sink;
mod memory;
mod networks;
mod nodes;
mod ports;
mod routes;
mod service;
mod stacks;
mod standby;
mod volume_data;
mod volumes;
mod writes;

use std::{path::Path, time::Duration};

use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
struct Args {
    #[command(subcommand)]
    what: Option<Benchmark>,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Memory and CPU time of an idle daemon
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
    /// An edit beside Compose or Swarm, images beside a registry, 1,000 schedules, or the shop's switch from Swarm
    Delivery {
        #[arg(value_parser = ["edit", "edit-cluster", "images", "schedules", "switch"])]
        part: String,
        /// Size of the base image of an edit
        #[arg(long, default_value_t = 400)]
        megabytes: u64,
    },
    /// Each feature once through each interface, with a small project and with one ten times as large
    Features(features::FeaturesOptions),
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
    /// Three managers: acknowledged writes per second, compared with three members of etcd and with
    /// another version
    Writes(writes::WritesOptions),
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
    /// Two hosts: traffic between containers, also through virtual addresses and a published port
    Networks(networks::NetworksOptions),
    /// The embedded container engine, compared with Docker Engine
    Engine(engine::EngineOptions),
    /// Many nodes with simulated containers: time until each of them knows a change of a service's
    /// tasks
    Backends(backends::BackendsOptions),
    /// Docker's API with many services: large lists, a client that waits, and memory over many requests
    DockerApi(docker_api::DockerApiOptions),
    /// Plans and unchanged deployments of a stack, and of one ten times as large
    Stacks {
        #[arg(long, default_value_t = 100)]
        services: usize,
        #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..))]
        rounds: u16,
    },
    /// The list of many volumes, and tasks beside the measurement of a large one
    Volumes(volumes::VolumesOptions),
    /// Moves beside rsync, backups and restores beside restic, and a move of PostgreSQL under pgbench
    VolumeData(volume_data::VolumeDataOptions),
    /// Standby copies: power cuts, drains and reboots under PostgreSQL, and the cost of rounds
    Standby(standby::StandbyOptions),
    /// Routes beside nginx, HAProxy, Traefik and Caddy
    Routes(routes::RoutesOptions),
    /// Two hosts: a published port and an idle worker, compared with another version
    Ports(ports::PortsOptions),
    /// Lines per second into a log sink, and memory while it is down
    LogSink,
    /// The dashboard in Chromium: loads, changes, the cost of ten tabs, and a long log
    Dashboard {
        /// Services, each with ten simulated tasks
        #[arg(long, default_value_t = 1_000, value_parser = bounded(2, 2_000))]
        services: u64,
    },
}

fn bounded(least: u64, most: u64) -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(least..=most)
}

fn size(number: u64) -> usize {
    usize::try_from(number).expect("the flags are bounded")
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let binary = muster_tests::binary();
    anyhow::ensure!(
        Path::new(binary).is_absolute() && Path::new(binary).is_file(),
        "cannot find {binary}; set MUSTER_TEST_BINARY to the absolute path of the binary to measure"
    );
    match args.what {
        Some(Benchmark::Idle { windows }) => idle::run(binary, windows)?,
        Some(Benchmark::Converge { replicas, rounds }) => converge::run(binary, replicas, rounds)?,
        Some(Benchmark::Stacks { services, rounds }) => {
            stacks::run(binary, services, rounds.into())?
        }
        Some(Benchmark::Commands { rounds }) => commands::run(binary, rounds),
        Some(Benchmark::Failover { kills, hand_overs }) => {
            failover::run(binary, size(kills), size(hand_overs))?
        }
        Some(Benchmark::Hop {
            clients,
            seconds,
            rounds,
        }) => {
            hop::run(
                binary,
                hop::HopOptions {
                    clients: size(clients),
                    seconds,
                    rounds: size(rounds),
                },
            )?;
        }
        Some(Benchmark::Writes(options)) => writes::run(binary, &options)?,
        Some(Benchmark::Memory { services, tasks }) => {
            memory::run(binary, size(services), size(tasks))?
        }
        Some(Benchmark::Nodes {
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
            nodes::run(binary, rounds, size(replicas), &cut_spans)?;
        }
        Some(Benchmark::Networks(size)) => networks::run(binary, size)?,
        Some(Benchmark::Volumes(size)) => volumes::run(binary, &size)?,
        Some(Benchmark::VolumeData(size)) => volume_data::run(binary, &size)?,
        Some(Benchmark::Standby(options)) => standby::run(binary, &options)?,
        Some(Benchmark::Routes(size)) => routes::run(binary, &size)?,
        Some(Benchmark::Dashboard { services }) => dashboard::run(binary, services),
        Some(Benchmark::Features(options)) => features::run(binary, &options)?,
        Some(Benchmark::LogSink) => log_sink::run(binary),
        Some(Benchmark::Delivery { part, megabytes }) => delivery::run(binary, &part, megabytes),
        Some(Benchmark::Ports(size)) => ports::run(binary, &size)?,
        Some(Benchmark::Engine(size)) => engine::run(binary, size)?,
        Some(Benchmark::Backends(size)) => backends::run(binary, size)?,
        Some(Benchmark::DockerApi(size)) => docker_api::run(binary, size)?,
        None => {
            idle::run(binary, 20)?;
            converge::run(binary, 50, 3)?;
            commands::run(binary, 3);
        }
    }
    Ok(())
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
