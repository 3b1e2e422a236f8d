//! Clients write through three managers while faults strike random ones. Acknowledged writes must
//! be present on all three managers after every round, and managers with the same applied index
//! must have the same state.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, bail};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

pub use crate::fault::Kind;
use crate::{
    check,
    history::{self, Event, Progress, Recorder},
    options::{Options, told_to_stop},
    report::Report,
    trio::Trio,
    workload::Client,
    writers::Writers,
};

/// Maximum time for all managers to reach the same applied index once nobody writes, and for every
/// service to run its task at the end.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
const ASKED_EVERY: Duration = Duration::from_millis(100);

struct Run {
    kind: Kind,
    trio: Trio,
    history: Arc<Recorder>,
    rng: StdRng,
    clients: Vec<Client>,
    restarts: Vec<Duration>,
}

/// Runs the test and returns whether it passed.
pub async fn run(kind: Kind, options: &Options) -> anyhow::Result<bool> {
    let binary = options.binary()?;
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut folder = tempfile::Builder::new().prefix("muster-chaos-").tempdir()?;
    println!(
        "{}: {} rounds, seed {seed}, in {}",
        kind.name(),
        options.rounds,
        folder.path().display()
    );

    let begun = Instant::now();
    let path = folder.path().join("history.jsonl");
    let mut run = Run {
        kind,
        trio: Trio::new(folder.path(), &binary, kind)?,
        history: Arc::new(Recorder::create(&path)?),
        rng: StdRng::seed_from_u64(seed),
        clients: (1..=options.clients)
            .map(|number| Client::new(number, seed))
            .collect(),
        restarts: Vec::new(),
    };
    let unsettled = tokio::select! {
        unsettled = run.rounds(options.rounds) => unsettled,
        () = told_to_stop() => Err(anyhow::anyhow!("told to stop before the end; the managers were killed")),
    };
    let unsettled = match unsettled {
        Ok(unsettled) => unsettled,
        Err(error) => {
            folder.disable_cleanup(true);
            return Err(error.context(format!(
                "seed {seed}, history and logs kept in {}",
                folder.path().display()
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
        folder.disable_cleanup(true);
        report.kept = Some(folder.path().to_owned());
    }
    println!("{report}");
    Ok(report.is_good())
}

impl Run {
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
        self.trio.end()?;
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
            let services = patiently(|| muster.services()).await?;
            self.history.record(&Event::Observed { services })?;
        }
        let begun = Instant::now();
        loop {
            let mut managers: Vec<Progress> = Vec::new();
            for muster in self.trio.endpoints().iter() {
                managers.push(patiently(|| muster.copy()).await?);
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
            sleep(ASKED_EVERY).await;
        }
    }

    async fn settle(&self) -> anyhow::Result<Vec<String>> {
        let begun = Instant::now();
        loop {
            let endpoints = self.trio.endpoints();
            let listed = patiently(|| endpoints[0].list()).await?;
            let unsettled = listed
                .into_iter()
                .filter(|service| service.replicas != "1/1");
            let unsettled: Vec<String> = unsettled
                .map(|s| format!("{} {}", s.name, s.replicas))
                .collect();
            if unsettled.is_empty() || begun.elapsed() > SETTLED_WITHIN {
                return Ok(unsettled);
            }
            sleep(ASKED_EVERY).await;
        }
    }
}

/// Repeats a query until it succeeds, for at most `SETTLED_WITHIN`. An election may still be under
/// way after the faults are over.
async fn patiently<T, F: Future<Output = anyhow::Result<T>>>(
    ask: impl Fn() -> F,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match ask().await {
            Err(_) if begun.elapsed() < SETTLED_WITHIN => sleep(ASKED_EVERY).await,
            answer => return answer,
        }
    }
}
