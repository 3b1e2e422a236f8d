//! `volume ls` with many volumes, and the start of tasks while a large volume is measured.

use std::{
    fs::{self, File},
    path::Path,
    thread,
    time::Instant,
};

use anyhow::ensure;
use muster_lab::{hosts::Hosts, wait};
use muster_tests::{busybox::BusyboxCluster, cluster::Cluster, daemon::Engine};

use crate::spread;

const HOSTS: usize = 3;

#[derive(clap::Args, Debug)]
pub(crate) struct VolumesOptions {
    /// Number of volumes on the three hosts together
    #[arg(long, default_value_t = 10_000)]
    volumes: usize,
    /// Number of files in the large volume
    #[arg(long, default_value_t = 1_000_000)]
    files: usize,
}

pub(crate) fn run(binary: &str, size: &VolumesOptions) -> anyhow::Result<()> {
    large(binary, size)?;
    many(binary, size)
}

fn large(binary: &str, size: &VolumesOptions) -> anyhow::Result<()> {
    let lab = BusyboxCluster::make(binary, HOSTS);
    lab.create("large", "HOST1 --mount source=large,target=/v IMAGE");
    let data = lab.cluster[0].ok(&["volume", "inspect", "--format", "{{json .Copies}}", "large"]);
    let data: serde_json::Value = serde_json::from_str(&data)?;
    let data = Path::new(data[0]["Mountpoint"].as_str().unwrap_or_default());
    for number in 0..size.files {
        let directory = data.join((number / 1_000).to_string());
        if number % 1_000 == 0 {
            fs::create_dir(&directory)?;
        }
        File::create(directory.join(number.to_string()))?.set_len(1)?;
    }
    let update = || {
        seconds(|| drop(lab.muster("service update --quiet --force --update-monitor 100ms large")))
    };
    let alone: Vec<f64> = (0..5).map(|_| update()).collect();
    lab.muster("volume ls");
    let began = Instant::now();
    let mut beside = Vec::new();
    // The first size is that of the empty volume.
    while beside.is_empty()
        || lab.muster("volume inspect --format {{.Size}} large").trim() != size.files.to_string()
    {
        beside.push(update());
    }
    println!("update of a task whose volume has {} files", size.files);
    println!("  alone                      {}", spread(&alone, "s"));
    println!(
        "  while its size is measured {}  (for {:.1} s)",
        spread(&beside, "s"),
        began.elapsed().as_secs_f64()
    );
    ensure!(
        lab.muster("events --since 1h --until 0s --filter event=down")
            .trim()
            .is_empty(),
        "a node was down"
    );

    Ok(())
}

/// Uses the embedded engine, whose volumes can be made as plain directories.
fn many(binary: &str, size: &VolumesOptions) -> anyhow::Result<()> {
    let hosts = Hosts::make(HOSTS);
    let cluster = Cluster::on(binary, &hosts, &Engine::Embedded, 1);
    cluster.wait_ready(0);
    for number in 0..size.volumes {
        let volume = cluster[number % HOSTS]
            .data_dir()
            .join(format!("engine/volumes/data-{number}"));
        fs::create_dir_all(volume.join("files"))?;
        fs::write(volume.join("files/rows"), "rows")?;
        fs::write(volume.join("options.json"), "{}")?;
    }
    thread::scope(|scope| {
        for first in 0..HOSTS {
            let manager = &cluster[0];
            scope.spawn(move || {
                for number in (first..size.volumes).step_by(HOSTS) {
                    manager.ok(&["volume", "adopt", &format!("data-{number}")]);
                }
            });
        }
    });
    wait::until("all sizes", || {
        let sizes = cluster[0].ok(&[
            "volume",
            "ls",
            "--filter",
            "scope=cluster",
            "--format",
            "{{.Size}}",
        ]);
        let known = sizes.lines().filter(|size| *size != "-").count();
        if known == size.volumes {
            Ok(())
        } else {
            Err(known)
        }
    });
    let listed: Vec<f64> = (0..20)
        .map(|_| seconds(|| drop(cluster[0].ok(&["volume", "ls"]))))
        .collect();
    println!(
        "`volume ls` with {} pinned volumes and their sizes: {}",
        size.volumes,
        spread(&listed, "s")
    );
    Ok(())
}

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}
