//! The standby copies and the fences of the hosts. The orders, the leases and the promotions are the real ones.
//!
//! A promotion names the loss of the writes that its copy lacks. They must lie in the period that it records, and after
//! a failover within `max_loss`. A former primary takes no write while its successor runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::{
    cluster::liveness::ClusterView,
    command::{Command, StandbyCommand, VolumeCommand},
    volumes::{
        operations::{standby_orders, standbys},
        standby_leases::{self, LeaseVerdict},
        standbys::{cluster_max_loss, current_volumes},
    },
};
use muster_types::{
    id::{NodeId, StandbyId, TaskId},
    standby::{
        CopyReport, LostPeriod, PromotionCause, SenderReport, StandbyOrder, StandbyOrders,
        StandbyReport, StandbyStep, lease_span,
    },
    time::Timestamp,
    version::Version,
};

use super::{Container, Rules, Site, Writes};

#[derive(Debug, Default)]
pub(crate) struct StandbyHosts {
    /// Only last rounds get through.
    pub(crate) are_rounds_stalled: bool,
    pub(crate) promotions: u32,
    /// The writes whose loss a promotion has named.
    pub(super) given_up: Writes,
    copies: BTreeMap<StandbyId, StoredCopy>,
    leases: BTreeMap<(NodeId, StandbyId), Lease>,
    /// The tasks that ran on a primary when its copy was promoted.
    outdated: BTreeSet<TaskId>,
}

/// The writes of a copy are among the site's uploads, where a claim finds them.
#[derive(Debug)]
struct StoredCopy {
    node: NodeId,
    volumes: Vec<String>,
    /// `None` once the node's orders no longer list the standby.
    step: Option<StandbyStep>,
    moment: Option<Timestamp>,
    last_round: Option<Version>,
    granted_at: Timestamp,
}

impl StoredCopy {
    fn is_open(&self) -> bool {
        matches!(
            self.step,
            Some(StandbyStep::Rounds | StandbyStep::LastRound(_))
        )
    }
}

#[derive(Debug)]
struct Lease {
    volumes: Vec<String>,
    span: Duration,
    until: Timestamp,
}

impl Site {
    pub(super) fn is_frozen(&self, node: NodeId, name: &String) -> bool {
        let mut leases = self.standby.leases.iter();
        self.rules != Rules::PrimaryNeverFreezes
            && leases.any(|((own, _), lease)| {
                *own == node && lease.volumes.contains(name) && lease.until <= self.now
            })
    }

    /// Checks a container that has taken a write.
    pub(super) fn check_single_primary(&mut self, container: &Container) {
        let ((task, name), node) = container;
        let mut others = self.containers.iter();
        let has_successor = others.any(|((_, own), other)| own == name && other != node);
        if has_successor && self.standby.outdated.contains(task) {
            self.violate(format!(
                "the former primary {node} takes a write to {name} while its successor runs"
            ));
        }
    }

    /// Does what the hosts and the leader do for the standbys in one round.
    pub(super) fn run_standbys(&mut self) {
        if !standbys::is_in_use(&self.state) && self.standby.leases.is_empty() {
            return;
        }
        // A claim has taken these.
        let uploads = &self.uploads;
        self.standby.copies.retain(|id, copy| {
            let mut names = copy.volumes.iter();
            copy.moment.is_none()
                || names.all(|name| uploads.contains_key(&(id.upload(), name.clone())))
        });
        self.renew_leases();
        // These have not received the order to stop, so only their fences keep them from writing.
        let mut unattended = self.running_containers();
        unattended.retain(|((task, _), node)| {
            self.off.contains(node) || self.standby.outdated.contains(task)
        });
        self.write(unattended);

        let mut orders = BTreeMap::new();
        for node in self.hosts_that_are_on() {
            orders.extend(standby_orders::of_node(&self.state, node).map(|own| (node, own)));
        }
        for (node, own) in &orders {
            self.receive(*node, own);
        }
        for (node, own) in &orders {
            for order in &own.sends {
                self.send_round(*node, order);
            }
        }
        for (node, own) in &orders {
            let report = self.report(own);
            self.liveness.note_standby(*node, report, self.now);
        }
        let view = ClusterView {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
        };
        for command in standbys::next(view, &mut self.ids) {
            if let Command::Volumes(VolumeCommand::Standby(command)) = &command
                && let StandbyCommand::Promote { id, lost, .. } = **command
            {
                self.check_promotion(id, lost);
            }
            self.commit(command);
        }
    }

    fn renew_leases(&mut self) {
        self.standby.leases.retain(|(node, id), lease| {
            if self.off.contains(node) {
                return true;
            }
            if let Some(copy) = self.standby.copies.get_mut(id)
                && copy.is_open()
                && copy.moment.is_some()
                && !self.off.contains(&copy.node)
            {
                copy.granted_at = self.now;
                lease.until = self.now + lease.span;
            }
            match standby_leases::verdict(&self.state, *node, *id, &lease.volumes) {
                LeaseVerdict::Granted => {
                    lease.until = self.now + lease.span;
                    true
                }
                LeaseVerdict::Withheld => true,
                LeaseVerdict::Released => false,
                LeaseVerdict::Obsolete if self.rules == Rules::FormerPrimaryThaws => false,
                LeaseVerdict::Obsolete => {
                    let mut containers = self.containers.iter();
                    containers.any(|((_, name), own)| own == node && lease.volumes.contains(name))
                }
            }
        });
    }

