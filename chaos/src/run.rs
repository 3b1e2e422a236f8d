//! Chaos on the whole product. Rounds of planned changes and of faults alternate while clients use the
//! cluster. After each round, the cluster must converge. All checks read processes and responses, and take
//! Muster's own reports only as claims to compare with these.
//!
//! The same driver runs the presets, which have managers alone and simulated containers.

mod checks;
mod clients;
mod driver;
mod faults;
mod next_steps;
mod operations;
mod page;
mod postgres;
mod presets;
mod record;
mod rounds;
mod services;
mod standby;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, OnceLock},
};

use anyhow::{Context, Result, ensure};

use self::{
    driver::Scenario, faults::Fault, operations::Operation, postgres::Postgres, record::Recorder,
    services::DesiredState, standby::Standby,
};
pub use self::{
    faults::BAD_DAYS,
    presets::{Preset, PresetOptions},
};
use crate::{
    lab::{self, Disk, Lab, Machine, Software},
    options,
};

#[derive(Clone, Debug, clap::Parser)]
pub struct RunOptions {
    /// Minimum duration; the run continues until each fault and operation has had its turn
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=1440))]
    minutes: u32,
    /// Seed for the faults and operations (default: a random one, which is printed)
    #[arg(long)]
    seed: Option<u64>,
    /// The hosts' container engine
    #[arg(long, value_enum, default_value_t = Engines::Both)]
    engine: Engines,
    /// Only these faults
    #[arg(
        long,
        value_delimiter = ',',
        value_parser = names(
            faults::ALL.iter().map(|fault| fault.name).chain([faults::upgrade::NAME])
        )
    )]
    faults: Vec<String>,
    /// All faults but these
    #[arg(
        long,
        value_delimiter = ',',
        conflicts_with = "faults",
        value_parser = names(faults::ALL.iter().map(|fault| fault.name))
    )]
    except: Vec<String>,
    /// Only these operations
    #[arg(long, value_delimiter = ',', value_parser = names(operations::ALL.iter().map(|operation| operation.name)))]
    operations: Vec<String>,
    /// Restart no process, and check that memory, descriptors and disk use stay flat
    #[arg(long, conflicts_with_all = ["faults", "operations", "standby"])]
    soak: bool,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    muster: Option<PathBuf>,
    /// Begin with this binary of a release, plain or .xz, and upgrade the cluster (default: no upgrade)
    #[arg(long, value_name = "PATH")]
    released: Option<PathBuf>,
    /// Also run PostgreSQL from this image, such as target/shop/patroni.tar, and aim faults at its primary
    #[arg(long, value_name = "ARCHIVE", conflicts_with_all = ["soak", "standby"])]
    postgres: Option<PathBuf>,
    /// Also run a stack with a standby copy, aim faults at its primary, and compare each failover with its prediction
    #[arg(long)]
    standby: bool,
    /// Directory for the page and the logs (default: a new one in target/chaos)
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// A run with only the faults of [`BAD_DAYS`], each of them once.
#[derive(Clone, Debug, clap::Parser)]
pub struct BadDaysOptions {
    /// Seed for the order, the hosts and the variants of the faults (default: a random one, which is printed)
    #[arg(long)]
    seed: Option<u64>,
    /// The hosts' container engine
    #[arg(long, value_enum, default_value_t = Engines::Embedded)]
    engine: Engines,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    muster: Option<PathBuf>,
    /// Directory for the page and the logs (default: a new one in target/chaos)
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl From<BadDaysOptions> for RunOptions {
    fn from(options: BadDaysOptions) -> Self {
        Self {
            minutes: 0,
            seed: options.seed,
            engine: options.engine,
            faults: BAD_DAYS.map(str::to_owned).into(),
            except: Vec::new(),
            operations: vec!["none".to_owned()],
            soak: false,
            muster: options.muster,
            released: None,
            postgres: None,
            standby: false,
            out: options.out,
        }
    }
}

fn names(names: impl Iterator<Item = &'static str>) -> clap::builder::PossibleValuesParser {
    names.chain(["none"]).into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Engines {
    Embedded,
    Docker,
    /// Docker Engine on one manager and one worker
    Both,
}

impl Engines {
    fn of(self, host: usize) -> Software {
        match (self, host) {
            (Self::Docker, _) | (Self::Both, 1 | 4) => Software::Docker,
            (Self::Embedded | Self::Both, _) => Software::Embedded,
        }
    }
}

/// The kinds of faults and operations that must happen in a run.
#[derive(Debug)]
struct Selection {
    faults: Vec<&'static Fault>,
    operations: Vec<&'static Operation>,
    upgrade: bool,
}

impl RunOptions {
    fn selection(&self) -> Result<Selection> {
        let is_chosen = |chosen: &[String], name: &str, restarts: bool| {
            (chosen.is_empty() || chosen.iter().any(|chosen| chosen == name))
                && !(self.soak && restarts)
        };
        let mut faults = Vec::new();
        for fault in faults::ALL
            .iter()
            .filter(|fault| is_chosen(&self.faults, fault.name, fault.restarts))
            .filter(|fault| !self.except.iter().any(|name| name == fault.name))
        {
            if (self.postgres.is_some() || self.standby) && fault.victim.loses_data() {
                ensure!(
                    self.faults.is_empty(),
                    "{} needs a host without volumes; leave out --postgres and --standby",
                    fault.name
                );
            } else if (0..lab::HOSTS).any(|host| fault.fits(self.engine.of(host))) {
                faults.push(fault);
            } else {
                ensure!(
                    self.faults.is_empty(),
                    "{} needs the other engine; use --engine both",
                    fault.name
                );
            }
        }
        let operations = operations::ALL
            .iter()
            .filter(|operation| is_chosen(&self.operations, operation.name, operation.restarts))
            .collect();
        if let Some(released) = &self.released {
            ensure!(
                released.is_file(),
                "there is no {}; name the binary of a release with --released",
                released.display()
            );
        } else {
            ensure!(
                !self.faults.iter().any(|name| name == faults::upgrade::NAME),
                "the upgrade needs the binary of a release; name it with --released"
            );
        }
        let upgrade =
            self.released.is_some() && is_chosen(&self.faults, faults::upgrade::NAME, true);
        ensure!(
            !self.soak || self.minutes >= 10,
            "a soak needs at least --minutes 10"
        );
        ensure!(
            self.engine == Engines::Embedded || lab::shell("command -v dockerd", &[]).is_ok(),
            "there is no dockerd; install Docker Engine, or use --engine embedded"
        );
        ensure!(
            self.postgres.as_deref().is_none_or(Path::is_file),
            "--postgres names no file; `deploy/examples/shop/images.sh target/shop` builds patroni.tar"
        );
        Ok(Selection {
            faults,
            operations,
            upgrade,
        })
    }
}

/// What the threads of a run share.
#[derive(Debug)]
struct Run {
    lab: Lab,
    recorder: Recorder,
    desired: Mutex<DesiredState>,
    postgres: OnceLock<Postgres>,
    standby: OnceLock<Standby>,
    logs: PathBuf,
}

/// Returns whether the run passed. The calling thread loses its network.
pub fn run(options: &RunOptions) -> Result<bool> {
    let selection = options.selection()?;
    lab::present().map_err(anyhow::Error::msg)?;
    let binary = options::binary(options.muster.as_deref())?;
    let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let out = lab::results_dir(
        &options
            .out
            .clone()
            .unwrap_or_else(|| format!("target/chaos/{seed}-{}", std::process::id()).into()),
    )?;
    println!("seed {seed}");
    if options.released.is_none() && options.faults.is_empty() && !options.soak {
        println!(
            "this run has no upgrade; name the binary of a release with --released to add one"
        );
    }
    let logs = out.join("logs");
    let run = Run {
        lab: Lab::make(&logs, Disk::Image)?,
        recorder: Recorder::new(),
        desired: Mutex::default(),
        postgres: OnceLock::new(),
        standby: OnceLock::new(),
        logs,
    };
    let binary = run.lab.import(&binary, "current")?;
    let pristine = run.boot(options, &selection, &binary).with_context(|| {
        format!(
            "cannot set up the cluster; the logs are in {}",
            run.logs.display()
        )
    })?;
    if let Err(error) = run
        .execute(options, &selection, seed, &binary)
        .and_then(|()| checks::leftovers::check(&run, &pristine))
    {
        driver::record_failure(&run, &error);
        run.save_state("after the violation");
        if let Some(Err(error)) = run.postgres.get().map(|postgres| postgres.check_rows(&run)) {
            run.recorder
                .print(&format!("cannot check the rows of PostgreSQL: {error:#}"));
        }
    }
    checks::histories(&run, options.soak);
    let summary = run.recorder.record().summary();
    let page = out.join("index.html");
    let passed = driver::conclude(&run, seed, &summary, &page)?;
    println!("{summary}timeline: {}", page.display());
    if passed {
        fs::remove_dir_all(&run.logs)?;
        println!("passed with seed {seed}");
    } else {
        println!(
            "FAILED with seed {seed}; the logs are in {}",
            run.logs.display()
        );
    }
    Ok(passed)
}

impl Scenario for Run {
    type Host = Machine;

    fn identify(host: &Machine) -> (usize, &str) {
        (host.index, &host.name)
    }

    fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    fn converge(&self) -> Result<()> {
        checks::convergence::wait(self)
    }

    fn logs(&self) -> Vec<(String, String)> {
        let log = |Machine { name, .. }: &Machine| {
            let read =
                |file| fs::read(self.logs.join(format!("{name}-{file}"))).unwrap_or_default();
            let log = ["muster.log", "state.txt"].map(read).concat();
            (name.clone(), String::from_utf8_lossy(&log).into_owned())
        };
        let machines = self.lab.machines.iter().chain([&self.lab.spare]);
        machines.map(log).collect()
    }
}

impl Run {
    /// Returns what each host had before the cluster.
    fn boot(
        &self,
        options: &RunOptions,
        selection: &Selection,
        binary: &Path,
    ) -> Result<Vec<BTreeSet<String>>> {
        let first = match &options.released {
            Some(released) if selection.upgrade => self.lab.import(released, "released")?,
            Some(_) | None => binary.to_owned(),
        };
        let pristine = lab::each(&self.lab.machines, |machine| {
            machine.install(options.engine.of(machine.index), &first)?;
            machine.power_on()?;
            checks::leftovers::inventory(machine)
        })?;
        self.lab.form_cluster()?;
        self.recorder.print("five hosts form a cluster");
        Ok(pristine)
    }

    fn execute(
        &self,
        options: &RunOptions,
        selection: &Selection,
        seed: u64,
        binary: &Path,
    ) -> Result<()> {
        if selection.upgrade {
            faults::upgrade::prepare(self)?;
        }
        services::create(self)?;
        lab::until(250, || checks::convergence::reality(self))?;
        driver::with_clients(clients::all(self)?, || {
            if selection.upgrade {
                faults::upgrade::upgrade(self, binary)?;
            }
            services::extend(self)?;
            checks::convergence::wait(self)?;
            if let Some(image) = &options.postgres {
                let deployed = Postgres::deploy(self, image)?;
                self.postgres.get_or_init(|| deployed);
                self.converge()?;
            }
            if options.standby {
                let deployed = Standby::deploy(self)?;
                self.standby.get_or_init(|| deployed);
                self.converge()?;
            }
            rounds::play(self, selection, seed, options)
        })?;
        checks::coverage(self, selection);
        checks::rows::read_back(self)?;
        self.save_state("before the removal");
        Ok(())
    }

    /// Adds what each host reports and has to the logs.
    fn save_state(&self, when: &str) {
        let saved = lab::each(&self.lab.machines, |machine| {
            let state = machine
                .sh(include_str!("run/state.sh"))
                .unwrap_or_else(|error| format!("{error:#}"));
            let path = self.logs.join(format!("{}-state.txt", machine.name));
            let earlier = fs::read_to_string(&path).unwrap_or_default();
            Ok(fs::write(path, format!("{earlier}==== {when}\n{state}\n"))?)
        });
        if let Err(error) = saved {
            eprintln!("cannot save the state of the hosts: {error:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn selection(flags: &[&str]) -> Result<Selection> {
        let words = [["run", "--engine", "embedded"].as_slice(), flags].concat();
        RunOptions::parse_from(words).selection()
    }

    #[test]
    fn only_the_upgrade_needs_a_released_binary() {
        let existing_file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        assert!(!selection(&[]).unwrap().upgrade);
        assert!(selection(&["--released", existing_file]).unwrap().upgrade);
        assert!(selection(&["--released", "/nowhere/muster"]).is_err());
        assert!(selection(&["--faults", "upgrade"]).is_err());
    }
}
