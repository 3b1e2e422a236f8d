//! Data that released versions wrote, and the rolling upgrade from version 0.3.0.

mod version_0_2;

use std::{net::SocketAddr, path::Path, process::Command};

use muster_demo::load::{self, Load};
use muster_lab::{
    hosts::{self, Hosts},
    require, reserve_port, wait,
};
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine},
    engine::{self, Images},
    released::{self, ReleasedBinary},
};
use serde_json::Value;

fn objects(daemon: &Daemon, services: &[&str]) -> Vec<Value> {
    let shown = daemon.ok(&[&["service", "inspect"], services].concat());
    serde_json::from_str(&shown).expect("JSON")
}

/// Compares the services with the objects that the release itself printed.
fn check_specs(daemon: &Daemon, release: &str) {
    let expected = std::fs::read_to_string(released::data(release).join("inspect.json"));
    let expected: Vec<Value> = serde_json::from_str(&expected.expect("the objects")).expect("JSON");
    assert!(!expected.is_empty());
    for service in expected {
        let name = service["Spec"]["Name"].as_str().expect("a name");
        let mut shown = objects(daemon, &[name]);
        // Later versions show one field more.
        for part in [
            "/Spec/EndpointSpec",
            "/PreviousSpec/EndpointSpec",
            "/Endpoint/Spec",
        ] {
            let endpoint = shown[0].pointer_mut(part);
            if let Some(endpoint) = endpoint.and_then(Value::as_object_mut)
                && release == released::FIRST
            {
                assert_eq!(endpoint.remove("Mode"), Some("vip".into()));
            }
        }
        for field in ["ID", "CreatedAt", "Spec", "PreviousSpec", "Endpoint"] {
            assert_eq!(shown[0][field], service[field], "{field} of {name}");
        }
    }
}

/// Starts a daemon over the data directory of a release, and checks its services.
fn open(release: &str, labels: &str) -> Daemon {
    let place = Loopback::random().place(0);
    let mut daemon = Daemon::prepare(binary(), Engine::Sim, place.clone());
    daemon.move_to(place);
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "-xzf"])
        .arg(released::data(release).join("data.tar.gz"))
        .arg("-C")
        .arg(&daemon.dir)
        .status();
    assert!(unpacked.expect("tar runs").success());
    daemon.restart();
    wait::until("the manager to lead", || {
        let format = "{{.Status}} {{.ManagerStatus}} {{.Labels}}";
        let shown = daemon.run(&["node", "ls", "--format", format]);
        if shown.stdout == format!("Ready Leader {labels}\n") {
            Ok(())
        } else {
            Err(shown)
        }
    });
    check_specs(&daemon, release);
    daemon
}

fn restored(release: &str) -> Daemon {
    let daemon = Daemon::start_at(binary(), Engine::Sim, Loopback::random().place(0));
    let path = |name: &str| released::data(release).join(name).display().to_string();
    daemon.ok(&["restore", "--key-file", &path("key"), &path("state.backup")]);
    check_specs(&daemon, release);
    daemon
}

#[muster_lab::test(gate)]
fn a_data_directory_of_the_first_release_opens_whole() {
    open(released::FIRST, "n=40,zone=a").wait_running("broken", 1);
}

#[muster_lab::test(gate)]
fn a_backup_of_the_first_release_is_restored() {
    restored(released::FIRST).wait_running("broken", 1);
}

#[muster_lab::test(gate)]
fn data_from_before_secrets_opens_and_can_have_secrets() {
    for daemon in [
        open(released::BEFORE_SECRETS, "zone=a"),
        restored(released::BEFORE_SECRETS),
    ] {
        daemon.ok(&["network", "inspect", "app", "plain"]);
        daemon.wait_running("web", 3);
        let key = released::data(released::BEFORE_SECRETS).join("key");
        daemon.ok(&["secret", "create", "db", &key.display().to_string()]);
        let update = ["service", "update", "--quiet", "--secret-add", "db", "db"];
        daemon.ok(&update);
        daemon.wait_running("db", 1);
    }
}

