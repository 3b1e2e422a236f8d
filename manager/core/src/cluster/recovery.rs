//! Builds the state with which a cluster continues after the loss of its managers. The cluster then
//! has one manager, and one copy of the state decides.
//!
//! Called while no manager runs, by `recover` on a survivor and by `restore` from a backup. The
//! result does not go through a log: a new log begins with it. Changes that the copy lacks are
//! lost, although agents may have seen them. Counters therefore skip far ahead so that no number
//! from the lost part is issued again.

use muster_types::{
    cluster::Cluster,
    id::{NodeId, TaskId},
    node::{Node, NodeSpec, Role},
    time::Timestamp,
    trust::NodeCertificate,
    version::{RaftId, Term, Version},
};

use crate::{
    apply,
    formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
    rejection::Rejection,
    services::task_steps,
    state::{LogPosition, RAFT_ID_BITS, State},
};

/// Number of log indexes to skip. No cluster executes that many commands between a copy and the
/// loss of its managers.
const NUMBERS_SKIPPED: u64 = 1 << 32;

/// Number of revisions of each secret and config to skip. Nodes may still have files with the numbers
/// that were issued after the copy.
const REVISIONS_SKIPPED: u64 = 1_000;

/// Returns the Raft id of the only manager. No other manager ever had it, not even in a cluster
/// that was recovered earlier from the same copy: the bits above [`RAFT_ID_BITS`] count seconds.
#[must_use]
pub fn next_raft_id(cluster: &Cluster, at: Timestamp) -> RaftId {
    let after_all_known = (cluster.next_raft_id.0 >> RAFT_ID_BITS).saturating_add(1);
    RaftId(after_all_known.max(at.millis() / 1_000) << RAFT_ID_BITS)
}

/// Returns a number above every earlier incarnation. It counts milliseconds, because the copy may
/// be older than another recovery.
fn next_incarnation(cluster: &Cluster, at: Timestamp) -> u64 {
    cluster.incarnation.saturating_add(1).max(at.millis())
}

/// The only manager: one that survived, or one that takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    pub id: NodeId,
    pub address: String,
    pub certificate: Option<NodeCertificate>,
}

/// Returns the recovered state and the survivor's id in the new Raft group.
///
/// Former managers become workers, because their agents may still run containers. Their Raft ids
/// are retired. A node that had the survivor's address is removed, because its host is the
/// survivor's.
pub fn recovered(
    mut state: State,
    survivor: &Survivor,
    at: Timestamp,
    term: Term,
) -> Result<(State, RaftId), Rejection> {
    let index = state.applied.index.saturating_add(NUMBERS_SKIPPED);
    state.applied = LogPosition { term, index };
    let version = Version(index);
    state.files.skip_revisions(REVISIONS_SKIPPED);
    apply::interrupt_deployments(&mut state);
    apply::interrupt_operations(&mut state);
    state.standbys_mut().recover();
    apply::begin_format(&mut state, PREVIOUS_LOG_FORMAT);
    if state.is_confined() {
        // Version 0.3 would ignore the confinement.
        apply::begin_format(&mut state, LOG_FORMAT);
    }
    let pins_volumes = crate::volumes::any_service_pins(&state);
    let volumes = state.volumes_mut();
    volumes.recover(at);
    volumes.is_unconfirmed = pins_volumes || volumes.pinned().next().is_some();
    let cluster = state.cluster.as_mut().ok_or(Rejection::NoCluster)?;
    let raft_id = next_raft_id(cluster, at);
    cluster.next_raft_id = RaftId(raft_id.0.saturating_add(1));
    cluster.incarnation = next_incarnation(cluster, at);
    cluster.version = version;

    let lost: Vec<_> = state
        .managers()
        .filter(|node| node.id != survivor.id)
        .cloned()
        .collect();
    let displaced = state
        .nodes()
        .filter(|node| node.id != survivor.id && node.address == survivor.address);
    let displaced: Vec<NodeId> = displaced.map(|node| node.id).collect();
    displaced
        .into_iter()
        .for_each(|id| displace(&mut state, id, at, version));
    for node in state
        .nodes
        .values_mut()
        .filter(|node| node.raft_id.is_some())
    {
        node.spec.role = Role::Worker;
        node.raft_id = None;
        node.version = version;
        node.updated_at = at;
    }
    let node = state.nodes.entry(survivor.id).or_insert_with(|| Node {
        id: survivor.id,
        version,
        created_at: at,
        updated_at: at,
        spec: NodeSpec::default(),
        description: None,
        address: String::new(),
        raft_id: None,
        certificate: None,
        certified_until: None,
        log_format: LOG_FORMAT,
        last_seen: None,
    });
    node.spec.role = Role::Manager;
    node.raft_id = Some(raft_id);
    node.address.clone_from(&survivor.address);
    node.log_format = LOG_FORMAT;
    node.version = version;
    node.updated_at = at;
    if survivor.certificate.is_some() {
        node.certificate.clone_from(&survivor.certificate);
    }
    for node in &lost {
        apply::note_departure(&mut state, node, version, at);
    }
    let nodes = state.nodes().map(|node| node.id).collect();
    state.volumes_mut().expect_reports(nodes);
    Ok((state, raft_id))
}

