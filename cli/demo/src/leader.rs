//! The step in which the leader dies and comes back. It shows how long no write is accepted, and
//! the effect on requests and containers.
//!
//! Only the leader's daemon is killed. Its containers keep running, but its published port does not
//! respond until the daemon is back. The clients of that port therefore stop before the kill, and
//! those of the other nodes continue.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::bail;
use muster_types::show::counted;

use super::{
    clients::Clients,
    cluster::{Cluster, NODES, SERVICE},
    script,
    steps::{Steps, show},
    writer::Writer,
};

/// Number of writes before the kill so that the measurement starts with a busy cluster.
const WRITES_BEFORE: usize = 20;
/// Number of acknowledged writes after the kill that complete the measurement. A single one could have
/// been in transit at the time of the kill. The number is small so that the node is back before its
/// lease expires.
const WRITES_AFTER: usize = 5;
/// Maximum time until all three nodes are up.
const ALL_UP_MAX: Duration = Duration::from_secs(60);
/// Default lease of a cluster. The tasks of a node that is away for longer are replaced.
const LEASE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

/// Returns the time at which the leader died.
pub(super) async fn lose(
    cluster: &mut Cluster,
    clients: &mut Clients,
    steps: &mut Steps,
) -> anyhow::Result<Instant> {
    let leader = cluster.leader(0).await?;
    let others: Vec<usize> = (0..NODES).filter(|number| *number != leader).collect();
    let through = others[0];
    let name = cluster.nodes[leader].name.clone();
    let names = others
        .iter()
        .map(|number| cluster.nodes[*number].name.as_str())
        .collect::<Vec<_>>()
        .join(" and ");
    let containers = cluster.running().await?;

    say!(
        "\n{name} is the leader. its clients stop now, because its port does not respond while its daemon is dead;"
    );
    say!(
        "the clients of {names} continue, and one more client writes through {}:",
        cluster.nodes[through].name
    );
    say!("`muster node update --label-add demo.turn=N self`, one write after the other");
    clients.stop(leader).await;
    let mut writer = Writer::open(&cluster.nodes[through].daemon.host()).await?;
    writer
        .write_while(|acknowledged| acknowledged.len() < WRITES_BEFORE)
        .await?;

    let pid = cluster.nodes[leader].daemon.pid().unwrap_or_default();
    steps.next(&name, &format!("kill -9 {pid}   (the daemon)"));
    let before = clients.tally();
    let died = kill_under_writes(cluster, leader, &mut writer).await?;
    let gap = writer.longest_gap();
    let next = cluster.leader(through).await?;
    let after = clients.tally();
    let next = &cluster.nodes[next].name;
    steps.done(&format!(
        "no write was accepted for {} ms; now {next} leads",
        gap.as_millis()
    ));
    say!(
        "  {} writes, 0 failed; {} requests to {names} meanwhile, {} failed",
        writer.count(),
        after.requests - before.requests,
        after.failed - before.failed
    );

    steps.next(&name, "muster daemon");
    cluster.nodes[leader].start().await?;
    script::first_response(cluster, leader).await?;
    let away = died.elapsed();
    all_up(cluster, through).await?;
    clients.begin(cluster, leader);
    steps.done(&format!(
        "back after {:.2} s, and so are its clients",
        away.as_secs_f64()
    ));

    let other = &cluster.nodes[through];
    steps.next(&other.name, "muster node ls");
    show(&other.muster(&["node", "ls"]).await?);
    steps.next(
        &other.name,
        &format!("muster service ps --filter desired-state=running {SERVICE}"),
    );
    show(
        &other
            .muster(&[
                "service",
                "ps",
                "--filter",
                "desired-state=running",
                SERVICE,
            ])
            .await?,
    );
    let same = cluster.running().await?.intersection(&containers).count();
    match containers.len() - same {
        0 => steps.done(&format!("the same {same} containers as before")),
        // A daemon may take seconds to start on a busy machine. The cluster is then right to
        // replace the containers.
        replaced if away > LEASE => {
            let replaced = counted(replaced, "container");
            steps.done(&format!(
                "{replaced} replaced: the node was away for longer than its lease of {LEASE:?}"
            ));
        }
        replaced => bail!(
            "{} exited, although their node was away for only {away:?}",
            counted(replaced, "container")
        ),
    }
    Ok(died)
}

/// Kills the leader while the writer continues, and waits until writes are accepted again. Returns
/// the time of the kill.
async fn kill_under_writes(
    cluster: &mut Cluster,
    leader: usize,
    writer: &mut Writer,
) -> anyhow::Result<Instant> {
    let died = Cell::new(None);
    let writing = writer.write_while(|acknowledged| match died.get() {
        None => true,
        Some(died) => acknowledged.iter().filter(|at| **at > died).count() < WRITES_AFTER,
    });
    let killing = async {
        cluster.nodes[leader].kill().await?;
        died.set(Some(Instant::now()));
        Ok(())
    };
    tokio::try_join!(writing, killing)?;
    Ok(died.get().unwrap_or_else(Instant::now))
}

/// Waits until node `via` reports all nodes as ready and all managers as reachable.
pub(super) async fn all_up(cluster: &Cluster, via: usize) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let shown = cluster.nodes[via]
            .muster(&["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"])
            .await?;
        let up = shown
            .lines()
            .filter(|line| ["Ready Leader", "Ready Reachable"].contains(line))
            .count();
        if up == NODES && shown.contains("Leader") {
            return Ok(());
        }
        if began.elapsed() > ALL_UP_MAX {
            bail!("not all nodes were up within {ALL_UP_MAX:?}:\n{shown}");
        }
        tokio::time::sleep(POLL).await;
    }
}
