//! Short commands from their start to their exit, with one running container on each engine.

use std::{fs, time::Instant};

use muster_tests::{
    busybox::ImageFiles,
    daemon::{Daemon, Engine},
};
use serde_json::json;

use super::{alone::run_command, compare};
use crate::spread;

const TIMES: usize = 50;

pub(super) fn run(binary: &str) -> anyhow::Result<()> {
    let name = format!("muster-bench-{}", std::process::id());
    let image = format!("{name}:1");
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("image.tar").display().to_string();
    let files = ImageFiles::default().into_image(&image, &json!({}));
    fs::write(&archive, files.archive(&image).expect("an archive"))?;

    let daemon = Daemon::cluster(binary, Engine::Embedded);
    daemon.ok(&["image", "push", "--archive", &archive, &image]);
    daemon.ok(&["service", "create", "--quiet", "--name", &name, &image]);
    run_command("docker", &["load", "--input", &archive])?;
    let start = ["run", "--detach", "--network=none", "--name", &name, &image];
    let measured = run_command("docker", &start).and_then(|_| measure(&daemon, &name));
    run_command("docker", &["rm", "--force", &name])?;
    run_command("docker", &["rmi", &image])?;
    measured
}

fn measure(daemon: &Daemon, name: &str) -> anyhow::Result<()> {
    let exec = ["exec", name, "true"];
    let pairs: [(&str, &[&str], &[&str]); 2] = [
        ("list services or containers", &["service", "ls"], &["ps"]),
        ("exec of `true`", &exec, &exec),
    ];
    for (what, our_args, their_args) in pairs {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..TIMES {
            ours.push(millis(|| Ok(daemon.ok(our_args)))?);
            theirs.push(millis(|| run_command("docker", their_args))?);
        }
        compare(what, "ms", &ours, &theirs, "Docker Engine");
    }
    let mut status = Vec::new();
    for _ in 0..TIMES {
        // A problem of this machine, such as a full disk, changes the exit status.
        status.push(millis(|| Ok(daemon.run(&["status"]).stdout))?);
    }
    println!("status\n  embedded engine   {}", spread(&status, "ms"));
    Ok(())
}

fn millis(command: impl FnOnce() -> anyhow::Result<String>) -> anyhow::Result<f64> {
    let began = Instant::now();
    command()?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}
