//! Carries out the plan of `cluster setup`. Each step either completes or leaves its host as it was.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_proto::v1::{self, Finding, Severity};
use muster_types::{
    node::{Availability, NodeChange, NodeState, Role},
    parse::Address,
    show::listed,
};
use tokio::time::{Instant, sleep};

use super::{
    PARALLEL_MAX, Target, on_host,
    plan::Step,
    wait::{retry_temporary, with_progress},
};
use crate::{
    commands::{
        cluster::{install::install, shell::Shell},
        node::change,
    },
    connect::{Daemon, context_file::KnownNode},
    context::BatchOutcome,
    error::Error,
    out::Out,
    view::{ManagerStatus, NodeView},
};

/// Maximum time for the nodes to become ready, and for new managers to receive the state.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of attempts to join. One fails if the leader changes, or if a slow host misses a deadline.
const JOIN_ATTEMPTS_MAX: u32 = 4;
const JOIN_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of hosts in a message.
const NAMES_MAX: usize = 5;

pub(super) struct FormedCluster {
    pub(super) id: String,
    /// The nodes of the named hosts.
    pub(super) nodes: Vec<KnownNode>,
    manager: Daemon,
    manager_url: String,
}

/// A failure on one host does not stop the installations on the others.
pub(super) async fn install_all(targets: &[Target], out: &mut Out) -> Result<(), Error> {
    let pending: Vec<_> = targets
        .iter()
        .filter_map(|target| Some((&target.shell, target.package.as_ref()?)))
        .collect();
    let mut names: Vec<String> = pending.iter().map(|(shell, _)| shell.to_string()).collect();
    if !names.is_empty() {
        out.note(format_args!("installing on {}", listed(&names, NAMES_MAX)));
    }
    let mut installations = stream::iter(pending)
        .map(|(shell, package)| async move { (shell, install(shell, package).await) })
        .buffer_unordered(PARALLEL_MAX);
    let mut batch = BatchOutcome::default();
    loop {
        let subject = format!("the installation on {}", listed(&names, NAMES_MAX));
        let Some((shell, result)) = with_progress(&subject, out, installations.next()).await else {
            return batch.outcome();
        };
        let finished = shell.to_string();
        names.retain(|name| *name != finished);
        if result.is_ok() {
            out.note(format_args!("{shell}: installed"));
        }
        batch.note(result, out)?;
    }
}

/// Runs the checks of `muster doctor` on the new hosts. One problem keeps all of them out of the cluster.
pub(super) async fn examine_all(targets: &[Target], out: &mut Out) -> Result<(), Error> {
    let new_hosts = targets.iter().filter(|target| target.step.is_new());
    let mut examinations = stream::iter(new_hosts)
        .map(|target| async move { (&target.shell, examine(&target.shell).await) })
        .buffered(PARALLEL_MAX);
    let mut unfit = Vec::new();
    while let Some((shell, findings)) = with_progress("doctor", out, examinations.next()).await {
        let mut has_problem = false;
        for finding in findings? {
            let severity = match finding.severity() {
                Severity::Unspecified | Severity::Ok | Severity::Skipped => continue,
                Severity::Warning => "warning",
                Severity::Problem => "problem",
            };
            has_problem |= finding.severity() == Severity::Problem;
            out.note(format_args!("{shell}: {severity}: {}", finding.message));
        }
        if has_problem {
            unfit.push(shell.to_string());
        } else {
            out.note(format_args!("{shell}: doctor found no problem"));
        }
    }
    if unfit.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "doctor found problems on {}, so no host has joined; repair them there, and run this command again",
        listed(&unfit, NAMES_MAX)
    )))
}

async fn examine(shell: &Shell) -> Result<Vec<Finding>, Error> {
    let daemon = shell.daemon().await?;
    let response = daemon.doctor().examine(v1::ExamineRequest::default()).await;
    Ok(response.map_err(on_host(shell))?.into_inner().findings)
}

