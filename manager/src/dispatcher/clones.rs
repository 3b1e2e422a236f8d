//! Distinguishes a node's host from its clones, which have the same certificate.
//!
//! The host at the node's recorded address is the node. A caller is a clone only if a daemon with the node's key
//! responds at that address, and has not issued the caller's challenge. Silence proves nothing, so a restarted daemon,
//! a new address and a router in between never make a clone.
//!
//! A clone remembers the verdict, and reports itself to the leader until it leaves. The leader keeps these reports in
//! memory.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_core::cluster::lease_timing::LeaseTiming;
use muster_proto::metadata::ORIGINAL_METADATA;
use muster_raft::consensus::{Peer, members::Members};
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{Dispatcher, hello, sessions::Sessions};

/// Maximum wait for the daemon at the recorded address. It is half of the time that an agent waits for its welcome.
const PROBE_MAX: Duration = Duration::from_secs(1);
/// Time after its last report at which a clone counts as switched off. It covers several reports.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of listed clones of one node.
const CLONES_MAX: usize = 32;

/// What the daemon at a node's recorded address says about a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostVerdict {
    Original,
    Clone,
    Unknown,
}

/// `recorded` has the address from the state.
pub(crate) async fn judge(members: &Members, recorded: &Peer, challenge: u64) -> HostVerdict {
    if challenge == 0 {
        return HostVerdict::Unknown;
    }
    match timeout(PROBE_MAX, members.knows_challenge(recorded, challenge)).await {
        Ok(Some(true)) => HostVerdict::Original,
        Ok(Some(false)) => HostVerdict::Clone,
        Ok(None) | Err(_) => HostVerdict::Unknown,
    }
}

/// Returns whether some host has sent the node's last heartbeats in time.
pub(crate) fn has_live_session(sessions: &Sessions, node: NodeId, timing: LeaseTiming) -> bool {
    let silence = sessions.silence(node);
    silence.is_some_and(|silence| silence < timing.heartbeat * 2)
}

/// A host that requests a session.
#[derive(Debug)]
pub(super) struct Applicant<'a> {
    pub(super) node: NodeId,
    pub(super) advertised: &'a str,
    /// The source of its connection.
    pub(super) source: Option<IpAddr>,
    pub(super) challenge: u64,
}

impl Applicant<'_> {
    /// Returns whether the host both advertises the recorded address and connects from it.
    fn is_at(&self, recorded: &str) -> bool {
        let has_moved = !self.advertised.is_empty() && self.advertised != recorded;
        let recorded_ip = recorded
            .parse::<SocketAddr>()
            .ok()
            .map(|address| address.ip());
        let source = self.source.map(|ip| ip.to_canonical());
        !has_moved && source.is_some() && source == recorded_ip
    }
}

/// Rejects a clone. The usual session, from the recorded address and in place of no other, costs no probe.
pub(super) async fn check(dispatcher: &Dispatcher, applicant: Applicant<'_>) -> Result<(), Status> {
    let node = applicant.node;
    let (address, timing) = dispatcher
        .replica
        .read(|state| Some((state.node(node)?.address.clone(), LeaseTiming::of(state))))
        .ok_or_else(|| hello::not_a_member(node))?;
    let has_session = dispatcher.sessions.silence(node).is_some();
    if applicant.challenge == 0 || (applicant.is_at(&address) && !has_session) {
        return Ok(());
    }
    let recorded = Peer {
        node_id: node,
        address,
    };
    match judge(&dispatcher.members, &recorded, applicant.challenge).await {
        HostVerdict::Original => Ok(()),
        HostVerdict::Clone => Err(rejection(&recorded)),
        HostVerdict::Unknown => {
            // One lost probe must not give the node to a clone while the original sends heartbeats.
            let is_in_use = has_live_session(&dispatcher.sessions, node, timing);
            if is_in_use && !applicant.is_at(&recorded.address) {
                return Err(Status::unavailable(format!(
                    "the node at {} still has a session; one from another address begins once that has ended",
                    recorded.address
                )));
            }
            Ok(())
        }
    }
}

fn rejection(original: &Peer) -> Status {
    let mut status = Status::failed_precondition(format!(
        "this host is a clone of node {}, which runs at {}",
        original.node_id, original.address
    ));
    if let Ok(address) = original.address.parse() {
        status.metadata_mut().insert(ORIGINAL_METADATA, address);
    }
    status
}

type LastReports = BTreeMap<IpAddr, Instant>;

/// The clones that have reported to this manager, by the node whose identity they have.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownClones(Arc<Mutex<BTreeMap<NodeId, LastReports>>>);

impl KnownClones {
    pub(crate) fn note(&self, node: NodeId, clone: IpAddr) {
        let mut nodes = self.0.locked();
        expire(&mut nodes);
        let clones = nodes.entry(node).or_default();
        if clones.len() < CLONES_MAX || clones.contains_key(&clone) {
            clones.insert(clone, Instant::now());
        }
    }

    pub(crate) fn forget(&self, node: NodeId, clone: IpAddr) {
        if let Some(clones) = self.0.locked().get_mut(&node) {
            clones.remove(&clone);
        }
    }

    /// Returns the nodes that have clones, each with the addresses of these.
    pub(crate) fn list(&self) -> Vec<(NodeId, Vec<String>)> {
        let mut nodes = self.0.locked();
        expire(&mut nodes);
        nodes
            .iter()
            .map(|(node, clones)| (*node, clones.keys().map(ToString::to_string).collect()))
            .collect()
    }
}

fn expire(nodes: &mut BTreeMap<NodeId, LastReports>) {
    nodes.retain(|_, clones| {
        clones.retain(|_, reported_at| reported_at.elapsed() < REPORT_LIFETIME);
        !clones.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bits(1);

    #[test]
    fn only_a_host_that_advertises_the_recorded_address_and_connects_from_it_needs_no_probe() {
        let is_at = |advertised: &str, source: &str, recorded: &str| {
            let applicant = Applicant {
                node: NODE,
                advertised,
                source: source.parse().ok(),
                challenge: 1,
            };
            applicant.is_at(recorded)
        };
        assert!(is_at("10.0.0.2:7377", "10.0.0.2", "10.0.0.2:7377"));
        assert!(is_at("10.0.0.2:7377", "::ffff:10.0.0.2", "10.0.0.2:7377"));
        assert!(!is_at("10.0.0.2:7377", "10.0.0.3", "10.0.0.2:7377"));
        assert!(!is_at("10.0.0.2:7378", "10.0.0.2", "10.0.0.2:7377"));
        assert!(!is_at("host2:7377", "", "host2:7377"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_clone_is_listed_until_it_leaves_or_stops_reporting() {
        let clones = KnownClones::default();
        let leaving = IpAddr::from([10, 0, 0, 3]);
        let silent = IpAddr::from([10, 0, 0, 4]);
        clones.note(NODE, leaving);
        clones.note(NODE, silent);
        clones.forget(NODE, leaving);
        assert_eq!(clones.list(), [(NODE, vec!["10.0.0.4".to_owned()])]);
        tokio::time::advance(REPORT_LIFETIME).await;
        assert!(clones.list().is_empty());
    }
}
