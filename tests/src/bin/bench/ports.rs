//! Published ports of two versions side by side, and the memory of an idle worker with all its processes.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Context;
use muster_demo::{image::Image, load};
use muster_lab::{hosts::Hosts, wait};
use muster_tests::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

use crate::{
    bounded,
    hop::{self, KINDS, PathResults},
    size, spread,
};

const IMAGE: &str = "bench-ports:1.0.0";
const PORT: u16 = 8000;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PortsOptions {
    /// The binary to compare with, such as the last release
    #[arg(long)]
    baseline: PathBuf,
    #[arg(long, default_value_t = 16, value_parser = bounded(1, 512))]
    clients: u64,
    /// Duration of one turn in seconds
    #[arg(long, default_value_t = 2, value_parser = bounded(1, 600))]
    seconds: u64,
    /// Number of turns of each version, which alternate
    #[arg(long, default_value_t = 5, value_parser = bounded(1, 50))]
    rounds: u64,
}

/// A manager with the only task, and a worker.
struct NodePair {
    // Fields are dropped in this order.
    cluster: Cluster,
    hosts: Hosts,
}

impl NodePair {
    fn make(program: &Path) -> anyhow::Result<Self> {
        let hosts = Hosts::make(2);
        let mut nodes = Vec::new();
        for host in 0..2 {
            // Processes of different hosts share no pages.
            let copy = hosts.dir().join(format!("muster-{host}"));
            fs::copy(program, &copy)
                .with_context(|| format!("cannot copy {}", program.display()))?;
            let mut node =
                Daemon::prepare(&copy.to_string_lossy(), Engine::Embedded, hosts.place(host));
            node.separate_images();
            node.restart();
            nodes.push(node);
        }
        let cluster = Cluster::form(nodes, 1);
        cluster.wait_ready(0);
        Ok(Self { cluster, hosts })
    }

    fn publish(&self) -> anyhow::Result<()> {
        let manager = &self.cluster[0];
        let archive = self.hosts.dir().join("image.tar");
        fs::write(&archive, Image::new(IMAGE)?.archive(IMAGE)?)?;
        manager.ok(&["image", "load", &archive.to_string_lossy()]);
        let line = format!(
            "service create --quiet --name bench --constraint node.id=={} -p {PORT}:8000 {IMAGE}",
            manager.node_id()
        );
        manager.ok(&line.split(' ').collect::<Vec<_>>());
        Ok(())
    }

    fn port(&self, host: usize) -> SocketAddr {
        (self.hosts.address(host), PORT).into()
    }

    fn print_worker_memory(&self, state: &str) -> anyhow::Result<()> {
        let worker = &self.cluster[1];
        let commands = ["daemon", "ingress-process", "network-process"];
        let processes: Vec<_> = commands
            .iter()
            .flat_map(|command| worker.processes(command))
            .collect();
        let mut kib = 0.0;
        for process in &processes {
            let rollup = fs::read_to_string(format!("/proc/{process}/smaps_rollup"))?;
            let line = rollup.lines().find_map(|line| line.strip_prefix("Pss:"));
            kib += line
                .context("no PSS")?
                .trim_end_matches("kB")
                .trim()
                .parse::<f64>()?;
        }
        let megabytes = kib * 1024.0 / 1e6;
        println!(
            "  {state}: {megabytes:.1} MB PSS in {} processes",
            processes.len()
        );
        Ok(())
    }
}

pub(crate) fn run(program: &str, of: &PortsOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let pairs = [
        NodePair::make(program.as_ref())?,
        NodePair::make(&of.baseline)?,
    ];
    for (pair, name) in pairs.iter().zip(["this version", "the baseline"]) {
        println!("an idle worker of {name}");
        pair.print_worker_memory("without a service")?;
        pair.publish()?;
        for host in 0..2 {
            wait::until("the port to respond", || {
                runtime.block_on(load::get(pair.port(host)))
            });
        }
        pair.print_worker_memory("with a published port")?;
    }
    let turn = hop::HopOptions {
        clients: size(of.clients),
        seconds: of.seconds,
        rounds: size(of.rounds),
    };
    for (kind, words) in KINDS {
        // By version and by host.
        let mut rates: [[Vec<f64>; 2]; 2] = Default::default();
        for _ in 0..turn.rounds {
            for (pair, rates) in pairs.iter().zip(&mut rates) {
                for (host, rates) in rates.iter_mut().enumerate() {
                    let mut seen = PathResults::default();
                    hop::turn(&runtime, pair.port(host), kind, turn, &mut seen)?;
                    rates.push(seen.per_second());
                }
            }
        }
        let [own, baseline] = &rates;
        for (host, way) in ["the task's node", "another node"].into_iter().enumerate() {
            println!("{words}, through {way}");
            println!("  this version: {}", spread(&own[host], "requests/s"));
            println!(
                "  ratio to the baseline: {}",
                ratios(&own[host], &baseline[host])
            );
        }
        println!("  ratio to the task's node: {}", ratios(&own[1], &own[0]));
        println!(
            "  the same in the baseline: {}",
            ratios(&baseline[1], &baseline[0])
        );
    }
    Ok(())
}

/// A ratio compares turns of the same round, because the speed of a machine changes.
fn ratios(rates: &[f64], others: &[f64]) -> String {
    let pairs = rates.iter().zip(others);
    spread(
        &pairs.map(|(rate, other)| rate / other).collect::<Vec<_>>(),
        "",
    )
}
