//! A test host that boots. It has its own processes, mounts, cgroups, `/etc`, `/run`, and a disk at `/var/lib`.

mod process;

use std::{
    fs::{self, File},
    io::Write,
    net::Ipv4Addr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

pub use self::process::{Process, ProcessKind, mebibytes};
use crate::{
    BOOT_SCRIPT,
    command::{output, shell},
    docker,
    hosts::Hosts,
    wait::{BOUND, retry},
};

/// The paths of an installed Docker Engine, in the order of [`docker::arguments`].
const DOCKER_FILES: [&str; 4] = [
    "/etc/docker/daemon.json",
    "/var/lib/docker",
    "/run/docker",
    "/run/docker.pid",
];
const DOCKER_SOCKET: &str = "/run/docker.sock";
/// The file in a machine's directory that holds the offset of its wall clock.
const CLOCK_OFFSET: &str = "clock-offset";

/// What a machine starts at boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Software {
    Embedded,
    Docker,
    Swarm,
}

impl Software {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Docker => "docker",
            Self::Swarm => "swarm",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disk {
    /// ext4 on a loop device. It can fail, and a power loss discards what was not synced.
    Image,
    /// A directory, which is as fast as the real disk.
    Directory,
}

#[derive(Debug)]
pub struct Machine {
    pub index: usize,
    pub name: String,
    hosts: Arc<Hosts>,
    dir: PathBuf,
    logs: PathBuf,
    disk: Disk,
    /// The address of `registry.test` and of the DNS server.
    registry: Ipv4Addr,
    software: Mutex<Software>,
    /// While the machine is on: its first process, and the parent of that.
    init: Mutex<Option<(Pid, Child)>>,
}

impl Machine {
    /// Creates a machine on a host. It is powered off, and writes its logs to `logs`.
    pub fn new(
        hosts: &Arc<Hosts>,
        index: usize,
        logs: &Path,
        disk: Disk,
        registry: Ipv4Addr,
    ) -> Result<Self> {
        let clock = hosts.dir().join("clock.so");
        if disk == Disk::Image && !clock.exists() {
            shell(
                r#"printf %s "$1" | cc -O2 -shared -fPIC -x c - -o "$2""#,
                &[include_str!("machine/clock.c"), &clock.to_string_lossy()],
            )?;
        }
        let name = format!("host{}", index + 1);
        let machine = Self {
            index,
            dir: hosts.dir().join(&name),
            name,
            hosts: hosts.clone(),
            logs: logs.to_owned(),
            disk,
            registry,
            software: Mutex::new(Software::Embedded),
            init: Mutex::new(None),
        };
        fs::create_dir(&machine.dir)?;
        fs::write(machine.dir.join(CLOCK_OFFSET), 0_i64.to_ne_bytes())?;
        machine.wipe()?;
        Ok(machine)
    }

    pub fn address(&self) -> Ipv4Addr {
        self.hosts.address(self.index)
    }

    pub fn software(&self) -> Software {
        *lock(&self.software)
    }

    /// Sets the software of the next boot, and the binary of the next daemon.
    pub fn install(&self, software: Software, muster: &Path) -> Result<()> {
        *lock(&self.software) = software;
        symlink(muster, self.dir.join("new"))?;
        Ok(fs::rename(self.dir.join("new"), self.dir.join("muster"))?)
    }

    /// Gives a machine that is off an empty disk.
    pub fn wipe(&self) -> Result<()> {
        let script = match self.disk {
            Disk::Image => {
                r#"rm -f "$1"; truncate -s 4G "$1"; mkfs.ext4 -q -m 0 -e remount-ro -E lazy_journal_init "$1""#
            }
            Disk::Directory => r#"rm -rf "$1"; mkdir "$1""#,
        };
        shell(script, &[&self.dir.join("disk").to_string_lossy()]).map(drop)
    }

