//! `muster leave`: has the cluster remove this node before the host forgets the cluster, and
//! completes an interrupted leave.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{anyhow, bail};
use muster_agent::executor::Executor;
use muster_ca::IdentityKeeper;
use muster_proto::{rejection::RejectionReason, v1};
use muster_types::{id::NodeId, node::Role, show::counted, task_state::DesiredState};
use tracing::{debug, warn};

use crate::{
    identity::record::Record,
    member::Member,
    transitions::force::Force,
    transport::{
        manager_addresses::ManagerAddresses,
        managers::{ManagerCallError, Managers},
    },
};

/// Has the cluster remove this node. Without `force`, this is rejected if it would dissolve the cluster
/// or cost its quorum. Returns warnings about the remaining cluster.
pub(crate) async fn part(member: &Member, force: Force) -> anyhow::Result<Vec<String>> {
    if is_only_manager(member) {
        return match force {
            Force::Yes => Ok(Vec::new()),
            Force::No => bail!("{}", dissolves_the_cluster(member)),
        };
    }
    // Taken from this manager's own copy of the state. A removed node is disconnected immediately,
    // so the leader's advice would not arrive.
    let advice = member
        .serving()
        .and_then(|manager| manager.advice_without(member.record().node_id));
    let has_session = member.agent().has_session();
    let warnings = request_removal(&member.managers(), member.record(), has_session, force).await?;
    Ok(if warnings.is_empty() {
        advice.into_iter().collect()
    } else {
        warnings
    })
}

/// Same as [`part`], for a host that is a member by its record and runs none of the member's parts.
pub(crate) async fn part_as(
    record: &Record,
    managers: &ManagerAddresses,
    force: Force,
) -> anyhow::Result<Vec<String>> {
    let keeper = IdentityKeeper::new(record.credentials()?)?;
    request_removal(
        &Managers {
            keeper,
            addresses: managers.all(),
        },
        record,
        false,
        force,
    )
    .await
}

/// Same as [`part`], for a locked manager. It cannot notify the cluster.
pub(crate) fn part_locked(id: NodeId, force: Force) -> anyhow::Result<Vec<String>> {
    match force {
        Force::No => bail!(
            "this manager is locked, so it cannot notify the cluster that it leaves; unlock it \
             first with `muster unlock`, or leave with --force"
        ),
        Force::Yes => Ok(vec![format!(
            "the cluster does not know that this node has left; take it out with \
             `muster node rm --force {id}` on a manager"
        )]),
    }
}

/// Calls without `force` first, even if the user forces the leave. The cluster's objection shows the
/// user what to take care of afterwards.
async fn request_removal(
    managers: &Managers,
    record: &Record,
    has_session: bool,
    force: Force,
) -> anyhow::Result<Vec<String>> {
    let request = v1::DepartRequest {
        force: false,
        challenge: muster_agent::challenge::issue(),
        lacks_session: !has_session,
    };
    let depart = |force| managers.depart(record.node_id, v1::DepartRequest { force, ..request });
    let why_not = match (depart(false).await, force) {
        (Ok(()), _) => return Ok(Vec::new()),
        (Err(why), Force::No) => {
            return Err(anyhow!("{}", rejection(&why, record.node_id, record.role)));
        }
        (Err(why), Force::Yes) => why,
    };
    let outcome = match &why_not {
        ManagerCallError::Rejected { .. } => depart(true).await,
        ManagerCallError::NoResponse(_) | ManagerCallError::Nobody => Ok(()),
    };
    let warnings = consequences(
        &why_not,
        outcome.err().as_ref(),
        record.node_id,
        record.role,
    );
    warnings
        .iter()
        .for_each(|warning| tracing::warn!("this node leaves the cluster anyway: {warning}"));
    Ok(warnings)
}

