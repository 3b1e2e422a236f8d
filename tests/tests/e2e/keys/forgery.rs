//! Certificates that a thief signs with the CA's key, while a rotation waits for a node.

use std::time::Duration;

use muster_ca::{CertifiedRole, Credentials, ExpectedPeer, IdentityKeeper};
use muster_lab::{require, require::command, wait};
use muster_manager::bootstrap;
use muster_proto::v1::{self, node_containers_client::NodeContainersClient};
use muster_raft::storage::backup;
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
};
use muster_types::{id::NodeId, version::RaftId};

fn steal_state(manager: &Daemon, dir: &str) -> backup::Backup {
    let password = format!("{dir}/password");
    let store = format!("{dir}/store");
    std::fs::create_dir(&store).expect("a directory");
    std::fs::write(
        &password,
        manager.ok(&["backup-store", "add", "nas", &store]),
    )
    .expect("a file");
    wait::until("a backup of the state", || {
        let mut restic = std::process::Command::new("restic");
        restic.args([
            "--no-cache",
            "--no-lock",
            "-r",
            &format!("{store}/cluster"),
            "-p",
            &password,
            "dump",
            "latest",
            "/dump",
        ]);
        backup::read(&restic.output().expect("restic").stdout)
    })
}

/// Makes a call that is for managers only.
fn call(caller: &IdentityKeeper, node: &Daemon) -> Result<(), String> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let peer = ExpectedPeer::Node(node.node_id().parse().expect("an id"));
    runtime.block_on(async {
        let channel = caller
            .channel(&node.address().to_string(), peer)
            .expect("an address");
        let listed = NodeContainersClient::new(channel)
            .list_mounts(v1::ListMountsRequest::default())
            .await;
        listed
            .map(drop)
            .map_err(|status| status.message().to_owned())
    })
}

#[muster_lab::test(full, lease = 5)]
fn a_stolen_ca_makes_no_manager_once_a_rotation_has_begun() {
    require!(command(&["restic", "version"]));
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 2);
    cluster.wait_ready(0);
    let stolen = steal_state(&cluster[0], dir.path().to_str().expect("UTF-8"));
    let ca = bootstrap::unseal(stolen.state.authority().expect("a CA"), &stolen.cluster_key)
        .expect("its key");
    let thieves = [
        cluster[0].node_id().parse().expect("an id"),
        NodeId::from_bits(7),
    ]
    .map(|node| {
        let role = CertifiedRole::Manager(RaftId(1));
        let forged = Credentials::issue(&ca, node, role, stolen.made_at, Duration::from_hours(1));
        IdentityKeeper::new(forged.expect("a certificate")).expect("a keeper")
    });
    for node in 0..2 {
        wait::until("the CA's key to suffice", || {
            call(&thieves[0], &cluster[node])
        });
    }

    cluster[2].kill();
    let said = cluster[0].rejected(&["cluster", "rotate-keys", "--yes", "--timeout", "2s"]);
    assert!(said.contains("not finished"), "{said}");
    for (thief, node) in thieves.iter().flat_map(|thief| [(thief, 0), (thief, 1)]) {
        wait::until("the forgery to be rejected", || {
            match call(thief, &cluster[node]) {
                Err(why) if why.contains("a member's key") => Ok(()),
                other => Err(other),
            }
        });
    }
    let mut newcomer = Daemon::start(binary(), Engine::Sim);
    for role in ["worker", "manager"] {
        let token = cluster[0].ok(&["join-token", "-q", role]);

        let said =
            newcomer.rejected(&["join", "--token", &token, &cluster[0].address().to_string()]);
        assert!(said.contains("before the CA is replaced"), "{said}");
    }
    cluster[0].ok(&["node", "promote", &cluster[1].node_id()]);
    cluster.wait_managers(0, 2);
    cluster[2].restart();
    cluster[0].ok(&["cluster", "rotate-keys"]);
    cluster.wait_ready(0);
    newcomer.join(&cluster[0], "worker");
}
