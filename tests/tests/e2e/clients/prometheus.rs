//! Prometheus finds what it measures with `dockerswarm_sd_configs`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
};

use muster_lab::{require, reserve_port, wait};
use muster_tests::daemon::Daemon;
use serde_json::Value;
use tempfile::TempDir;

use super::{Managers, docker_socket, http, present};

struct Prometheus {
    dir: TempDir,
    address: SocketAddr,
    child: Child,
}

impl Prometheus {
    fn start(daemon: &Daemon) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, reserve_port()));
        let config = include_str!("prometheus.yml")
            .replace("SOCKET", &docker_socket(daemon).to_string_lossy())
            .replace("OWN_ADDRESS", &address.to_string());
        let path = |name: &str| dir.path().join(name);
        fs::write(path("prometheus.yml"), config).expect("a settings file");
        let child = Command::new("prometheus")
            .arg(format!(
                "--config.file={}",
                path("prometheus.yml").display()
            ))
            .arg(format!("--storage.tsdb.path={}", path("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(path("log")).expect("a log file"))
            .spawn()
            .expect("prometheus starts");
        Self {
            dir,
            address,
            child,
        }
    }

    /// Returns a label of each healthy target of a job.
    fn found(&self, job: &str, label: &str) -> Result<BTreeSet<String>, String> {
        let connection = TcpStream::connect(self.address).map_err(|error| error.to_string())?;
        let (head, body) = http::send(connection, "GET /api/v1/targets?state=active");
        // It rejects until it has read its settings.
        if !head.contains(" 200 OK") {
            return Err(head);
        }
        let response: Value = serde_json::from_str(&body).expect("the body is JSON");
        let targets = response["data"]["activeTargets"]
            .as_array()
            .expect("a list")
            .iter();
        let found = targets
            .filter(|target| target["scrapePool"] == job && target["health"] == "up")
            .filter_map(|target| target["discoveredLabels"][label].as_str());
        Ok(found.map(str::to_owned).collect())
    }

    fn wait_for(&self, job: &str, label: &str, expected: &[&str]) {
        wait::until("the targets", || {
            let found = self.found(job, label)?;
            let same = found.iter().eq(expected.iter());
            let log = || fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            if same {
                Ok(())
            } else {
                Err(format!("{job} {found:?}\n{}", log()))
            }
        });
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[muster_lab::test(full)]
fn prometheus_finds_services_tasks_and_nodes() {
    require!(present(&[&["prometheus", "--version"]]));
    let managers = Managers::start();
    let daemon = &managers.cluster[2];
    daemon.ok(&["network", "create", "back"]);
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
    ];
    let flags = [
        "--network",
        "back",
        "--publish",
        "18084:80",
        "--label",
        "team=a",
        "alpine",
    ];
    daemon.ok(&[&create[..], &flags[..]].concat());

    let prometheus = Prometheus::start(daemon);
    let label = |name: &str| format!("__meta_dockerswarm_{name}");
    let hosts = ["host1", "host2", "host3"];
    prometheus.wait_for("nodes", &label("node_hostname"), &hosts);
    prometheus.wait_for("nodes", &label("node_status"), &["ready"]);
    prometheus.wait_for("services", &label("service_name"), &["web"]);
    prometheus.wait_for("services", &label("service_label_team"), &["a"]);
    prometheus.wait_for("tasks", &label("task_slot"), &["1", "2", "3"]);
    prometheus.wait_for("tasks", &label("task_state"), &["running"]);
    prometheus.wait_for("tasks", &label("network_name"), &["back"]);
    prometheus.wait_for("tasks", &label("node_hostname"), &hosts);
    daemon.ok(&["service", "scale", "web=1"]);
    prometheus.wait_for("tasks", &label("task_slot"), &["1"]);
}