/// A service on four nodes, of which three are managers.
struct WebService {
    // Dropped in this order.
    cluster: Cluster,
    images: Images,
    port: u16,
    runtime: tokio::runtime::Runtime,
}

impl WebService {
    fn start(binary: &Path) -> Self {
        let images = Images::make(&["1.0.0", "2.0.0"]);
        let cluster = Cluster::local(
            binary.to_str().expect("a path in UTF-8"),
            &Engine::Docker,
            3,
            1,
        );
        cluster.wait_ready(0);
        let port = reserve_port();
        let publish = format!("{port}:8000");
        let image = images.name("1.0.0");
        let create = [
            "service",
            "create",
            "--quiet",
            "--name",
            "web",
            "--replicas",
            "4",
            "-p",
            &publish,
        ];
        cluster[0].ok(&[&create[..], &["--health-http", "8000/healthz", &image]].concat());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        Self {
            cluster,
            images,
            port,
            runtime: runtime.expect("a runtime"),
        }
    }

    fn target(&self, node: usize) -> SocketAddr {
        (self.cluster[node].address().ip(), self.port).into()
    }

    fn containers(&self) -> Vec<String> {
        let mut ids: Vec<String> = engine::containers(&self.cluster[0].cluster_id())
            .into_iter()
            .map(|container| container.id)
            .collect();
        ids.sort();
        ids
    }

    /// Restarts one node after the other with this binary, while clients send requests to the next
    /// node.
    fn install_everywhere(&mut self, binary: &Path) {
        let before = self.containers();
        for node in 0..self.cluster.nodes().len() {
            let other = self.cluster.after(node);
            let manager = usize::from(node == 0);
            let target = self.target(other);
            wait::until("the next node to serve", || {
                self.runtime.block_on(load::get(target))
            });
            let load = self.runtime.block_on(async { Load::start(target, 2) });
            self.cluster[node].restart_with(binary);
            self.cluster.wait_ready(manager);
            self.cluster.wait_managers(manager, 3);
            let tally = self.runtime.block_on(load.finish());
            assert!(
                tally.requests > 0 && tally.failed == 0,
                "while node {node} restarts: {tally:#?}"
            );
        }
        assert_eq!(self.containers(), before, "no container is replaced");
    }
}

#[muster_lab::test(full(docker))]
fn a_cluster_is_upgraded_one_host_at_a_time_and_back() {
    let release = require!(ReleasedBinary::of(released::V0_3));
    let mut web = WebService::start(&release.path());
    web.install_everywhere(Path::new(binary()));
    web.cluster[0].ok(&[
        "service",
        "update",
        "--quiet",
        "--image",
        &web.images.name("2.0.0"),
        "web",
    ]);
    web.install_everywhere(&release.path());
    web.cluster[0].ok(&["service", "scale", "--quiet", "web=5"]);
    let response = web
        .runtime
        .block_on(load::get(web.target(0)))
        .expect("a response");
    assert!(response.starts_with("version 2.0.0 "), "{response}");
}

#[muster_lab::test(full)]
fn a_cluster_of_version_0_1_keeps_no_new_privileges() {
    let release = require!(ReleasedBinary::of(released::BEFORE_SECURITY_OPTIONS));
    let mut daemon = Daemon::cluster(release.path().to_str().expect("UTF-8"), Engine::Sim);
    let default =
        |daemon: &Daemon| daemon.ok(&["info", "--format", "{{.Cluster.DefaultNoNewPrivileges}}"]);
    daemon.ok(&["network", "create", "app"]);
    daemon.restart_with(Path::new(binary()));
    daemon.ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--network",
        "app",
        "app:1",
    ]);
    daemon.ok(&["cluster", "update", "--task-history-limit", "3"]);
    assert_eq!(default(&daemon), "true");
    daemon.ok(&["cluster", "update", "--default-no-new-privileges", "false"]);
    assert_eq!(default(&daemon), "false");
}

