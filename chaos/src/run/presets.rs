//! Runs of managers alone, with simulated containers. Clients write services through all managers while faults
//! strike random ones. After each round, every manager must show every acknowledged write, and managers with the
//! same applied index must have the same state.
//!
//! The lines of the report are released, and scripts read them.

mod cli;
mod cluster;
mod faults;
mod workload;
mod writers;

use std::{
    fs::File,
    ops::Range,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rand::{Rng, SeedableRng, rngs::StdRng, seq::index};

use self::{cluster::SimulatedCluster, writers::Writers};
use super::{
    driver,
    faults::{Fault, Strike},
    record::{Invariant, Record, SpanKind},
    rounds::Deck,
};
use crate::{check, history, lab::MANAGERS, options};

/// Number of responses before a fault. Counting them lets a slow machine write as much in a round
/// as a fast one. The lower bound strikes the first writes after the previous fault.
const RESPONSES: Range<u32> = 0..60;
/// Additional delay before a fault, in milliseconds. A write takes about this long, so the fault
/// strikes somewhere between its steps.
const LEAD_MS: Range<u64> = 0..30;
/// Duration of a fault in milliseconds. The shortest are over before anyone notices, the longest
/// outlast an election and a lease.
const LASTS_MS: Range<u64> = 100..4000;

#[derive(Clone, Debug, clap::Args)]
pub struct PresetOptions {
    /// Number of rounds, each with faults while clients write
    #[arg(long, default_value_t = 20)]
    pub rounds: u32,
    /// Number of clients that write at the same time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub clients: u32,
    /// Seed for the writes and the moments of the faults (default: a random one, which is printed)
    #[arg(long)]
    pub seed: Option<u64>,
    /// The binary under test (default: `muster` beside this one, which `cargo run` builds)
    #[arg(long, value_name = "PATH")]
    pub muster: Option<PathBuf>,
    /// Keep the history, the daemons' logs and their data even if the run passes
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    KillDaemon,
    KillManager,
    PauseManager,
    Partition,
}

/// The fault of a round, and the number of managers that it strikes.
type Card = (&'static Fault<SimulatedCluster>, usize);

impl Preset {
    fn name(self) -> &'static str {
        match self {
            Self::KillDaemon => "kill-daemon",
            Self::KillManager => "kill-manager",
            Self::PauseManager => "pause-manager",
            Self::Partition => "partition",
        }
    }

    fn managers(self) -> usize {
        match self {
            Self::KillDaemon => 1,
            Self::KillManager | Self::PauseManager | Self::Partition => MANAGERS,
        }
    }

    fn faults(self) -> Deck<Card> {
        use faults::{CUT, DEAF, KILL_DAEMON, KILL_MANAGER, KILL_RESTART, MUTE, PAUSE_MANAGER};
        let one_in_four = |usual: Card, rare: Card| vec![usual, usual, usual, rare];
        Deck::new(match self {
            Self::KillDaemon => one_in_four((&KILL_DAEMON, 1), (&KILL_RESTART, 1)),
            // Without two managers the cluster has no quorum, and nobody can write for a while.
            Self::KillManager => one_in_four((&KILL_MANAGER, 1), (&KILL_MANAGER, 2)),
            Self::PauseManager => vec![(&PAUSE_MANAGER, 1)],
            Self::Partition => vec![(&CUT, 1), (&DEAF, 1), (&MUTE, 1)],
        })
    }

    /// Draws different managers.
    fn victims(self, count: usize, rng: &mut StdRng) -> Vec<usize> {
        index::sample(rng, self.managers(), count).into_vec()
    }

    /// Returns whether the run passed.
    pub fn run(self, options: &PresetOptions) -> Result<bool> {
        let binary = options::binary(options.muster.as_deref())?;
        let seed = options.seed.unwrap_or_else(rand::random);
        let mut dir = tempfile::Builder::new().prefix("muster-chaos-").tempdir()?;
        let name = self.name();
        let rounds = options.rounds;
        let path = dir.path().to_owned();
        println!(
            "{name}: {rounds} rounds, seed {seed}, in {}",
            path.display()
        );
        let run = SimulatedCluster::new(self, &binary, &path)?;
        dir.disable_cleanup(true);
        if let Err(error) = self.play(&run, options, seed) {
            driver::record_failure(&run, &error);
        }
        let verdict = check_history(&run, &path)?;
        let summary = summary(&run.recorder.record(), seed, run.recorder.now(), &verdict);
        let passed = driver::conclude(&run, seed, &summary, &path.join("index.html"))?;

        let record = run.recorder.record();
        if let Some(error) = record.violations_of(Invariant::Completion).next() {
            bail!(
                "seed {seed}, history and logs kept in {}: {error}",
                path.display()
            );
        }
        println!("{summary}");
        for service in record.violations_of(Invariant::Convergence) {
            println!("unsettled {service}");
        }
        for panic in record.violations_of(Invariant::NoPanic) {
            println!("violation {panic}");
        }
        if options.keep || !passed {
            println!("kept      {}", path.display());
        } else {
            dir.disable_cleanup(false);
        }
        if passed {
            println!("passed");
        } else {
            let clients = options.clients;
            let binary = binary.display();
            println!(
                "FAILED; once more: muster-chaos {name} --rounds {rounds} --clients {clients} \
                 --seed {seed} --muster {binary}"
            );
        }
        Ok(passed)
    }

    fn play(self, run: &SimulatedCluster, options: &PresetOptions, seed: u64) -> Result<()> {
        run.form()?;
        let mut rng = StdRng::seed_from_u64(seed);
        let mut faults = self.faults();
        let writers = Writers::default();
        driver::with_clients(writers.clients(run, options.clients, seed), || {
            (1..=options.rounds).try_for_each(|round| {
                run.round.store(round, Ordering::Relaxed);
                let card = faults.draw(&mut rng, |_| true).context("no fault")?;
                self.round(run, &writers, card, &mut rng)
                    .with_context(|| format!("in round {round}"))
            })
        })?;
        run.settle()?;
        run.managers.iter().try_for_each(|manager| manager.kill())
    }

    /// The clients write before the fault. With several managers, they continue until all respond again.
    fn round(
        self,
        run: &SimulatedCluster,
        writers: &Writers,
        (fault, count): Card,
        rng: &mut StdRng,
    ) -> Result<()> {
        writers.resume(rng.random_range(RESPONSES))?;
        let [lead, lasts] =
            [LEAD_MS, LASTS_MS].map(|range| Duration::from_millis(rng.random_range(range)));
        let choice = rng.random::<u16>().into();
        let strike = |manager: usize| Strike {
            run,
            host: &run.managers[manager],
            victim: fault.victim,
            choice,
        };
        let victims = self.victims(count, rng).into_iter();
        let strikes: Vec<_> = victims.map(|manager| (fault, strike(manager))).collect();
        let hold = |_: &_| {
            if self.managers() == 1 {
                return writers.pause();
            }
            thread::sleep(lasts);
            Ok(())
        };
        let finish = || {
            let began = run.recorder.now();
            run.wait_ready()?;
            run.recorder.span(SpanKind::Restart, "restart", None, began);
            writers.pause()
        };
        driver::disturb(run, &strikes, lead, hold, finish).map(drop)
    }
}

/// Checks the file, as `muster-chaos check` does.
fn check_history(run: &SimulatedCluster, dir: &Path) -> Result<check::CheckReport> {
    let verdict = check::check(&history::read(File::open(dir.join(history::FILE))?)?);
    for violation in &verdict.violations {
        run.recorder
            .violation(Invariant::History, &violation.to_string());
    }
    Ok(verdict)
}

fn summary(record: &Record, seed: u64, seconds: f64, verdict: &check::CheckReport) -> String {
    let mut summary = format!("seed      {seed}\ntook      {seconds:.1} s\n");
    let restarts = record.spans(SpanKind::Restart);
    let mut restarts: Vec<_> = restarts
        .map(|span| ((span.ended - span.began) * 1e3) as u64)
        .collect();
    restarts.sort_unstable();
    if let (Some(median), Some(most)) = (restarts.get(restarts.len() / 2), restarts.last()) {
        summary += &format!("restarts  responded after {median} ms (median), {most} ms (most)\n");
    }
    summary + &verdict.to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the names of the faults of the first rounds, with the managers that they strike.
    fn deal(preset: Preset, rounds: usize) -> Vec<(&'static str, Vec<usize>)> {
        let mut rng = StdRng::seed_from_u64(7);
        let mut faults = preset.faults();
        let round = |_| {
            let (fault, count) = faults.draw(&mut rng, |_| true).unwrap();
            (fault.name, preset.victims(count, &mut rng))
        };
        (0..rounds).map(round).collect()
    }

    fn names(preset: Preset, rounds: usize) -> BTreeSet<&'static str> {
        deal(preset, rounds).iter().map(|(name, _)| *name).collect()
    }

    #[test]
    fn every_manager_is_killed_and_sometimes_two_at_once() {
        let victims = deal(Preset::KillManager, 100).into_iter();
        let victims: Vec<_> = victims
            .map(|(_, victims)| victims.into_iter().collect::<BTreeSet<_>>())
            .collect();
        assert!((0..3).all(|manager| victims.contains(&[manager].into())));
        assert_eq!(victims.iter().filter(|set| set.len() == 2).count(), 25);
    }

    #[test]
    fn partitions_cut_one_direction_or_both() {
        assert_eq!(names(Preset::Partition, 3), ["cut", "deaf", "mute"].into());
    }

    #[test]
    fn four_rounds_have_a_kill_during_a_restart() {
        assert!(names(Preset::KillDaemon, 4).contains("kill-restart"));
    }
}
