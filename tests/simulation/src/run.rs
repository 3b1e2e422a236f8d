//! One run. A cluster forms, clients work during faults, the faults stop, the cluster heals, and all
//! invariants are checked.

use crate::volumes::{PlantedBug, Volumes};
use std::time::Duration;

use muster_core::{command::Command, state::CommandOutcome};
use muster_types::id::ServiceId;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    agents,
    chance::SeededRng,
    clients::{self, Ledger},
    cluster::{Cluster, until},
    faults,
    host::{Host, World},
    invariants::{Invariants, acknowledged, log_matching},
    network::Network,
    trace::{Trace, Verbosity},
};

/// Duration of the phase with faults, in simulated time.
const FAULTS: Duration = Duration::from_secs(6);
/// Maximum time from the end of the faults until every manager runs, then until the cluster accepts
/// a write, and then until all managers have the same state.
const HEAL_MAX: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 3;

#[derive(Debug)]
pub struct RunReport {
    pub broken: Vec<String>,
    pub trace: (u64, u64),
    /// Number of writes requested, writes acknowledged and reads served.
    pub counts: (u64, u64, u64),
}

/// Does the whole run for this seed on the current runtime.
pub async fn run(seed: u64, print: Verbosity, bug: Option<PlantedBug>) -> RunReport {
    let trace = Trace::new(print);
    let invariants = Invariants::new(trace.clone());
    let ledger = Ledger::default();
    let network = Network::new(SeededRng::new(seed, "network"), trace.clone());
    let world = World {
        seed,
        network,
        trace: trace.clone(),
        invariants: invariants.clone(),
    };
    let managers = if SeededRng::new(seed, "managers").permille(700) {
        3
    } else {
        5
    };
    match Cluster::form(world, managers).await {
        Ok(mut cluster) => {
            invariants.formed(managers);
            live_through_faults(&mut cluster, &ledger, &Volumes::new(bug), seed).await;
            let healed = heal(&mut cluster, &ledger).await;
            invariants.check(healed);
        }
        Err(why) => invariants.check(Err(format!("the cluster does not form: {why}"))),
    }
    RunReport {
        broken: invariants.broken(),
        trace: trace.hash(),
        counts: ledger.counts(),
    }
}

async fn live_through_faults(cluster: &mut Cluster, ledger: &Ledger, volumes: &Volumes, seed: u64) {
    let faults = SeededRng::new(seed, "faults");
    let end = Instant::now() + FAULTS;
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        clients.push((
            SeededRng::new(seed, &format!("client {number}")),
            Instant::now(),
        ));
    }
    let agents = SeededRng::new(seed, "agents");
    let mut agents_at = Instant::now();
    let mut fault_at = Instant::now() + faults.millis(0..300);
    while Instant::now() < end {
        let next = clients
            .iter()
            .map(|(_, at)| *at)
            .min()
            .unwrap_or(end)
            .min(fault_at)
            .min(agents_at)
            .min(end);
        sleep_until(next).await;
        cluster.bury();
        if next == fault_at {
            let (fault, delay) = faults::draw(&faults, cluster.hosts.len());
            cluster.inject(fault);
            invariants_of_logs(cluster);
            fault_at = next + delay;
        }
        if next == agents_at {
            // A session stays with its manager even if another manager leads by this time.
            for (_term, leader) in cluster.believing() {
                let chance = SeededRng::new(agents.draw(), "round");
                let invariants = cluster.world.invariants.clone();
                let volumes = volumes.clone();
                tokio::spawn(async move {
                    agents::serve(&leader, &chance, &volumes, &invariants).await
                });
            }
            agents_at = next + agents.millis(500..1_000);
        }
        for (chance, at) in clients.iter_mut().filter(|(_, at)| *at == next) {
            act(cluster, ledger, volumes, chance);
            *at = next + chance.millis(20..300);
        }
    }
}

