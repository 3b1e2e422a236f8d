//! Plans and deployments of a stack and of one ten times as large, from the start of the command to its exit.
//! Also the CPU time that an update of each costs the daemon, which is both leader and agent. The containers are
//! simulated.

use std::{fs, time::Instant};

use muster_tests::daemon::{Daemon, Engine};

use crate::{
    idle::{JIFFIES_PER_SECOND, jiffies},
    spread,
};

/// Each update lasts for several monitor windows.
const UPDATES_MAX: usize = 3;

/// Each service has two replicas and a config, and depends on one of the services before it.
fn compose_file(services: usize, version: usize) -> String {
    let mut text = "services:\n".to_owned();
    for n in 0..services {
        let dependency = if n < 10 {
            String::new()
        } else {
            format!("s{}", n / 10 - 1)
        };
        text.push_str(&format!(
            "  s{n}: {{image: 'app:{version}', scale: 2, configs: [site], depends_on: \
             [{dependency}], environment: {{N: {n}}}}}\n"
        ));
    }
    text + &format!("configs: {{site: {{content: 'version {version}'}}}}\n")
}

/// Each service has one replica, and a secret and a volume of its own. A version changes its image and its secret.
fn compose_file_with_data(services: usize, version: usize) -> String {
    let mut text = "services:\n".to_owned();
    let mut secrets = "secrets:\n".to_owned();
    let mut volumes = "volumes:\n".to_owned();
    for n in 0..services {
        text.push_str(&format!(
            "  s{n}: {{image: 'app:{version}', secrets: [key{n}], volumes: ['data{n}:/data']}}\n"
        ));
        secrets.push_str(&format!("  key{n}: {{file: ./key}}\n"));
        volumes.push_str(&format!("  data{n}: {{}}\n"));
    }
    [text, secrets, volumes].concat()
}

/// Returns the daemon's CPU seconds for each of some updates that replace every task.
fn update_costs(binary: &str, services: usize, updates: usize) -> anyhow::Result<Vec<f64>> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("compose.yml");
    let daemon = Daemon::cluster(binary, Engine::Sim);
    let mut costs = Vec::new();
    for version in 0..=updates {
        fs::write(&file, compose_file_with_data(services, version))?;
        fs::write(dir.path().join("key"), format!("version {version}"))?;
        let before = jiffies(&daemon)?;
        daemon.ok(&[
            "stack",
            "deploy",
            "--quiet",
            "-c",
            &file.to_string_lossy(),
            "shop",
        ]);
        // The first deployment is no update.
        if version > 0 {
            costs.push((jiffies(&daemon)? - before) / JIFFIES_PER_SECOND);
        }
    }
    Ok(costs)
}

pub(crate) fn run(binary: &str, services: usize, rounds: usize) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut medians = Vec::new();
    for services in [services, services * 10] {
        let daemon = Daemon::cluster(binary, Engine::Sim);
        let files = [1, 2].map(|version| dir.path().join(format!("{version}.yml")));
        for (version, file) in (1..).zip(&files) {
            fs::write(file, compose_file(services, version))?;
        }
        let measure = |what: &str, file: usize, flag: &str, rounds: usize| {
            let once = |_| {
                let began = Instant::now();
                daemon.ok(&[
                    "stack",
                    "deploy",
                    flag,
                    "-c",
                    &files[file].to_string_lossy(),
                    "shop",
                ]);
                began.elapsed().as_secs_f64() * 1_000.0
            };
            let mut took: Vec<f64> = (0..rounds).map(once).collect();
            println!("  {what:<42}{}", spread(&took, "ms"));
            took.sort_by(f64::total_cmp);
            (what.to_owned(), took[took.len() / 2])
        };
        println!("{services} services");
        let new = measure("plan of a new stack", 0, "--dry-run", rounds);
        measure("first deployment, until all tasks run", 0, "--quiet", 1);
        let changed = measure("plan that replaces every task", 1, "--dry-run", rounds);
        let unchanged = measure("unchanged deployment", 0, "--quiet", rounds);
        drop(daemon);

        let what = "leader's CPU time for an update";
        let mut costs = update_costs(binary, services, rounds.min(UPDATES_MAX))?;
        println!("  {what:<42}{}", spread(&costs, "s"));
        costs.sort_by(f64::total_cmp);
        let update = (what.to_owned(), costs[costs.len() / 2]);
        medians.push([new, changed, unchanged, update]);
    }
    println!("ratio of the medians");
    for ((what, small), (_, large)) in medians[0].iter().zip(&medians[1]) {
        println!("  {what:<42}{:.1}", large / small);
    }
    Ok(())
}
