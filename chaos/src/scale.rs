//! Three real managers with many simulated agents. Tasks are counted at the agents.

mod agent;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use muster_child_daemon::{Daemon, DaemonAddress};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;

use self::agent::{Agent, Counters};
use crate::{
    lab::{self, Http, MANAGERS, output, until},
    options,
};

/// Port of the first manager.
const PORT: u16 = 7401;
const REPLICAS: u32 = 100;
/// Clients that create the services.
const CLIENTS: u32 = 16;
/// Time in which an idle cluster is measured, and in which late effects of a failure must show.
const REST: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Parser)]
pub struct ScaleOptions {
    /// Number of simulated agents
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(3..=20_000))]
    nodes: u32,
    /// Number of tasks, in services of 100; every hundredth service publishes a port
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    tasks: u32,
    /// Number of nodes that are lost at once
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..))]
    lost: u32,
    /// Seconds of the nodes' lease, which has ten heartbeats [default: the cluster's]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=120))]
    lease: Option<u32>,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    muster: Option<PathBuf>,
}

struct Managers(Vec<Daemon>);

/// Returns whether the load has caused no election and no false failover. The calling thread loses its network.
pub fn run(options: &ScaleOptions) -> Result<bool> {
    ensure!(
        options.lost < options.nodes.div_ceil(2),
        "--lost must be less than half of --nodes, or no task is replaced"
    );
    muster_lab::hosts::present().map_err(anyhow::Error::msg)?;
    let binary = options::binary(options.muster.as_deref())?;
    lab::isolate()?;
    // A connection to one of these addresses also comes from it. Managers limit the handshakes of each address.
    lab::shell("ip route add local 10.0.0.0/15 dev lo", &[])?;
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files, files)?;
    // The guardian of a host removes the directory, however this process exits.
    let hosts = muster_lab::hosts::Hosts::make(1);
    let mut managers = Managers::start(&binary, hosts.dir())?;
    let result = measure(options, &mut managers);
    if !matches!(result, Ok(true)) {
        let kept = tempfile::Builder::new()
            .prefix("muster-scale-")
            .tempdir()?
            .keep();
        for (index, daemon) in managers.0.iter().enumerate() {
            fs::write(kept.join(format!("manager{index}.log")), daemon.log())?;
        }
        println!("FAILED; the logs are in {}", kept.display());
    }
    result
}

fn measure(options: &ScaleOptions, managers: &mut Managers) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    if let Some(lease) = options.lease {
        managers.command(
            0,
            &format!("cluster update --lease {lease}s --heartbeat {lease}00ms"),
        )?;
    }
    let terms = managers.logged("this manager leads term");
    let token = managers.command(0, "join-token -q worker")?.parse()?;
    let began = Instant::now();
    let joins = stream::iter(0..options.nodes).map(|number| {
        let token = &token;
        async move {
            let agent = Agent::join(number, token).await?;
            anyhow::Ok((agent.counters.clone(), tokio::spawn(agent.serve())))
        }
    });
    let (mut agents, mut handles): (Vec<_>, Vec<_>) =
        runtime.block_on(joins.buffered(8).try_collect())?;
    let sessions = |counters: &Counters| u32::from(counters.manager.load(Relaxed) != 0);
    let running = |counters: &Counters| counters.running.load(Relaxed);
    wait("nodes have joined", began, options.nodes, || {
        Ok(sum(&agents, sessions))
    })?;

    let api = Http::new()?.at_socket(&managers.0[1].dir.join("docker.sock"))?;
    let began = Instant::now();
    create_services(&api, options)?;
    wait("tasks run", began, options.tasks, || {
        Ok(sum(&agents, running))
    })?;
    wait("tasks are in `service ls`", began, options.tasks, || {
        managers.listed()
    })?;
    managers.print_usage()?;

    let began = Instant::now();
    let left = options.nodes - options.lost;
    handles
        .drain(left as usize..)
        .for_each(|handle| handle.abort());
    agents.truncate(left as usize);
    wait(
        &format!("tasks run after the loss of {} nodes", options.lost),
        began,
        options.tasks,
        || Ok(sum(&agents, running)),
    )?;
    wait("tasks are in `service ls`", began, options.tasks, || {
        managers.listed()
    })?;

    let port = agents
        .iter()
        .map(|agent| agent.manager.load(Relaxed))
        .find(|port| *port != 0)
        .context("no agent has a session")?;
    let leader = usize::from(port - PORT);
    let began = Instant::now();
    managers.0[leader].kill()?;
    until(10, || {
        managers.command(
            (leader + 1) % MANAGERS,
            "service update -d --label-add after=kill s0",
        )
    })?;
    println!(
        "{:6.1} s  a write succeeds after the kill of the leader",
        began.elapsed().as_secs_f64()
    );
    let moved =
        |counters: &Counters| u32::from(![0, port].contains(&counters.manager.load(Relaxed)));
    wait(
        "nodes have a session with the new leader",
        began,
        left,
        || Ok(sum(&agents, moved)),
    )?;
    managers.print_usage()?;

    let elections = managers
        .logged("this manager leads term")
        .checked_sub(terms + 1)
        .context("the logs show no new leader")?;
    let replaced = sum(&agents, |counters| counters.stopped.load(Relaxed));
    println!(
        "elections without a fault: {elections}\ntasks of healthy nodes that were replaced: {replaced}"
    );
    Ok(elections == 0 && replaced == 0)
}

