//! Recovery after a loss of quorum, from a backup, and at new addresses, including rejected
//! attempts.

use std::{collections::BTreeSet, fs};

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine, PORT},
};

use crate::recovered_containers::passphrase;

fn create(daemon: &Daemon, name: &str) {
    daemon.ok(&[
        "service",
        "create",
        "--detach",
        "--quiet",
        "--name",
        name,
        "--replicas",
        "0",
        "sim:1",
    ]);
}

fn names(daemon: &Daemon) -> BTreeSet<String> {
    daemon
        .ok(&["service", "ls", "--format", "{{.Name}}"])
        .lines()
        .map(str::to_owned)
        .collect()
}

#[muster_lab::test(gate)]
fn a_recovery_is_rejected_while_a_majority_responds() {
    let mut cluster = Cluster::of(binary(), 3);
    create(&cluster[0], "kept");
    let said = cluster[0].rejected(&["recover", "--yes"]);
    assert!(said.contains("--force"), "{said}");
    assert_eq!(names(&cluster[1]), ["kept".to_owned()].into());
    // `recover` is also rejected on a host in no cluster.
    let alone = Daemon::start(binary(), Engine::Sim);
    assert!(alone.rejected(&["recover", "--yes"]).contains("no cluster"));
    cluster[2].kill();
    let said = cluster[0].rejected(&["recover", "--yes"]);
    assert!(
        said.contains("--force"),
        "two of three are a majority: {said}"
    );
}

const CERTIFICATE_END: &[&str] = &[
    "node",
    "inspect",
    "--format",
    "{{.CertificateExpiresAt}}",
    "self",
];

#[muster_lab::test(full)]
fn former_managers_that_return_with_a_quorum_of_their_own_are_rejected_and_go_on_as_workers() {
    let mut cluster = Cluster::of(binary(), 3);
    create(&cluster[0], "kept");
    let before = cluster[0].run(CERTIFICATE_END).stdout;
    cluster[1].kill();
    cluster[2].kill();
    let nobody = format!("{}:{PORT}", Loopback::random().address(0));
    let said = cluster[0].rejected(&["recover", "--yes", "--advertise-addr", &nobody]);
    assert!(
        said.contains(&format!("{nobody} does not lead to this host")),
        "{said}"
    );
    cluster[0].ok(&[
        "recover",
        "--yes",
        "--advertise-addr",
        &cluster[0].address().to_string(),
    ]);
    // The survivor has signed itself a new certificate for its present Raft id.
    wait::until("the cluster to know the survivor's certificate", || {
        let now = cluster[0].run(CERTIFICATE_END).stdout;
        if !now.trim().is_empty() && now != before {
            Ok(())
        } else {
            Err(now)
        }
    });
    create(&cluster[0], "since");
    // Two of three former managers could lead a cluster with the same id.
    cluster[1].restart();
    cluster[2].restart();
    for former in [1, 2] {
        wait::until(
            "the former manager to be a worker of the recovered cluster",
            || {
                let shown = cluster[former].run(&["service", "ls"]);
                let manager = format!("its manager, {}", cluster[0].address());
                let is_worker =
                    shown.stderr.contains("is a worker") && shown.stderr.contains(&manager);
                if is_worker {
                    Ok(())
                } else {
                    Err((shown, cluster[former].log()))
                }
            },
        );
    }
    let managers = cluster[0].ok(&["node", "ls", "--filter", "role=manager", "-q"]);
    assert_eq!(managers, cluster[0].node_id());
    assert_eq!(
        names(&cluster[0]),
        ["kept".to_owned(), "since".to_owned()].into()
    );
    // The old state that was set aside contains the cluster's keys, too.
    let former = cluster[0].data_dir().join("manager.former");
    assert!(former.exists());
    cluster[0].ok(&["leave", "--force"]);
    assert!(!former.exists());
}

#[muster_lab::test(gate)]
fn a_recovery_is_rejected_on_a_demoted_manager() {
    let cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let demoted = cluster.after(leader);
    cluster[leader].ok(&["node", "demote", &cluster[demoted].node_id()]);
    // The managers have a quorum, whether or not the demoted manager has noticed its demotion.
    let said = cluster[demoted].rejected(&["recover", "--yes"]);
    assert!(
        ["no manager", "has stopped", "have a quorum"]
            .iter()
            .any(|why| said.contains(why)),
        "{said}"
    );
    create(&cluster[leader], "web");
}

