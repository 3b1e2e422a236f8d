//! The same work for Docker Swarm, for Nomad and for Muster with each engine, in turns on the same five hosts.

mod nomad;
mod report;
mod turn;

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use self::nomad::NomadSettings;
use crate::{
    lab::{self, Disk, Lab, Software},
    options,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contender {
    Swarm,
    Nomad,
    NomadTuned,
    Docker,
    Embedded,
}

impl Contender {
    fn title(self) -> &'static str {
        match self {
            Self::Swarm => "Docker Swarm",
            Self::Nomad => "Nomad, default timers",
            Self::NomadTuned => "Nomad, tuned",
            Self::Docker => "Muster, Docker Engine",
            Self::Embedded => "Muster, own engine",
        }
    }

    fn is_muster(self) -> bool {
        matches!(self, Self::Docker | Self::Embedded)
    }

    fn software(self) -> Software {
        match self {
            Self::Swarm => Software::Swarm,
            Self::Docker => Software::Docker,
            // Nomad takes the place of the daemon on a machine without Docker Engine.
            Self::Embedded | Self::Nomad | Self::NomadTuned => Software::Embedded,
        }
    }

    fn nomad(self) -> Option<NomadSettings> {
        match self {
            Self::Nomad => Some(NomadSettings::Default),
            Self::NomadTuned => Some(NomadSettings::Tuned),
            Self::Swarm | Self::Docker | Self::Embedded => None,
        }
    }

    /// Describes the timers of a failover and of an update.
    fn waits(self, swarm_heartbeat: u16) -> String {
        match self {
            Self::Swarm => format!(
                "three heartbeats of {swarm_heartbeat} s; in an update, 5 s after the last batch"
            ),
            Self::Nomad => NomadSettings::Default.waits().to_owned(),
            Self::NomadTuned => NomadSettings::Tuned.waits().to_owned(),
            Self::Docker | Self::Embedded => {
                "its lease of 3 s; in an update, 5 s after the first and the last batch".to_owned()
            }
        }
    }
}

/// A group of rows in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Work {
    Start,
    Updates,
    Outages,
    Traffic,
    Writes,
    Failover,
}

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
    /// Measure only these
    #[arg(long, value_delimiter = ',', value_enum)]
    only: Vec<Contender>,
    /// Measure only these rows
    #[arg(long, value_delimiter = ',', value_enum)]
    work: Vec<Work>,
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
    contender: Contender,
    value: f64,
}

/// Returns the chosen contenders, or all. Nomad is left out if it is missing and was not chosen.
fn contenders(only: &[Contender], has_nomad: bool) -> Result<Vec<Contender>> {
    const MISSING: &str = "there is no nomad in PATH; install it from HashiCorp or conda-forge";
    let mut chosen = Contender::value_variants().to_vec();
    chosen.retain(|contender| only.is_empty() || only.contains(contender));
    if !has_nomad && chosen.iter().any(|contender| contender.nomad().is_some()) {
        ensure!(only.is_empty(), "{MISSING}");
        println!("Nomad is left out, because {MISSING}");
        chosen.retain(|contender| contender.nomad().is_none());
    }
    Ok(chosen)
}

/// The calling thread loses its network.
pub fn run(options: &CompareOptions) -> Result<()> {
    let chosen = contenders(&options.only, lab::shell("command -v nomad", &[]).is_ok())?;
    lab::shell("command -v dockerd", &[]).context("there is no dockerd; install Docker Engine")?;
    let binary = options::binary(options.muster.as_deref())?;
    let out = lab::results_dir(&options.out)?;
    let logs = out.join("logs");
    let lab = Lab::make(&logs, Disk::Directory)?;
    let binary = lab.import(&binary, "current")?;

    let mut figures = Vec::new();
    let mut order = chosen.clone();
    for round in 1..=options.rounds {
        for contender in &order {
            let name = contender.title();
            println!("round {round} of {}: {name}", options.rounds);
            figures.extend(
                turn::take(&lab, *contender, &binary, options).with_context(|| {
                    format!("{name} failed; the logs are in {}", logs.display())
                })?,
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
    let mut table = report::table(&chosen, &figures);
    table += "\nWhat each waits for, after a lost host and in an update:\n\n";
    for contender in &chosen {
        table += &format!(
            "- {}: {}.\n",
            contender.title(),
            contender.waits(options.swarm_heartbeat)
        );
    }
    fs::write(out.join("compare.md"), &table)?;
    fs::write(out.join("compare.svg"), report::plot(&chosen, &figures))?;
    println!(
        "\n{table}\ncompare.md and compare.svg are in {}",
        out.display()
    );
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
        let figure = |(contender, value)| Figure {
            work: "start",
            unit: "s",
            contender,
            value,
        };
        let figures = [
            (Contender::Swarm, 9.0),
            (Contender::Swarm, 2.0),
            (Contender::Swarm, 4.0),
            (Contender::Docker, 8.0),
            (Contender::Embedded, 1.0),
        ];
        let table = report::table(&contenders(&[], false).unwrap(), &figures.map(figure));
        assert!(
            table.ends_with(
                "| start, s | 4.00 (2.00 to 9.00) | 8.00 (8.00 to 8.00) | 1.00 (1.00 to 1.00) | \
                 **0.50**, 4.00 |\n"
            ),
            "{table}"
        );
    }

    #[test]
    fn a_missing_figure_is_a_dash_and_the_ratio_uses_the_best_peer() {
        let figures = [
            (Contender::Swarm, 8.0),
            (Contender::NomadTuned, 6.0),
            (Contender::Embedded, 2.0),
        ];
        let figures = figures.map(|(contender, value)| Figure {
            work: "start",
            unit: "s",
            contender,
            value,
        });
        let table = report::table(Contender::value_variants(), &figures);
        let end = "| - | 6.00 (6.00 to 6.00) | - | 2.00 (2.00 to 2.00) | -, 3.00 |\n";
        assert!(table.ends_with(end), "{table}");
    }

    #[test]
    fn a_missing_nomad_is_an_error_only_if_it_was_chosen() {
        assert_eq!(contenders(&[], true).unwrap().len(), 5);
        assert_eq!(contenders(&[], false).unwrap().len(), 3);
        assert_eq!(
            contenders(&[Contender::Swarm], false).unwrap(),
            [Contender::Swarm]
        );
        assert!(contenders(&[Contender::NomadTuned], false).is_err());
    }
}