fn create_services(api: &Http, options: &ScaleOptions) -> Result<()> {
    let create = |service: u32| {
        if service % 200 == 199 {
            eprintln!("          creating service {}", service + 1);
        }
        let ports: Vec<_> = service
            .is_multiple_of(100)
            .then(|| json!({"TargetPort": 80}))
            .into_iter()
            .collect();
        api.api("services/create", Some(&json!({"Name": format!("s{service}"), "EndpointSpec": {"Ports": ports},
            "TaskTemplate": {"ContainerSpec": {"Image": "sim:1"}},
            "Mode": {"Replicated": {"Replicas": REPLICAS.min(options.tasks - service * REPLICAS)}}}))).map(drop)
    };
    lab::each(0..CLIENTS, |client| {
        (client..options.tasks.div_ceil(REPLICAS))
            .step_by(CLIENTS as usize)
            .try_for_each(create)
    })?;
    Ok(())
}

fn sum(agents: &[Arc<Counters>], count: impl Fn(&Counters) -> u32) -> u32 {
    agents.iter().map(|agent| count(agent)).sum()
}

/// Prints the progress of a count, and the time at which it is reached.
fn wait(what: &str, began: Instant, wanted: u32, count: impl Fn() -> Result<u32>) -> Result<()> {
    let mut printed = Instant::now();
    until(100, || {
        let count = count()?;
        if printed.elapsed() > Duration::from_secs(5) {
            printed = Instant::now();
            eprintln!("          {count} of {wanted} {what}");
        }
        ensure!(count == wanted, "{count} of {wanted} {what}");
        Ok(())
    })?;
    println!("{:6.1} s  {wanted} {what}", began.elapsed().as_secs_f64());
    Ok(())
}

impl Managers {
    fn start(binary: &Path, dir: &Path) -> Result<Self> {
        let mut managers = Self(Vec::new());
        for (index, port) in (PORT..).take(MANAGERS).enumerate() {
            let address = SocketAddr::from(([10, 0, 0, 1], port));
            let place = DaemonAddress {
                listen: ([0; 4], port).into(),
                address,
                prefix: ["setpriv", "--pdeathsig", "KILL"].map(Into::into).into(),
            };
            let mut daemon = Daemon::new(binary, &dir.join(format!("manager{index}")), place);
            daemon.flags = ["--engine", "sim", "--advertise-addr", &address.to_string()]
                .map(Into::into)
                .into();
            daemon.start()?;
            managers.0.push(daemon);
            until(50, || managers.command(index, "info"))?;
            let enter = match index {
                0 => "init".to_owned(),
                _ => format!(
                    "join --token {} 10.0.0.1:{PORT}",
                    managers.command(0, "join-token -q manager")?
                ),
            };
            managers.command(index, &enter)?;
            managers.command(index, "node update --availability drain self")?;
        }
        Ok(managers)
    }

    fn command(&self, index: usize, line: &str) -> Result<String> {
        output(&mut self.0[index].muster(&line.split(' ').collect::<Vec<_>>()))
            .with_context(|| format!("`muster {line}`"))
    }

    fn logged(&self, message: &str) -> usize {
        self.0
            .iter()
            .map(|daemon| daemon.log().matches(message).count())
            .sum()
    }

    fn listed(&self) -> Result<u32> {
        let list = self.command(0, "service ls --format {{.Replicas}}")?;
        Ok(list
            .lines()
            .filter_map(|line| line.split_once('/')?.0.parse::<u32>().ok())
            .sum())
    }

    /// Prints memory and CPU use of each manager that runs.
    fn print_usage(&self) -> Result<()> {
        let pids: Vec<_> = self.0.iter().filter_map(Daemon::pid).collect();
        // In hundredths of a second, on all architectures that Muster supports.
        let ticks = |pid: &u32| -> Result<u64> {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            stat.split(' ')
                .skip(13)
                .take(2)
                .map(|field| Ok(field.parse::<u64>()?))
                .sum()
        };
        let before = pids.iter().map(ticks).collect::<Result<Vec<_>>>()?;
        thread::sleep(REST);
        for (pid, before) in pids.iter().zip(before) {
            let [now, peak] = ["VmRSS:", "VmHWM:"].map(|field| {
                lab::mebibytes(Path::new(&format!("/proc/{pid}")), field).unwrap_or(f64::NAN)
            });
            let percent = (ticks(pid)? - before) / REST.as_secs();
            println!(
                "          a manager has {now:.0} MiB (peak {peak:.0}), and uses {percent} % of a core"
            );
        }
        Ok(())
    }
}
