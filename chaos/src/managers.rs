//! Clients write through three managers while faults strike random ones. Acknowledged writes must
//! be present on all three managers after every round, and managers with the same applied index
//! must have the same state.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, bail};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

pub use crate::fault::FaultKind;
use crate::{
    check,
    history::{self, Event, Progress, Recorder},
    options::{Options, stop_signal},
    report::Report,
    trio::ManagerGroup,
    workload::Client,
    writers::Writers,
};

/// Maximum time for all managers to reach the same applied index once nobody writes, and for every
/// service to run its task at the end.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct ChaosRun {
    kind: FaultKind,
    trio: ManagerGroup,
    history: Arc<Recorder>,
    rng: StdRng,
    clients: Vec<Client>,
    restarts: Vec<Duration>,
}

/// Runs the test and returns whether it passed.
pub async fn run(kind: FaultKind, options: &Options) -> anyhow::Result<bool> {
    let binary = options.binary()?;
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut dir = tempfile::Builder::new().prefix("muster-chaos-").tempdir()?;
    println!(
        "{}: {} rounds, seed {seed}, in {}",
        kind.name(),
        options.rounds,
        dir.path().display()
    );

    let begun = Instant::now();
    let path = dir.path().join("history.jsonl");
    let mut run = ChaosRun {
        kind,
        trio: ManagerGroup::new(dir.path(), &binary, kind)?,
        history: Arc::new(Recorder::create(&path)?),
        rng: StdRng::seed_from_u64(seed),
        clients: (1..=options.clients)
            .map(|number| Client::new(number, seed))
            .collect(),
        restarts: Vec::new(),
    };
    let unsettled = tokio::select! {
        unsettled = run.rounds(options.rounds) => unsettled,
        () = stop_signal() => Err(anyhow::anyhow!("interrupted by a signal; the managers were killed")),
    };
    let unsettled = match unsettled {
        Ok(unsettled) => unsettled,
        Err(error) => {
            dir.disable_cleanup(true);
            return Err(error.context(format!(
                "seed {seed}, history and logs kept in {}",
                dir.path().display()
            )));
        }
    };
    let mut report = Report {
        seed,
        took: begun.elapsed(),
        restarts: run.restarts,
        unsettled,
        panics: run.trio.panics(),
        verdict: check::check(&history::read(std::fs::File::open(&path)?)?),
        kept: None,
        replay: options.replay(kind.name(), seed, &binary),
    };
    if options.keep || !report.is_good() {
        dir.disable_cleanup(true);
        report.kept = Some(dir.path().to_owned());
    }
    println!("{report}");
    Ok(report.is_good())
}

impl ChaosRun {
    /// Returns the services that have not settled at the end.
    async fn rounds(&mut self, rounds: u32) -> anyhow::Result<Vec<String>> {
        self.trio.form().await?;
        self.trio.ready().await?;
        for round in 1..=rounds {
            self.strike(round)
                .await
                .with_context(|| format!("in round {round}"))?;
            self.compare()
                .await
                .with_context(|| format!("after round {round}"))?;
        }
        let unsettled = self.settle().await?;
        self.trio.kill_all()?;
        Ok(unsettled)
    }

    /// Strikes managers while the clients write. The clients write before the fault, while it lasts
    /// and after it.
    async fn strike(&mut self, round: u32) -> anyhow::Result<()> {
        let mut writers = Writers::start(
            std::mem::take(&mut self.clients),
            &self.trio.endpoints(),
            &self.history,
        );
        writers.moment(&mut self.rng).await?;
        let plan = self.kind.plan(&mut self.rng, crate::trio::MANAGERS);
        for strike in &plan.strikes {
            self.trio.strike(*strike)?;
            self.history.record(&Event::Struck {
                round,
                manager: strike.manager + 1,
                fault: strike.fault,
            })?;
        }
        sleep(plan.lasts).await;
        for strike in &plan.strikes {
            self.trio.heal(*strike)?;
        }
        self.restarts.push(self.trio.ready().await?);
        self.clients = writers.finish().await?;
        Ok(())
    }

    /// Records the services that each manager shows, and the digests of the managers' states once
    /// all have the same applied index.
    async fn compare(&mut self) -> anyhow::Result<()> {
        for muster in self.trio.endpoints().iter() {
            let services = retry(|| muster.services()).await?;
            self.history.record(&Event::Observed { services })?;
        }
        let begun = Instant::now();
        loop {
            let mut managers: Vec<Progress> = Vec::new();
            for muster in self.trio.endpoints().iter() {
                managers.push(retry(|| muster.copy()).await?);
            }
            if managers
                .iter()
                .all(|copy| copy.applied == managers[0].applied)
            {
                return self.history.record(&Event::Compared { managers });
            }
            if begun.elapsed() > SETTLED_WITHIN {
                bail!(
                    "the managers did not apply as much as each other within {SETTLED_WITHIN:?}: {managers:?}"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn settle(&self) -> anyhow::Result<Vec<String>> {
        let begun = Instant::now();
        loop {
            let endpoints = self.trio.endpoints();
            let listed = retry(|| endpoints[0].list()).await?;
            let unsettled = listed
                .into_iter()
                .filter(|service| service.replicas != "1/1");
            let unsettled: Vec<String> = unsettled
                .map(|s| format!("{} {}", s.name, s.replicas))
                .collect();
            if unsettled.is_empty() || begun.elapsed() > SETTLED_WITHIN {
                return Ok(unsettled);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Repeats a query until it succeeds, for at most `SETTLED_WITHIN`. An election may still be under
/// way after the faults are over.
async fn retry<T, F: Future<Output = anyhow::Result<T>>>(
    query: impl Fn() -> F,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match query().await {
            Err(_) if begun.elapsed() < SETTLED_WITHIN => sleep(POLL_INTERVAL).await,
            response => return response,
        }
    }
}
