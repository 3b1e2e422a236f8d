//! Short-lived certificates: they are renewed while the nodes run, and recovered after a node was
//! off for too long. Also tests the rotation of the root.

use std::fs;

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    control,
    daemon::{Daemon, Engine, PORT},
};

/// Short enough for several periods in one test, and long enough for renewals on a loaded machine.
const VALIDITY_MS: u64 = 20_000;

fn shorten(daemon: &Daemon) {
    control::change_settings(daemon, |spec| spec.certificate_validity_ms = VALIDITY_MS);
}

/// Returns the expiry of each node's certificate according to the cluster.
fn expiries(daemon: &Daemon) -> Vec<String> {
    let ids = daemon.ok(&["node", "ls", "-q"]);
    let expiry = |id: &str| {
        let format = "{{.CertificateExpiresAt}}";
        // A busy machine can miss the time for a renewal. The node then returns a temporary error.
        wait::until("the node's certificate to be valid", || {
            let shown = daemon.run(&["node", "inspect", "--format", format, id]);
            let is_shown = shown.status.success();
            is_shown.then(|| shown.stdout.clone()).ok_or(shown)
        })
    };
    ids.lines().map(expiry).collect()
}

#[muster_lab::test(full, failover, paired)]
fn certificates_are_renewed_while_everything_runs() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "4",
        "sim:1",
    ]);
    cluster[0].wait_running("web", 4);
    shorten(&cluster[0]);
    cluster[0].ok(&["ca", "rotate"]);
    let mut before = expiries(&cluster[0]);
    for _ in 0..2 {
        wait::until("every certificate to be renewed", || {
            let now = expiries(&cluster[1]);
            if now.iter().zip(&before).all(|(now, before)| now != before) {
                Ok(())
            } else {
                Err(now)
            }
        });
        before = expiries(&cluster[1]);
    }
    cluster.wait_managers(2, 3);
    cluster.wait_ready(2);
    cluster[2].wait_running("web", 4);
}

#[muster_lab::test(full)]
fn a_node_that_was_off_too_long_heals_itself() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    shorten(&cluster[0]);
    cluster[0].ok(&["ca", "rotate"]);
    let asleep = [cluster.after(cluster.leader()), 3];
    let asleep = if asleep[0] == 3 { [0, 3] } else { asleep };
    for number in asleep {
        cluster[number].stop();
    }
    let awake = (0..3).find(|number| !asleep.contains(number)).unwrap();
    let at_rest: Vec<String> = asleep
        .iter()
        .map(|number| {
            cluster[awake].ok(&[
                "node",
                "inspect",
                "--format",
                "{{.CertificateExpiresAt}}",
                &cluster[*number].node_id(),
            ])
        })
        .collect();
    wait::until("the certificates of the stopped nodes to expire", || {
        let now = muster_types::time::Timestamp::from_millis(millis()).to_string();
        if at_rest.iter().all(|expiry| *expiry < now) {
            Ok(())
        } else {
            Err((now, at_rest.clone()))
        }
    });
    // No manager listens any more at the addresses that the worker got with its certificate.
    place_managers(
        &cluster[3],
        &format!("{}:{PORT}", Loopback::random().address(0)),
    );
    for number in asleep {
        cluster[number].restart();
    }
    cluster.wait_ready(awake);
    cluster.wait_managers(asleep[0], 3);
}

/// Replaces the managers' addresses that came with the node's certificate.
fn place_managers(daemon: &Daemon, address: &str) {
    let path = daemon.data_dir().join("member/node.json");
    let mut record: serde_json::Value =
        serde_json::from_slice(&fs::read(&path).expect("a record")).expect("JSON");
    record["managers"] = serde_json::json!([address]);
    fs::write(&path, record.to_string()).expect("a directory of this test");
}

/// No other manager could sign the next certificate.
#[muster_lab::test(full)]
fn a_single_manager_that_was_paused_too_long_heals_itself() {
    let cluster = Cluster::of(binary(), 1);
    shorten(&cluster[0]);
    cluster[0].ok(&["ca", "rotate"]);
    let expiry = expiries(&cluster[0]).remove(0);
    cluster[0].pause();
    wait::until("the certificate to expire", || {
        let now = muster_types::time::Timestamp::from_millis(millis()).to_string();
        if expiry < now {
            Ok(())
        } else {
            Err((now, expiry.clone()))
        }
    });
    cluster[0].resume();
    wait::until("a valid certificate", || {
        let shown = cluster[0].run(&["node", "ls", "--format", "{{.Status}}"]);
        let is_ready = shown.stdout.trim() == "Ready"
            && expiries(&cluster[0])
                .first()
                .is_some_and(|next| *next > expiry);
        if is_ready { Ok(()) } else { Err(shown) }
    });
    cluster.wait_ready(0);
}

fn millis() -> u64 {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("a clock after 1970");
    u64::try_from(since.as_millis()).expect("a clock of this age")
}

#[muster_lab::test(gate)]
fn the_root_is_rotated_and_nothing_is_interrupted() {
    rotate_the_root();
}

#[muster_lab::test(full, failover)]
fn a_rotation_closes_no_session_for_as_long_as_the_default_lease() {
    rotate_the_root();
}

fn rotate_the_root() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "4",
        "sim:1",
    ]);
    cluster[0].wait_running("web", 4);
    let tasks = || cluster[0].ok(&["service", "ps", "-q", "web"]);
    let before = tasks();
    let old_token = cluster[0].ok(&["join-token", "--quiet", "worker"]);
    let old = cluster[0].ok(&["ca", "--format", "{{.Digest}}"]);
    cluster[1].ok(&["ca", "rotate"]);
    assert_ne!(cluster[2].ok(&["ca", "--format", "{{.Digest}}"]), old);
    assert_eq!(tasks(), before, "a rotation replaced a task");
    cluster.wait_ready(0);
    cluster.wait_managers(0, 3);

    let address = cluster[0].address().to_string();
    let mut late = Daemon::start_at(binary(), Engine::Sim, Loopback::random().place(0));
    late.rejected(&["join", "--token", &old_token, &address]);
    late.join(&cluster[0], "worker");
    // After a restart, all nodes still know each other by the new root.
    for number in 0..4 {
        cluster[number].kill();
        cluster[number].restart();
    }
    cluster.push(late);
    cluster.wait_ready(0);
}

/// Nodes that are down during a rotation trust only the old root when they return, while all others
/// present certificates of the new one.
#[muster_lab::test(gate)]
fn nodes_that_were_down_during_a_rotation_come_back() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    cluster.wait_ready(0);
    let manager = cluster.after(cluster.leader());
    let awake = (0..3).find(|number| *number != manager).expect("three");
    for away in [3, manager] {
        let id = cluster[away].node_id();
        cluster[away].stop();
        cluster[awake].ok(&["ca", "rotate", "--detach"]);
        wait::until("all other nodes to have the new root", || {
            let waiting = cluster[awake].ok(&["ca", "--format", "{{json .WaitingFor}}"]);
            if waiting.matches('"').count() == 2 {
                Ok(())
            } else {
                Err(waiting)
            }
        });
        cluster[away].restart();
        wait::until("the rotation to complete", || {
            let shown = cluster[awake].ok(&["ca", "--format", "{{.Rotating}} {{.WaitingFor}}"]);
            if shown.starts_with("false") {
                Ok(())
            } else {
                Err((id.clone(), shown))
            }
        });
        cluster.wait_ready(awake);
        cluster.wait_managers(away.min(2), 3);
    }
}
