//! Three test hosts with a cluster, and a fourth without a daemon, on which a user works.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Child, Command},
};

use muster_lab::{docker::DockerEngine, hosts::Hosts, wait};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use crate::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

pub const NODES: usize = 3;
/// Debian's Python, for which the packages install their libraries.
pub const PYTHON: &str = "/usr/bin/python3";

#[derive(Debug)]
pub struct Laptop {
    pub cluster: Cluster,
    /// With Docker Engine, each node has its own.
    pub engines: Vec<DockerEngine>,
    pub hosts: Hosts,
    home: tempfile::TempDir,
}

/// Kills its process group when it is dropped.
#[derive(Debug)]
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        drop(self.0.wait());
    }
}

impl Laptop {
    #[must_use]
    pub fn new(binary: &str, engine: &Engine, managers: usize) -> Self {
        Self::with_nodes(binary, engine, NODES, managers)
    }

    /// The laptop is the host after the last node.
    #[must_use]
    pub fn with_nodes(binary: &str, engine: &Engine, nodes: usize, managers: usize) -> Self {
        let hosts = Hosts::make(nodes + 1);
        let home = tempfile::tempdir().expect("a directory");
        let settings = format!(
            r#"{{"insecure-registries": ["{}:5000"]}}"#,
            hosts.address(nodes)
        );
        let engines: Vec<_> = (0..nodes)
            .filter(|_| *engine == Engine::Docker)
            .map(|host| DockerEngine::start_with(&hosts, host, &settings))
            .collect();
        let start = |host| {
            let own = engines
                .get(host)
                .map(|own: &DockerEngine| Engine::DockerAt(own.socket()));
            let mut daemon =
                Daemon::prepare(binary, own.unwrap_or(engine.clone()), hosts.place(host));
            if *engine == Engine::Embedded {
                daemon.separate_images();
            }
            daemon.restart();
            daemon
        };
        let cluster = Cluster::form((0..nodes).map(start).collect(), managers);
        cluster.wait_ready(0);
        hosts.remove_routes_out();

        symlink(binary, home.path().join("muster")).expect("a link");
        Self {
            cluster,
            engines,
            hosts,
            home,
        }
    }

    #[must_use]
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn write(&self, name: &str, content: &str) {
        fs::write(self.home().join(name), content).expect("a file");
    }

    /// A script has each node's address, socket and process in `$HOST0`, `$SOCKET0` and `$PID0`,
    /// its data in `$DATA0`, and its Docker Engine in `$DOCKER0`. Its command `admin` uses the
    /// first socket.
    #[must_use]
    pub fn shell(&self, host: usize, script: &str) -> Command {
        let mut shell = self.hosts.command(host, "bash");
        shell.args([
            "-eo",
            "pipefail",
            "-c",
            &format!("admin() {{ muster -H $SOCKET0 \"$@\"; }}\n{script}"),
        ]);
        let path = format!(
            "{}:{}",
            self.home().display(),
            env::var("PATH").unwrap_or_default()
        );
        shell
            .current_dir(self.home())
            .env_clear()
            .env("HOME", self.home())
            .env("TMPDIR", self.home())
            .env("PATH", path)
            .stdin(std::process::Stdio::null());
        shell.env("MUSTER_BUILDER", "none");
        for (number, engine) in self.engines.iter().enumerate() {
            shell.env(
                format!("DOCKER{number}"),
                format!("unix://{}", engine.socket().display()),
            );
        }
        for (number, node) in self.cluster.nodes().iter().enumerate() {
            shell
                .env(
                    format!("HOST{number}"),
                    self.hosts.address(number).to_string(),
                )
                .env(format!("SOCKET{number}"), node.socket())
                .env(format!("DATA{number}"), node.data_dir());
            shell.env(
                format!("PID{number}"),
                node.pid().unwrap_or_default().to_string(),
            );
        }
        shell
    }

    /// Returns the output, or that of both streams if the script fails.
    pub fn run(&self, script: &str) -> Result<String, String> {
        let output = self
            .shell(self.hosts.count() - 1, script)
            .output()
            .expect("bash runs");
        let [stdout, stderr] = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_owned());
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &stderr)
        }
    }

    pub fn ok(&self, script: &str) -> String {
        self.run(script)
            .unwrap_or_else(|said| panic!("{script}: {said}"))
    }

    pub fn fails(&self, script: &str, reason: &str) -> String {
        let said = self.run(script).expect_err(script);
        assert!(said.contains(reason), "{script}: {said}");
        said
    }

    pub fn until(&self, script: &str) -> String {
        wait::until(script, || self.run(script))
    }

    #[must_use]
    pub fn spawn(&self, host: usize, script: &str) -> Background {
        Background(
            std::os::unix::process::CommandExt::process_group(&mut self.shell(host, script), 0)
                .spawn()
                .expect("bash runs"),
        )
    }

    /// Creates a token in the file `NAME`, and a context of that name. Returns the token.
    pub fn add_token(&self, name: &str, flags: &str) -> String {
        self.ok(&format!(
            "admin cluster update --access-port 7443; admin token create {name} {flags} >{name}"
        ));
        self.ok(&format!(
            "muster context add --token-file {name} {name} $(printf 'https://%s:7443 ' $HOST0 $HOST1 $HOST2)"
        ));
        self.until(&format!(
            "for host in $(echo $HOST0 $HOST1 $HOST2 | cut -d' ' -f-$(admin node \
                             ls -q --filter role=manager | wc -l)); do MUSTER_TOKEN=$(<{name}) \
                             muster -H https://$host:7443 node ls; done"
        ));
        self.ok(&format!("cat {name}"))
    }

    /// The engines of higher numbers move down by one.
    pub fn power_off(&mut self, host: usize) {
        self.hosts.power_off(host);
        self.cluster[host].kill();
        self.cluster[host].kill_containers();
        if host < self.engines.len() {
            drop(self.engines.remove(host));
        }
    }

    /// Cuts the power of a node, and starts it again after `meanwhile`.
    pub fn while_powered_off(&mut self, host: usize, meanwhile: impl FnOnce(&Self)) {
        let had_engine = host < self.engines.len();
        self.power_off(host);
        meanwhile(self);
        self.hosts.heal(host);
        if had_engine {
            self.engines
                .insert(host, DockerEngine::start_with(&self.hosts, host, "{}"));
        }
        self.cluster[host].restart();
    }

    /// Loads an image with busybox under each of these names.
    pub fn load_busybox(&self, names: &[&str]) {
        for name in names {
            let image =
                crate::busybox::ImageFiles::default().into_image(name, &serde_json::json!({}));
            fs::write(
                self.home().join("image.tar"),
                image.archive(name).expect("an archive"),
            )
            .expect("a file");
            self.ok("for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load image.tar; done");
        }
    }

    /// Runs a script of `tests/browser`, and returns its output.
    pub fn browse(&self, script: &str) -> String {
        let mut python = self.spawn(
            NODES,
            &format!(
                "exec timeout 900 {PYTHON} -uB {}/browser/{script} &>browser.log",
                env!("CARGO_MANIFEST_DIR")
            ),
        );
        let status = python.0.wait().expect("python exits");
        let said = self.ok("cat browser.log");
        assert!(status.success(), "{said}");
        said
    }
}
