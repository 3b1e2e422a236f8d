//! The order of faults and operations. Both are dealt from shuffled decks, so each kind has its turn.

use std::{cell::Cell, thread, time::Duration};

use anyhow::{Result, ensure};
use rand::{Rng, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    Run, RunOptions, Selection,
    checks::{self, convergence, prediction::Prediction},
    driver,
    faults::{self, Fault, Strike, Victim},
    operations::{self, Operation, Operator},
    postgres,
    record::SpanKind,
    standby,
};
use crate::lab::{HOSTS, MANAGERS, Machine, ProcessKind, until};

/// Durations of faults: shorter than the lease, about as long, longer than a failover, and longer than the
/// timeouts of connections. A run whose time is over uses only the first three.
const LASTS_MS: [u64; 6] = [1_000, 2_500, 4_000, 6_000, 10_000, 20_000];
/// Time between the rounds of a soak. Most samples are then taken at rest, and can be compared.
const SOAK_REST: Duration = Duration::from_secs(20);
/// Limit for faults that are dealt again because their process was gone.
const MISSES_MAX: usize = 10;

pub(super) struct Deck<T> {
    all: Vec<T>,
    left: Vec<T>,
    shuffles: usize,
}

impl<T: Copy> Deck<T> {
    pub(super) fn new(all: Vec<T>) -> Self {
        Self {
            all,
            left: Vec::new(),
            shuffles: 0,
        }
    }

    /// Draws the next card that fits.
    pub(super) fn draw(&mut self, rng: &mut StdRng, fits: impl Fn(&T) -> bool) -> Option<T> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            self.left.shuffle(rng);
            self.shuffles += 1;
        }
        Some(self.left.remove(self.left.iter().position(fits)?))
    }

    fn is_dealt(&self) -> bool {
        self.all.is_empty() || self.shuffles > 1 || self.shuffles == 1 && self.left.is_empty()
    }
}

struct Dealer<'a> {
    run: &'a Run,
    rng: StdRng,
    faults: Deck<&'static Fault>,
    disturbed: Deck<&'static Operation>,
    version: u32,
    misses: usize,
}

pub(super) fn play(
    run: &Run,
    selection: &Selection,
    seed: u64,
    options: &RunOptions,
) -> Result<()> {
    let mut planned = Deck::new(selection.operations.clone());
    let mut dealer = Dealer {
        run,
        rng: StdRng::seed_from_u64(seed),
        faults: Deck::new(selection.faults.clone()),
        disturbed: Deck::new(
            selection
                .operations
                .iter()
                .copied()
                .filter(|operation| !operation.restarts)
                .collect(),
        ),
        version: 1,
        misses: 0,
    };
    let has_time = || run.recorder.now() < f64::from(options.minutes) * 60.0;
    // A later round can repair the cause of a violation.
    let first = std::sync::Once::new();
    let save_state = || {
        if !run.recorder.record().violations.is_empty() {
            first.call_once(|| run.save_state("after the first violation"));
        }
    };
    while has_time() || !planned.is_dealt() || !dealer.faults.is_dealt() {
        if (has_time() || !planned.is_dealt())
            && let Some(operation) = planned.draw(&mut dealer.rng, |_| true)
        {
            dealer.planned_round(operation)?;
            save_state();
        }
        if has_time() || !dealer.faults.is_dealt() {
            dealer.fault_round(if has_time() {
                &LASTS_MS
            } else {
                &LASTS_MS[..3]
            })?;
            save_state();
        }
        if options.soak {
            thread::sleep(SOAK_REST);
        }
    }
    Ok(())
}

/// With PostgreSQL or a standby, such a fault comes alone, and lasts until another host has the primary.
fn deposes(fault: &Fault) -> bool {
    [
        faults::power_loss::FAULT.name,
        faults::partition::FAULT.name,
    ]
    .contains(&fault.name)
}