/// Names the safe way first, and then the cost of `--force`.
fn rejection(why: &ManagerCallError, id: NodeId, role: Role) -> String {
    if let ManagerCallError::Rejected {
        reason: Some(RejectionReason::VolumesAtRisk | RejectionReason::NodeRemoved(_)),
        ..
    } = why
    {
        return why.to_string();
    }
    match (why, role) {
        (ManagerCallError::Rejected { .. }, Role::Manager) => format!(
            "the cluster refused to remove this node: {why}; if that is impossible, leave with \
             --force, but the remaining managers may then have no quorum"
        ),
        (ManagerCallError::Rejected { .. }, Role::Worker) => format!(
            "the cluster refused to remove this node: {why}; with --force it leaves anyway, and \
             stays in the cluster's list until `muster node rm --force {id}`"
        ),
        (
            ManagerCallError::NoResponse(_) | ManagerCallError::Nobody,
            Role::Manager | Role::Worker,
        ) => format!(
            "the cluster was not notified that this node leaves: {why}; repeat the command once a \
             manager can be reached, or leave with --force, and take the node out with \
             `muster node rm --force {id}` on a manager later"
        ),
    }
}

/// Returns the warnings after a node has left despite `why_not`. `unreported` is set if the cluster has
/// still not removed the node.
fn consequences(
    why_not: &ManagerCallError,
    unreported: Option<&ManagerCallError>,
    id: NodeId,
    role: Role,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let unreported = match why_not {
        ManagerCallError::Rejected { .. } => unreported,
        ManagerCallError::NoResponse(_) | ManagerCallError::Nobody => Some(why_not),
    };
    if let (ManagerCallError::Rejected { .. }, Role::Manager) = (why_not, role) {
        warnings.push(format!(
            "{}; if the remaining managers have no leader now, start the others again, or run \
             `muster recover` on one of them",
            why_not.happened()
        ));
    }
    warnings.extend(unreported.map(|why| {
        format!(
            "the cluster does not know that this node has left: {}; take it out with \
             `muster node rm --force {id}` on a manager",
            why.happened()
        )
    }));
    warnings
}

/// Decides by the cluster's own list of managers. A node is not in it if it was demoted, or if its
/// manager has no state yet.
fn is_only_manager(member: &Member) -> bool {
    let own = member.record().node_id;
    member.serving().is_some_and(|manager| {
        manager
            .replica()
            .read(|state| state.managers().map(|manager| manager.id).eq([own]))
    })
}

fn dissolves_the_cluster(member: &Member) -> String {
    let counts = member.manager().map(|manager| {
        manager.replica().read(|state| {
            let wanted = state
                .tasks()
                .filter(|task| task.desired <= DesiredState::Running && task.is_active());
            (
                state.services().count(),
                wanted.count(),
                state.nodes().count().saturating_sub(1),
            )
        })
    });
    let (services, tasks, others) = counts.unwrap_or_default();
    let services = counted(services, "service");
    let tasks = counted(tasks, "task");
    let volumes = member.manager().and_then(|manager| {
        manager
            .replica()
            .read(|state| muster_manager::stranded_volumes(state, member.record().node_id))
    });
    let tasks = match volumes {
        Some(volumes) => format!("{tasks} (the data of {volumes} stays on this host)"),
        None => tasks,
    };
    match others {
        0 => format!(
            "this node is the cluster's only manager: leaving dissolves the cluster and stops \
             {services} with {tasks}; repeat with --force to do that"
        ),
        _ => format!(
            "this node is the cluster's only manager; promote another node first with \
             `muster node promote NODE`, or dissolve the cluster, with {services} and {tasks}, by repeating \
             the command with --force"
        ),
    }
}