    fn receive(&mut self, node: NodeId, orders: &StandbyOrders) {
        self.standby.copies.retain(|id, copy| {
            if copy.node != node {
                return true;
            }
            copy.step = None;
            let is_wanted = orders.kept.contains(&id.upload())
                || orders.receives.iter().any(|order| order.id == *id);
            if !is_wanted {
                self.uploads.retain(|(upload, _), _| *upload != id.upload());
            }
            is_wanted
        });
        for order in &orders.receives {
            let copy = self.standby.copies.entry(order.id).or_insert(StoredCopy {
                node,
                volumes: volume_names(order),
                step: None,
                moment: None,
                last_round: None,
                granted_at: self.now,
            });
            copy.step = Some(order.step);
        }
    }

    fn send_round(&mut self, node: NodeId, order: &StandbyOrder) {
        let last_round = match order.step {
            StandbyStep::LastRound(version) => Some(version),
            StandbyStep::Rounds if !self.standby.are_rounds_stalled => None,
            StandbyStep::Rounds | StandbyStep::Seal(_) => return,
        };
        let mut round = Vec::new();
        for claim in &order.claims {
            let disk = self.disks.get(&(node, claim.name.clone()));
            let Some(disk) = disk.filter(|disk| disk.marker == Some(claim.marker)) else {
                return;
            };
            round.push(((order.id.upload(), claim.name.clone()), disk.writes.clone()));
        }
        if self.off.contains(&order.peer) || !self.enforce_fence(node, order) {
            return;
        }
        let copy = self.standby.copies.get_mut(&order.id);
        if let Some(copy) = copy.filter(|copy| copy.is_open()) {
            copy.moment = Some(self.now);
            copy.last_round = last_round;
            self.uploads.extend(round);
        }
    }

    /// Returns false if the order has a fence, and the leader has granted no lease for it yet.
    fn enforce_fence(&mut self, node: NodeId, order: &StandbyOrder) -> bool {
        let Some(fence) = order.fence else {
            return true;
        };
        let volumes = volume_names(order);
        let verdict = standby_leases::verdict(&self.state, node, order.id, &volumes);
        if verdict == LeaseVerdict::Granted {
            let span = lease_span(fence);
            let until = self.now + span;
            let lease = Lease {
                volumes,
                span,
                until,
            };
            self.standby.leases.insert((node, order.id), lease);
        }
        self.standby.leases.contains_key(&(node, order.id))
    }

    fn report(&self, orders: &StandbyOrders) -> StandbyReport {
        let mut report = StandbyReport::default();
        for order in &orders.sends {
            let copy = self.standby.copies.get(&order.id);
            let sender = SenderReport {
                is_caught_up: !self.off.contains(&order.peer),
                last_round: copy.and_then(|copy| copy.last_round),
                ..SenderReport::default()
            };
            report.sends.insert(order.id, sender);
        }
        for order in &orders.receives {
            let copy = &self.standby.copies[&order.id];
            let moment = if self.rules == Rules::CopiesSeemCurrent {
                copy.moment.map(|moment| moment.max(copy.granted_at))
            } else {
                copy.moment
            };
            let sealed = match order.step {
                StandbyStep::Seal(version) => Some(version),
                StandbyStep::Rounds | StandbyStep::LastRound(_) => None,
            };
            let own = CopyReport {
                age: moment.map(|moment| self.now.since(moment)),
                silence: self.now.since(copy.granted_at),
                is_ready: true,
                last_round: copy.last_round,
                sealed,
                ..CopyReport::default()
            };
            report.copies.insert(order.id, own);
        }
        report
    }

    fn check_promotion(&mut self, id: StandbyId, period: LostPeriod) {
        let row = self.state.standbys().get(id).expect("a row").clone();
        let Some(moment) = self.standby.copies.get(&id).and_then(|copy| copy.moment) else {
            self.violate("a copy without a round is promoted".to_owned());
            return;
        };
        let is_failover = row
            .promotion
            .is_some_and(|one| one.cause == PromotionCause::Failover);
        let max_loss = cluster_max_loss(&self.state);
        let volumes: Vec<_> = current_volumes(&self.state, &row).cloned().collect();
        for volume in volumes {
            let name = &volume.name;
            let copied = self.uploads[&(id.upload(), name.clone())].clone();
            let disk = self.disks.get(&(row.primary, name.clone()));
            let disk = disk.filter(|disk| disk.marker == Some(volume.marker()));
            let lost = disk.map(|disk| &disk.writes - &copied).unwrap_or_default();
            for write in lost {
                let at = self.written_at[&write];
                if is_failover && Some(at.since(moment)) > max_loss {
                    self.violate(format!(
                        "a failover loses more of {name} than max_loss allows"
                    ));
                } else if !(period.from..=period.until).contains(&at) {
                    self.violate(format!(
                        "a promotion loses a write to {name} outside of its period"
                    ));
                }
            }
            let owed = self.owed.get(name).cloned().unwrap_or_default();
            self.standby.given_up.extend(&owed - &copied);
            for ((task, own), node) in &self.containers {
                if own == name && *node == row.primary {
                    self.standby.outdated.insert(*task);
                }
            }
        }
        self.standby.promotions += 1;
    }
}

fn volume_names(order: &StandbyOrder) -> Vec<String> {
    order
        .claims
        .iter()
        .map(|claim| claim.name.clone())
        .collect()
}