/// Marks a state from a backup, whose original may still run and use its stores, DNS zones and shared storage.
/// [`recovered`] must follow.
pub fn inherit(state: &mut State) {
    crate::routing::dns::set_inherited(state, true);
    suspend_access(state);
    std::sync::Arc::make_mut(&mut state.keys).is_account_inherited =
        state.routing().account.is_some();
    // The last stage only makes this backup.
    std::sync::Arc::make_mut(&mut state.keys)
        .rotation
        .take_if(|rotation| rotation.stage == crate::state::RotationStage::Backups);
    for store in state.operations_mut().stores.values_mut() {
        store.is_inherited |= !store.is_read_only;
    }
    state.operations_mut().original = Some(crate::volumes::original::of_saved(state));
}

/// A backup cannot know what was revoked after it. Sessions end, join tokens are replaced, and access tokens wait
/// for an admin.
fn suspend_access(state: &mut State) {
    state.tokens.clear();
    let access = std::sync::Arc::make_mut(&mut state.access);
    access
        .tokens
        .retain(|_, token| token.kind == muster_types::access::TokenKind::Token);
    access.suspended = access.tokens.keys().copied().collect();
}

/// Removes the access tokens of a backup, which [`inherit`] would only suspend.
pub fn revoke_tokens(state: &mut State) {
    std::sync::Arc::make_mut(&mut state.access).tokens.clear();
}