/// Removes the containers that an interrupted `leave` left in the engine. Returns their number and
/// warnings.
pub(crate) async fn remove_containers(
    executor: Arc<dyn Executor>,
    node: NodeId,
) -> anyhow::Result<(u32, Vec<String>)> {
    let mut removed = 0;
    for found in executor.list().await? {
        executor.remove(&found.container).await?;
        removed += 1;
    }
    let none = BTreeSet::new();
    if let Err(error) = executor.keep_networks(&none, &BTreeSet::new()).await {
        warn!(%error, "the engine keeps a network of this node");
    }
    let warning = remove_traces(&*executor, node).await;
    // Without these rules there is nothing to remove.
    if let Err(error) = muster_network::plumbing::clients::remove(node).await {
        debug!(%error, "no nftables rules for clients' addresses were removed");
    }
    Ok((removed, warning.into_iter().collect()))
}

/// Removes the bridges and the nftables rules of a node without containers. They do no harm, so an error
/// is only a warning.
pub(crate) async fn remove_traces(executor: &dyn Executor, node: NodeId) -> Option<String> {
    let of_networks = remove_networks(node).await;
    let of_engine = executor.leave().await.err().map(|error| error.to_string());
    let error = of_engine.or(of_networks)?;
    let warning = format!(
        "a bridge or nftables rules of this node remain on the host: {error}; restart the host to \
         remove them"
    );
    warn!("{warning}");
    Some(warning)
}

/// Maximum number of further attempts to remove a bridge, and the delay before each.
const REMOVALS_MAX: usize = 25;
const REMOVAL_DELAY: std::time::Duration = std::time::Duration::from_millis(200);