    /// Boots, and waits until the services respond.
    pub fn power_on(&self) -> Result<()> {
        self.hosts.renew(self.index);
        let log = self.logs.join(format!("{}-init.log", self.name));
        let mut dockerd = docker::arguments(
            DOCKER_FILES.map(Into::into),
            DOCKER_SOCKET.as_ref(),
            "/docker",
        );
        if !docker::has_containerd_store() {
            // The engine would silently use a slow driver on a disk that does not support this one.
            dockerd.push("--storage-driver=overlay2".into());
        }
        let mut command = self.hosts.command(self.index, "bash");
        self.environment(&mut command);
        let mut parent = command
            .args([
                "-ec",
                BOOT_SCRIPT,
                "boot",
                "bash",
                "-ec",
                include_str!("machine/init.sh"),
                "init",
            ])
            .args(dockerd)
            .env("CGROUP", self.hosts.namespace(self.index))
            .env("NAME", &self.name)
            .env("LOGS", &self.logs)
            .env("REGISTRY", self.registry.to_string())
            .env("SOFTWARE", self.software().name())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::options().create(true).append(true).open(&log)?)
            .spawn()?;
        let init = retry(50, || -> Result<_> {
            if parent.try_wait()?.is_some() {
                return Ok(None);
            }
            let init = output(Command::new("pgrep").args(["-P", &parent.id().to_string()]))?;
            fs::metadata(format!("/proc/{init}/root/run/booted"))?;
            Ok(Some(Pid::from_raw(init.parse()?)))
        })?;
        let init =
            init.with_context(|| format!("{} does not boot; read {}", self.name, log.display()))?;
        *lock(&self.init) = Some((init, parent));
        self.wait_ready()
    }

    pub fn wait_ready(&self) -> Result<()> {
        let check = match self.software() {
            Software::Embedded => "muster info",
            Software::Docker => "test -e /run/docker.sock; docker version; muster info",
            Software::Swarm => "docker version",
        };
        retry(200, || self.sh(check)).map(drop)
    }

    pub fn power_off(&self) -> Result<()> {
        self.hosts.cut(self.index);
        if self.disk == Disk::Image {
            self.fail_disk()?;
        }
        self.halt()?;
        // The next boot must not share the file system that the kernel is still unmounting.
        let script = r#"test -z "$(losetup -j "$1")""#;
        retry(50, || {
            shell(script, &[&self.dir.join("disk").to_string_lossy()])
        })
        .map(drop)
    }

    fn halt(&self) -> Result<()> {
        let Some((init, mut parent)) = lock(&self.init).take() else {
            return Ok(());
        };
        kill(init, Signal::SIGKILL)?;
        // With cgroup v1, a frozen process survives SIGKILL until it is thawed.
        let thaw = r#"for state in $(find "/sys/fs/cgroup/freezer/$1" -name freezer.state); do echo THAWED >"$state" || true; done"#;
        shell(thaw, &[self.hosts.namespace(self.index)])?;
        parent.wait()?;
        Ok(())
    }

    /// Does what `systemctl poweroff` does with Muster's units.
    pub fn shut_down(&self) -> Result<()> {
        self.sh("muster prepare-shutdown")?;
        self.stop(ProcessKind::Daemon)?;
        self.stop(ProcessKind::DockerEngine)?;
        self.sh("sync -f /var/lib")?;
        self.power_off()
    }

    /// Stops the daemon or Docker Engine until [`Machine::start`].
    pub fn stop(&self, service: ProcessKind) -> Result<()> {
        let name = if service == ProcessKind::Daemon {
            "muster"
        } else {
            "docker"
        };
        fs::write(self.path(&format!("/run/hold-{name}")), "")?;
        self.signal("TERM", &self.find(service))?;
        retry(50, || {
            ensure!(
                self.find(service).is_empty(),
                "{name} does not stop on {}",
                self.name
            );
            Ok(())
        })
    }

    pub fn start(&self) -> Result<()> {
        self.sh("rm -f /run/hold-*")?;
        self.wait_ready()
    }

    /// Discards all writes that have not reached the disk, and fails further ones until the next boot.
    pub fn fail_disk(&self) -> Result<()> {
        crate::ext4::shut_down(&self.path("/var/lib"), &self.dir.join("disk"))
    }

    /// Makes a [`Disk::Image`] read-only, as ext4 does after an error. The machine keeps running.
    pub fn make_disk_read_only(&self) -> Result<()> {
        crate::ext4::make_read_only(&self.path("/var/lib"), &self.dir.join("disk"))
    }

    /// Powers the machine off, checks its [`Disk::Image`], and boots it again.
    pub fn repair_disk(&self) -> Result<()> {
        self.power_off()?;
        // Exit codes below 4 mean that no error is left.
        shell(
            r#"e2fsck -f -y "$1" || [ $? -lt 4 ]"#,
            &[&self.dir.join("disk").to_string_lossy()],
        )?;
        self.power_on()
    }

