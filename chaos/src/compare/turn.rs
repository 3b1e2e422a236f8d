//! One turn of one scheduler, from empty disks. Swarm and Muster get the same requests through Docker's API, and
//! Nomad gets their equivalents. Replicas are counted as processes.

use std::{
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use muster_lab::namespace::NetworkNamespace;
use serde_json::{Value, json};

use super::{CompareOptions, Contender, Figure, Work, nomad::NomadCluster};
use crate::lab::{self, HOSTS, Http, Lab, MANAGERS, Process, ProcessKind, Registry, until};
use crate::traffic;

const SERVICES: u32 = 500;
const MONITOR_NANOS: u64 = 5_000_000_000;
/// The shortest monitor window. In Docker's API, zero selects the default.
const NO_MONITOR_NANOS: u64 = 1_000_000;
/// By default, a new leader of Nomad waits 300 s for heartbeats, which exceeds the limit of one wait.
const NOMAD_FAILOVER_MAX: Duration = Duration::from_secs(400);

struct Turn<'a> {
    lab: &'a Lab,
    contender: Contender,
    nomad: Option<NomadCluster>,
    figures: Vec<Figure>,
    images: Vec<String>,
}

pub(super) fn take(
    lab: &Lab,
    contender: Contender,
    binary: &Path,
    options: &CompareOptions,
) -> Result<Vec<Figure>> {
    let nomad = contender
        .nomad()
        .map(|settings| NomadCluster::new(lab, settings))
        .transpose()?;
    let daemon = match &nomad {
        Some(nomad) => nomad.install(lab)?,
        None => binary.to_owned(),
    };
    lab::each(&lab.machines, |machine| {
        machine.wipe()?;
        machine.install(contender.software(), &daemon)?;
        machine.power_on()
    })?;
    // With a digest that its host has, a task of Swarm does not call the registry.
    let images = (1..=2).map(|version| {
        Ok(format!(
            "{}@{}",
            Registry::image(version),
            lab.registry.push(version)?
        ))
    });
    let mut turn = Turn {
        lab,
        contender,
        nomad,
        figures: Vec::new(),
        images: images.collect::<Result<_>>()?,
    };
    turn.form_cluster(options.swarm_heartbeat)?;
    // Each work begins without tasks. Only the last one leaves some behind.
    for work in Work::value_variants() {
        if !options.work.is_empty() && !options.work.contains(work) {
            continue;
        }
        match work {
            Work::Start => turn.many_replicas()?,
            Work::Updates => turn.updates()?,
            Work::Outages => turn.outages()?,
            // Nomad has no network between hosts.
            Work::Traffic if turn.nomad.is_some() => {}
            Work::Traffic => turn.traffic()?,
            Work::Writes => turn.api_calls()?,
            Work::Failover => turn.power_losses()?,
        }
    }
    lab::each(&lab.machines, lab::Machine::power_off)?;
    Ok(turn.figures)
}