impl<'a> Dealer<'a> {
    fn operator(&mut self, operation: &Operation, is_disturbed: bool) -> Result<Operator<'a>> {
        let run = self.run;
        self.version += 1;
        run.lab.registry.push(self.version)?;
        let mut host = self.rng.random_range(0..HOSTS);
        if operation.name == operations::MOVE.name && run.database_host() == Some(host) {
            host = (host + 1) % HOSTS;
        }
        let host = &run.lab.machines[host];
        let prefix = if is_disturbed {
            "during faults"
        } else {
            "planned"
        };
        let place = if operation.has_host { &host.name } else { "" };
        run.recorder
            .print(format!("{prefix}: {} {place}", operation.name).trim_end());
        Ok(Operator {
            run,
            host,
            version: self.version,
            choice: self.rng.random::<u16>().into(),
            is_disturbed,
            failures: Cell::new(0),
        })
    }

    fn planned_round(&mut self, operation: &Operation) -> Result<()> {
        let run = self.run;
        let operator = self.operator(operation, false)?;
        let began = run.recorder.now();
        let result = (operation.perform)(&operator).and_then(|()| convergence::wait(run));
        run.recorder.span(
            SpanKind::Planned,
            operation.name,
            operation.has_host.then_some(operator.host.index),
            began,
        );
        // The next fault must not hit a request of this round.
        let ended = run.recorder.now();
        until(50, || {
            ensure!(
                run.recorder
                    .record()
                    .in_flight
                    .values()
                    .all(|began| *began > ended),
                "a request hangs"
            );
            Ok(())
        })?;
        checks::availability(run);
        result
    }

    /// Follows the warning of an update that could not reach the registry. Until then, no pull can be predicted.
    fn pin_images(&mut self) -> Result<()> {
        let platforms = "{{json .Spec.TaskTemplate.Placement.Platforms}}";
        for (operation, names) in [
            (&operations::UPDATE, "web api db"),
            (&operations::DEPLOY, "site_pages"),
        ] {
            let script = format!("muster service inspect --format '{platforms}' {names}");
            let is_deployed = names.split(' ').all(|name| {
                crate::lab::lock(&self.run.desired)
                    .services
                    .contains_key(name)
            });
            if is_deployed && until(250, || self.run.lab.machines[0].sh(&script))?.contains("null")
            {
                self.planned_round(operation)?;
            }
        }
        Ok(())
    }

    /// Draws one or two faults, for different hosts.
    fn strikes(&mut self, primary: Option<usize>) -> Vec<(&'static Fault, Strike<'a>)> {
        let run = self.run;
        let is_first_deck = !self.faults.is_dealt();
        let count = if self.rng.random_bool(0.5) || is_first_deck {
            2
        } else {
            1
        };
        // The first power loss is alone, so a quorum is left to report it.
        let is_alone = |fault: &Fault| {
            is_first_deck && fault.name == faults::power_loss::FAULT.name
                || primary.is_some() && deposes(fault)
                || faults::BAD_DAYS.contains(&fault.name)
        };
        let database = run.database_host();
        let mut strikes: Vec<(&Fault, Strike<'_>)> = Vec::new();
        for _ in 0..count {
            let mut hosts: Vec<_> = run.lab.machines.iter().collect();
            hosts.shuffle(&mut self.rng);
            let preferred = [run.lab.leader(0).ok(), database, None][self.rng.random_range(0..3)];
            hosts.sort_by_key(|host| Some(host.index) != primary.or(preferred));
            hosts.retain(|host| {
                strikes
                    .iter()
                    .all(|(_, strike)| strike.host.index != host.index)
            });
            let victim = |fault: &Fault| {
                hosts.iter().copied().find(|host| match fault.victim {
                    Victim::Any | Victim::Registry | Victim::Cluster => true,
                    Victim::Worker => host.index >= MANAGERS,
                    Victim::ManagerWithoutData => {
                        host.index < MANAGERS && Some(host.index) != database
                    }
                    Victim::WorkerWithoutData => {
                        host.index >= MANAGERS && Some(host.index) != database
                    }
                    Victim::WithoutData => Some(host.index) != database,
                    Victim::With(ProcessKind::Volume) => Some(host.index) == database,
                    Victim::With(kind) => !host.find(kind).is_empty(),
                })
            };
            let fits = |fault: &&Fault| {
                victim(fault).is_some()
                    && strikes.iter().all(|(first, _)| {
                        first.name != fault.name
                            && !is_alone(first)
                            && !is_alone(fault)
                            && first.operation().and(fault.operation()).is_none()
                    })
            };
            if !strikes.is_empty() && self.faults.left.is_empty() {
                break;
            }
            if let Some(fault) = self.faults.draw(&mut self.rng, fits)
                && let Some(host) = victim(fault)
            {
                strikes.push((
                    fault,
                    Strike {
                        run,
                        host,
                        victim: fault.victim,
                        choice: self.rng.random::<u16>().into(),
                    },
                ));
            }
        }
        strikes
    }

    fn fault_round(&mut self, lasts_ms: &[u64]) -> Result<()> {
        let run = self.run;
        let postgres = self.run.postgres.get();
        let primary = postgres
            .map(|_| until(500, || postgres::primary(run)))
            .transpose()?;
        let standby = self.run.standby.get();
        let ledger_host = standby
            .map(|_| until(500, || standby::primary(run)))
            .transpose()?;
        let strikes = self.strikes(primary.map(|(_, host)| host.index).or(ledger_host));
        if strikes.is_empty() {
            if !self.faults.all.is_empty() {
                self.misses += 1;
                ensure!(
                    self.misses <= MISSES_MAX,
                    "no host has the process for {}",
                    self.faults
                        .left
                        .first()
                        .map_or("a fault", |fault| fault.name)
                );
            }
            return convergence::wait(run);
        }
        let lasts =
            Duration::from_millis(lasts_ms[self.rng.random::<u16>() as usize % lasts_ms.len()]);
        let lead = Duration::from_millis(self.rng.random_range(0..700));
        let is_failover =
            matches!(strikes[..], [(fault, _)] if fault.name == faults::power_loss::FAULT.name);
        let deposed = postgres
            .filter(|_| deposes(strikes[0].0))
            .map(|postgres| (postgres, postgres.timeline(run)));
        let standby = standby.filter(|_| deposes(strikes[0].0));
        let loses_primary = deposed.is_some() || standby.is_some();
        // The volume must not move to a host that is wiped, and a drain would wait for the lost primary.
        let wipes = strikes.iter().any(|(fault, _)| fault.victim.loses_data());
        let is_bad_day = faults::BAD_DAYS.contains(&strikes[0].0.name);
        let required = strikes.iter().find_map(|(fault, _)| fault.operation());
        let operation = required.or_else(|| {
            self.disturbed.draw(&mut self.rng, |operation| {
                !(is_failover || is_bad_day || (wipes || loses_primary) && operation.has_host)
            })
        });
        let operator = operation
            .map(|operation| self.operator(operation, true))
            .transpose()?;
        if is_failover {
            self.pin_images()?;
        }
        let prediction = is_failover
            .then(|| Prediction::without(run, strikes[0].1.host))
            .transpose()?;
        let failover_prediction = standby
            .map(|standby| standby.predict(run, strikes[0].1.host, is_failover))
            .transpose()?;
        let struck = thread::scope(|scope| {
            let operating = operation.zip(operator).map(|(operation, operator)| {
                scope.spawn(move || {
                    let began = run.recorder.now();
                    let result = (operation.perform)(&operator);
                    run.recorder.span(
                        SpanKind::Disturbed,
                        operation.name,
                        operation.has_host.then_some(operator.host.index),
                        began,
                    );
                    result
                })
            });
            let hold = |host: &Machine| {
                if let Some((postgres, timeline)) = deposed {
                    postgres.wait_failover(run, host, timeline)?;
                }
                if let Some((standby, predicted)) = standby.zip(failover_prediction.as_ref()) {
                    standby.wait_failover(run, predicted)?;
                }
                if let Some(prediction) = &prediction {
                    return convergence::failover(run, host).map(|()| prediction.check(run, host));
                }
                thread::sleep(lasts);
                Ok(())
            };
            driver::disturb(run, &strikes, lead, hold, || {
                operating.map_or(Ok(()), |thread| {
                    thread.join().expect("an operation does not panic")
                })
            })
        })?;
        if let Some((postgres, timeline)) = deposed {
            postgres.report_failover(run, strikes[0].1.host, timeline)?;
        }
        for ((fault, _), has_struck) in strikes.iter().zip(struck) {
            if !has_struck && self.misses < MISSES_MAX {
                self.misses += 1;
                self.faults.left.push(fault);
            }
        }
        Ok(())
    }
}
