//! The same work for Docker Swarm and for Muster with each engine, in turns on the same five hosts.

mod report;
mod turn;

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::{
    lab::{self, Disk, Lab, Software},
    options,
};

const CONTENDERS: [(Software, &str); 3] = [
    (Software::Swarm, "Docker Swarm"),
    (Software::Docker, "Muster, Docker Engine"),
    (Software::Embedded, "Muster, own engine"),
];

/// Messages of Docker Engine that show a wait for a registry, a name or an image.
const WAITS: [&str; 5] = [
    "pulling image failed",
    "No such image",
    "no such host",
    "unable to pin image",
    "Client.Timeout exceeded",
];

#[derive(Clone, Debug, clap::Args)]
pub struct CompareOptions {
    /// Number of turns of each scheduler
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    rounds: u16,
    /// Seconds between the heartbeats of Swarm's nodes, of which three may be missed
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=15))]
    swarm_heartbeat: u16,
    /// Measure only these, for a profile; no report is written
    #[arg(long, value_delimiter = ',', value_parser = contender())]
    only: Vec<Software>,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    muster: Option<PathBuf>,
    /// Directory for the table, the plot and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare")]
    out: PathBuf,
}

#[derive(Clone, Debug)]
struct Figure {
    work: &'static str,
    unit: &'static str,
    software: Software,
    value: f64,
}

fn contender() -> impl TypedValueParser<Value = Software> {
    let all = [Software::Embedded, Software::Docker, Software::Swarm];
    PossibleValuesParser::new(all.map(Software::name)).try_map(move |name| {
        let found = all.into_iter().find(|software| software.name() == name);
        found.ok_or("unknown software")
    })
}

/// The calling thread loses its network.
pub fn run(options: &CompareOptions) -> Result<()> {
    lab::shell("command -v dockerd", &[]).context("there is no dockerd; install Docker Engine")?;
    let binary = options::binary(options.muster.as_deref())?;
    let out = lab::results_dir(&options.out)?;
    let logs = out.join("logs");
    let lab = Lab::make(&logs, Disk::Directory)?;
    let binary = lab.import(&binary, "current")?;

    let (mut figures, mut order) = (Vec::new(), CONTENDERS.to_vec());
    order.retain(|(software, _)| options.only.is_empty() || options.only.contains(software));
    for round in 1..=options.rounds {
        for (software, name) in &order {
            println!("round {round} of {}: {name}", options.rounds);
            figures.extend(
                turn::take(&lab, *software, &binary, options.swarm_heartbeat).with_context(
                    || format!("{name} failed; the logs are in {}", logs.display()),
                )?,
            );
            for machine in &lab.machines {
                let path = logs.join(format!("{}-docker.log", machine.name));
                if let Some(line) = wait_in(&String::from_utf8_lossy(
                    &fs::read(&path).unwrap_or_default(),
                )) {
                    bail!(
                        "the comparison is void, because {} shows a wait for something missing: \
                         {line}",
                        path.display()
                    );
                }
            }
        }
        order.rotate_left(1);
    }
    if options.only.is_empty() {
        let table = format!(
            "{}\nSwarm waits for three heartbeats of {} s, and Muster for its lease of 3 s.\n",
            report::table(&figures),
            options.swarm_heartbeat
        );
        fs::write(out.join("compare.md"), &table)?;
        fs::write(out.join("compare.svg"), report::plot(&figures))?;
        println!(
            "\n{table}\ncompare.md and compare.svg are in {}",
            out.display()
        );
    }
    drop(lab);
    Ok(fs::remove_dir_all(logs)?)
}

fn wait_in(log: &str) -> Option<&str> {
    log.lines()
        .find(|line| WAITS.iter().any(|wait| line.contains(wait)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_pull_voids_the_comparison() {
        let pull = r#"level=error msg="pulling image failed" module=node/agent/taskmanager"#;
        assert_eq!(wait_in(&format!("started\n{pull}\n")), Some(pull));
        assert_eq!(wait_in("started\n"), None);
    }

    #[test]
    fn the_table_has_medians_and_marks_a_loss() {
        let figure = |(software, value)| Figure {
            work: "start",
            unit: "s",
            software,
            value,
        };
        let figures = [
            (Software::Swarm, 9.0),
            (Software::Swarm, 2.0),
            (Software::Swarm, 4.0),
            (Software::Docker, 8.0),
            (Software::Embedded, 1.0),
        ];
        let table = report::table(&figures.map(figure));
        assert!(
            table.ends_with(
                "| start, s | 4.00 (2.00 to 9.00) | 8.00 (8.00 to 8.00) | 1.00 (1.00 to 1.00) | \
                 **0.50**, 4.00 |\n"
            ),
            "{table}"
        );
    }
}
