//! Recovery after a loss of quorum, and from a backup, while real containers run. None of them is
//! touched.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::Daemon,
    engine::{self, Images},
};

/// Returns the ids of a cluster's running containers.
fn running(cluster: &str) -> BTreeSet<String> {
    let running = engine::containers(cluster)
        .into_iter()
        .filter(|container| container.state == "running");
    running.map(|container| container.id).collect()
}

pub(crate) fn passphrase(dir: &Path, text: &str) -> PathBuf {
    let path = dir.join(format!("passphrase-{text}"));
    fs::write(&path, text).unwrap();
    path
}

#[muster_lab::test(full(embedded), release(docker))]
fn quorum_lost_and_recovered_with_containers_untouched() {
    let images = Images::make(&["1.0.0"]);
    let mut cluster = Cluster::local(binary(), &engine::real(), 3, 0);
    let id = cluster[0].cluster_id();
    cluster.wait_ready(0);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        &images.name("1.0.0"),
    ]);
    cluster[0].wait_running("web", 3);
    let before = running(&id);
    assert_eq!(before.len(), 3);

    cluster[1].kill();
    cluster[2].kill();
    let said = cluster[0].rejected(&["service", "create", "--detach", "--name", "lost", "sim:1"]);
    assert!(
        said.contains("leader") || said.contains("majority"),
        "{said}"
    );
    let said = cluster[0].ok(&["recover", "--yes"]);
    assert!(said.contains(&id), "{said}");
    assert_eq!(running(&id), before, "a recovery touched a container");

    // A former manager continues as a worker and can be promoted again.
    cluster[1].restart();
    wait::until("the former manager to be a worker", || {
        let log = cluster[1].log();
        if log.contains("no longer a manager") {
            Ok(())
        } else {
            Err(log)
        }
    });
    assert_eq!(
        running(&id),
        before,
        "the return of a former manager touched a container"
    );
    let managers = cluster[0].ok(&["node", "ls", "--filter", "role=manager", "-q"]);
    assert_eq!(managers, cluster[0].node_id());
    cluster[0].ok(&["node", "promote", &cluster[1].node_id()]);
    cluster.wait_managers(0, 2);
    assert_eq!(running(&id), before, "a promotion touched a container");
}

/// The worker knows only one address, where no manager listens any more.
#[muster_lab::test(full(embedded), release(docker), lease = 300)]
fn a_manager_that_was_restored_elsewhere_contacts_the_workers() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.backup");
    let secret = passphrase(dir.path(), "correct horse battery");
    let file = file.to_str().unwrap();
    let secret = secret.to_str().unwrap();
    let images = Images::make(&["1.0.0"]);
    let mut cluster = Cluster::local(binary(), &engine::real(), 1, 1);
    let id = cluster[0].cluster_id();
    cluster.wait_ready(0);
    let there = ["--constraint", "node.role==worker"];
    let create = [
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "2",
    ];
    cluster[0].ok(&[&create[..], &there, &[&images.name("1.0.0")]].concat());
    let before = running(&id);
    assert_eq!(before.len(), 2);
    cluster[0].ok(&["backup", "--passphrase-file", secret, file]);
    cluster[0].kill();

    let mut now = Daemon::start_at(binary(), engine::real(), Loopback::random().place(0));
    now.ok(&["restore", "--passphrase-file", secret, file]);
    now.note_cluster();
    wait::until("the worker to be a node of the restored cluster", || {
        let shown = now.ok(&["node", "ls", "--format", "{{.ID}} {{.Status}}"]);
        let ready = format!("{} Ready", cluster[1].node_id());
        if shown.lines().any(|line| line == ready) {
            Ok(())
        } else {
            Err((shown, cluster[1].log()))
        }
    });
    now.wait_running("web", 2);
    assert_eq!(running(&id), before, "a container was touched");
}
