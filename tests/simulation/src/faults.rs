//! Draws faults from the seed. They begin one after another, and several can be active at once.

use std::time::Duration;

use crate::{chance::SeededRng, cluster::Cluster, disk::DiskHealth, network::NetworkConditions};

/// Maximum error of a host's clock in either direction, in milliseconds.
const SKEW_MS_MAX: u64 = 40_000;

/// A fault. Hosts are given by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(usize),
    /// Power fails in the middle of disk activity, after this many writes and syncs.
    KillInWrite(usize, u64),
    /// Kills the process once it has given its next vote.
    KillAfterVote(usize),
    KillAll,
    Start(usize),
    Stop(usize),
    Pause(usize),
    Resume(usize),
    /// Hosts whose bit is set cannot talk to hosts whose bit is not set.
    Split(u64),
    /// The network loses all messages from the first host to the second.
    CutOneWay(usize, usize),
    Mend,
    SetNetwork(NetworkConditions),
    Disk(usize, DiskHealth),
    /// All disks fill up together, because they hold the same data.
    AllFull,
    Skew(usize, i64),
    /// Power fails, and some durable data is damaged. The host cannot start until the faults stop.
    Damage(usize),
    /// The leader is requested to hand leadership over to this host.
    HandOver(usize),
}

/// Returns the next fault and the time until the one after it.
#[must_use]
pub fn draw(chance: &SeededRng, hosts: usize) -> (Fault, Duration) {
    let delay = if chance.permille(300) {
        chance.millis(0..50)
    } else {
        chance.millis(50..900)
    };
    let host = || usize::try_from(chance.below(hosts as u64)).unwrap_or(0);
    let fault = match chance.below(100) {
        0..9 => Fault::Kill(host()),
        9..12 => Fault::KillAfterVote(host()),
        12..18 => Fault::KillInWrite(host(), chance.within(1..60)),
        18..20 => Fault::KillAll,
        20..39 => Fault::Start(host()),
        39..43 => Fault::Stop(host()),
        43..49 => Fault::Pause(host()),
        49..57 => Fault::Resume(host()),
        57..64 => Fault::Split(chance.within(1..1 << hosts)),
        64..70 => Fault::CutOneWay(host(), host()),
        70..79 => Fault::Mend,
        79..84 => Fault::SetNetwork(NetworkConditions {
            loss_permille: chance.within(0..200),
            twice_permille: chance.within(0..100),
            delay_ms_max: chance.within(1..120),
        }),
        84..86 => Fault::SetNetwork(NetworkConditions::FAIR),
        86..88 => Fault::Disk(host(), DiskHealth::Slow(chance.millis(10..400))),
        88..89 => Fault::Disk(host(), DiskHealth::Failing),
        89..90 => Fault::Disk(host(), DiskHealth::Full),
        90..91 => Fault::AllFull,
        91..92 => Fault::Disk(host(), DiskHealth::Good),
        92..94 => Fault::Skew(host(), skew(chance)),
        94..96 => Fault::Damage(host()),
        _ => Fault::HandOver(host()),
    };
    (fault, delay)
}

fn skew(chance: &SeededRng) -> i64 {
    let skew = i64::try_from(chance.below(2 * SKEW_MS_MAX)).unwrap_or(0);
    skew - i64::try_from(SKEW_MS_MAX).unwrap_or(0)
}

impl Cluster {
    pub fn inject(&mut self, fault: Fault) {
        self.bury();
        self.world.trace.event(format_args!("fault: {fault:?}"));
        match fault {
            Fault::Kill(host) => self.hosts[host].kill(),
            Fault::KillInWrite(host, steps) => {
                if let Some(life) = self.hosts[host].life() {
                    life.disk.lose_power_after(steps);
                }
            }
            Fault::KillAfterVote(host) => {
                self.hosts[host]
                    .life()
                    .into_iter()
                    .for_each(|life| life.process.die_after_vote());
            }
            Fault::KillAll => self.hosts.iter_mut().for_each(crate::host::Host::kill),
            Fault::Start(host) => {
                if self.hosts[host].life().is_none() {
                    self.hosts[host].start(muster_manager::Start::Member);
                }
            }
            Fault::Stop(host) => self.hosts[host].stop(),
            Fault::Pause(host) => self.hosts[host]
                .life()
                .into_iter()
                .for_each(|life| life.process.pause()),
            Fault::Resume(host) => self.hosts[host]
                .life()
                .into_iter()
                .for_each(|life| life.process.resume()),
            Fault::Split(side) => self.split(side),
            Fault::CutOneWay(from, to) => self
                .world
                .network
                .cut(self.hosts[from].raft_id, self.hosts[to].raft_id),
            Fault::Mend => self.world.network.mend(),
            Fault::SetNetwork(conditions) => self.world.network.set_conditions(conditions),
            Fault::Disk(host, health) => {
                self.hosts[host]
                    .life()
                    .into_iter()
                    .for_each(|life| life.disk.set_health(health));
            }
            Fault::AllFull => {
                for life in self.hosts.iter().filter_map(crate::host::Host::life) {
                    life.disk.set_health(DiskHealth::Full);
                }
            }
            Fault::Skew(host, skew_ms) => self.hosts[host].clock.set(skew_ms),
            Fault::Damage(host) => {
                self.hosts[host].kill();
                self.hosts[host].damage();
            }
            Fault::HandOver(host) => self.hand_over(host),
        }
    }

    fn split(&self, side: u64) {
        let inside = |raft_id: u64| side & (1 << (raft_id - 1)) != 0;
        for from in &self.hosts {
            for to in self
                .hosts
                .iter()
                .filter(|to| inside(from.raft_id) != inside(to.raft_id))
            {
                self.world.network.cut(from.raft_id, to.raft_id);
            }
        }
    }

    fn hand_over(&self, host: usize) {
        let raft_id = self.hosts[host].raft_id;
        let trace = self.world.trace.clone();
        if let Some(leader) = self.leader() {
            tokio::spawn(async move {
                let requested = leader
                    .members()
                    .hand_over(raft_id)
                    .await
                    .map_err(|why| why.to_string());
                trace.event(format_args!(
                    "{raft_id}: requested to take over: {requested:?}"
                ));
            });
        }
    }

    /// Clears all faults, repairs damaged logs and starts every host.
    pub fn clear_faults(&mut self) {
        self.world.trace.event(format_args!("the faults stop"));
        self.world.network.mend();
        self.world.network.set_conditions(NetworkConditions::FAIR);
        for host in &self.hosts {
            if let Some(life) = host.life() {
                life.disk.set_health(DiskHealth::Good);
                life.disk.lose_power_after(0);
                life.process.live_on_after_vote();
                life.process.resume();
            }
        }
        self.hosts.iter_mut().for_each(crate::host::Host::repair);
        self.start_all();
    }
}
