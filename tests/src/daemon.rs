//! A daemon as a real process with its own directory, address and socket, and the command line for it.

use std::{
    io::Write as _,
    ops::Deref,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};

use muster_lab::{
    reserve_address,
    sandbox::{self, Timers},
    wait,
};
use nix::sys::signal::Signal;

use crate::engine::{docker, embedded::EngineDir};

pub use muster_child_daemon::{DaemonAddress, PORT};

/// Number of characters of a node's id in the names of its nftables rules.
const TABLE_CHARS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Docker Engine at the usual socket.
    Docker,
    /// Docker Engine of a test host.
    DockerAt(PathBuf),
    /// The daemon's own.
    Embedded,
    Sim,
}

/// Output and exit status of a command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Panics if an error of the command advises a flag that the command does not have.
    fn checked(args: &[&str], output: std::process::Output) -> Self {
        let stderr = String::from_utf8(output.stderr).expect("muster prints text");
        let words: Vec<String> = args.iter().map(ToString::to_string).collect();
        let foreign = muster_cli::app::advice::foreign_flags_in_errors(&words, &stderr);
        assert!(
            foreign.is_empty(),
            "muster {args:?} has no {foreign:?}: {stderr}"
        );
        Self {
            status: output.status,
            stdout: String::from_utf8(output.stdout).expect("muster prints text"),
            stderr,
        }
    }
}

#[derive(Debug)]
pub struct Daemon {
    process: muster_child_daemon::Daemon,
    engine: Engine,
    cluster: Option<String>,
    embedded: Option<EngineDir>,
    _dir: tempfile::TempDir,
}

/// Copies a binary. A child of another thread could inherit a descriptor that this process writes to, and
/// running the copy would then fail with ETXTBSY.
pub fn copy_binary(from: &str, to: &Path) {
    let status = Command::new("cp").arg(from).arg(to).status();
    assert!(status.expect("cp runs").success(), "a copy of {from}");
}

impl Daemon {
    /// Starts a daemon and waits until it responds on its socket.
    #[must_use]
    pub fn start(binary: &str, engine: Engine) -> Self {
        Self::start_at(binary, engine, reserve_address().into())
    }

    /// Like [`Daemon::start`], but at the given place.
    #[must_use]
    pub fn start_at(binary: &str, engine: Engine, place: DaemonAddress) -> Self {
        let mut daemon = Self::prepare(binary, engine, place);
        daemon.restart();
        daemon
    }

