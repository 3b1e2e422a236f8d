//! Five hosts, each with its own engine. Three of them are managers. The benchmark measures:
//! - the time that a service misses replicas after a host has lost its power,
//! - the time that connections are still sent to that host,
//! - restarts caused by a short network cut,
//! - the time until surplus tasks have stopped after a longer cut,
//! - the time until a removed service has stopped,
//! - the duration of an update and of a join.

mod cuts;
mod news;

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use bollard::query_parameters::ListContainersOptionsBuilder;
use muster_demo::image;
use muster_lab::{
    docker::DockerEngine,
    hosts::{self, Hosts},
};
use muster_proto::v1;
use muster_tests::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine::Images,
};
use tokio::runtime::Runtime;

use crate::{api, distribution, spread};

const HOSTS: usize = 5;
const MANAGERS: usize = 3;
const SERVICE: &str = "bench";
/// The service whose tasks stop in isolation.
const SINGLE: &str = "single";
const PORT: u16 = 8000;
const POLL: Duration = Duration::from_millis(20);
const RUNNING_WITHIN: Duration = Duration::from_secs(180);
/// Delay after a cut. It is longer than a lease, so all consequences of the cut have happened.
const AFTER_CUT: Duration = Duration::from_secs(5);
const UPDATE: [&str; 4] = ["--update-parallelism", "5", "--update-monitor", "100ms"];
const UPDATED: usize = 20;
const REMOVALS: usize = 5;

struct NodeTestbed {
    // Fields are dropped in this order: daemons, engines, hosts.
    cluster: Cluster,
    engines: Vec<Option<DockerEngine>>,
    hosts: Hosts,
    images: Images,
    runtime: Runtime,
    replicas: usize,
}

/// A task according to the leader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PlacedTask {
    service: String,
    task: String,
    node: String,
}

/// Number of repetitions of each measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rounds {
    pub(crate) power: usize,
    pub(crate) cuts: usize,
    pub(crate) updates: usize,
}

pub(crate) fn run(
    binary: &str,
    rounds: Rounds,
    replicas: usize,
    cuts: &[Duration],
) -> anyhow::Result<()> {
    hosts::present()
        .map_err(anyhow::Error::msg)
        .context("five hosts are needed")?;
    let mut testbed = NodeTestbed::make(binary, replicas)?;
    println!("{HOSTS} hosts, {MANAGERS} of them managers, {replicas} replicas");
    testbed.powers(rounds.power)?;

    testbed.create(SERVICE, &[]);
    testbed.create(SINGLE, &["--on-isolation", "stop"]);
    testbed.settle(2 * replicas)?;
    cuts::measure(&testbed, rounds.cuts, cuts)?;
    testbed.remove(&[SINGLE, SERVICE])?;
    testbed.removals()?;
    testbed.updates(rounds.updates)
}

impl NodeTestbed {
    fn make(binary: &str, replicas: usize) -> anyhow::Result<Self> {
        let images = Images::make(&["1.0.0", "2.0.0"]);
        let hosts = Hosts::make(HOSTS);
        let mut engines = Vec::new();
        let mut nodes: Vec<Daemon> = Vec::new();
        let mut joins = Vec::new();
        for host in 0..HOSTS {
            let engine = DockerEngine::start(&hosts, host);
            muster_tests::engine::make_image_in(&engine, &images.name("1.0.0"));
            muster_tests::engine::make_image_in(&engine, &images.name("2.0.0"));
            let mut node =
                Daemon::start_at(binary, Engine::DockerAt(engine.socket()), hosts.place(host));
            match nodes.first() {
                None => node.init(),
                Some(first) => {
                    let began = Instant::now();
                    node.join(first, if host < MANAGERS { "manager" } else { "worker" });
                    joins.push(began.elapsed().as_secs_f64());
                }
            }
            nodes.push(node);
            engines.push(Some(engine));
        }
        println!("a join, both of its commands");
        println!("  {}", spread(&joins, "s"));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        Ok(Self {
            cluster: Cluster::formed(nodes, MANAGERS),
            engines,
            hosts,
            images,
            runtime,
            replicas,
        })
    }

    /// Creates a service and waits until all its replicas run.
    fn create(&self, name: &str, flags: &[&str]) {
        let count = self.replicas.to_string();
        let image = self.images.name("1.0.0");
        let create = [
            "service",
            "create",
            "--quiet",
            "--name",
            name,
            "--replicas",
            &count,
        ];
        self.cluster[0].ok(&[&create[..], flags, &[&image]].concat());
    }

