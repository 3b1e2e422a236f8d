//! Starts containers without a scheduler: with `docker run`, and as the daemon does with the embedded
//! engine. Both have a network interface in a bridge, and limits for memory and processes.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Instant,
};

use anyhow::{Context, ensure};
use muster_demo::image;
use muster_engine::{Containers, Definition, Interface, Limits, Network, ShimReport, State};
use muster_tests::engine::Images;
use muster_types::network::ethernet_address;

use super::{EngineOptions, compare};

/// Number of containers that are started at once.
const AT_ONCE: usize = 8;
const MEMORY_BYTES: u64 = 1 << 30;
const PIDS: u64 = 4096;
const BRIDGE: &str = "muster-bench";

/// Something that starts containers.
trait ContainerStarter: Sync {
    fn start(&self) -> anyhow::Result<String>;
    fn remove(&self, containers: &[String]) -> anyhow::Result<()>;
}

struct Docker {
    image: String,
}

pub(super) fn run_command(binary: &str, args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(binary).args(args).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{binary} {}: {said}",
        args.join(" ")
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl ContainerStarter for Docker {
    fn start(&self) -> anyhow::Result<String> {
        let memory = MEMORY_BYTES.to_string();
        let pids = PIDS.to_string();
        let limits = ["--memory", &memory, "--pids-limit", &pids];
        run_command(
            "docker",
            &[&["run", "--detach"], &limits[..], &[&self.image]].concat(),
        )
    }

    fn remove(&self, containers: &[String]) -> anyhow::Result<()> {
        let containers = containers.iter().map(String::as_str);
        let args: Vec<&str> = ["rm", "--force"].into_iter().chain(containers).collect();
        run_command("docker", &args).map(drop)
    }
}

struct Embedded<'a> {
    binary: &'a str,
    dir: tempfile::TempDir,
    containers: Containers,
    next: AtomicU32,
}

impl<'a> Embedded<'a> {
    fn open(binary: &'a str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("muster-bench-").tempdir()?;
        let layer = dir.path().join("layers/app");
        fs::create_dir_all(&layer)?;
        let app = layer.join("app");
        fs::write(&app, image::program())?;
        fs::set_permissions(app, fs::Permissions::from_mode(0o755))?;
        run_command("ip", &["link", "add", BRIDGE, "type", "bridge"])?;
        run_command("ip", &["link", "set", BRIDGE, "up"])?;
        Ok(Self {
            binary,
            containers: Containers::open(dir.path().join("containers"))?,
            dir,
            next: AtomicU32::new(1),
        })
    }

    fn definition(&self, number: u32) -> Definition {
        let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 254, 0, 0).to_bits() + number + 1);
        Definition {
            id: format!("bench-{}-{number}", std::process::id()),
            layers_in: self.dir.path().join("layers"),
            layers: vec!["app".to_owned()],
            args: vec!["/app".to_owned()],
            env: vec!["PATH=/".to_owned()],
            hostname: "bench".to_owned(),
            stop_signal: 15,
            limits: Limits {
                memory_bytes: MEMORY_BYTES,
                nano_cpus: 0,
                processes: PIDS,
            },
            network: Network::Own(vec![Interface {
                bridge: BRIDGE.to_owned(),
                port: format!("cb-{number}"),
                address,
                prefix: 16,
                ethernet: ethernet_address(address),
                mtu: 1500,
                gateway: Some(Ipv4Addr::new(10, 254, 0, 1)),
            }]),
            ..Definition::default()
        }
    }

    /// Returns the memory that a container's shim needs for itself, in MiB. It shares the pages of its
    /// binary with all others.
    fn shim_memory(&self, id: &str) -> anyhow::Result<f64> {
        let State::Running(started) = self.containers.state(id)? else {
            anyhow::bail!("the container does not run");
        };
        let text = fs::read_to_string(format!("/proc/{}/smaps_rollup", started.shim))?;
        let private = text
            .lines()
            .filter(|line| line.starts_with("Private_Dirty"));
        let kib = private.filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok());
        Ok(kib.sum::<f64>() / 1024.0)
    }
}

impl Drop for Embedded<'_> {
    fn drop(&mut self) {
        for id in self.containers.ids().unwrap_or_default() {
            drop(self.containers.remove(&id));
        }
        drop(run_command("ip", &["link", "del", BRIDGE]));
    }
}

impl ContainerStarter for Embedded<'_> {
    fn start(&self) -> anyhow::Result<String> {
        let definition = self.definition(self.next.fetch_add(1, Ordering::Relaxed));
        self.containers.create(&definition)?;
        let mut shim = Command::new(self.binary)
            .args(self.containers.shim(&definition.id))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        let output = shim.stdout.take().context("the shim's output")?;
        BufReader::new(output).read_line(&mut line)?;
        // Its exit code does not matter, but somebody has to take it.
        thread::spawn(move || shim.wait());
        match ShimReport::parse(&line) {
            ShimReport::Running => Ok(definition.id),
            ShimReport::Failed(error) => Err(error.into()),
        }
    }

    fn remove(&self, containers: &[String]) -> anyhow::Result<()> {
        let removed = containers.iter().map(|id| self.containers.remove(id));
        Ok(removed.collect::<Result<(), _>>()?)
    }
}

/// Starts containers one after the other. Returns the milliseconds of each start.
fn singly(engine: &impl ContainerStarter, count: u64) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for _ in 0..count {
        let began = Instant::now();
        let container = engine.start()?;
        times.push(began.elapsed().as_secs_f64() * 1000.0);
        engine.remove(&[container])?;
    }
    Ok(times)
}

/// Returns the seconds until all containers have started.
fn at_once(engine: &impl ContainerStarter, count: u64) -> anyhow::Result<f64> {
    let left = std::sync::atomic::AtomicU64::new(count);
    let take = || {
        let mut containers = Vec::new();
        while left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            })
            .is_ok()
        {
            containers.push(engine.start()?);
        }
        anyhow::Ok(containers)
    };
    let began = Instant::now();
    let started: anyhow::Result<Vec<Vec<String>>> = thread::scope(|scope| {
        let workers: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(take)).collect();
        let joined = workers
            .into_iter()
            .map(|worker| worker.join().expect("a worker"));
        joined.collect()
    });
    let took = began.elapsed().as_secs_f64();
    engine.remove(&started?.concat())?;
    Ok(took)
}

pub(super) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    ensure!(Path::new("/sys/fs/cgroup").exists(), "cgroups are needed");
    let images = Images::make(&["1.0.0"]);
    let docker = Docker {
        image: images.name("1.0.0"),
    };
    let embedded = Embedded::open(binary)?;
    let mut single = (Vec::new(), Vec::new());
    let mut many = (Vec::new(), Vec::new());
    for _ in 0..size.rounds {
        single.0.extend(singly(&embedded, size.singles)?);
        single.1.extend(singly(&docker, size.singles)?);
        many.0.push(at_once(&embedded, size.containers)?);
        many.1.push(at_once(&docker, size.containers)?);
    }
    compare(
        "one container until it runs",
        "ms",
        &single.0,
        &single.1,
        "docker run",
    );
    let title = format!("{} containers, {AT_ONCE} at a time", size.containers);
    compare(&title, "s", &many.0, &many.1, "docker run");
    let container = embedded.start()?;
    println!(
        "memory of a running container's shim: {:.2} MiB",
        embedded.shim_memory(&container)?
    );
    Ok(())
}
