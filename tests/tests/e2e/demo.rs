//! The demo does what the README says and leaves nothing behind, however it exits.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use muster_lab::wait;
use muster_tests::{binary, engine};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Returns the files that a demo with this temporary directory has left behind.
fn left_over(dir: &Path) -> Vec<String> {
    std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path().display().to_string())
        .collect()
}

fn demo(dir: &Path) -> Command {
    let mut command = Command::new(binary());
    command
        .args(["demo", "--port", "8123"])
        .env("TMPDIR", dir)
        .stdin(Stdio::null());
    command
}

/// Returns the image names in the output of a demo.
fn images(printed: &str) -> Vec<&str> {
    let words = printed.split(|c: char| c.is_whitespace() || c == ',');
    words
        .filter(|word| word.starts_with("muster-demo-") && word.contains(":"))
        .collect()
}

/// Returns the id of the kept cluster from the label in the demo's output.
fn cluster_kept(printed: &str) -> &str {
    let (_, rest) = printed
        .split_once("label=muster.cluster=")
        .expect("the demo prints how to stop the cluster");
    rest.split(' ').next().expect("the cluster's id")
}

#[test]
fn an_image_of_the_demo_has_the_same_id_whenever_it_is_made() {
    let image = muster_demo::image::Image::new("myapp:1.0.0").expect("an image");
    assert!(!String::from_utf8_lossy(&image.config).contains("created"));
    assert_eq!(
        image.id(),
        muster_demo::image::Image::new("myapp:1.0.0")
            .expect("an image")
            .id()
    );
}

#[muster_lab::test(full(docker), failover)]
fn the_demo_runs_and_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let output = demo(dir.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{printed}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    for said in [
        "3 managers, which also run services",
        "no write was accepted for ",
        "and so are its clients",
        " 0 failed",
    ] {
        assert!(printed.contains(said), "{said:?} is missing: {printed}");
    }
    assert_eq!(left_over(dir.path()), Vec::<String>::new());
    assert!(!images(&printed).is_empty());
    for image in images(&printed) {
        assert_eq!(engine::image_id(image), None, "{image} was left behind");
    }
}

#[muster_lab::test(full(docker))]
fn the_demo_cleans_up_when_it_is_interrupted() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = demo(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    wait::until("the demo's first container", || {
        let data = std::fs::read_dir(dir.path())
            .unwrap()
            .flatten()
            .next()
            .map(|entry| entry.path());
        let record = data.and_then(|data| {
            std::fs::read_to_string(data.join("node1/data/member/node.json")).ok()
        });
        let record: serde_json::Value =
            serde_json::from_str(&record.ok_or("no record")?).map_err(|_| "half a record")?;
        let found = engine::containers(record["cluster_id"].as_str().ok_or("no cluster")?);
        if found.is_empty() {
            Err("no container")
        } else {
            Ok(())
        }
    });
    kill(
        Pid::from_raw(i32::try_from(child.id()).unwrap()),
        Signal::SIGINT,
    )
    .unwrap();
    let status = wait::until("the demo to exit", || {
        child.try_wait().unwrap().ok_or("still runs")
    });
    assert_eq!(status.code(), Some(1));
    assert_eq!(left_over(dir.path()), Vec::<String>::new());
}

/// The printed commands for talking to the three nodes and for stopping them work as printed.
#[muster_lab::test(full(docker), failover)]
fn the_demo_keeps_its_cluster_and_says_how_to_stop_it() {
    let dir = tempfile::tempdir().unwrap();
    let output = demo(dir.path()).arg("--keep").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{printed}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let (used, stop_commands) = printed
        .split_once("and stop it with")
        .expect("the demo prints how to stop the cluster");
    let hosts: Vec<&str> = used
        .lines()
        .filter(|line| line.contains("export MUSTER_HOST="))
        .collect();
    let kept = DemoGuard {
        stop_script: stop_commands.to_owned(),
    };
    assert_eq!(hosts.len(), 3, "{printed}");
    for host in hosts {
        // After an election, the state of a node is unknown until it has connected.
        wait::until("three ready nodes", || {
            let shown = shell(&format!(
                "{host}\n{} node ls --format '{{{{.Status}}}}' || true",
                binary()
            ));
            (shown == "Ready\nReady\nReady\n")
                .then_some(())
                .ok_or(shown)
        });
    }
    for curl in used.lines().filter(|line| line.trim().starts_with("curl ")) {
        assert!(
            shell(&format!("{curl} --silent --show-error")).starts_with("version 2.0.0 "),
            "{curl}"
        );
    }
    let cluster = cluster_kept(&printed);
    // On a busy machine, the killed leader's tasks were replaced and may still be stopping.
    wait::until(
        "5 containers of web, and 2 of the service behind it",
        || {
            let mut found = engine::containers(cluster);
            found.retain(|container| container.state == "running");
            (found.len() == 7).then_some(()).ok_or(found)
        },
    );
    drop(kept);
    wait::until("the containers to be removed", || {
        let found = engine::containers(cluster);
        found.is_empty().then_some(()).ok_or(found)
    });
    assert_eq!(networks(cluster), "");
    assert_eq!(left_over(dir.path()), Vec::<String>::new());
    for image in images(&printed) {
        assert_eq!(engine::image_id(image), None, "{image} was left behind");
    }
}

/// Stops the demo's cluster with the printed commands, even if the test fails earlier.
struct DemoGuard {
    stop_script: String,
}

impl Drop for DemoGuard {
    fn drop(&mut self) {
        let output = Command::new("sh").args(["-c", &self.stop_script]).output();
        println!("{output:?}");
    }
}

/// Returns the ids of the networks that the cluster has left in the engine.
fn networks(cluster: &str) -> String {
    let filter = format!("label=muster.cluster={cluster}");
    shell(&format!("docker network ls --quiet --filter {filter}"))
}

fn shell(text: &str) -> String {
    let output = Command::new("sh").args(["-ec", text]).output().unwrap();
    assert!(output.status.success(), "{text}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[muster_lab::test(full(embedded), release(docker), failover, minutes = 20)]
fn the_demo_succeeds_on_a_starved_machine() {
    /// The demo's processes get about a twentieth of a core each.
    const LOOPS_PER_CORE: usize = 19;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // They end with the sandbox.
    let _loops: Vec<_> = (0..cores * LOOPS_PER_CORE)
        .map(|_| {
            Command::new("sh")
                .args(["-c", "while :; do :; done"])
                .spawn()
                .unwrap()
        })
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let status = demo(dir.path()).status().unwrap();
    assert!(status.success(), "{status}");
}