    /// Removes services and waits until no container runs on any host.
    fn remove(&self, services: &[&str]) -> anyhow::Result<()> {
        self.cluster[0].ok(&[&["service", "rm"], services].concat());
        let is_idle = || {
            (0..HOSTS).all(|host| {
                self.containers(host)
                    .is_ok_and(|running| running.is_empty())
            })
        };
        self.wait("the removed services to stop", is_idle)
    }

    /// Returns all running tasks according to manager `via`, except those on the node `without`.
    /// Returns `None` if the manager does not respond.
    fn running(&self, via: usize, without: Option<&str>) -> Option<BTreeSet<PlacedTask>> {
        let tasks = self.tasks(via)?;
        let running = tasks
            .into_iter()
            .filter(|task| task.desired() == v1::DesiredState::Running && runs(task));
        let placed = running.map(|task| PlacedTask {
            service: task.service_name,
            task: task.id,
            node: task.node_id.unwrap_or_default(),
        });
        Some(
            placed
                .filter(|placed| without != Some(placed.node.as_str()))
                .collect(),
        )
    }

    /// Returns all tasks according to manager `via`, or `None` if it does not respond.
    fn tasks(&self, via: usize) -> Option<Vec<v1::Task>> {
        self.runtime.block_on(async {
            let mut control = api::connect(&self.cluster[via]).await.ok()?;
            let request = v1::ListTasksRequest {
                service_id: String::new(),
                node_id: String::new(),
            };
            let response = tokio::time::timeout(RUNNING_WITHIN, control.list_tasks(request))
                .await
                .ok()?;
            Some(response.ok()?.into_inner().tasks)
        })
    }

    /// Returns the running tasks as soon as the manager responds. During an election it does not.
    fn listed(&self, via: usize) -> anyhow::Result<BTreeSet<PlacedTask>> {
        let began = Instant::now();
        loop {
            match self.running(via, None) {
                Some(running) => return Ok(running),
                None if began.elapsed() > RUNNING_WITHIN => {
                    bail!("no list of tasks within {RUNNING_WITHIN:?}")
                }
                None => thread::sleep(POLL),
            }
        }
    }

    /// Returns the host among these that runs the most tasks.
    fn fullest(&self, among: std::ops::Range<usize>) -> anyhow::Result<usize> {
        let running = self.listed(self.cluster.leader())?;
        among
            .max_by_key(|host| self.on(*host, &running))
            .context("a host")
    }

    /// Returns how many of these tasks run on the host.
    fn on(&self, host: usize, running: &BTreeSet<PlacedTask>) -> usize {
        let node = self.cluster[host].node_id();
        running.iter().filter(|placed| placed.node == node).count()
    }

    /// Returns all containers that run on the host, including those that no service wants.
    fn containers(&self, host: usize) -> anyhow::Result<BTreeSet<String>> {
        let engine = self.engines[host]
            .as_ref()
            .context("the host has its power")?;
        let docker = self.runtime.block_on(image::connect(&engine.socket()))?;
        let options = ListContainersOptionsBuilder::new().build();
        let running = self
            .runtime
            .block_on(docker.list_containers(Some(options)))?;
        Ok(running
            .into_iter()
            .filter_map(|container| container.id)
            .collect())
    }