/// Returns the reason why a bridge or nftables rules of the node's networks stay.
async fn remove_networks(node: NodeId) -> Option<String> {
    let mut removed = muster_network::remove_networks(node).await;
    // The kernel removes the interfaces of containers a moment after they exit, and the network process may be
    // removing the same things.
    for _ in 0..REMOVALS_MAX {
        if removed.is_ok() {
            break;
        }
        tokio::time::sleep(REMOVAL_DELAY).await;
        removed = muster_network::remove_networks(node).await;
    }
    removed.err().map(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, time::Duration};

    use async_trait::async_trait;
    use futures_util::stream::{self, BoxStream, StreamExt};
    use muster_agent::executor::{
        ContainerId, ContainerState, CredentialSource, EngineDescription, ExecOutput,
        ExecutorError, Exit, FoundContainer, LogItem, LogOptions, PreparedContainer, Result,
        command::{AttachedCommand, CommandSpec},
    };
    use muster_types::{
        assignment::Assignment,
        pin::{Resolution, ResolveError},
        registry::{CredentialsError, RegistryCredentials},
    };

    use super::*;

    const ID: NodeId = NodeId::from_bits(7);

    /// An engine without containers, which may not change nftables rules.
    #[derive(Debug)]
    struct RestrictedEngine;

    #[async_trait]
    impl Executor for RestrictedEngine {
        async fn leave(&self) -> Result<()> {
            Err(ExecutorError::Failed(
                "iptables-legacy: Permission denied".to_owned(),
            ))
        }

        async fn list(&self) -> Result<Vec<FoundContainer>> {
            Ok(Vec::new())
        }

        async fn describe(&self) -> EngineDescription {
            crate::engine::unavailable(
                crate::engine::EngineKind::Sim,
                &anyhow!("nothing runs here"),
            )
        }

        async fn resolve(
            &self,
            _: &str,
            _: Option<&RegistryCredentials>,
        ) -> std::result::Result<Resolution, ResolveError> {
            Err(ResolveError::Missing(String::new()))
        }

        async fn check_login(
            &self,
            _: &RegistryCredentials,
        ) -> std::result::Result<Option<String>, CredentialsError> {
            Ok(None)
        }

        async fn fetch(
            &self,
            _: &Assignment,
            _: &dyn CredentialSource,
            _: &(dyn Fn(String) + Send + Sync),
        ) -> Result<()> {
            Err(ExecutorError::Gone)
        }

        async fn prepare(
            &self,
            _: &Assignment,
            _: &(dyn Fn(String) + Send + Sync),
        ) -> Result<PreparedContainer> {
            Err(ExecutorError::Gone)
        }

        async fn start(&self, _: &ContainerId) -> Result<Option<IpAddr>> {
            Err(ExecutorError::Gone)
        }

        async fn inspect(&self, _: &ContainerId) -> Result<ContainerState> {
            Err(ExecutorError::Gone)
        }

        async fn wait(&self, _: &ContainerId) -> Result<Exit> {
            Err(ExecutorError::Gone)
        }

        async fn stop(&self, _: &ContainerId, _: Duration) -> Result<()> {
            Err(ExecutorError::Gone)
        }

        async fn remove(&self, _: &ContainerId) -> Result<()> {
            Err(ExecutorError::Gone)
        }

        async fn exec(&self, _: &ContainerId, _: &[String], _: Duration) -> Result<ExecOutput> {
            Err(ExecutorError::Gone)
        }

        async fn attach(&self, _: &ContainerId, _: CommandSpec) -> Result<AttachedCommand> {
            Err(ExecutorError::Gone)
        }

        async fn process(&self, _: &ContainerId) -> Result<u32> {
            Err(ExecutorError::Gone)
        }

        fn logs(&self, _: &ContainerId, _: LogOptions) -> BoxStream<'static, Result<LogItem>> {
            stream::empty().boxed()
        }
    }

    #[tokio::test]
    async fn packet_rules_that_remain_are_a_warning() {
        let (removed, warnings) = remove_containers(Arc::new(RestrictedEngine), ID)
            .await
            .unwrap();
        assert_eq!((removed, warnings.len()), (0, 1));
        assert!(
            warnings[0].contains("Permission denied; restart the host"),
            "{warnings:?}"
        );
    }

    fn few_left() -> ManagerCallError {
        let said = "without it only 1 of 2 managers would be up; bring the others back up first"
            .to_owned();
        ManagerCallError::Rejected { said, reason: None }
    }

    fn no_response() -> ManagerCallError {
        ManagerCallError::NoResponse("10.0.0.1:7377 did not respond in time".to_owned())
    }

    #[test]
    fn a_rejection_says_the_safe_way_first_and_what_force_costs() {
        let said = rejection(&few_left(), ID, Role::Manager);
        let safe = said.find("bring the others back up");
        let forced = said.find("--force");
        assert!(
            safe.is_some() && safe < forced && said.contains("may then have no quorum"),
            "{said}"
        );
        for role in [Role::Worker, Role::Manager] {
            let said = rejection(&no_response(), ID, role);
            let safe = said.find("repeat the command");
            let forced = said.find("--force");
            assert!(safe.is_some() && safe < forced, "{said}");
            assert!(
                said.contains(&format!("`muster node rm --force {ID}`")),
                "{said}"
            );
        }
    }

    #[test]
    fn a_forced_leave_returns_warnings_about_the_remaining_cluster() {
        let quorum = "without it only 1 of 2 managers would be up; if the remaining managers have \
                      no leader now";
        let said = consequences(&few_left(), None, ID, Role::Manager);
        assert!(
            said.len() == 1 && said[0].starts_with(quorum) && said[0].contains("`muster recover`"),
            "{said:?}"
        );
        let unreported = format!(
            "10.0.0.1:7377 did not respond in time; take it out with `muster node rm --force {ID}`"
        );
        let said = consequences(&few_left(), Some(&no_response()), ID, Role::Manager);
        assert!(
            said.len() == 2 && said[0].starts_with(quorum) && said[1].contains(&unreported),
            "{said:?}"
        );
        let said = consequences(&no_response(), None, ID, Role::Worker);
        assert!(said.len() == 1 && said[0].contains(&unreported), "{said:?}");
        assert_eq!(
            consequences(&few_left(), None, ID, Role::Worker),
            Vec::<String>::new()
        );
    }
}
