//! Pull of an image from a registry on this host, with the embedded engine and with Docker Engine. Each pull
//! finds an empty store.

use std::{fs, path::Path, time::Instant};

use muster_tests::{
    daemon::{Daemon, Engine},
    registry::{self, Registry},
};
use rand::RngCore;

use super::{EngineOptions, alone::run_command, compare};

const LAYERS: usize = 4;
const FILES: usize = 25;
const FILE_BYTES: usize = 2 << 20;

pub(super) fn run(binary: &str, size: EngineOptions) -> anyhow::Result<()> {
    if registry::present().is_err() {
        return Ok(());
    }
    let registry = Registry::start();
    let image = registry.name("bench/large:1");
    push(&image)?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..size.rounds {
        let daemon = Daemon::cluster(binary, Engine::Embedded);
        let began = Instant::now();
        daemon.ok(&["image", "pull", &image]);
        ours.push(began.elapsed().as_secs_f64());
        drop(daemon);

        let began = Instant::now();
        run_command("docker", &["pull", "--quiet", &image])?;
        theirs.push(began.elapsed().as_secs_f64());
        run_command("docker", &["rmi", &image])?;
    }
    let mib = (LAYERS * FILES * FILE_BYTES) >> 20;
    compare(
        &format!("pull of an image with {mib} MiB"),
        "s",
        &ours,
        &theirs,
        "Docker Engine",
    );
    Ok(())
}

/// Makes an image whose files shrink to half of their size, like binaries do, and gives it to the registry.
fn push(image: &str) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut recipe = "FROM scratch\n".to_owned();
    for layer in 0..LAYERS {
        fill(&dir.path().join(layer.to_string()))?;
        recipe.push_str(&format!("COPY {layer} /{layer}\n"));
    }
    fs::write(dir.path().join("Dockerfile"), recipe)?;
    run_command(
        "docker",
        &[
            "build",
            "--quiet",
            "--tag",
            image,
            &dir.path().to_string_lossy(),
        ],
    )?;
    run_command("docker", &["push", "--quiet", image])?;
    run_command("docker", &["rmi", image])?;
    Ok(())
}

fn fill(layer: &Path) -> anyhow::Result<()> {
    fs::create_dir(layer)?;
    let mut bytes = vec![0; FILE_BYTES];
    for file in 0..FILES {
        rand::rng().fill_bytes(&mut bytes[..FILE_BYTES / 2]);
        fs::write(layer.join(file.to_string()), &bytes)?;
    }
    Ok(())
}