    fn wait(&self, what: &str, reached: impl Fn() -> bool) -> anyhow::Result<()> {
        let began = Instant::now();
        while !reached() {
            if began.elapsed() > RUNNING_WITHIN {
                bail!("waited {RUNNING_WITHIN:?} in vain for {what}");
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Measures power failures and long cuts. Each round has a new service, which is spread over
    /// all hosts whatever happened before.
    fn powers(&mut self, rounds: usize) -> anyhow::Result<()> {
        let mut figures: [Vec<f64>; 4] = Default::default();
        for _ in 0..rounds {
            figures[0]
                .push(self.round(|testbed| testbed.power_off(testbed.fullest(MANAGERS..HOSTS)?))?);
        }
        for _ in 0..rounds {
            figures[1].push(self.round(|testbed| testbed.power_off(testbed.cluster.leader()))?);
        }
        for _ in 0..rounds {
            figures[2].extend(self.round(Self::news)?);
        }
        let nothing_lost = rounds - figures[2].len();
        for _ in 0..rounds {
            figures[3]
                .push(self.round(|testbed| testbed.surplus(testbed.fullest(MANAGERS..HOSTS)?))?);
        }
        let what = [
            "a worker without power, until all replicas run again",
            "the leader's host without power, until all replicas run again",
            "a worker without power, from being known as down to the last request that was sent there",
            "a worker back from a cut of its network, until what was replaced meanwhile has stopped",
        ];
        for (what, figures) in what.iter().zip(&figures) {
            println!("{what}");
            println!("  {}", distribution(figures, "s"));
        }
        println!(
            "the third is of the rounds that lost a request; {nothing_lost} of {rounds} lost none"
        );
        Ok(())
    }

    fn round<T>(
        &mut self,
        measure: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.create(SERVICE, &["-p", &format!("{PORT}:8000")]);
        let measured = measure(self)?;
        self.remove(&[SERVICE])?;
        Ok(measured)
    }

    /// Fails if the host runs no task. Its power failure would have no effect to measure.
    fn check_runs_something(&self, host: usize, via: usize) -> anyhow::Result<()> {
        if self.on(host, &self.listed(via)?) == 0 {
            bail!(
                "the host that is to lose its power runs nothing, so there is nothing to measure"
            );
        }
        Ok(())
    }

    /// Returns the seconds until all replicas run on the other hosts. Afterwards the host is up
    /// again.
    fn power_off(&mut self, host: usize) -> anyhow::Result<f64> {
        let node = self.cluster[host].node_id();
        let via = (host + 1) % MANAGERS;
        self.check_runs_something(host, via)?;
        let began = Instant::now();
        self.hosts.power_off(host);
        let took = loop {
            if self
                .running(via, Some(&node))
                .is_some_and(|running| running.len() == self.replicas)
            {
                break began.elapsed().as_secs_f64();
            }
            if began.elapsed() > RUNNING_WITHIN {
                bail!(
                    "not all replicas run again after {RUNNING_WITHIN:?}: {}",
                    self.cluster[via].ok(&["service", "ps", SERVICE])
                );
            }
            thread::sleep(POLL);
        };
        self.power_on(host);
        Ok(took)
    }

    /// Waits until every node is ready, every replica runs, and no other task does.
    fn settle(&self, replicas: usize) -> anyhow::Result<()> {
        self.cluster.wait_ready(0);
        let began = Instant::now();
        // The running tasks may be about to be replaced by a plan. The state must therefore be seen
        // twice.
        let mut was_settled = false;
        loop {
            let is_settled = self.is_settled(replicas);
            if is_settled && was_settled {
                return Ok(());
            }
            if !is_settled && began.elapsed() > RUNNING_WITHIN {
                bail!(
                    "the service did not settle: {}",
                    self.cluster[0].ok(&["service", "ps", SERVICE])
                );
            }
            was_settled = is_settled;
            thread::sleep(if is_settled { AFTER_CUT } else { POLL });
        }
    }

    /// Returns whether `replicas` tasks are wanted, all of them run, and none is moving to another
    /// node.
    fn is_settled(&self, replicas: usize) -> bool {
        let Some(tasks) = self.tasks(0) else {
            return false;
        };
        let is_wanted = |task: &&v1::Task| {
            task.desired() <= v1::DesiredState::Running
                && task
                    .status
                    .as_ref()
                    .is_none_or(|status| status.state() <= v1::TaskState::Running)
        };
        let wanted: Vec<&v1::Task> = tasks.iter().filter(is_wanted).collect();
        wanted.len() == replicas
            && wanted
                .iter()
                .all(|task| runs(task) && task.moves_to.is_none())
    }

    /// Measures the time until a removed service has stopped on all hosts. No other service runs
    /// meanwhile.
    fn removals(&self) -> anyhow::Result<()> {
        let mut removals = Vec::new();
        for _ in 0..REMOVALS {
            self.create(SERVICE, &[]);
            let began = Instant::now();
            self.remove(&[SERVICE])?;
            removals.push(began.elapsed().as_secs_f64());
        }
        println!("service removed, until no container of it runs");
        println!("  {}", distribution(&removals, "s"));
        Ok(())
    }

    fn updates(&self, rounds: usize) -> anyhow::Result<()> {
        let count = UPDATED.to_string();
        let names = [self.images.name("1.0.0"), self.images.name("2.0.0")];
        self.cluster[0].ok(&[
            "service",
            "create",
            "--quiet",
            "--name",
            SERVICE,
            "--replicas",
            &count,
            &names[0],
        ]);
        let mut updates = Vec::new();
        for round in 1..=rounds {
            let began = Instant::now();
            let update = ["service", "update", "--quiet", "--image", &names[round % 2]];
            self.cluster[0].ok(&[&update[..], &UPDATE, &[SERVICE]].concat());
            updates.push(began.elapsed().as_secs_f64());
        }
        println!("update of {UPDATED} replicas, parallelism 5, monitor 100 ms");
        println!("  {}", distribution(&updates, "s"));
        Ok(())
    }
}

fn runs(task: &v1::Task) -> bool {
    task.status
        .as_ref()
        .is_some_and(|status| status.state() == v1::TaskState::Running)
}
