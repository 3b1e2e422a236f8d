//! Cost of a task on another node. The same task gets requests through its own node's ingress and
//! through another node's, over a new connection for each request and over kept connections.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use muster_demo::load::{Client, Connections};
use muster_lab::{reserve_port, wait};
use muster_tests::{cluster::Cluster, daemon::Engine, engine::Images};
use tokio::{runtime::Runtime, task::JoinSet};

use crate::distribution;

pub(crate) const KINDS: [(Connections, &str); 2] = [
    (Connections::OneEach, "a new connection for each request"),
    (Connections::Kept, "kept connections"),
];

/// Load and duration of the measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HopOptions {
    pub(crate) clients: usize,
    /// Duration of one turn.
    pub(crate) seconds: u64,
    /// Number of turns for each way. The ways alternate.
    pub(crate) rounds: usize,
}

/// Results of all turns of one way.
#[derive(Debug, Default)]
pub(crate) struct PathResults {
    /// Latency of each request.
    milliseconds: Vec<f64>,
    took: Duration,
}

impl PathResults {
    pub(crate) fn per_second(&self) -> f64 {
        self.milliseconds.len() as f64 / self.took.as_secs_f64()
    }

    fn median(&self) -> f64 {
        let mut sorted = self.milliseconds.clone();
        sorted.sort_by(f64::total_cmp);
        sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
    }
}

pub(crate) fn run(binary: &str, size: HopOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let images = Images::make(&["1.0.0"]);
    let cluster = Cluster::local(binary, &Engine::Docker, 1, 1);
    cluster.wait_ready(0);
    let port = reserve_port();
    let place = format!("node.id=={}", cluster[0].node_id());
    let publish = format!("{port}:8000");
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "bench",
        "--constraint",
        &place,
        "-p",
        &publish,
    ];
    cluster[0].ok(&[
        &create[..],
        &["--health-http", "8000/healthz", &images.name("1.0.0")],
    ]
    .concat());
    let [here, there] = [0, 1].map(|node| SocketAddr::new(cluster[node].address().ip(), port));
    for target in [here, there] {
        wait::until("every node's port to respond", || {
            runtime.block_on(muster_demo::load::get(target))
        });
    }
    println!(
        "one task, {} clients, {} turns of {} s each way",
        size.clients, size.rounds, size.seconds
    );
    for (kind, words) in KINDS {
        let mut local = PathResults::default();
        let mut hop = PathResults::default();
        for _ in 0..size.rounds {
            turn(&runtime, here, kind, size, &mut local)?;
            turn(&runtime, there, kind, size, &mut hop)?;
        }
        println!("{words}");
        for (way, seen) in [
            ("through the task's node", &local),
            ("through another node", &hop),
        ] {
            println!("  {way}: {:.0} requests/s", seen.per_second());
            println!("    {}", distribution(&seen.milliseconds, "ms"));
        }
        println!(
            "  another node beside the task's own: {:.2} times the median latency, {:.2} times the requests",
            hop.median() / local.median(),
            hop.per_second() / local.per_second()
        );
    }
    Ok(())
}

/// Measures one turn. Any failed request aborts the measurement.
pub(crate) fn turn(
    runtime: &Runtime,
    target: SocketAddr,
    kind: Connections,
    size: HopOptions,
    seen: &mut PathResults,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let deadline = began + Duration::from_secs(size.seconds);
    let latencies = runtime.block_on(async {
        let mut clients = JoinSet::new();
        for _ in 0..size.clients {
            clients.spawn(async move {
                let mut client = Client::new(target, kind);
                let mut milliseconds = Vec::new();
                while Instant::now() < deadline {
                    let sent = Instant::now();
                    client.get().await?;
                    milliseconds.push(sent.elapsed().as_secs_f64() * 1e3);
                }
                anyhow::Ok(milliseconds)
            });
        }
        let mut latencies = Vec::new();
        while let Some(client) = clients.join_next().await {
            latencies.extend(client??);
        }
        anyhow::Ok(latencies)
    })?;
    seen.milliseconds.extend(latencies);
    seen.took += began.elapsed();
    Ok(())
}
