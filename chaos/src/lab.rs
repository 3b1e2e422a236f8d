//! Five machines, a registry and an image of real programs, in a network without a route out.
//! `run` and `compare` use them. The calling thread is the switch between the machines, and their client.

mod image;

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
};

use anyhow::{Context, Result, ensure};
use muster_lab::hosts::{self, Hosts};
pub(crate) use muster_lab::{
    command::{output, shell},
    hosts::isolate,
    http::Http,
    machine::{Disk, Machine, Process, ProcessKind, Software, mebibytes},
    wait::{BOUND, retry as until},
};

pub(crate) use self::image::Registry;

pub(crate) const HOSTS: usize = 5;
/// The first hosts are the managers.
pub(crate) const MANAGERS: usize = 3;

#[derive(Debug)]
pub(crate) struct Lab {
    pub machines: Vec<Machine>,
    /// A further machine, which is off unless a fault boots it as a clone.
    pub spare: Machine,
    pub registry: Registry,
    pub http: Http,
    pub hosts: Arc<Hosts>,
}

/// Checks that this machine has the programs of a lab.
pub fn present() -> Result<(), String> {
    hosts::present()?;
    let needed = [
        ("busybox", "busybox-static"),
        ("cc", "gcc"),
        ("docker-registry", "docker-registry"),
        ("losetup", "mount"),
        ("mkfs.ext4", "e2fsprogs"),
        ("nft", "nftables"),
        ("nginx", "nginx"),
        ("redis-check-rdb", "redis-tools"),
        ("pgrep", "procps"),
        ("xz", "xz-utils"),
    ];
    let is_missing = |program: &str| shell("command -v \"$1\"", &[program]).is_err();
    let missing: Vec<_> = needed
        .iter()
        .filter(|(program, _)| is_missing(program))
        .map(|(_, package)| *package)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "programs are missing; on Debian, run `apt install {}`",
        missing.join(" ")
    ))
}

impl Lab {
    /// Creates machines that are powered off. They write their logs to `logs`.
    pub(crate) fn make(logs: &Path, disk: Disk) -> Result<Self> {
        present().map_err(anyhow::Error::msg)?;
        for dir in [logs, &std::env::temp_dir()] {
            ensure!(
                !["/var/lib", "/run", "/dev/shm"]
                    .iter()
                    .any(|own| dir.starts_with(own)),
                "the test hosts cannot see {}; choose another directory with --out or TMPDIR",
                dir.display()
            );
        }
        isolate()?;
        // The further hosts have the registry and the spare machine.
        let hosts = Arc::new(Hosts::make(HOSTS + 2));
        let http = Http::new()?;
        let registry = Registry::start(&hosts, HOSTS, &http, logs)?;
        let machines = (0..HOSTS)
            .map(|index| Machine::new(&hosts, index, logs, disk, hosts.address(HOSTS)))
            .collect::<Result<_>>()?;
        let spare = Machine::new(&hosts, HOSTS + 1, logs, disk, hosts.address(HOSTS))?;
        Ok(Self {
            machines,
            spare,
            registry,
            http,
            hosts,
        })
    }

    /// Returns the address at which the machines reach this process.
    pub(crate) fn address(&self) -> Ipv4Addr {
        let [a, b, c, _] = self.hosts.address(0).octets();
        Ipv4Addr::new(a, b, c, 1)
    }

    /// Copies or unpacks a binary into the lab, where a build cannot replace it.
    pub(crate) fn import(&self, binary: &Path, name: &str) -> Result<PathBuf> {
        // The embedded engine mounts the binary's directory, which must not contain its data.
        let dir = self.hosts.dir().join("bin");
        fs::create_dir_all(&dir)?;
        let copy = dir.join(name);
        let script = r#"case $1 in *.xz) xz -dc "$1" >"$2"; chmod +x "$2" ;; *) ln -L "$1" "$2" || cp "$1" "$2" ;; esac"#;
        shell(
            script,
            &[&binary.to_string_lossy(), &copy.to_string_lossy()],
        )?;
        Ok(copy)
    }

    /// Returns the command that manages the membership, and the port for nodes.
    fn scheduler(&self) -> (&'static str, u16) {
        match self.machines[0].software() {
            Software::Embedded | Software::Docker => ("muster", 7377),
            Software::Swarm => ("docker swarm", 2377),
        }
    }

    pub(crate) fn form_cluster(&self) -> Result<()> {
        self.machines[0].sh(&format!("{} init", self.scheduler().0))?;
        (1..HOSTS).try_for_each(|host| self.join(host, 0))
    }

    pub(crate) fn join(&self, host: usize, via: usize) -> Result<()> {
        let (command, port) = self.scheduler();
        let token = self.machines[via].sh(&format!("{command} join-token -q {}", role(host)))?;
        let manager = self.hosts.address(via);
        self.machines[host]
            .sh(&format!("{command} join --token {token} {manager}:{port}"))
            .map(drop)
    }

    /// Returns the leader's host, according to a manager.
    pub(crate) fn leader(&self, via: usize) -> Result<usize> {
        let nodes = self
            .http
            .at_socket(&self.machines[via].api_socket())?
            .api("nodes", None)?;
        let mut nodes = nodes.as_array().into_iter().flatten();
        let leader = nodes
            .find(|node| node["ManagerStatus"]["Leader"] == true)
            .context("no node leads")?;
        self.machines
            .iter()
            .position(|machine| leader["Description"]["Hostname"] == machine.name)
            .context("an unknown host leads")
    }
}

fn role(host: usize) -> &'static str {
    if host < MANAGERS { "manager" } else { "worker" }
}

/// Does the work for all items at the same time.
pub(crate) fn each<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("the work does not panic"))
            .collect()
    })
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates the directory for results, with an empty `logs` in it. Returns its absolute path.
pub(crate) fn results_dir(dir: &Path) -> Result<PathBuf> {
    let logs = dir.join("logs");
    fs::create_dir_all(&logs).with_context(|| {
        format!(
            "cannot create {}; choose another directory with --out",
            logs.display()
        )
    })?;
    ensure!(
        fs::read_dir(&logs)?.next().is_none(),
        "{} has the logs of an earlier run; remove it, or choose another directory with --out",
        logs.display()
    );
    Ok(dir.canonicalize()?)
}