    /// Prepares a daemon without starting it.
    #[must_use]
    pub fn prepare(binary: &str, engine: Engine, place: DaemonAddress) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("muster-test-")
            .tempdir()
            .expect("a temporary directory");
        let mut process = muster_child_daemon::Daemon::new(binary.as_ref(), dir.path(), place);
        process.flags = match &engine {
            Engine::Docker => vec!["--engine=docker".into()],
            Engine::DockerAt(socket) => vec![
                "--engine=docker".into(),
                "--docker-socket".into(),
                socket.into(),
            ],
            Engine::Embedded => vec!["--engine=embedded".into()],
            Engine::Sim => vec!["--engine=sim".into()],
        };
        let is_embedded = engine == Engine::Embedded;
        Self {
            embedded: is_embedded.then(|| EngineDir::prepare(&process.data_dir())),
            process,
            engine,
            cluster: None,
            _dir: dir,
        }
    }

    /// Gives the embedded engine of a daemon that has not run yet an image store of its own, as on a real host.
    pub fn separate_images(&self) {
        std::fs::remove_file(self.data_dir().join("engine/images"))
            .expect("the link to the shared images");
    }

    /// Like [`Daemon::start`], and initializes a cluster.
    #[must_use]
    pub fn cluster(binary: &str, engine: Engine) -> Self {
        let mut daemon = Self::start(binary, engine);
        daemon.init();
        daemon
    }

    /// Initializes a cluster with the lease of the running test.
    pub fn init(&mut self) {
        self.ok(&["init"]);
        if let Some(Timers::Relaxed { lease_seconds }) = sandbox::current().map(|test| test.timers)
        {
            self.ok(&["cluster", "update", "--lease", &format!("{lease_seconds}s")]);
        }
        self.note_cluster();
    }

    /// Joins the cluster of another daemon.
    pub fn join(&mut self, of: &Daemon, role: &str) {
        let token = of.ok(&["join-token", "--quiet", role]);
        self.ok(&["join", "--token", &token, &of.address().to_string()]);
        self.note_cluster();
    }

    /// Records the cluster, so its containers are found even if the daemon fails.
    pub fn note_cluster(&mut self) {
        self.cluster = self.record("cluster_id");
    }

    /// Returns the daemon's node id in its cluster.
    #[must_use]
    pub fn node_id(&self) -> String {
        self.record("node_id").expect("the daemon is in a cluster")
    }

    fn record(&self, field: &str) -> Option<String> {
        let record = std::fs::read_to_string(self.data_dir().join("member/node.json")).ok()?;
        let record: serde_json::Value = serde_json::from_str(&record).ok()?;
        record[field].as_str().map(str::to_owned)
    }

    /// Moves the stopped daemon to another place. It advertises the new address from its next
    /// start.
    pub fn move_to(&mut self, place: DaemonAddress) {
        const FLAG: &str = "--advertise-addr=";
        assert!(self.pid().is_none(), "the daemon still runs");
        let flags = &mut self.process.flags;
        flags.retain(|flag| !flag.to_string_lossy().starts_with(FLAG));
        flags.push(format!("{FLAG}{}", place.address).into());
        self.process.place = place;
    }

    /// Returns the id of the daemon's present or last cluster.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        self.cluster.clone().expect("the daemon was in a cluster")
    }

    /// Runs another version of the binary from the next start on.
    pub fn install(&mut self, binary: &Path) {
        binary.clone_into(&mut self.process.program);
    }

    /// Stops the daemon, and starts it with another binary.
    pub fn restart_with(&mut self, binary: &Path) {
        self.stop();
        self.install(binary);
        self.restart();
    }

    /// Gives the next starts of the daemon another flag.
    pub fn add_flag(&mut self, flag: &str) {
        self.process.flags.push(flag.into());
    }

    pub fn restart(&mut self) {
        let before = self.begin();
        wait::until("the daemon to be ready", || {
            if let Some(status) = self.process.exited().ok().flatten() {
                panic!("the daemon exited ({status}): {}", self.last_log_line());
            }
            // The daemon opens its socket before it has read its data directory.
            if self.log()[before..].lines().any(is_ready_line) {
                Ok(())
            } else {
                Err(self.last_log_line())
            }
        });
    }

    /// Starts a daemon that is expected to fail at startup, and returns its message.
    pub fn rejects_to_start(&mut self) -> String {
        let before = self.begin();
        let status = self.wait_exited();
        assert_eq!(status.code(), Some(1), "{}", self.last_log_line());
        self.log()[before..].to_owned()
    }

    /// Starts the process, and returns the length of the log before.
    fn begin(&mut self) -> usize {
        assert!(self.pid().is_none(), "the daemon still runs");
        let before = self.log().len();
        self.process.start().expect("the daemon starts");
        before
    }

    fn last_log_line(&self) -> String {
        self.log().lines().last().unwrap_or_default().to_owned()
    }

    fn wait_exited(&mut self) -> ExitStatus {
        wait::until("the daemon to exit", || {
            self.process.exited().ok().flatten().ok_or("still runs")
        })
    }

    /// Kills the daemon with SIGKILL, whatever it is doing.
    pub fn kill(&mut self) {
        self.process.kill().expect("the daemon is ours to kill");
    }

    /// Kills the containers of the embedded engine. Other engines have processes of their own.
    pub fn kill_containers(&self) {
        if let Some(engine) = &self.embedded {
            engine.kill_containers();
        }
    }

    /// Stops the daemon with SIGSTOP. It keeps its connections and does nothing.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP).expect("the daemon runs");
    }

    pub fn resume(&self) {
        self.signal(Signal::SIGCONT).expect("the daemon runs");
    }

    /// Stops the daemon with SIGTERM and waits for it to exit.
    pub fn stop(&mut self) {
        self.signal(Signal::SIGTERM).expect("the daemon runs");
        let status = self.wait_exited();
        let log = self.last_log_line();
        assert!(status.success(), "the daemon exited with {status}: {log}");
    }

    #[must_use]
    pub fn run(&self, args: &[&str]) -> CommandOutput {
        let output = self.muster(args).output().expect("muster runs");
        CommandOutput::checked(args, output)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        let printed = self.run(args);
        assert!(printed.status.success(), "muster {args:?}: {printed:?}");
        printed.stdout.trim_end().to_owned()
    }

    /// Runs a command with this standard input.
    pub fn feed(&self, args: &[&str], input: &str) -> CommandOutput {
        let mut command = self.muster(args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("muster runs");
        let mut stdin = child.stdin.take().expect("a pipe");
        stdin.write_all(input.as_bytes()).expect("muster reads");
        drop(stdin);
        let output = child.wait_with_output().expect("muster runs");
        CommandOutput::checked(args, output)
    }

    /// Runs a command that must fail with exit code 1, and returns its error message.
    #[track_caller]
    pub fn rejected(&self, args: &[&str]) -> String {
        let printed = self.run(args);
        assert_eq!(
            printed.status.code(),
            Some(1),
            "muster {args:?}: {printed:?}"
        );
        printed.stderr.trim_end().to_owned()
    }

    /// Returns the `CURRENT STATE` of the service's wanted tasks, one per task and without the age.
    #[must_use]
    pub fn states(&self, service: &str) -> Vec<String> {
        let format = "{{.CurrentState}}";
        let shown = self.ok(&[
            "service",
            "ps",
            "--filter",
            "desired-state=running",
            "--format",
            format,
            service,
        ]);
        shown
            .lines()
            .map(|line| line.split(' ').next().unwrap_or_default().to_owned())
            .collect()
    }

    pub fn wait_running(&self, service: &str, replicas: usize) {
        wait::until("all replicas to run", || {
            let states = self.states(service);
            let running = states.iter().filter(|state| *state == "Running").count();
            if running == replicas && states.len() == replicas {
                Ok(())
            } else {
                Err(states)
            }
        });
    }
}