    /// Copies the [`Disk::Image`] of a running machine at one moment, as a hypervisor does. It replaces the last
    /// snapshot.
    pub fn take_snapshot(&self) -> Result<()> {
        // A directory is on the real disk, which must not be frozen.
        ensure!(
            self.disk == Disk::Image,
            "{} has no disk of its own",
            self.name
        );
        let script =
            "mountpoint -q /var/lib; trap 'fsfreeze -u /var/lib' EXIT; fsfreeze -f /var/lib
            cp --sparse=always ~/disk ~/snapshot";
        self.sh(script).map(drop)
    }

    /// Gives this machine, which must be off, the software and the last snapshot of `source`. That may be the machine
    /// itself.
    pub fn load_snapshot(&self, source: &Self) -> Result<()> {
        ensure!(self.init() == 0, "{} is on", self.name);
        let binary = fs::read_link(source.dir.join("muster"))?;
        self.install(source.software(), &binary)?;
        let snapshot = source.dir.join("snapshot");
        let disk = self.dir.join("disk");
        shell(
            r#"cp --sparse=always "$1" "$2""#,
            &[&snapshot.to_string_lossy(), &disk.to_string_lossy()],
        )
        .map(drop)
    }

    /// Sets the wall clock of a machine with a [`Disk::Image`] to the real time plus `offset_seconds`. Running
    /// processes see the jump at once, and the offset lasts through reboots. An offset of 0 corrects the clock.
    pub fn set_clock(&self, offset_seconds: i64) -> Result<()> {
        ensure!(
            self.disk == Disk::Image,
            "{} has no clock of its own",
            self.name
        );
        // Processes have mapped the file, so it must not be truncated.
        let mut file = File::options()
            .write(true)
            .open(self.dir.join(CLOCK_OFFSET))?;
        Ok(file.write_all(&offset_seconds.to_ne_bytes())?)
    }

    /// Returns 0, which is no process, while the machine is off.
    fn init(&self) -> i32 {
        lock(&self.init)
            .as_ref()
            .map_or(0, |(init, _)| init.as_raw())
    }

    /// Returns the path at which this process finds a file of the machine.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.init()).into()
    }

    /// Returns the socket with the cluster's Docker API.
    pub fn api_socket(&self) -> PathBuf {
        self.path(match self.software() {
            Software::Embedded | Software::Docker => "/run/muster/docker.sock",
            Software::Swarm => DOCKER_SOCKET,
        })
    }

    fn environment(&self, command: &mut Command) {
        let path = std::env::var("PATH").unwrap_or_default();
        command
            .env_clear()
            .env("HOME", &self.dir)
            .env("PATH", format!("{}:{path}", self.dir.display()));
        // A sandbox sets this for a test with relaxed timers.
        if let Some(timeout) = std::env::var_os("MUSTER_ELECTION_TIMEOUT") {
            command.env("MUSTER_ELECTION_TIMEOUT", timeout);
        }
    }

    /// Runs a script on the machine, and returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let init = self.init();
        ensure!(init != 0, "{} is off", self.name);
        let mut command = Command::new("nsenter");
        self.environment(&mut command);
        command.args([
            "-t",
            &init.to_string(),
            "-n",
            "-m",
            "-u",
            "-p",
            "-i",
            "-C",
            "timeout",
            &BOUND.as_secs().to_string(),
            "sh",
            "-ec",
            script,
        ]);
        output(&mut command).with_context(|| {
            format!(
                "{}: `{}`",
                self.name,
                script.lines().next().unwrap_or_default()
            )
        })
    }

    pub fn processes(&self) -> Vec<Process> {
        process::list(&self.path("/proc"))
    }

    pub fn find(&self, kind: ProcessKind) -> Vec<Process> {
        let mut processes = self.processes();
        processes.retain(|process| process.kind == kind);
        processes
    }

    /// Returns whether a process has received the signal.
    pub fn signal(&self, signal: &str, processes: &[Process]) -> Result<bool> {
        let ids: Vec<_> = processes
            .iter()
            .map(|process| process.pid.to_string())
            .collect();
        let sent = self.sh(&format!(
            "for id in {}; do if kill -{signal} $id; then echo $id; fi; done",
            ids.join(" ")
        ))?;
        Ok(!sent.is_empty())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The guardian of the hosts removes whatever remains.
        drop(self.halt());
    }
}
