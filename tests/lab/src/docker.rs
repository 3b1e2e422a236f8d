//! Docker Engine of a test host or of a sandbox, with its own bridge, data and images. That of a host also has its own
//! mount namespace, so its mounts disappear with its processes.
//!
//! The version is that of the first `dockerd` in `PATH`.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io::{self, Read, Write},
    os::{fd::AsRawFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::LazyLock,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{hosts::Hosts, require, wait};

/// The socket of a sandbox's engine. Outside of a sandbox it is that of the machine's.
pub const SOCKET: &str = "/var/run/docker.sock";

#[derive(Debug)]
pub struct DockerEngine {
    dir: PathBuf,
    socket: PathBuf,
    /// The parent of the containers' cgroups, in which the test hosts search for processes.
    cgroup: String,
    child: Option<Child>,
    /// The network and mount namespace, while the engine is stopped.
    namespaces: Option<[File; 2]>,
}

/// Checks that this machine can run an engine of a test's own.
pub fn present() -> Result<(), String> {
    crate::hosts::present()?;
    require::command(&["dockerd", "--version"])
}

/// Returns whether engines use the containerd image store. Those from version 28 do, like a new installation of 29.
#[must_use]
pub fn has_containerd_store() -> bool {
    static MAJOR: LazyLock<Option<u32>> = LazyLock::new(|| {
        let output = Command::new("dockerd").arg("--version").output().ok()?;
        let version = String::from_utf8(output.stdout).ok()?;
        version
            .strip_prefix("Docker version ")?
            .split('.')
            .next()?
            .parse()
            .ok()
    });
    MAJOR.is_some_and(|major| major >= 28)
}

impl DockerEngine {
    /// Starts the engine. After a power failure of the host, it finds its old data.
    #[must_use]
    pub fn start(hosts: &Hosts, host: usize) -> Self {
        Self::start_with(hosts, host, "{}")
    }

    /// Starts the engine with the content of its `daemon.json`.
    #[must_use]
    pub fn start_with(hosts: &Hosts, host: usize, settings: &str) -> Self {
        let name = hosts.namespace(host);
        let dir = hosts.dir().join(name);
        let mut engine = Self::prepare(&dir, dir.join("docker.sock"), name, settings);
        let mut unshare = hosts.command(host, "unshare");
        // The engine would use the containerd of the machine if it found its socket.
        let script =
            r#"[ ! -d /run/containerd ] || mount -t tmpfs tmpfs /run/containerd; exec "$0" "$@""#;
        engine.spawn(unshare.args([
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-ec",
            script,
            "dockerd",
        ]));
        engine
    }

    pub(crate) fn of_sandbox() -> Self {
        let mut engine = Self::prepare(
            &env::temp_dir().join("docker"),
            SOCKET.into(),
            "docker",
            "{}",
        );
        engine.spawn(&mut Command::new("dockerd"));
        engine
    }

    fn prepare(dir: &Path, socket: PathBuf, cgroup: &str, settings: &str) -> Self {
        fs::create_dir_all(dir).expect("a directory for the engine");
        fs::write(dir.join("engine.json"), settings).expect("a settings file");
        // Files that a killed engine leaves behind.
        for left in ["engine.pid", "docker.sock"] {
            drop(fs::remove_file(dir.join(left)));
        }
        drop(fs::remove_dir_all(dir.join("exec")));
        Self {
            dir: dir.to_owned(),
            socket,
            cgroup: format!("/{cgroup}"),
            child: None,
            namespaces: None,
        }
    }

    /// Stops the engine with SIGTERM. Its containers keep running only if the settings have `live-restore`.
    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("the engine runs");
        let open = |kind| File::open(format!("/proc/{}/ns/{kind}", child.id()));
        self.namespaces = Some(["net", "mnt"].map(|kind| open(kind).expect("the engine runs")));
        kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).expect("the engine runs");
        wait::until("Docker Engine to stop", || {
            child.try_wait().ok().flatten().ok_or("still runs")
        });
    }

    /// Stops the engine if it runs, and starts it again in the same namespaces.
    pub fn restart(&mut self) {
        if self.child.is_some() {
            self.stop();
        }
        let namespaces = self.namespaces.take().expect("the engine is stopped");
        let mut enter = Command::new("nsenter");
        for (flag, file) in ["--net", "--mount"].iter().zip(&namespaces) {
            enter.arg(format!(
                "{flag}=/proc/{}/fd/{}",
                std::process::id(),
                file.as_raw_fd()
            ));
        }
        self.spawn(enter.arg("dockerd"));
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.socket.clone()
    }

    fn spawn(&mut self, dockerd: &mut Command) {
        let log = self.dir.join("engine.log");
        let files = ["engine.json", "data", "exec", "engine.pid"].map(|name| self.dir.join(name));
        let child = dockerd
            // Swarm would otherwise wait for a registry before each task, also if the host has the image.
            .env("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE", "1")
            .args(arguments(files, &self.socket, &self.cgroup))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(
                File::options()
                    .create(true)
                    .append(true)
                    .open(&log)
                    .expect("a log file"),
            )
            .spawn();
        let child = self.child.insert(child.expect("dockerd starts"));
        wait::until("Docker Engine to respond", || {
            if let Ok(Some(status)) = child.try_wait() {
                let log = fs::read_to_string(&log).unwrap_or_default();
                panic!(
                    "dockerd exited ({status}): {}",
                    log.lines().last().unwrap_or_default()
                );
            }
            ping(&self.socket)
        });
    }
}

/// Returns the arguments of each `dockerd` of the lab. The files are its settings, its data directory, its runtime
/// directory and its process id.
pub(crate) fn arguments(files: [PathBuf; 4], socket: &Path, cgroup: &str) -> Vec<OsString> {
    let flags = ["--config-file", "--data-root", "--exec-root", "--pidfile"];
    let files = flags.into_iter().zip(files);
    let host = format!("unix://{}", socket.display());
    let store = has_containerd_store().then(|| "--feature=containerd-snapshotter=true".into());
    files
        .flat_map(|(flag, file)| [flag.into(), file.into()])
        .chain(["-H", &host, "--cgroup-parent", cgroup].map(Into::into))
        .chain(store)
        .collect()
}

/// The engine opens its socket early, and responds once it is ready.
fn ping(socket: &Path) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(wait::DEADLINE))?;
    stream.write_all(b"GET /_ping HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0])
}

impl Drop for DockerEngine {
    fn drop(&mut self) {
        // The containers stop with the host or the sandbox.
        if let Some(child) = &mut self.child {
            drop(child.kill());
            drop(child.wait());
        }
    }
}
