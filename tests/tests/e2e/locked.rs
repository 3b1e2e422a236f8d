//! Managers whose keys are locked on their disks, and that need a key after each start.

use std::fs;

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine},
    next_steps,
};

/// Waits until the disk of a manager has no key as it is.
fn wait_locked(daemon: &Daemon) {
    let record = daemon.data_dir().join("member/node.json");
    wait::until("the keys to be locked", || {
        let written = fs::read_to_string(&record).expect("a record");
        let has_none = !written.contains("PRIVATE KEY") && written.contains("\"locked\"");
        if has_none { Ok(()) } else { Err(written) }
    });
}

#[muster_lab::test(gate)]
fn a_locked_manager_starts_with_the_key_of_the_others() {
    let network = Loopback::random();
    let mut nodes: Vec<Daemon> = (0..3)
        .map(|number| Daemon::start_at(binary(), Engine::Sim, network.place(number)))
        .collect();
    let printed = nodes[0].ok(&["init", "--autolock"]);
    nodes[0].note_cluster();
    let key = nodes[0].ok(&["unlock-key", "--quiet"]);
    assert!(printed.contains(&key), "{printed}");
    let (first, others) = nodes.split_at_mut(1);
    for node in others {
        node.join(&first[0], "manager");
    }
    let mut cluster = Cluster::formed(nodes, 3);
    cluster.nodes().iter().for_each(wait_locked);

    cluster[1].kill();
    cluster[1].restart();
    let rejected = cluster[1].rejected(&["node", "ls"]);
    assert!(rejected.contains("run `muster unlock`"), "{rejected}");
    let locked = cluster[1].ok(&["info", "--format", "{{.Membership.Locked}}"]);
    assert_eq!(locked, "true");
    cluster[0].ok(&["service", "create", "--quiet", "--name", "web", "sim:1"]);

    let next = cluster[0].ok(&["unlock-key", "--quiet", "--rotate"]);
    let wrong = cluster[1].feed(&["unlock"], &next);
    assert!(
        wrong.status.code() == Some(1) && wrong.stderr.contains("the one before it"),
        "{wrong:#?}"
    );
    let with_key = next_steps::WithInput {
        daemon: &cluster[1],
        input: &format!("{key}\n"),
    };
    next_steps::problem(&with_key, "manager-locked").follow("muster unlock");
    cluster.wait_managers(1, 3);
    assert_eq!(cluster[1].ok(&["unlock-key", "--quiet"]), next);

    cluster[2].ok(&["cluster", "update", "--autolock", "false"]);
    wait::until("the keys to be unlocked", || {
        let path = cluster[0].data_dir().join("member/node.json");
        let written = fs::read_to_string(path).expect("a record");
        if written.contains("PRIVATE KEY") {
            Ok(())
        } else {
            Err(written)
        }
    });
    cluster[0].stop();
    cluster[0].restart();
    cluster.wait_managers(0, 3);
}