impl Turn<'_> {
    fn note(&mut self, work: &'static str, unit: &'static str, value: f64) {
        println!("  {value:7.2} {unit:5} {work}");
        self.figures.push(Figure {
            work,
            unit,
            contender: self.contender,
            value,
        });
    }

    fn note_time(&mut self, work: &'static str, began: Instant) {
        self.note(work, "s", began.elapsed().as_secs_f64());
    }

    fn api(&self, host: usize) -> Result<Http> {
        self.lab
            .http
            .at_socket(&self.lab.machines[host].api_socket())
    }

    fn spec(&self, name: &str, replicas: usize, version: usize) -> Value {
        // Swarm's default delay of restarts is 5 s.
        json!({"Name": name, "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": self.images[version - 1], "Command": ["tiny", name]},
                "RestartPolicy": {"Condition": "any", "Delay": 0}},
            "UpdateConfig": {"Parallelism": 5, "Monitor": MONITOR_NANOS, "Order": "start-first"}})
    }

    fn tasks(&self) -> Vec<Process> {
        self.lab
            .machines
            .iter()
            .flat_map(|machine| machine.find(ProcessKind::Task))
            .collect()
    }

    /// Waits until these tasks run, and no others.
    fn wait(&self, name: &str, count: usize) -> Result<()> {
        let began = Instant::now();
        until(40, || {
            // A scan takes CPU time from the scheduler, so long waits scan less often.
            thread::sleep(began.elapsed() / 100);
            let tasks = self.tasks();
            ensure!(
                tasks.len() == count && tasks.iter().all(|task| task.name == name),
                "{} tasks run instead of {count} of {name}",
                tasks.len()
            );
            Ok(())
        })
    }

    fn leader(&self) -> Result<usize> {
        match &self.nomad {
            Some(nomad) => nomad.leader(),
            None => self.lab.leader(0),
        }
    }

    /// Returns when the tasks run.
    fn start(&self, name: &str, replicas: usize, version: usize) -> Result<()> {
        if let Some(nomad) = &self.nomad {
            nomad.submit(0, name, replicas, version)?;
        } else {
            self.api(0)?
                .api("services/create", Some(&self.spec(name, replicas, version)))?;
        }
        self.wait(&format!("{name}@{version}"), replicas)
    }

    /// Also waits for Nomad's first deployment, so it does not overlap the next measurement.
    fn create(&self, name: &str, replicas: usize, version: usize) -> Result<()> {
        self.start(name, replicas, version)?;
        self.nomad
            .as_ref()
            .map_or(Ok(()), |nomad| nomad.wait_for_deployment(name))
    }

    /// Returns when the containers are gone, so their removal does not slow the next measurement.
    fn remove(&self, name: &str) -> Result<()> {
        if let Some(nomad) = &self.nomad {
            nomad.remove(name)?;
            return self.wait(name, 0);
        }
        let api = self.api(0)?;
        api.send(
            api.client
                .delete(format!("http://localhost/services/{name}")),
        )?;
        self.wait(name, 0)?;
        let is_empty = r#"test -z "$(find /var/lib/docker/containers /var/lib/muster/engine/containers -mindepth 1 -maxdepth 1)""#;
        self.lab
            .machines
            .iter()
            .try_for_each(|machine| until(100, || machine.sh(is_empty)).map(drop))
    }

    fn wait_for_nodes(&self) -> Result<()> {
        if let Some(nomad) = &self.nomad {
            return until(200, || nomad.check_nodes());
        }
        until(200, || {
            let nodes = self.api(0)?.api("nodes", None)?;
            let ready = nodes
                .as_array()
                .into_iter()
                .flatten()
                .filter(|node| node["Status"]["State"] == "ready");
            ensure!(ready.count() == HOSTS, "not all nodes are ready");
            Ok(())
        })
    }

    fn form_cluster(&self, swarm_heartbeat: u16) -> Result<()> {
        if self.nomad.is_none() {
            self.lab.form_cluster()?;
        }
        if self.contender == Contender::Swarm {
            self.lab.machines[0].sh(&format!(
                "docker swarm update --dispatcher-heartbeat {swarm_heartbeat}s"
            ))?;
        }
        self.wait_for_nodes()?;
        // Each host pulls both versions before the measurements.
        for version in 1..=2 {
            self.create("warm", HOSTS, version)?;
            self.remove("warm")?;
        }
        lab::shell("sync", &[]).map(drop)
    }

    fn many_replicas(&mut self) -> Result<()> {
        let began = Instant::now();
        self.start("many", 100, 1)?;
        self.note_time("create 100 replicas", began);
        self.remove("many")
    }

    fn updates(&mut self) -> Result<()> {
        self.create("app", 20, 1)?;
        let began = self.update(2, MONITOR_NANOS)?;
        self.wait("app@2", 20)?;
        self.note_time("update 20 replicas, until all are replaced", began);
        self.wait_for_update()?;
        self.note_time("update 20 replicas, until it is complete", began);

        // Only tuned Nomad has no window.
        if self.contender != Contender::Nomad {
            let began = self.update(1, NO_MONITOR_NANOS)?;
            self.wait("app@1", 20)?;
            self.wait_for_update()?;
            self.note_time("update 20 replicas without a monitor window", began);
        }
        self.remove("app")
    }

    /// Returns the time of the request that was accepted. Nomad's window is part of its settings.
    fn update(&self, image_version: usize, monitor_nanos: u64) -> Result<Instant> {
        if let Some(nomad) = &self.nomad {
            let began = Instant::now();
            return nomad.submit(0, "app", 20, image_version).map(|()| began);
        }
        let mut spec = self.spec("app", 20, image_version);
        spec["UpdateConfig"]["Monitor"] = json!(monitor_nanos);
        let api = self.api(0)?;
        until(100, || {
            let version = &api.api("services/app", None)?["Version"]["Index"];
            let began = Instant::now();
            api.api(
                &format!("services/app/update?version={version}"),
                Some(&spec),
            )
            .map(|_| began)
        })
    }

    fn wait_for_update(&self) -> Result<()> {
        if let Some(nomad) = &self.nomad {
            return nomad.wait_for_deployment("app");
        }
        let api = self.api(0)?;
        until(50, || {
            ensure!(
                api.api("services/app", None)?["UpdateStatus"]["State"] == "completed",
                "the update does not complete"
            );
            Ok(())
        })
    }

    /// Counts the tasks that a worker's outage replaces. The shorter one hits a host with busy CPUs and disk.
    fn outages(&mut self) -> Result<()> {
        const LOAD: &str = "for core in $(seq $(nproc)); do timeout 5 sh -c 'while :; do :; done' \
                            & done
            timeout 5 sh -c 'while :; do dd if=/dev/zero of=/var/lib/load bs=1M count=16 \
                            conv=fsync; done' || true; wait";
        let lab = self.lab;
        for (work, seconds, script) in [
            ("a busy worker is cut off for 2 s, replaced", 2, LOAD),
            ("a worker is cut off for 6 s, replaced", 6, "sleep 8"),
        ] {
            // An outage can leave a host without tasks, so each gets a new service.
            self.create("app", 20, 2)?;
            let before = self.tasks();
            ensure!(
                !lab.machines[MANAGERS].find(ProcessKind::Task).is_empty(),
                "the worker has no task to lose"
            );
            thread::scope(|scope| {
                scope.spawn(|| {
                    lab.hosts
                        .drop_frames_for(MANAGERS, Duration::from_secs(seconds))
                });
                lab.machines[MANAGERS].sh(script)
            })?;
            self.wait_for_nodes()?;
            self.wait("app@2", 20)?;
            self.note(
                work,
                "tasks",
                self.tasks()
                    .iter()
                    .filter(|task| !before.contains(task))
                    .count() as f64,
            );
            self.remove("app")?;
        }
        Ok(())
    }

    /// Measures TCP between tasks on two hosts. By default, only Muster encrypts.
    fn traffic(&mut self) -> Result<()> {
        // Swarm encrypts if the option has any value.
        let plain = if self.contender == Contender::Swarm {
            json!({})
        } else {
            json!({"encrypted": "false"})
        };
        let networks = [
            (
                plain,
                "send 1 GB without encryption",
                "a round trip without encryption",
            ),
            (
                json!({}),
                "send 1 GB by default, where only Muster encrypts",
                "a round trip by default, where only Muster encrypts",
            ),
        ];
        let api = self.api(0)?;
        for (number, (options, stream, round_trip)) in networks.into_iter().enumerate() {
            let name = format!("pair{number}");
            let network = json!({"Name": name, "Driver": "overlay", "Options": options});
            let network = api.api("networks/create", Some(&network))?;
            let mut spec = self.spec(&name, 2, 1);
            spec["TaskTemplate"]["Networks"] = json!([{"Target": network["Id"]}]);
            spec["TaskTemplate"]["Placement"] = json!({"MaxReplicas": 1});
            // Swarm's virtual addresses need IPVS, which not every kernel has.
            spec["EndpointSpec"] = json!({"Mode": "dnsrr"});
            api.api("services/create", Some(&spec))?;
            self.wait(&format!("{name}@1"), 2)?;
            let tasks = self.tasks();
            let [client, server] =
                [0, 1].map(|task| NetworkNamespace::of_process(&tasks[task].dir));
            let address = "ip -br -4 address show eth0 | grep -oP '[0-9.]+(?=/)'";
            let address = server.within(|| Ok(lab::shell(address, &[])))??;
            let to = std::net::SocketAddr::new(address.parse()?, traffic::PORT);
            let server = traffic::serve(&server)?;
            let measured = until(100, || {
                traffic::measure(&client, to, Duration::from_secs(2))
            })?;
            drop(server);
            self.note(stream, "s", 8.0 / measured.gbits);
            self.note(round_trip, "µs", measured.round_trip);
            self.remove(&name)?;
        }
        Ok(())
    }

    fn api_calls(&mut self) -> Result<()> {
        let leader = self.leader()?;
        let api = self.api(leader)?;
        let began = Instant::now();
        for number in 0..SERVICES {
            let name = format!("s{number}");
            if let Some(nomad) = &self.nomad {
                nomad.submit(leader, &name, 0, 1)?;
            } else {
                api.api("services/create", Some(&self.spec(&name, 0, 1)))?;
            }
        }
        self.note(
            "create a service with a digest and no replicas",
            "ms",
            (began.elapsed() / SERVICES).as_secs_f64() * 1e3,
        );
        Ok(())
    }

    fn power_losses(&mut self) -> Result<()> {
        let machines = &self.lab.machines;
        self.create("app", 20, 1)?;
        let began = self.before_power_loss(HOSTS - 1)?;
        machines[HOSTS - 1].power_off()?;
        self.wait("app@1", 20)?;
        self.note_time("a worker loses power, until 20 replicas run", began);

        let leader = self.leader()?;
        let survivor = (leader + 1) % MANAGERS;
        let (began, written) = thread::scope(|scope| {
            let began = self.before_power_loss(leader)?;
            self.lab.hosts.cut(leader);
            let off = scope.spawn(|| machines[leader].power_off());
            let written = self.first_write(survivor)?;
            off.join()
                .expect("it does not panic")
                .map(|()| (began, written))
        })?;
        self.note(
            "the leader's host loses power, until the next write",
            "s",
            (written - began).as_secs_f64(),
        );
        while let Err(error) = self.wait("app@1", 20) {
            if self.contender != Contender::Nomad || began.elapsed() > NOMAD_FAILOVER_MAX {
                return Err(error);
            }
        }
        self.note_time(
            "the leader's host loses power, until 20 replicas run",
            began,
        );
        Ok(())
    }

    /// Returns the time of the first success. Attempts overlap, so one that waits for the lost leader hides nothing.
    fn first_write(&self, host: usize) -> Result<Instant> {
        let api = self.api(host)?;
        let (succeeded, first) = mpsc::channel();
        let written = until(0, || {
            let name = format!("after{}", rand::random::<u32>());
            let api = api.clone();
            let nomad = self.nomad.clone();
            let succeeded = succeeded.clone();
            let spec = self.spec(&name, 0, 1);
            thread::spawn(move || {
                let written = match nomad {
                    Some(nomad) => nomad.submit(host, &name, 0, 1),
                    None => api.api("services/create", Some(&spec)).map(drop),
                };
                written.map(|()| succeeded.send(Instant::now()))
            });
            first.recv_timeout(Duration::from_millis(200))
        });
        written.context("no write succeeds")
    }

    /// Waits for a random moment between two heartbeats, and returns it.
    fn before_power_loss(&self, host: usize) -> Result<Instant> {
        let machine = &self.lab.machines[host];
        ensure!(
            !machine.find(ProcessKind::Task).is_empty(),
            "{} has no task to lose",
            machine.name
        );
        // The kernel syncs the shared disk when the host's mounts vanish, which would stall the other hosts.
        lab::shell("sync", &[])?;
        thread::sleep(Duration::from_millis(rand::random_range(500..5_500)));
        Ok(Instant::now())
    }
}
