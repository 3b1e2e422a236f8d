//! A cluster of machines that boot. Each has its own name and disk, so a power cut discards what was not synced.
//!
//! In a test, each command is printed with its output. If the test fails, the state of the cluster and the end of each
//! daemon's log follow.

use std::{
    cell::Cell,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Instant,
};

use muster_lab::{
    hosts::{self, Hosts},
    machine::{Disk, Machine, ProcessKind, Software},
    require,
    sandbox::{self, ContainerEngine, Timers},
    wait,
};

use crate::small_disk;

/// Delay between two attempts of a command, which starts several processes.
const POLL_MS: u64 = 400;
/// Lines of each daemon's log that a failure prints. The whole logs are in `target/test-logs`.
const LOG_LINES: usize = 60;
/// The commands whose output a failure prints.
const DIAGNOSIS: &str = "for line in status 'node ls' 'volume ls' 'volume ls --former' 'service ls' \
    'stack ps --no-trunc shop' 'cluster check' 'events --since 3m --until 0s'; do \
    echo \"# muster $line\"; timeout 10 muster $line || true; done";

#[derive(Debug)]
pub struct MachineCluster {
    // Fields are dropped in this order.
    pub machines: Vec<Machine>,
    pub hosts: Arc<Hosts>,
    /// The manager on which commands run, unless they name a host.
    pub via: Cell<usize>,
    began: Instant,
}

/// Checks that this machine can boot others.
pub fn present() -> Result<(), String> {
    hosts::present()?;
    small_disk::present()?;
    require::static_busybox()?;
    require::command(&["curl", "--version"])?;
    require::command(&["cc", "--version"])
}

fn software() -> Software {
    match sandbox::current().and_then(|test| test.engine) {
        Some(ContainerEngine::Docker) => Software::Docker,
        Some(ContainerEngine::Embedded) | None => Software::Embedded,
    }
}

impl MachineCluster {
    /// Boots the machines, and initializes a cluster on the first one. The others do not join yet.
    #[must_use]
    pub fn boot(binary: &Path, count: usize, disk: Disk) -> Self {
        let hosts = Arc::new(Hosts::make(count));
        let [a, b, c, _] = hosts.address(0).octets();
        // No DNS server or registry listens on the bridge, so their clients fail at once.
        let bridge = Ipv4Addr::new(a, b, c, 1);
        let machines = (0..count)
            .map(|host| Machine::new(&hosts, host, hosts.dir(), disk, bridge).expect("a machine"))
            .collect();
        let cluster = Self {
            machines,
            hosts,
            via: Cell::new(0),
            began: Instant::now(),
        };
        fs::create_dir(cluster.project()).expect("a directory");
        for machine in &cluster.machines {
            machine.install(software(), binary).expect("a link");
            machine.power_on().expect("the machine boots");
        }
        cluster.sh("muster init");
        if let Some(Timers::Relaxed { lease_seconds }) = sandbox::current().map(|test| test.timers)
        {
            cluster.sh(&format!("muster cluster update --lease {lease_seconds}s"));
        }
        cluster
    }

    /// Boots a cluster whose first `managers` machines are managers.
    #[must_use]
    pub fn make(binary: &Path, count: usize, managers: usize, disk: Disk) -> Self {
        let cluster = Self::boot(binary, count, disk);
        for host in 1..count {
            cluster.join(host, if host < managers { "manager" } else { "worker" });
        }
        cluster
    }

    pub fn join(&self, host: usize, role: &str) {
        let token = self.until(&format!("muster join-token --quiet {role}"));
        let manager = self.hosts.address(self.via.get());
        self.on(host, &format!("muster join --token {token} {manager}:7377"));
        self.until_node(host, "Ready");
    }

    /// Gives the embedded engines of all machines one store of images, so large images are unpacked only once.
    pub fn share_images(&self) {
        for machine in &self.machines {
            machine.stop(ProcessKind::Daemon).expect("the daemon stops");
            let script = "mkdir -p ../images; cd ../images; store=/var/lib/muster/engine/images
                rm -rf $store; ln -s $PWD $store; sync -f /var/lib";
            self.on(machine.index, script);
            machine.start().expect("the daemon starts");
        }
        for host in 0..self.machines.len() {
            self.until_node(host, "Ready");
        }
    }

    /// Restarts the daemon of a machine with another binary.
    pub fn upgrade(&self, host: usize, binary: &Path) {
        let machine = &self.machines[host];
        machine.stop(ProcessKind::Daemon).expect("the daemon stops");
        machine.install(software(), binary).expect("a link");
        machine.start().expect("the daemon starts");
    }

    /// Returns the working directory of all commands, which each machine sees. Compose names its project `shop`.
    #[must_use]
    pub fn project(&self) -> PathBuf {
        self.hosts.dir().join("shop")
    }

