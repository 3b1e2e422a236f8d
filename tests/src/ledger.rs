//! The projects of `tests/ledger` on a cluster of machines, and their standby copies. [`muster_lab::ledger`] is their
//! client.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use muster_lab::wait;
use serde_json::{Value, json};

use crate::{
    busybox::ImageFiles,
    machines::{self, MachineCluster},
};

/// Each attempt starts the command line.
const COPY_POLL_MS: u64 = 500;
const IMAGES: [&str; 4] = ["nginx", "postgres", "mariadb", "python"];

/// Returns a file of `tests/ledger`.
#[must_use]
pub fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("ledger")
        .join(name)
}

/// Returns the archive of a stage of `tests/ledger/Dockerfile`.
#[must_use]
pub fn archive(stage: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../target/ledger/{stage}.tar"))
}

/// Checks that this machine can boot others, and has the images with the databases.
pub fn databases_present() -> Result<(), String> {
    machines::present()?;
    let has_images = IMAGES.iter().all(|stage| archive(stage).exists());
    has_images
        .then_some(())
        .ok_or_else(|| "it needs the images that `tests/install full` builds".to_owned())
}

/// Loads images from their archives, for all machines.
pub fn load_images(cluster: &MachineCluster, stages: &[&str]) {
    cluster.share_images();
    for stage in stages {
        cluster.sh(&format!("muster image load {}", archive(stage).display()));
    }
}

/// Sends the image of `files.yml` to the cluster. A node gets it when it needs it.
pub fn push_busybox(cluster: &MachineCluster) {
    const NAME: &str = "ledger-busybox:1";
    let image = ImageFiles::default().into_image(NAME, &json!({}));
    let bytes = image.archive(NAME).expect("an archive");
    fs::write(cluster.hosts.dir().join("busybox.tar"), bytes).expect("a file");
    cluster.sh(&format!(
        "muster image push --archive ../busybox.tar {NAME}"
    ));
}

/// Writes the project of a Compose file in `tests/ledger`, with a value for `x-muster`.
pub fn write_project(cluster: &MachineCluster, compose: &str, x_muster: &str) {
    let project = cluster.project();
    for script in ["ledger.py", "ledger.sh"] {
        fs::copy(file(script), project.join(script)).expect("a copy");
    }
    let services = fs::read_to_string(file(compose)).expect("a Compose file");
    let text = format!("{services}x-muster: {x_muster}\n");
    fs::write(project.join("compose.yml"), text).expect("a file");
}

/// A committed standby copy, as the managers show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyCopy {
    pub host: usize,
    pub age: Duration,
}

#[must_use]
pub fn copy_of(cluster: &MachineCluster, volume: &str) -> Option<StandbyCopy> {
    let command = format!("muster volume inspect {volume}");
    let shown = cluster.try_on(cluster.via.get(), &command).ok()?;
    let volumes: Value = serde_json::from_str(&shown).ok()?;
    let standby = &volumes[0]["Standby"];
    let mut machines = cluster.machines.iter();
    Some(StandbyCopy {
        host: machines.position(|machine| standby["Node"] == machine.name)?,
        age: Duration::from_millis(standby["AgeMs"].as_u64()?),
    })
}

/// Waits until a standby has a copy of the volume from after this call, and returns its host.
#[track_caller]
pub fn wait_copy(cluster: &MachineCluster, volume: &str) -> usize {
    let began = Instant::now();
    let copy = wait::retry(COPY_POLL_MS, || {
        let waited = began.elapsed();
        match copy_of(cluster, volume) {
            Some(copy) if copy.age < waited => Ok(copy),
            other => Err(other),
        }
    });
    let host = copy.expect("a standby gets a new copy").host;
    cluster.note(&format!("{} has a new copy", cluster.name(host)));
    host
}