fn is_ready_line(line: &str) -> bool {
    line.split([' ', '"']).any(|word| word == "ready")
}

impl Deref for Daemon {
    type Target = muster_child_daemon::Daemon;

    fn deref(&self) -> &Self::Target {
        &self.process
    }
}

impl Daemon {
    /// Returns the processes with this command that run beside the daemon, such as `network-process`.
    #[must_use]
    pub fn processes(&self, command: &str) -> Vec<nix::unistd::Pid> {
        processes_with(&[command, &self.data_dir().to_string_lossy()])
    }
}

/// Returns the processes of this machine that have all these arguments.
#[must_use]
pub fn processes_with(arguments: &[&str]) -> Vec<nix::unistd::Pid> {
    let processes = std::fs::read_dir("/proc").expect("the kernel lists processes");
    let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let has_arguments = |id: &i32| {
        let line = std::fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        let has = |argument: &&str| {
            line.split(|byte| *byte == 0)
                .any(|word| word == argument.as_bytes())
        };
        arguments.iter().all(has)
    };
    ids.filter(has_arguments)
        .map(nix::unistd::Pid::from_raw)
        .collect()
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // This may be the cleanup of a failed test, so errors here must not hide the test's own.
        // `leave` waits for containers that the engine is creating. Killing the daemon would not.
        let has_containers = matches!(self.engine, Engine::Docker | Engine::Embedded);
        if self.pid().is_some() && self.cluster.is_some() && has_containers {
            drop(self.muster(&["leave", "--force"]).output());
        }
        drop(self.process.kill());
        // The next test may need the ports before the process notices that its directory is gone.
        for process in self.processes("ingress-process") {
            let _ = nix::sys::signal::kill(process, nix::sys::signal::Signal::SIGKILL);
        }
        // A killed daemon leaves the secrets of its tasks in memory, and its nftables rules.
        if let Some(node) = self.record("node_id") {
            drop(std::fs::remove_dir_all(format!("/dev/shm/muster-{node}")));
            let suffix = &node[node.len().saturating_sub(TABLE_CHARS)..];
            for table in ["muster-clients-", "muster-"].map(|begin| format!("{begin}{suffix}")) {
                let arguments = ["delete", "table", "ip", &table];
                drop(Command::new("nft").args(arguments).output());
            }
        }
        if matches!(self.engine, Engine::Docker)
            && let Some(cluster) = &self.cluster
        {
            docker::remove_containers(cluster);
        }
        if let Some(engine) = &self.embedded {
            let node = self.record("node_id").and_then(|id| id.parse().ok());
            engine.remove_containers(node);
        }
    }
}