    /// Prints a line with the time since the boot. A benchmark prints only its figures.
    pub fn note(&self, line: &str) {
        if sandbox::current().is_some() {
            println!("[{:5.1}] {line}", self.began.elapsed().as_secs_f64());
        }
    }

    /// Runs a script on a machine, and returns its standard output.
    pub fn try_on(&self, host: usize, script: &str) -> Result<String, String> {
        let project = self.project();
        self.machines[host]
            .sh(&format!("cd {}; {script}", project.display()))
            .map_err(|error| error.root_cause().to_string())
    }

    /// Runs a script that must succeed.
    #[track_caller]
    pub fn on(&self, host: usize, script: &str) -> String {
        self.report(host, script, self.try_on(host, script))
    }

    /// Runs a script that must succeed on the manager.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.on(self.via.get(), script)
    }

    /// Repeats a script on the manager until it succeeds.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        self.until_on(self.via.get(), script)
    }

    #[track_caller]
    pub fn until_on(&self, host: usize, script: &str) -> String {
        let result = wait::retry(POLL_MS, || self.try_on(host, script));
        self.report(host, script, result)
    }

    /// Repeats a command until its output or its error has `wanted`, wherever its lines are wrapped.
    #[track_caller]
    pub fn until_shown(&self, command: &str, wanted: &str) -> String {
        let host = self.via.get();
        let script = format!("{{ {command}; }} 2>&1 || true");
        let result = wait::retry(POLL_MS, || {
            let shown = self.try_on(host, &script)?;
            if unwrapped(&shown).contains(wanted) {
                Ok(shown)
            } else {
                Err(format!("its output lacks {wanted:?}:\n{shown}"))
            }
        });
        self.report(host, command, result)
    }

    /// Runs a command that must fail with this reason.
    #[track_caller]
    pub fn rejected(&self, command: &str, reason: &str) {
        let result = match self.try_on(self.via.get(), command) {
            Err(message) if unwrapped(&message).contains(reason) => Ok(message),
            Err(message) => Err(format!("its error lacks {reason:?}: {message}")),
            Ok(output) => Err(format!("it has succeeded: {output}")),
        };
        self.report(self.via.get(), command, result);
    }

    #[track_caller]
    fn report(&self, host: usize, script: &str, result: Result<String, String>) -> String {
        let name = self.name(host);
        match result {
            Ok(output) => {
                self.note(format!("{name}# {script}\n{output}").trim_end());
                output
            }
            Err(error) => panic!("{name}# {script}\n{error}"),
        }
    }

    #[must_use]
    pub fn name(&self, host: usize) -> &str {
        &self.machines[host].name
    }

    /// Returns the host that a volume is pinned to.
    #[must_use]
    #[track_caller]
    pub fn host_of(&self, volume: &str) -> usize {
        let name = self.until(&format!(
            "muster volume inspect --format '{{{{.Node}}}}' {volume}"
        ));
        let host = self
            .machines
            .iter()
            .position(|machine| machine.name == name);
        host.expect("the volume is on a machine")
    }

    /// Waits until the managers show a node as `Ready` or `Down`.
    #[track_caller]
    pub fn until_node(&self, host: usize, state: &str) {
        self.until_shown(
            "muster node ls --format '{{.Hostname}} {{.Status}}'",
            &format!("{} {state}", self.name(host)),
        );
    }

    pub fn power_off(&self, host: usize) {
        self.machines[host].power_off().expect("a power cut");
        self.note(&format!("{} has lost its power", self.name(host)));
    }

    pub fn power_on(&self, host: usize) {
        self.machines[host].power_on().expect("the machine boots");
        self.note(&format!("{} has booted", self.name(host)));
    }

    /// Does what `systemctl poweroff` does.
    pub fn shut_down(&self, host: usize) {
        self.machines[host].shut_down().expect("a shutdown");
        self.note(&format!("{} has shut down", self.name(host)));
    }

    /// Drops all packets between a host and the others. Clients still reach each host.
    pub fn isolate(&self, host: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != host) {
            self.hosts.deafen(host, other);
            self.hosts.deafen(other, host);
        }
        self.note(&format!("{} is cut off", self.name(host)));
    }

    /// Reverts each [`MachineCluster::isolate`].
    pub fn reconnect(&self) {
        for host in 0..self.machines.len() {
            self.hosts.undeafen(host);
        }
        self.note("all hosts are connected");
    }
}

fn unwrapped(output: &str) -> String {
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl Drop for MachineCluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let state = self.try_on(self.via.get(), &format!("exec 2>&1; {DIAGNOSIS}"));
        println!("{}", state.unwrap_or_else(|error| error));
        for machine in &self.machines {
            let path = self
                .hosts
                .dir()
                .join(format!("{}-muster.log", machine.name));
            let log = fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
            println!("== the log of {}\n{}", machine.name, last.join("\n"));
        }
    }
}
