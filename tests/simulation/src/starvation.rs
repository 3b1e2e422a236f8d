//! Three managers on hosts that are starved of CPU time. They have to settle on a leader, and fail over at the usual
//! speed once the hosts are idle again.

use std::{collections::BTreeSet, time::Duration};

use muster_core::command::Command;
use muster_types::id::ServiceId;
use tokio::time::{Instant, sleep};

use crate::{
    chance::SeededRng,
    cluster::{Cluster, POLL_INTERVAL, until},
    faults::Fault,
    host::World,
    invariants::Invariants,
    network::{Network, NetworkConditions},
    trace::{Trace, Verbosity},
};

/// Time in which the managers adapt, and in which they return to their plain timeouts.
const ADAPTATION: Duration = Duration::from_secs(30);
/// Time for which one manager then has to lead.
const OBSERVATION: Duration = Duration::from_secs(60);
/// Enough for the plain election timeout and one split vote.
const FAILOVER_MAX: Duration = Duration::from_millis(1_700);

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Starvation {
    /// Each process runs only for short moments between pauses of up to a second.
    Pauses,
    /// Timers are on time, but a round trip takes up to 600 ms.
    SlowResponses,
}

/// Returns a sentence about the outcome.
pub async fn run(seed: u64, starvation: Starvation) -> Result<String, String> {
    let trace = Trace::new(Verbosity::Nothing);
    let invariants = Invariants::new(trace.clone());
    let world = World {
        seed,
        network: Network::new(SeededRng::new(seed, "network"), trace.clone()),
        trace,
        invariants: invariants.clone(),
    };
    let mut cluster = Cluster::form(world, 3).await?;
    let chance = SeededRng::new(seed, "starvation");
    starve(&mut cluster, starvation, &chance, ADAPTATION).await;
    let Observed { terms, unreachable } =
        starve(&mut cluster, starvation, &chance, OBSERVATION).await;
    if terms.len() != 1 || terms.contains(&None) {
        return Err(format!("the starved managers had these leaders: {terms:?}"));
    }
    if !unreachable.is_empty() {
        return Err(format!(
            "these starved managers were unreachable: {unreachable:?}"
        ));
    }

    cluster.clear_faults();
    sleep(ADAPTATION).await;
    let leads = |host: &crate::host::Host| {
        host.handle()
            .is_some_and(|manager| manager.replica().leading().is_some())
    };
    let leader = cluster.hosts.iter().position(leads).ok_or("nobody leads")?;
    cluster.inject(Fault::Kill(leader));
    let killed = Instant::now();
    until(
        "a write after the leader's death",
        FAILOVER_MAX,
        async || {
            let id = ServiceId::from_bits(u128::MAX);
            let leader = cluster.leader()?;
            leader
                .replica()
                .propose(Command::RemoveService { id })
                .await
                .ok()
        },
    )
    .await?;
    match invariants.broken().pop() {
        Some(broken) => Err(broken),
        None => Ok(format!(
            "one leader; then a failover in {:?}",
            killed.elapsed()
        )),
    }
}

#[derive(Default)]
struct Observed {
    /// The terms of the leaders. `None` stands for a moment without one.
    terms: BTreeSet<Option<u64>>,
    /// The Raft ids of the managers that a leader has considered unreachable.
    unreachable: BTreeSet<u64>,
}

async fn starve(
    cluster: &mut Cluster,
    starvation: Starvation,
    chance: &SeededRng,
    duration: Duration,
) -> Observed {
    let end = Instant::now() + duration;
    let mut seen = Observed::default();
    let mut hosts = vec![(Instant::now(), false); cluster.hosts.len()];
    while Instant::now() < end {
        match starvation {
            Starvation::SlowResponses => cluster.inject(Fault::SetNetwork(NetworkConditions {
                delay_ms_max: 300,
                ..NetworkConditions::FAIR
            })),
            Starvation::Pauses => {
                for (host, (due, is_paused)) in hosts.iter_mut().enumerate() {
                    if *due <= Instant::now() {
                        *is_paused = !*is_paused;
                        let (fault, millis) = if *is_paused {
                            (Fault::Pause(host), 100..1_000)
                        } else {
                            (Fault::Resume(host), 40..200)
                        };
                        cluster.inject(fault);
                        *due = Instant::now() + chance.millis(millis);
                    }
                }
            }
        }
        seen.terms
            .insert(cluster.believing().iter().map(|(term, _)| term.0).max());
        if let Some(leader) = cluster.leader() {
            let group = leader.members().now();
            let own = leader.members().me();
            let voters = group.voters.iter();
            seen.unreachable
                .extend(voters.filter(|id| !group.is_reachable(**id, own)));
        }
        sleep(POLL_INTERVAL).await;
    }
    seen
}
