//! Several clients write to one daemon, which is killed with SIGKILL at random moments.
//! Acknowledged writes must be present after every restart.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use muster_processes::Loopback;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use crate::{
    check,
    daemon::Manager,
    history::{self, DaemonPhase, Event, Recorder},
    options::{Options, stop_signal},
    report::Report,
    workload::Client,
    writers::Writers,
};

/// Time in milliseconds from the start of the process to a kill during recovery, which takes about
/// this long.
const STARTING_MS: std::ops::Range<u64> = 0..300;
/// One in this many restarts is killed during recovery.
const STARTING_ONE_IN: u32 = 4;
/// Maximum time after the last restart until every service runs its task.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct ChaosRun {
    manager: Manager,
    history: Arc<Recorder>,
    rng: StdRng,
    clients: Vec<Client>,
    restarts: Vec<Duration>,
}

/// Runs the test and returns whether it passed.
pub async fn run(options: &Options) -> anyhow::Result<bool> {
    let binary = options.binary()?;
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut dir = tempfile::Builder::new().prefix("muster-chaos-").tempdir()?;
    println!(
        "kill-daemon: {} rounds, seed {seed}, in {}",
        options.rounds,
        dir.path().display()
    );

    let begun = Instant::now();
    let path = dir.path().join("history.jsonl");
    let mut run = ChaosRun {
        manager: Manager::new(&binary, dir.path(), Loopback::random().place(0)),
        history: Arc::new(Recorder::create(&path)?),
        rng: StdRng::seed_from_u64(seed),
        clients: (1..=options.clients)
            .map(|number| Client::new(number, seed))
            .collect(),
        restarts: Vec::new(),
    };
    let unsettled = tokio::select! {
        unsettled = run.rounds(options.rounds) => unsettled,
        () = stop_signal() => Err(anyhow::anyhow!("interrupted by a signal; the daemon was killed")),
    };
    let unsettled = match unsettled {
        Ok(unsettled) => unsettled,
        Err(error) => {
            dir.disable_cleanup(true);
            return Err(error.context(format!(
                "seed {seed}, history and log kept in {}",
                dir.path().display()
            )));
        }
    };
    let mut report = Report {
        seed,
        took: begun.elapsed(),
        restarts: run.restarts,
        unsettled,
        panics: run.manager.panics(),
        verdict: check::check(&history::read(std::fs::File::open(&path)?)?),
        kept: None,
        replay: options.replay("kill-daemon", seed, &binary),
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
        self.manager.daemon.start()?;
        self.manager.repeat(&["init"], Instant::now()).await?;
        for round in 1..=rounds {
            self.strike(round).await?;
            self.recover(round).await?;
            let services = self
                .manager
                .muster
                .services()
                .await
                .context("after a restart")?;
            self.history.record(&Event::Observed { services })?;
        }
        let unsettled = self.settle().await?;
        self.manager.kill()?;
        Ok(unsettled)
    }

    /// Kills the daemon while the clients write, and waits until each client has its last response or
    /// has lost it.
    async fn strike(&mut self, round: u32) -> anyhow::Result<()> {
        let endpoints = Arc::from([self.manager.muster.clone()]);
        let mut writers =
            Writers::start(std::mem::take(&mut self.clients), &endpoints, &self.history);
        writers.moment(&mut self.rng).await?;
        self.manager.kill()?;
        self.history.record(&Event::Killed {
            round,
            moment: DaemonPhase::Serving,
        })?;
        self.clients = writers.finish().await?;
        Ok(())
    }

    async fn recover(&mut self, round: u32) -> anyhow::Result<()> {
        while self.rng.random_ratio(1, STARTING_ONE_IN) {
            self.manager.daemon.start()?;
            sleep(Duration::from_millis(self.rng.random_range(STARTING_MS))).await;
            self.manager.kill()?;
            self.history.record(&Event::Killed {
                round,
                moment: DaemonPhase::Starting,
            })?;
        }
        let begun = Instant::now();
        self.manager.daemon.start()?;
        self.manager.ready(begun).await?;
        self.restarts.push(begun.elapsed());
        Ok(())
    }

    async fn settle(&self) -> anyhow::Result<Vec<String>> {
        let begun = Instant::now();
        loop {
            let listed = self.manager.muster.list().await?;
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