/// Starts a client's next step, which runs in the background for as long as it takes.
fn act(cluster: &Cluster, ledger: &Ledger, volumes: &Volumes, chance: &SeededRng) {
    let anyone = usize::try_from(chance.below(cluster.hosts.len() as u64)).unwrap_or(0);
    let leader = if chance.permille(800) {
        cluster.leader()
    } else {
        None
    };
    let Some(manager) = leader.or_else(|| cluster.hosts[anyone].handle()) else {
        return;
    };
    let ledger = ledger.clone();
    let trace = cluster.world.trace.clone();
    let invariants = cluster.world.invariants.clone();
    let step = SeededRng::new(chance.draw(), "step");
    let volumes = volumes.clone();
    tokio::spawn(async move {
        if step.permille(250) {
            let seen = clients::read(&manager, &ledger).await;
            invariants.check(seen);
        } else if step.permille(250) {
            volumes.act(&manager, &step).await;
        } else {
            clients::write(&manager, &ledger, &step, &trace).await;
        }
    });
}

async fn heal(cluster: &mut Cluster, ledger: &Ledger) -> Result<(), String> {
    cluster.clear_faults();
    let healing = Instant::now() + HEAL_MAX;
    // This also starts processes that were still shutting down when the faults stopped.
    while !cluster.hosts.iter().all(|host| host.handle().is_some()) {
        if Instant::now() >= healing {
            return Err(format!(
                "after the faults not every manager starts: {:?}",
                stages(cluster)
            ));
        }
        sleep(crate::cluster::POLL_INTERVAL).await;
        cluster.start_all();
    }
    until("a write after the faults", HEAL_MAX, async || {
        let leader = cluster.leader()?;
        // This command changes nothing but takes its place in the log.
        let probe = leader
            .replica()
            .propose(Command::RemoveService {
                id: ServiceId::from_bits(u128::MAX),
            })
            .await;
        matches!(
            probe,
            Ok(CommandOutcome::Done { .. } | CommandOutcome::Rejected(_))
        )
        .then_some(())
    })
    .await?;
    until("all managers with the same state", HEAL_MAX, async || {
        cluster.start_all();
        let handles = cluster
            .hosts
            .iter()
            .map(Host::handle)
            .collect::<Option<Vec<_>>>()?;
        let mut applied = handles
            .iter()
            .map(|handle| handle.replica().read(|state| state.applied().index));
        let first = applied.next()?;
        // A digest costs more than a comparison of indexes.
        if !applied.all(|other| other == first) {
            return None;
        }
        let mut digests = handles
            .iter()
            .map(|handle| handle.replica().state_digest().ok());
        let first = digests.next()??;
        digests
            .all(|digest| digest.as_ref() == Some(&first))
            .then_some(())
    })
    .await?;
    let known = ledger.known();
    for host in &cluster.hosts {
        let handle = host.handle().ok_or("a manager exited after the faults")?;
        handle
            .replica()
            .read(|state| acknowledged::found(host.raft_id, state, &known))?;
    }
    compare_logs(&cluster.hosts)
}

fn stages(cluster: &Cluster) -> Vec<(u64, String)> {
    let stage = |host: &Host| host.life().map(|life| format!("{:?}", life.stage()));
    cluster
        .hosts
        .iter()
        .map(|host| (host.raft_id, stage(host).unwrap_or_else(|| "down".into())))
        .collect()
}

fn invariants_of_logs(cluster: &Cluster) {
    cluster.world.invariants.check(compare_logs(&cluster.hosts));
}

fn compare_logs(hosts: &[Host]) -> Result<(), String> {
    let logs: Vec<_> = hosts
        .iter()
        .filter(|host| !host.is_damaged())
        .map(|host| (host.raft_id, host.log()))
        .collect();
    for (place, (id, log)) in logs.iter().enumerate() {
        for (other, other_log) in &logs[..place] {
            log_matching::matching((*id, log), (*other, other_log))?;
        }
    }
    Ok(())
}