/// Starts a daemon over a data directory with containers of the embedded engine.
fn open_embedded(release: &str, hosts: &Hosts) -> Daemon {
    let mut daemon = Daemon::prepare(binary(), Engine::Embedded, hosts.place(0));
    daemon.move_to(hosts.place(0));
    daemon.separate_images();
    let mut unpack = Command::new("tar");
    unpack
        .args(["--xattrs", "--xattrs-include=*", "--numeric-owner", "-xzf"])
        .arg(released::data(release).join("data.tar.gz"));
    assert!(
        unpack
            .arg("-C")
            .arg(&daemon.dir)
            .status()
            .expect("tar runs")
            .success()
    );
    daemon.restart();
    daemon
}

#[muster_lab::test(full(embedded))]
fn data_from_before_security_options_opens_whole() {
    require!(
        released::data(released::BEFORE_SECURITY_OPTIONS)
            .metadata()
            .map_err(|_| "it needs ../shared/released")
    );
    require!(hosts::present());
    let release = released::BEFORE_SECURITY_OPTIONS;
    let hosts = Hosts::make(1);
    drop(restored(release));

    let daemon = open_embedded(release, &hosts);
    let script = "cat /data/rows /run/secrets/pw; grep NoNewPrivs /proc/1/status";
    let seen = wait::until("the database to run again", || {
        let printed = daemon.run(&["exec", "shop_db", "sh", "-c", script]);
        if printed.status.success() {
            Ok(printed.stdout)
        } else {
            Err(printed)
        }
    });
    let rows =
        std::fs::read_to_string(released::data(release).join("volume-rows.txt")).expect("the rows");
    assert!(
        seen.starts_with(&format!("{rows}second-password")) && seen.ends_with("NoNewPrivs:\t1\n"),
        "{seen}"
    );
    check_specs(&daemon, release);
    let create = "service create --dry-run --name new --network none tools:1";
    let planned = daemon.ok(&create.split(' ').collect::<Vec<_>>());
    assert!(planned.starts_with("start"), "{planned}");
}

#[muster_lab::test(full(embedded))]
fn settings_that_version_0_2_stored_as_labels_keep_working() {
    let release = released::BEFORE_PROVENANCE;
    require!(
        released::data(release)
            .metadata()
            .map_err(|_| "it needs ../shared/released")
    );
    require!(hosts::present());
    let hosts = Hosts::make(1);
    let daemon = open_embedded(release, &hosts);
    daemon.wait_running("shop_db", 1);
    daemon.wait_running("shop_web", 2);
    check_specs(&daemon, release);
    let line = |line: &str| daemon.ok(&line.split(' ').collect::<Vec<_>>());
    let shows = |command: &str, text: &str| {
        let shown = line(command);
        assert!(shown.contains(text), "{command}: {shown}");
    };
    shows("job ls", "30 2 * * *");
    line("job start shop_report");
    shows("job logs shop_report", "done");
    shows("volume inspect --pretty shop_data", "daily=7");
    shows(
        "service update --dry-run --env-add RELEASE=next shop_web",
        "before_update",
    );
    line("service update --quiet --update-monitor 1s --env-add RELEASE=next shop_web");
}

#[muster_lab::test(full)]
fn a_worker_can_be_promoted_after_its_upgrade() {
    let release = require!(ReleasedBinary::of(released::V0_3));
    let mut cluster = Cluster::local(release.path().to_str().expect("UTF-8"), &Engine::Sim, 1, 1);
    // The worker comes last, so no new session of the leader orders its renewal.
    for host in [0, 1] {
        cluster[host].restart_with(Path::new(binary()));
        cluster.wait_ready(0);
    }
    let worker = cluster[1].node_id();
    wait::until("the cluster to know the worker's version", || {
        let promoted = cluster[0].run(&["node", "promote", &worker]);
        if promoted.status.success() {
            Ok(())
        } else {
            Err(promoted)
        }
    });
    cluster.wait_managers(0, 2);
}
