//! A service on five hosts: with Muster and its embedded engine, and with Docker Swarm on the same
//! hosts.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use muster::demo::image::Image;
use muster_chaos::hosts::{self, Hosts};
use muster_tests::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine::Images,
    host_engine::HostEngine,
};

use super::{EngineOptions, compare};
use crate::{idle::resident_mib, networks::docker, service};

const HOSTS: usize = 5;
const SERVICE: &str = "bench";
/// Interval between two polls of Swarm's tasks.
const POLL: Duration = Duration::from_millis(100);

/// Docker Swarm on the hosts' engines.
struct Swarm {
    engines: Vec<HostEngine>,
}

impl Swarm {
    fn make(hosts: &Hosts, images: &Images) -> anyhow::Result<Self> {
        let mut engines = Vec::new();
        for host in 0..HOSTS {
            let engine = HostEngine::start(hosts, host);
            engine.load(&images.name("1.0.0"));
            engine.load(&images.name("2.0.0"));
            let address = hosts.address(host).to_string();
            match engines.first() {
                None => drop(docker(
                    &engine,
                    &["swarm", "init", "--advertise-addr", &address],
                )?),
                Some(first) => {
                    let token = docker(first, &["swarm", "join-token", "--quiet", "worker"])?;
                    let manager = hosts.address(0).to_string();
                    let join = [
                        "swarm",
                        "join",
                        "--advertise-addr",
                        &address,
                        "--token",
                        &token,
                    ];
                    docker(&engine, &[&join[..], &[&manager]].concat())?;
                }
            }
            engines.push(engine);
        }
        Ok(Self { engines })
    }

    /// Returns the seconds until all replicas run.
    fn create(&self, image: &str, replicas: u64) -> anyhow::Result<f64> {
        let count = replicas.to_string();
        let began = Instant::now();
        let create = [
            "service",
            "create",
            "--detach",
            "--name",
            SERVICE,
            "--replicas",
            &count,
        ];
        docker(
            &self.engines[0],
            &[&create[..], &["--no-resolve-image", image]].concat(),
        )?;
        loop {
            let format = ["service", "ls", "--format", "{{.Replicas}}"];
            let running = docker(&self.engines[0], &format)?;
            if running.starts_with(&format!("{count}/")) {
                return Ok(began.elapsed().as_secs_f64());
            }
            thread::sleep(POLL);
        }
    }

    /// Returns the seconds until the command reports that the update is complete.
    fn update(&self, image: &str) -> anyhow::Result<f64> {
        let began = Instant::now();
        // Muster watches the first batch for the same time.
        let update = [
            "service",
            "update",
            "--quiet",
            "--no-resolve-image",
            "--image",
            image,
        ];
        docker(&self.engines[0], &[&update[..], &[SERVICE]].concat())?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Fails if an engine has tried to pull. The figures would then measure its wait for a registry.
    fn check_pulls(&self) -> anyhow::Result<()> {
        for engine in &self.engines {
            let log = engine.log();
            let pull = log.lines().find(|line| {
                ["pulling image failed", "endpoint for pull"]
                    .iter()
                    .any(|text| line.contains(text))
            });
            anyhow::ensure!(
                pull.is_none(),
                "Swarm has tried to pull an image: {}",
                pull.unwrap_or_default()
            );
        }
        Ok(())
    }

    fn remove(&self) -> anyhow::Result<()> {
        docker(&self.engines[0], &["service", "rm", SERVICE])?;
        for engine in &self.engines {
            while !docker(engine, &["ps", "--all", "--quiet"])?.is_empty() {
                thread::sleep(POLL);
            }
        }
        Ok(())
    }
}

/// Removes Muster's service and waits until no container is left.
fn remove(manager: &Daemon) {
    manager.ok(&["service", "rm", SERVICE]);
    let groups = ["/sys/fs/cgroup/pids/muster", "/sys/fs/cgroup/muster"];
    let is_empty = |dir: &str| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        !entries.into_iter().any(|entry| entry.path().is_dir())
    };
    while !groups.into_iter().all(is_empty) {
        thread::sleep(POLL);
    }
}

pub(super) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    hosts::present()
        .map_err(anyhow::Error::msg)
        .context("five hosts are needed")?;
    let images = Images::make(&["1.0.0", "2.0.0"]);
    let [first, second] = ["1.0.0", "2.0.0"].map(|version| images.name(version));
    let hosts = Hosts::make(HOSTS);
    let swarm = Swarm::make(&hosts, &images)?;
    let start = |host| {
        let mut daemon = Daemon::prepare(binary, Engine::Embedded, hosts.place(host));
        daemon.separate_images();
        daemon.restart();
        daemon
    };
    let cluster = Cluster::form((0..HOSTS).map(start).collect(), 1);
    cluster.wait_ready(0);
    let manager = &cluster[0];

    for image in [&first, &second] {
        let archive = Image::new(image)?.archive(image)?;
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, archive)?;
        for node in cluster.nodes() {
            node.ok(&["image", "load", &file.path().to_string_lossy()]);
        }
    }
    println!("{HOSTS} hosts, one of them a manager");
    println!(
        "  memory of an idle worker: {:.1} MiB",
        resident_mib(&cluster[1])?
    );
    let (mut created, mut updated) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
    let (many, some) = (size.replicas, size.updated);
    let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    for _ in 0..size.rounds {
        created
            .0
            .push(service::create(manager, &first, count(many)));
        remove(manager);
        created.1.push(swarm.create(&first, many)?);
        swarm.remove()?;
        service::create(manager, &first, count(some));
        updated.0.push(service::update(manager, &second, &[]));
        remove(manager);
        swarm.create(&first, some)?;
        updated.1.push(swarm.update(&second)?);
        swarm.remove()?;
        swarm.check_pulls()?;
    }
    let title = format!("service create with {many} replicas");
    compare(&title, "s", &created.0, &created.1, "Docker Swarm");
    let title = format!("update of {some} replicas");
    compare(&title, "s", &updated.0, &updated.1, "Docker Swarm");
    Ok(())
}