/// Changes one host at a time. `manager_index` is a manager of the cluster, or the host that starts it.
pub(super) async fn form_cluster(
    targets: &[Target],
    manager_index: usize,
    out: &mut Out,
) -> Result<FormedCluster, Error> {
    let first = &targets[manager_index];
    let manager = first.shell.daemon().await?;
    if let Step::Init { address } = &first.step {
        let request = v1::InitRequest {
            advertise_addr: address.to_string(),
            lock_managers: false,
        };
        let mut local = manager.local();
        let response = with_progress("the first manager", out, local.init(request)).await;
        response.map_err(on_host(&first.shell))?;
        out.note(format_args!("{}: started the cluster", first.shell));
    }
    let membership = retry_temporary(|| manager.membership(false))
        .await
        .map_err(on_host(&first.shell))?
        .ok_or_else(|| crate::response::missing("the cluster"))?;

    // Promotions come first. Once all hosts have joined, a repeated run changes no role.
    for target in targets {
        if let Step::Promote { node_id } = &target.step {
            let promotion = retry_temporary(|| promote(&manager, node_id));
            let promoted = with_progress("the leader", out, promotion).await;
            promoted.map_err(on_host(&target.shell))?;
            out.note(format_args!("{}: promoted to a manager", target.shell));
        }
    }
    let mut nodes = Vec::new();
    for target in targets {
        let (id, role) = match &target.step {
            Step::Keep { node_id, role } => (node_id.clone(), *role),
            Step::Promote { node_id } => (node_id.clone(), Role::Manager),
            Step::Init { .. } => (membership.node_id.clone(), Role::Manager),
            Step::Join { role, address } => {
                let subject = format!("{} to join", target.shell);
                let joining = join(&target.shell, *role, address, &manager, &membership);
                let node_id = with_progress(&subject, out, joining).await?;
                out.note(format_args!("{}: joined as a {role}", target.shell));
                (node_id, *role)
            }
        };
        nodes.push(KnownNode {
            id,
            address: target.shell.url(),
            is_manager: role == Role::Manager,
        });
    }
    Ok(FormedCluster {
        id: membership.cluster_id,
        nodes,
        manager,
        manager_url: first.shell.url(),
    })
}

/// Returns the id of the new node. `cluster` is the membership of `manager`.
async fn join(
    shell: &Shell,
    role: Role,
    address: &Address,
    manager: &Daemon,
    cluster: &v1::Member,
) -> Result<String, Error> {
    let daemon = shell.daemon().await?;
    let mut attempts = 0;
    loop {
        // This request also waits until the cluster has a leader.
        let token = retry_temporary(|| join_token(manager, role)).await?;
        let request = v1::JoinClusterRequest {
            token,
            address: cluster.advertise_addr.clone(),
            advertise_addr: address.to_string(),
            availability: v1::Availability::from(Availability::Active).into(),
        };
        let status = match daemon.local().join(request).await {
            Ok(response) => return Ok(response.into_inner().node_id),
            Err(status) => status,
        };
        sleep(JOIN_RETRY_DELAY).await;
        // The daemon completes a join whose response was lost.
        if let Ok(Some(member)) = daemon.membership(false).await
            && member.cluster_id == cluster.cluster_id
        {
            return Ok(member.node_id);
        }
        attempts += 1;
        if attempts == JOIN_ATTEMPTS_MAX {
            return Err(on_host(shell)(status));
        }
    }
}

async fn join_token(manager: &Daemon, role: Role) -> Result<String, Error> {
    let request = v1::GetJoinTokenRequest {
        role: v1::Role::from(role).into(),
        rotate: false,
        ttl_ms: None,
        uses: None,
    };
    let response = manager.control().get_join_token(request).await?;
    Ok(response.into_inner().token)
}

/// Drops the warnings, because the number of managers is even only on the way to the planned one.
async fn promote(manager: &Daemon, node_id: &str) -> Result<(), Error> {
    change::make(manager, node_id, None, |node| {
        Ok(NodeChange {
            role: Some(Role::Manager),
            availability: node.availability,
            labels: node.labels.clone(),
            as_written: None,
            system_memory: None,
            public_ips: None,
        })
    })
    .await
    .map(drop)
}

/// Waits until the named hosts are ready and their managers vote. Returns all nodes of the cluster.
pub(super) async fn await_nodes(
    cluster: &FormedCluster,
    out: &mut Out,
) -> Result<Vec<NodeView>, Error> {
    out.note("waiting until the nodes are ready");
    with_progress("the nodes", out, poll_nodes(cluster)).await
}

async fn poll_nodes(cluster: &FormedCluster) -> Result<Vec<NodeView>, Error> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let nodes = retry_temporary(|| cluster.manager.nodes()).await?;
        let waiting: Vec<String> = cluster
            .nodes
            .iter()
            .filter(|known| {
                !nodes
                    .iter()
                    .any(|node| node.id == known.id && is_ready(node))
            })
            .map(|known| known.address.clone())
            .collect();
        if waiting.is_empty() {
            return Ok(nodes);
        }
        if Instant::now() >= deadline {
            return Err(Error::Failed(format!(
                "{} did not become ready within {} seconds; see why with `muster -H {} status`",
                listed(&waiting, NAMES_MAX),
                READY_TIMEOUT.as_secs(),
                cluster.manager_url
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_ready(node: &NodeView) -> bool {
    let has_its_role = match node.manager_status() {
        ManagerStatus::None | ManagerStatus::Leader | ManagerStatus::Reachable => true,
        ManagerStatus::Unreachable | ManagerStatus::Learner | ManagerStatus::Leaving => false,
    };
    node.state == NodeState::Ready && has_its_role
}
