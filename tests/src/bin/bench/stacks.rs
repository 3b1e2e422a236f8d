//! Plans and deployments of a stack and of one ten times as large, from the start of the command to its exit.
//! The containers are simulated.

use std::{fs, time::Instant};

use muster_tests::daemon::{Daemon, Engine};

use crate::spread;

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
        medians.push([
            new,
            changed,
            measure("unchanged deployment", 0, "--quiet", rounds),
        ]);
    }
    println!("ratio of the medians");
    for ((what, small), (_, large)) in medians[0].iter().zip(&medians[1]) {
        println!("  {what:<42}{:.1}", large / small);
    }
    Ok(())
}
