//! Traffic between containers of two hosts: through Muster's networks, and through a published port. All paths
//! take turns, so other work on the machine concerns them equally.

use std::{
    fs,
    io::ErrorKind,
    net::{IpAddr, SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::Context;
use muster_chaos::traffic::{self, LoadedTurn, TurnMedians};
use muster_lab::{
    command,
    docker::DockerEngine,
    hosts::{self, Hosts},
    namespace::NetworkNamespace,
    wait,
};
use muster_tests::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine::Images,
};
use serde_json::Value;

use crate::{bounded, spread};

const PUBLISHED: u16 = 8080;
const PLAIN: &str = "plain";
const ENCRYPTED: &str = "encrypted";
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Limits what the first host sends.
const SLOW_LINK: &str = "qdisc add dev eth0 root tbf rate 100mbit burst 256k latency 10ms";
const FAST_LINK: &str = "qdisc del dev eth0 root";
const SLOW_LINK_SPAN: Duration = Duration::from_secs(5);
const CONGESTION_CONTROL: &str = "/proc/sys/net/ipv4/tcp_congestion_control";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NetworksOptions {
    /// Duration of one TCP stream in seconds
    #[arg(long, default_value_t = 1, value_parser = bounded(1, 60))]
    seconds: u64,
    /// Number of turns of each way
    #[arg(long, default_value_t = 30, value_parser = bounded(1, 200))]
    rounds: u64,
    /// Number of turns of the round trip beside a transfer at 100 Mbit/s; 0 leaves that part out
    #[arg(long, default_value_t = 5, value_parser = bounded(0, 200))]
    slow_link_rounds: u64,
    /// Number of further services in the network for the last part; 0 leaves that part out
    #[arg(long, default_value_t = 1_000, value_parser = bounded(0, 3_000))]
    services: u64,
    /// Measure only ways whose name contains this text; can be given several times
    #[arg(long, default_value = "")]
    only: Vec<String>,
}

/// A client, and the address at which it reaches the server.
struct NetworkPath {
    name: &'static str,
    client: NetworkNamespace,
    to: SocketAddr,
    /// Throughput in Gbit/s, and microseconds of a round trip and of a new connection.
    seen: [Vec<f64>; 3],
}

impl NetworkPath {
    fn new(name: &'static str, client: NetworkNamespace, to: impl Into<SocketAddr>) -> Self {
        Self {
            name,
            client,
            to: to.into(),
            seen: Default::default(),
        }
    }

    fn turn(&mut self, span: Duration) -> anyhow::Result<()> {
        let measured = traffic::measure(&self.client, self.to, span).context(self.name)?;
        let TurnMedians {
            gbits,
            round_trip,
            connection,
        } = measured;
        for (seen, figure) in self.seen.iter_mut().zip([gbits, round_trip, connection]) {
            seen.push(figure);
        }
        Ok(())
    }
}

/// Two hosts with a client on the first one and a server on the second.
struct NetworkTestbed {
    // Fields are dropped in this order: daemons, engines, hosts.
    cluster: Cluster,
    engines: [DockerEngine; 2],
    hosts: Hosts,
    images: Images,
}

impl NetworkTestbed {
    fn make(binary: &str) -> Self {
        let images = Images::make(&["1.0.0"]);
        let hosts = Hosts::make(2);
        let engines = [0, 1].map(|host| DockerEngine::start(&hosts, host));
        for engine in &engines {
            muster_tests::engine::make_image_in(engine, &images.name("1.0.0"));
        }
        let start = |host: usize| {
            let engine = Engine::DockerAt(engines[host].socket());
            Daemon::start_at(binary, engine, hosts.place(host))
        };
        let cluster = Cluster::form(vec![start(0), start(1)], 1);
        cluster.wait_ready(0);
        Self {
            cluster,
            engines,
            hosts,
            images,
        }
    }

    /// Creates both networks, and a service on each host that is in both.
    fn fill(&self) {
        let manager = &self.cluster[0];
        let image = self.images.name("1.0.0");
        manager.ok(&["network", "create", "--opt", "encrypted=false", PLAIN]);
        manager.ok(&["network", "create", ENCRYPTED]);
        let publish = format!("{PUBLISHED}:{}", traffic::PORT);
        for (host, (name, flags)) in [("client", &[][..]), ("server", &["-p", &publish])]
            .into_iter()
            .enumerate()
        {
            let place = format!("node.id=={}", self.cluster[host].node_id());
            let create = ["service", "create", "--quiet", "--name", name];
            let networks = ["--network", PLAIN, "--network", ENCRYPTED];
            let rest = ["--constraint", &place, &image];
            manager.ok(&[&create[..], &networks, flags, &rest].concat());
        }
    }
}

pub(crate) fn run(binary: &str, size: NetworksOptions) -> anyhow::Result<()> {
    hosts::present()
        .map_err(anyhow::Error::msg)
        .context("two hosts are needed")?;
    let testbed = NetworkTestbed::make(binary);
    testbed.fill();
    let NetworkTestbed {
        cluster,
        engines,
        hosts,
        images,
    } = &testbed;
    let container = |host: usize| only_container(&engines[host]);
    let client = container(0)?;
    let server = container(1)?;
    let [client_host, server_host] =
        [0, 1].map(|host| NetworkNamespace::named(hosts.namespace(host)));
    let _servers = [traffic::serve(&server)?, traffic::serve(&server_host)?];
    let manager = &cluster[0];
    let plain = Addresses::of(manager, PLAIN, "server")?;
    let encrypted = Addresses::of(manager, ENCRYPTED, "server")?;
    let address = IpAddr::from(hosts.address(1));
    let inside = |name, to| NetworkPath::new(name, client.clone(), (to, traffic::PORT));
    let congestion = client.within(|| fs::read_to_string(CONGESTION_CONTROL))?;
    println!(
        "one TCP stream at a time between two hosts, {} turns of {} s each, congestion control {}",
        size.rounds,
        size.seconds,
        congestion.trim()
    );
    turns(
        &size,
        [
            inside("Muster, not encrypted", plain.task),
            inside("the same, virtual address", plain.virtual_address),
            inside("Muster, encrypted", encrypted.task),
            NetworkPath::new(
                "host to host",
                client_host.clone(),
                (address, traffic::PORT),
            ),
            NetworkPath::new(
                "published port, task there",
                client_host,
                (address, PUBLISHED),
            ),
        ],
    )?;
    if size.slow_link_rounds > 0 {
        let ways = [(PLAIN, plain.task), (ENCRYPTED, encrypted.task)];
        command::output(hosts.command(0, "tc").args(SLOW_LINK.split(' ')))?;
        beside_transfer(&client, ways, size.slow_link_rounds)?;
        command::output(hosts.command(0, "tc").args(FAST_LINK.split(' ')))?;
    }
    if size.services == 0 {
        return Ok(());
    }
    println!("with {} more services in the network", size.services);
    add_services(manager, &images.name("1.0.0"), &client, size.services)?;
    turns(
        &size,
        [
            inside("the task's own address", plain.task),
            inside("its virtual address", plain.virtual_address),
        ],
    )
}

/// Measures the round trip beside a transfer in both networks, in turns.
fn beside_transfer(
    client: &NetworkNamespace,
    ways: [(&str, IpAddr); 2],
    rounds: u64,
) -> anyhow::Result<()> {
    let mut measured: [Vec<LoadedTurn>; 2] = Default::default();
    for _ in 0..rounds {
        for ((_, address), turns) in ways.iter().zip(&mut measured) {
            let to = SocketAddr::new(*address, traffic::PORT);
            turns.push(traffic::measure_beside_transfer(
                client,
                to,
                SLOW_LINK_SPAN,
            )?);
        }
    }
    println!("at 100 Mbit/s: a round trip beside a transfer with CUBIC, and that transfer");
    for ((name, _), turns) in ways.iter().zip(&measured) {
        let round_trips: Vec<f64> = turns.iter().map(|turn| turn.round_trip).collect();
        let rates: Vec<f64> = turns.iter().map(|turn| turn.gbits * 1e3).collect();
        println!("  {name:<10} {}", spread(&round_trips, "ms"));
        println!("  {name:<10} {}", spread(&rates, "Mbit/s"));
    }
    Ok(())
}

fn only_container(engine: &DockerEngine) -> anyhow::Result<NetworkNamespace> {
    let shown = std::process::Command::new("sh")
        .args([
            "-c",
            "docker inspect -f '/proc/{{.State.Pid}}' $(docker ps -q)",
        ])
        .env(
            "DOCKER_HOST",
            format!("unix://{}", engine.socket().display()),
        )
        .output()?;
    anyhow::ensure!(shown.status.success(), "no container runs: {shown:?}");
    Ok(NetworkNamespace::of_process(
        str::from_utf8(&shown.stdout)?.trim().as_ref(),
    ))
}

/// Measures the ways in turns and prints their figures.
fn turns<const WAYS: usize>(
    size: &NetworksOptions,
    ways: [NetworkPath; WAYS],
) -> anyhow::Result<()> {
    let is_chosen = |way: &NetworkPath| size.only.iter().any(|text| way.name.contains(text));
    let mut ways: Vec<NetworkPath> = ways.into_iter().filter(is_chosen).collect();
    for round in 0..size.rounds {
        let mut order: Vec<&mut NetworkPath> = ways.iter_mut().collect();
        // Otherwise, a way would always meet what the same other way has left behind.
        if round % 2 == 1 {
            order.reverse();
        }
        for way in order {
            way.turn(Duration::from_secs(size.seconds))?;
        }
    }
    if !ways.is_empty() {
        show(&ways);
    }
    Ok(())
}

/// Prints the figures of each way, and the ratios to the first one. A ratio compares turns of the same
/// round, because the speed of a machine changes from one minute to the next.
fn show(ways: &[NetworkPath]) {
    let what = [
        ("throughput", "Gbit/s"),
        ("one byte there and back", "µs"),
        ("a new connection with one byte there and back", "µs"),
    ];
    for (index, (what, unit)) in what.into_iter().enumerate() {
        println!("{what}");
        let first = &ways[0].seen[index];
        println!("  {:<28} {}", ways[0].name, spread(first, unit));
        for way in &ways[1..] {
            let figures = &way.seen[index];
            let ratios = figures.iter().zip(first).map(|(own, first)| own / first);
            let ratios: Vec<f64> = ratios.collect();
            let interval = match interval_of_median(&ratios) {
                Some((low, high)) => format!("95 % interval {low:.3} to {high:.3}"),
                None => "too few rounds for an interval".to_owned(),
            };
            println!(
                "  {:<28} {}  ({:.3} times the first, {interval})",
                way.name,
                spread(figures, unit),
                median(&ratios)
            );
        }
    }
}

fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Returns the 95 % confidence interval of the median. The number of figures below the true median has
/// a binomial distribution, whatever their own distribution is.
fn interval_of_median(figures: &[f64]) -> Option<(f64, f64)> {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len() as f64;
    let rank = (count / 2.0 - 0.98 * count.sqrt()) as usize;
    let outside = rank.checked_sub(1)?;
    Some((sorted[outside], sorted[sorted.len() - 1 - outside]))
}

/// Creates services without tasks, and waits until the client's host refuses connections to the
/// last one.
fn add_services(
    manager: &Daemon,
    image: &str,
    client: &NetworkNamespace,
    services: u64,
) -> anyhow::Result<()> {
    let mut last = String::new();
    for number in 0..services {
        last = format!("more-{number}");
        let create = ["service", "create", "--quiet", "--detach", "--name", &last];
        let rest = ["--replicas", "0", "--network", PLAIN, image];
        manager.ok(&[&create[..], &rest].concat());
    }
    let address = virtual_address(&inspect(manager, PLAIN)?, &last)?;
    let to = SocketAddr::from((address, traffic::PORT));
    wait::until("the host to know the last service", || {
        let connect = || TcpStream::connect_timeout(&to, CONNECT_MAX);
        match client.within(connect) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    Ok(())
}

/// Addresses of a service with one task.
struct Addresses {
    task: IpAddr,
    virtual_address: IpAddr,
}

impl Addresses {
    fn of(manager: &Daemon, network: &str, service: &str) -> anyhow::Result<Self> {
        let shown = inspect(manager, network)?;
        let task = &shown["Services"][service]["Tasks"][0]["Addr"];
        Ok(Self {
            task: address(task)?,
            virtual_address: virtual_address(&shown, service)?,
        })
    }
}

fn inspect(manager: &Daemon, network: &str) -> anyhow::Result<Value> {
    let shown: Value = serde_json::from_str(&manager.ok(&["network", "inspect", network]))?;
    Ok(shown[0].clone())
}

fn virtual_address(network: &Value, service: &str) -> anyhow::Result<IpAddr> {
    address(&network["Services"][service]["VIP"])
}

fn address(value: &Value) -> anyhow::Result<IpAddr> {
    let text = value
        .as_str()
        .context("`network inspect` shows no address")?;
    Ok(text.parse()?)
}