fn displace(state: &mut State, id: NodeId, at: Timestamp, version: Version) {
    let tasks: Vec<TaskId> = state.tasks_of_node(id).map(|task| task.id).collect();
    for task in tasks {
        state.edit_task(task, |task| {
            if task.status.state.is_final() {
                task.status.removed = true;
            } else {
                task_steps::orphan(task, at);
            }
            task.version = version;
        });
    }
    if let Some(node) = state.nodes.remove(&id) {
        let until = apply::void_until(state, &node);
        state.removed_nodes.insert(id, until);
        let hostname = node.description.as_ref().map(|said| said.hostname.as_str());
        state.volumes_mut().forget_node(id, hostname);
    }
    apply::forget_node(state, at, id);
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use muster_types::{
        cluster::ClusterSpec,
        id::{ClusterId, NetworkId},
        network::{AttachedContainer, ForeignContainer, Network, NetworkSpec},
        service::{JobRun, Mode},
        task::Slot,
    };

    use super::*;
    use crate::plan::schedule::fixture::{self, NOW};

    const TERM: Term = Term(9);

    fn manager(number: u128) -> Node {
        let mut node = fixture::node(number);
        node.spec.role = Role::Manager;
        node.raft_id = Some(RaftId(u64::try_from(number).expect("small")));
        node
    }

    /// Returns a cluster with three managers and a task on each of the first two.
    fn lost() -> State {
        let nodes = [manager(1), manager(2), manager(3)];
        let service = fixture::service(1);
        let tasks = [
            fixture::task(1, &service, 1, &nodes[0]),
            fixture::task(2, &service, 2, &nodes[1]),
        ];
        let (mut state, _) = fixture::cluster(nodes, tasks);
        state.put_service(service);
        state.cluster = Some(Cluster {
            id: ClusterId::from_bits(1),
            version: Version(1),
            created_at: NOW,
            spec: ClusterSpec::default(),
            next_raft_id: RaftId(4),
            former_lease: None,
            incarnation: 1,
            unlock_key: None,
        });
        state
    }

    fn survivor(number: u128, address: &str) -> Survivor {
        Survivor {
            id: NodeId::from_bits(number),
            address: address.to_owned(),
            certificate: None,
        }
    }

    #[test]
    fn the_survivor_leads_alone_and_the_others_keep_their_tasks() {
        let before = lost();
        let (state, raft_id) =
            recovered(before.clone(), &survivor(1, "10.0.0.1:7377"), NOW, TERM).expect("a cluster");
        assert!(
            raft_id.0 >= 1 << RAFT_ID_BITS,
            "4 and others may have been given since"
        );
        let managers: Vec<_> = state
            .managers()
            .map(|node| (node.id, node.raft_id))
            .collect();
        assert_eq!(managers, [(NodeId::from_bits(1), Some(raft_id))]);
        assert!(
            (1..=4)
                .chain([raft_id.0 - 1])
                .all(|id| state.is_retired(RaftId(id)))
                && !state.is_retired(raft_id)
        );
        assert_eq!(state.nodes().count(), 3);
        assert!(
            state.tasks().all(|task| task.is_active()),
            "containers are kept"
        );
        assert!(state.cluster().map(|c| c.incarnation) > before.cluster().map(|c| c.incarnation));
        assert!(state.applied().index > before.applied().index + (1 << 31));
    }

    #[test]
    fn the_later_of_two_recoveries_from_one_copy_counts() {
        let incarnation = |at: Timestamp| {
            let (state, _) =
                recovered(lost(), &survivor(1, "10.0.0.1:7377"), at, TERM).expect("a cluster");
            state.cluster().map(|cluster| cluster.incarnation)
        };
        let first = Timestamp::from_millis(1_700_000_000_000);
        assert!(incarnation(first) < incarnation(first + Duration::from_millis(1)));
    }

    #[test]
    fn a_later_recovery_from_the_same_copy_gets_an_unused_raft_id() {
        let recovered =
            |at| recovered(lost(), &survivor(1, "10.0.0.1:7377"), at, TERM).expect("a cluster");
        let at = Timestamp::from_millis(1_700_000_000_000);
        let (mut earlier, _) = recovered(at);
        let (_, later) = recovered(at + Duration::from_secs(1));
        // The earlier cluster continued for long and demoted its survivor.
        earlier
            .nodes
            .values_mut()
            .for_each(|node| node.raft_id = None);
        let cluster = earlier.cluster.as_mut().expect("a cluster");
        cluster.next_raft_id = RaftId(cluster.next_raft_id.0 + 1_000_000);
        assert!(!earlier.is_retired(later));
        let again = next_raft_id(earlier.cluster().expect("a cluster"), Timestamp::EPOCH);
        assert!(!earlier.is_retired(again), "the clock was set back");
    }

    #[test]
    fn a_new_host_takes_an_old_address_over() {
        let (state, _) =
            recovered(lost(), &survivor(7, "10.0.0.2:7377"), NOW, TERM).expect("a cluster");
        assert!(
            state.node(NodeId::from_bits(2)).is_none() && state.was_removed(NodeId::from_bits(2))
        );
        let lost = state.task(TaskId::from_bits(2)).expect("kept as history");
        assert!(lost.status.state.is_final() && lost.status.removed);
        assert_eq!(
            state.managers().map(|node| node.id).collect::<Vec<_>>(),
            [NodeId::from_bits(7)]
        );
    }

    #[test]
    fn a_displaced_node_leaves_its_networks_and_its_jobs() {
        let mut state = lost();
        let [gone, other] = [2, 3].map(NodeId::from_bits);
        let container = |node_id: NodeId| AttachedContainer {
            task_id: TaskId::from_bits(node_id.bits() + 100),
            node_id,
            address: [10, 9, 0, 9].into(),
            container: ForeignContainer {
                id: "shell".to_owned(),
                name: "shell".to_owned(),
                aliases: Vec::new(),
                name_servers: Vec::new(),
            },
        };
        state.put_network(Network {
            id: NetworkId::from_bits(1),
            version: Version(1),
            created_at: NOW,
            spec: NetworkSpec::new("app"),
            subnet: "10.9.0.0/24".parse().expect("a subnet"),
            number: 1,
            gateways: [(gone, [10, 9, 0, 1].into()), (other, [10, 9, 0, 2].into())].into(),
            containers: vec![container(gone)],
        });
        let mut job = fixture::service(2);
        job.spec.mode = Mode::GlobalJob;
        job.run = Some(Arc::new(JobRun {
            schedule: None,
            since: job.template_version,
            started_at: NOW,
            completed: [gone, other].map(Slot::Node).into(),
        }));
        state.put_service(job.clone());
        let (state, _) =
            recovered(state, &survivor(7, "10.0.0.2:7377"), NOW, TERM).expect("a cluster");
        let network = state.network(NetworkId::from_bits(1)).expect("it stays");
        assert_eq!(network.gateways.keys().collect::<Vec<_>>(), [&other]);
        assert_eq!(network.containers, []);
        let run = state.service(job.id).and_then(|job| job.run.as_deref());
        assert_eq!(
            run.map(|run| &run.completed),
            Some(&[Slot::Node(other)].into())
        );
    }

    #[test]
    fn without_a_cluster_there_is_nothing_to_recover() {
        let rejected = recovered(State::default(), &survivor(1, ""), NOW, TERM).map(|_| ());
        assert_eq!(rejected, Err(Rejection::NoCluster));
    }
}
