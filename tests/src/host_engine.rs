//! Docker Engine of one test host. It runs in the host's network namespace, with its own bridge,
//! data and images. It also has its own mount namespace, so its mounts disappear with its processes.

use std::{
    fs::{self, File},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use bollard::query_parameters::ImportImageOptionsBuilder;
use futures_util::TryStreamExt;
use muster::demo::image;
use muster_chaos::hosts::Hosts;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{
    engine::{self, block_on, docker},
    wait,
};

#[derive(Debug)]
pub struct HostEngine {
    dir: PathBuf,
    child: Child,
}

impl HostEngine {
    /// Starts the engine. After a power failure of the host, it finds its old data.
    #[must_use]
    pub fn start(hosts: &Hosts, host: usize) -> Self {
        Self::start_with(hosts, host, "{}")
    }

    /// Starts the engine with the content of its `daemon.json`.
    #[must_use]
    pub fn start_with(hosts: &Hosts, host: usize, settings: &str) -> Self {
        let dir = hosts.dir().join(hosts.namespace(host));
        fs::create_dir_all(&dir).expect("a directory for the engine");
        // Keeps the engine from reading the machine's settings.
        let mut settings: serde_json::Map<_, _> = serde_json::from_str(settings).expect("JSON");
        settings
            .entry("storage-driver")
            .or_insert_with(|| docker::storage_driver().into());
        fs::write(
            dir.join("engine.json"),
            serde_json::Value::from(settings).to_string(),
        )
        .expect("a settings file");
        // Files that a killed engine leaves behind.
        for left in ["engine.pid", "docker.sock"] {
            drop(fs::remove_file(dir.join(left)));
        }
        drop(fs::remove_dir_all(dir.join("exec")));
        let mut unshare = hosts.command(host, "unshare");
        unshare.args(["--mount", "--propagation", "private"]);
        let child = spawn(unshare, hosts.namespace(host), &dir);
        let mut engine = Self { dir, child };
        engine.wait_ready();
        engine
    }

    /// Stops the engine and starts it again with the same settings. Its containers keep running if the
    /// settings have `live-restore`.
    pub fn restart(&mut self, hosts: &Hosts, host: usize) {
        // The containers' mounts are in the mount namespace of the engine.
        let mounts = File::open(format!("/proc/{}/ns/mnt", self.child.id()));
        let mounts = mounts.expect("the engine runs");
        let pid = i32::try_from(self.child.id()).expect("a process id fits");
        kill(Pid::from_raw(pid), Signal::SIGTERM).expect("the engine is ours to stop");
        wait::until("the engine of a host to stop", || {
            self.child.try_wait().ok().flatten().ok_or("still runs")
        });
        let mut enter = hosts.command(host, "nsenter");
        let held = format!("/proc/{}/fd/{}", std::process::id(), mounts.as_raw_fd());
        enter.arg(format!("--mount={held}"));
        self.child = spawn(enter, hosts.namespace(host), &self.dir);
        self.wait_ready();
    }

    fn wait_ready(&mut self) {
        wait::until("the engine of a host to respond", || {
            if let Some(status) = self.child.try_wait().ok().flatten() {
                panic!("dockerd exited ({status}): {}", self.log());
            }
            block_on(image::connect(&self.socket()))
                .map(drop)
                .map_err(|error| error.to_string())
        });
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("engine.log")).unwrap_or_default()
    }

    /// Copies an image from the machine's engine. It keeps its id.
    pub fn load(&self, image_name: &str) {
        block_on(async {
            let from = image::connect(Path::new(engine::SOCKET))
                .await
                .expect("a client for the machine's engine");
            let to = image::connect(&self.socket())
                .await
                .expect("a client for the host's engine");
            let saved: Vec<_> = from
                .export_image(image_name)
                .try_collect()
                .await
                .expect("the engine saves an image");
            let options = ImportImageOptionsBuilder::new().build();
            let archive = bollard::body_full(saved.concat().into());
            let loaded: Result<Vec<_>, _> =
                to.import_image(options, archive, None).try_collect().await;
            let there = to.inspect_image(image_name).await;
            assert!(
                there.is_ok(),
                "the engine of a host did not take {image_name}: {loaded:?}"
            );
        });
    }
}

impl Drop for HostEngine {
    fn drop(&mut self) {
        // The containers stop with the host. Only the child process is stopped here.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Starts `dockerd` through a command that enters its namespaces.
fn spawn(mut through: Command, cgroup: &str, dir: &Path) -> Child {
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join("engine.log"))
        .expect("a log file");
    // Swarm would otherwise pull an image that the host has for each task, and wait for a registry that no test
    // host reaches.
    through
        .env("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE", "1")
        .args(["dockerd", "--config-file"])
        .arg(dir.join("engine.json"))
        .arg("--data-root")
        .arg(dir.join("data"))
        .arg("--exec-root")
        .arg(dir.join("exec"))
        .arg("--pidfile")
        .arg(dir.join("engine.pid"))
        .args([
            "-H",
            &format!("unix://{}", dir.join("docker.sock").display()),
        ])
        // The test hosts search for processes of containers in this cgroup.
        .args(["--cgroup-parent", &format!("/{cgroup}")])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .expect("dockerd starts")
}
