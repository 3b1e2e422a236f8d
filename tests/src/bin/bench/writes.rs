//! Acknowledged writes per second, each durable on a majority of three managers, compared with
//! three members of etcd and with another version. All have the same number of clients, the same
//! size of values and the same machine, and are measured in turns. Each client has its own
//! connection and one write in flight.
//!
//! A write to Muster is an update of a service through the control API, which is validated and
//! planned. A write to etcd is a put. Traffic between managers is encrypted, traffic between etcd
//! members is not.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context;
use muster_tests::cluster::Cluster;
use tokio::{runtime::Runtime, task::JoinSet};
use tonic::{client::Grpc, transport::Channel};

use crate::{
    api::{self, Register},
    bounded, distribution,
    etcd::{self, Etcd},
    size, spread,
};

const MANAGERS: usize = 3;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WritesOptions {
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
    /// Another binary to compare with, such as a release
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Leave out the comparison with etcd
    #[arg(long)]
    no_etcd: bool,
    /// Leave out the runs in which the clients are spread over all managers
    #[arg(long)]
    leader_only: bool,
}

/// Managers or members that the clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Targets {
    Leader,
    All,
}

struct WriteResults {
    per_second: f64,
    took_ms: Vec<f64>,
}

/// A cluster that is measured.
enum System {
    Muster(Cluster),
    Etcd(Box<Etcd>),
}

impl System {
    fn muster(binary: &str, clients: usize) -> Self {
        let cluster = Cluster::of(binary, MANAGERS);
        for client in 0..clients {
            Register::create(&cluster[0], &format!("register{client}"));
        }
        System::Muster(cluster)
    }

    fn turn(
        &self,
        runtime: &Runtime,
        targets: Targets,
        options: &WritesOptions,
    ) -> anyhow::Result<WriteResults> {
        let count = size(options.clients);
        let clients = match self {
            // The query for the leader has a runtime of its own.
            System::Muster(cluster) => {
                runtime.block_on(ours(cluster, cluster.leader(), targets, count))?
            }
            System::Etcd(etcd) => runtime.block_on(theirs(etcd, targets, count))?,
        };
        runtime.block_on(measure(clients, options))
    }
}

/// Starts this version, and then the systems to compare it with.
fn start(binary: &str, options: &WritesOptions) -> anyhow::Result<Vec<(&'static str, System)>> {
    let clients = size(options.clients);
    let mut systems = vec![("muster", System::muster(binary, clients))];
    if let Some(path) = &options.baseline {
        let baseline = path.canonicalize().with_context(|| {
            format!(
                "cannot find {}; name an unpacked binary with --baseline",
                path.display()
            )
        })?;
        systems.push((
            "baseline",
            System::muster(&baseline.to_string_lossy(), clients),
        ));
    }
    if !options.no_etcd {
        match Etcd::start()? {
            Some(etcd) => systems.push(("etcd", System::Etcd(Box::new(etcd)))),
            None => {
                println!("etcd is not installed (apt-get install etcd-server), and is left out")
            }
        }
    }
    Ok(systems)
}

pub(crate) fn run(binary: &str, options: &WritesOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let systems = start(binary, options)?;
    println!(
        "{} clients, values of {} bytes, {} s a run",
        options.clients, options.value_bytes, options.seconds
    );
    let mut parts = vec![(Targets::Leader, "through the leader")];
    if !options.leader_only {
        parts.push((Targets::All, "spread over all three"));
    }
    for (targets, words) in parts {
        let mut results: Vec<Vec<WriteResults>> = systems.iter().map(|_| Vec::new()).collect();
        for round in 0..options.rounds {
            let mut order: Vec<_> = systems.iter().zip(&mut results).collect();
            // Otherwise, a system would always run during the background work of the same other one.
            if round % 2 == 1 {
                order.reverse();
            }
            for ((_, system), rounds) in order {
                rounds.push(system.turn(&runtime, targets, options)?);
            }
        }
        println!("{words}");
        show(systems[0].0, &results[0]);
        for ((name, _), rounds) in systems.iter().zip(&results).skip(1) {
            show(name, rounds);
            show_ratios(name, &results[0], rounds);
        }
    }
    Ok(())
}

/// A ratio compares runs of the same round, because the speed of a machine changes.
fn show_ratios(who: &str, own: &[WriteResults], other: &[WriteResults]) {
    let pairs = own.iter().zip(other);
    let ratios: Vec<f64> = pairs
        .map(|(own, other)| own.per_second / other.per_second)
        .collect();
    println!("  ratio to {who} in each round: {ratios:.2?}");
    println!("  ratio to {who}: {}", spread(&ratios, "times"));
}

fn show(who: &str, rounds: &[WriteResults]) {
    let per_second: Vec<f64> = rounds.iter().map(|measured| measured.per_second).collect();
    let took: Vec<f64> = rounds
        .iter()
        .flat_map(|measured| measured.took_ms.iter().copied())
        .collect();
    println!("  {who:8} {}", spread(&per_second, "acknowledged writes/s"));
    println!("  {who:8} {}", distribution(&took, "ms each"));
}

/// One client with its own connection.
enum Client {
    Muster(Box<Register>),
    Etcd(Grpc<Channel>, Vec<u8>),
}

impl Client {
    async fn write(&mut self, value: &str) -> anyhow::Result<()> {
        match self {
            Client::Muster(register) => register.write(value).await,
            Client::Etcd(etcd, key) => etcd::put(etcd, key, value.as_bytes()).await,
        }
    }
}

async fn ours(
    cluster: &Cluster,
    leader: usize,
    targets: Targets,
    count: usize,
) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for client in 0..count {
        let control = api::connect(&cluster[target(targets, leader, client, MANAGERS)]).await?;
        clients.push(Client::Muster(Box::new(
            Register::open(control, &format!("register{client}")).await?,
        )));
    }
    Ok(clients)
}

async fn theirs(etcd: &Etcd, targets: Targets, count: usize) -> anyhow::Result<Vec<Client>> {
    let leader = etcd.leader().await?;
    let mut clients = Vec::new();
    for client in 0..count {
        let channel = etcd
            .connect(target(targets, leader, client, etcd::MEMBERS))
            .await?;
        clients.push(Client::Etcd(
            Grpc::new(channel),
            format!("register{client}").into_bytes(),
        ));
    }
    Ok(clients)
}

/// Lets all clients write at once until the time is over. Each sends its next value after the
/// previous one is acknowledged.
async fn measure(clients: Vec<Client>, options: &WritesOptions) -> anyhow::Result<WriteResults> {
    let began = Instant::now();
    let lasts = Duration::from_secs(options.seconds);
    let width = size(options.value_bytes);
    let mut writing = JoinSet::new();
    for mut client in clients {
        writing.spawn(async move {
            let mut took_ms = Vec::new();
            let mut number = 0_u64;
            while began.elapsed() < lasts {
                // Every value is new and has the same length.
                number += 1;
                let value = format!("{number:0width$}");
                let sent = Instant::now();
                client.write(&value).await?;
                took_ms.push(sent.elapsed().as_secs_f64() * 1e3);
            }
            anyhow::Ok(took_ms)
        });
    }
    let mut took_ms = Vec::new();
    while let Some(client) = writing.join_next().await {
        took_ms.extend(client.context("a client panicked")??);
    }
    let per_second = took_ms.len() as f64 / began.elapsed().as_secs_f64();
    Ok(WriteResults {
        per_second,
        took_ms,
    })
}

fn target(targets: Targets, leader: usize, client: usize, count: usize) -> usize {
    match targets {
        Targets::Leader => leader,
        Targets::All => client % count,
    }
}