#[muster_lab::test(gate)]
fn unusable_backups_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let right = passphrase(dir.path(), "right passphrase");
    let wrong = passphrase(dir.path(), "wrong passphrase");
    let right = right.to_str().unwrap();
    let wrong = wrong.to_str().unwrap();
    let cluster = Cluster::of(binary(), 1);
    create(&cluster[0], "web");
    let file = path("good.backup");
    cluster[0].ok(&["backup", "--passphrase-file", right, &file]);
    assert!(
        cluster[0]
            .rejected(&["backup", "--passphrase-file", right, &file])
            .contains("exists")
    );

    let whole = fs::read(&file).unwrap();
    let damaged = |name: &str, change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = whole.clone();
        change(&mut bytes);
        fs::write(path(name), bytes).unwrap();
        path(name)
    };
    let middle = whole.len() / 2;
    let cases = [
        (damaged("flipped", &|bytes| bytes[middle] ^= 1), right),
        (damaged("cut", &|bytes| bytes.truncate(middle)), right),
        (damaged("longer", &|bytes| bytes.extend([0; 16])), right),
        (damaged("empty", &Vec::clear), right),
        (
            damaged("other", &|bytes| {
                *bytes = b"no backup at all, but a string".to_vec()
            }),
            right,
        ),
        (file, wrong),
        (path("missing"), right),
    ];
    let host = Daemon::start(binary(), Engine::Sim);
    for (file, secret) in &cases {
        let said = host.rejected(&["restore", "--passphrase-file", secret, file]);
        assert!(
            said.contains(file.as_str()) && !said.contains("Err(") && said.lines().count() <= 4,
            "{file}: {said}"
        );
        assert!(
            host.ok(&["info"]).contains("muster init"),
            "after {file} the host is in a cluster"
        );
    }
}

#[muster_lab::test(gate)]
fn a_backup_is_restored_on_new_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.backup");
    let secret = passphrase(dir.path(), "correct horse battery");
    let file = file.to_str().unwrap();
    let secret = secret.to_str().unwrap();
    let cluster = Cluster::of(binary(), 3);
    create(&cluster[0], "web");
    let old = cluster[0].cluster_id();
    // Backups work on any manager.
    let leader = cluster.leader();
    cluster[cluster.after(leader)].ok(&["backup", "--passphrase-file", secret, file]);
    create(&cluster[0], "later");
    drop(cluster);

    let network = Loopback::random();
    let mut first = Daemon::start_at(binary(), Engine::Sim, network.place(0));
    let nobody = format!("{}:{PORT}", network.address(9));
    let said = first.rejected(&[
        "restore",
        "--passphrase-file",
        secret,
        "--advertise-addr",
        &nobody,
        file,
    ]);
    assert!(
        said.contains(&format!("{nobody} does not lead to this host")),
        "{said}"
    );
    first.ok(&["restore", "--passphrase-file", secret, file]);
    first.note_cluster();
    assert_eq!(first.cluster_id(), old);
    assert_eq!(names(&first), ["web".to_owned()].into());
    let said = first.rejected(&["restore", "--passphrase-file", secret, file]);
    assert!(
        said.contains("already") || said.contains("muster leave"),
        "{said}"
    );
    let mut second = Daemon::start_at(binary(), Engine::Sim, network.place(1));
    second.join(&first, "manager");
    assert_eq!(names(&second), ["web".to_owned()].into());
}

/// The former managers do not know the present one. Two of three could lead a cluster of their own.
#[muster_lab::test(full)]
fn former_managers_that_return_after_a_restore_elsewhere_go_on_as_workers() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.backup");
    let secret = passphrase(dir.path(), "correct horse battery");
    let file = file.to_str().unwrap();
    let secret = secret.to_str().unwrap();
    let mut cluster = Cluster::of(binary(), 3);
    create(&cluster[0], "web");
    cluster[0].ok(&["backup", "--passphrase-file", secret, file]);
    let network = Loopback::random();
    let mut now = Daemon::start_at(binary(), Engine::Sim, network.place(0));
    let rejected = |now: &Daemon, running: &Daemon| {
        let said = now.rejected(&["restore", "--passphrase-file", secret, file]);
        assert!(
            said.contains(&running.address().to_string()) && said.contains("--force"),
            "{said}"
        );
        assert!(
            now.ok(&["info"]).contains("muster init"),
            "a rejected restore left something behind"
        );
    };
    rejected(&now, &cluster[2]);
    create(&cluster[0], "later");
    cluster[0].kill();
    cluster[1].kill();
    // Without a quorum, the old cluster could still be recovered.
    rejected(&now, &cluster[2]);
    cluster[2].kill();
    now.ok(&["restore", "--passphrase-file", secret, file]);
    now.note_cluster();
    for former in [1, 2] {
        cluster[former].restart();
    }
    for former in [1, 2] {
        wait::until(
            "the former manager to be a worker of the restored cluster",
            || {
                let shown = cluster[former].run(&["service", "ls"]);
                let there = format!(
                    "is a worker of its cluster; run the command on its manager, {}",
                    now.address()
                );
                if shown.stderr.contains(&there) {
                    Ok(())
                } else {
                    Err((shown, cluster[former].log()))
                }
            },
        );
    }
    create(&now, "since");
    assert_eq!(names(&now), ["since".to_owned(), "web".to_owned()].into());
    assert_eq!(
        now.ok(&["node", "ls", "--filter", "role=manager", "-q"]),
        now.node_id()
    );
    now.ok(&["node", "promote", &cluster[1].node_id()]);
    assert_eq!(names(&cluster[1]), names(&now));
}
