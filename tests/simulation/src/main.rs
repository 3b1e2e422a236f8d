//! Does one run in this process: `muster-simulation --seed 17`. Prints the violations and exits
//! with 1, or with 0 if there are none.

use muster_simulation::{standby::StandbyBug, starvation::Starvation, volumes::PlantedBug};
use std::{thread, time::Duration};

use clap::{Parser, ValueEnum};
use muster_simulation::{entropy, run::run, trace};

#[derive(Debug, Parser)]
struct Args {
    #[arg(long)]
    seed: u64,
    #[arg(long, value_enum, default_value = "nothing")]
    print: Verbosity,
    /// Also print the managers' log lines that match this filter of `tracing`, for example `info`
    #[arg(long)]
    log: Option<String>,
    /// Plant a bug, which an invariant should find
    #[arg(long, value_enum)]
    plant: Option<PlantedBug>,
    /// Follows a nightly job through these days of a year, instead of the usual run.
    #[arg(long, num_args = 2, value_names = ["FIRST", "END"])]
    schedule_days: Vec<u32>,
    /// Starves the hosts in this way, instead of the usual run.
    #[arg(long, value_enum)]
    starve: Option<Starvation>,
    /// Fails the nodes of a database with a standby copy, instead of the usual run.
    #[arg(long)]
    standby: bool,
    /// Plant a bug in those nodes
    #[arg(long, value_enum, requires = "standby")]
    plant_in_standby: Option<StandbyBug>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Verbosity {
    Nothing,
    Events,
    Everything,
}

impl From<Verbosity> for trace::Verbosity {
    fn from(print: Verbosity) -> Self {
        match print {
            Verbosity::Nothing => trace::Verbosity::Nothing,
            Verbosity::Events => trace::Verbosity::Events,
            Verbosity::Everything => trace::Verbosity::Everything,
        }
    }
}

/// Maximum time for a run on the real clock. A run takes one or two seconds, but it would take for
/// ever if simulated time stood still.
const RUN_MAX: Duration = Duration::from_secs(300);

/// Terminates the process if the run takes too long.
fn limit() {
    thread::spawn(|| {
        thread::park_timeout(RUN_MAX);
        println!(
            "the run takes more than {} s: simulated time stands still",
            RUN_MAX.as_secs()
        );
        std::process::exit(2);
    });
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    entropy::begin(args.seed);
    if let Some(filter) = &args.log {
        let filter = tracing_subscriber::EnvFilter::new(filter);
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .without_time()
            .init();
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    let scenario = match (&args.schedule_days[..], args.starve) {
        (&[first, end], _) => {
            Some(runtime.block_on(muster_simulation::schedules::run(args.seed, first..end)))
        }
        (_, Some(how)) => {
            Some(runtime.block_on(muster_simulation::starvation::run(args.seed, how)))
        }
        (_, None) if args.standby => {
            let run = muster_simulation::standby::run(
                args.seed,
                args.print.into(),
                args.plant_in_standby,
            );
            Some(runtime.block_on(run))
        }
        (_, None) => None,
    };
    if let Some(result) = scenario {
        let (Ok(said) | Err(said)) = &result;
        println!("seed {}: {said}", args.seed);
        std::process::exit(i32::from(result.is_err()));
    }
    limit();
    let report = runtime.block_on(run(args.seed, args.print.into(), args.plant));
    let (requested, acknowledged, reads) = report.counts;
    let (hash, lines) = report.trace;
    println!(
        "seed {}: trace {hash:016x} of {lines} lines, {acknowledged} of {requested} writes acknowledged, {reads} reads",
        args.seed
    );
    for broken in &report.broken {
        println!("seed {}: broken: {broken}", args.seed);
    }
    // Exits without dropping anything. The data of killed processes must not be dropped, and the
    // rest need not be.
    std::process::exit(i32::from(!report.broken.is_empty()));
}
