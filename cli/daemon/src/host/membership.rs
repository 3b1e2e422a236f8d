//! Information that this host has about its own membership, even while no other node responds.

use std::path::Path;

use muster_types::id::NodeId;

use crate::{
    identity::record::Record, member::Member, transport::manager_addresses::ManagerAddresses,
};

#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub(crate) record: Record,
    /// The manager that runs here, also if the other managers have removed it.
    pub(crate) manager: Option<muster_manager::Handle>,
    managers: ManagerAddresses,
    /// None for a member whose parts did not start.
    agent: Option<muster_agent::Handle>,
    /// Set if the parts do not run because this host is a clone.
    clone_notice: Option<String>,
}

impl Membership {
    pub(crate) fn of(member: &Member) -> Self {
        let record = member.record().clone();
        let agent = member.agent().clone();
        Self {
            manager: member.manager().cloned(),
            managers: ManagerAddresses::of(&agent, &record),
            record,
            agent: Some(agent),
            clone_notice: None,
        }
    }

    /// Describes a member whose parts did not start. `agent` is the agent's directory. Blocking.
    pub(crate) fn of_nothing_but(
        record: Record,
        agent: &Path,
        clone_notice: Option<String>,
    ) -> Self {
        Self {
            manager: None,
            managers: ManagerAddresses::remembered(agent, &record),
            record,
            agent: None,
            clone_notice,
        }
    }

    pub(crate) fn managers(&self) -> Vec<String> {
        self.managers.latest()
    }

    /// Returns the managers with their ids, as far as the managers have reported them.
    pub(crate) fn identified_managers(&self) -> Vec<(Option<NodeId>, String)> {
        let orders = self.agent.as_ref().map(muster_agent::Handle::orders);
        let ids = orders.and_then(|orders| {
            let orders = orders.borrow();
            let orders = orders.as_ref()?;
            // Both lists are in the same order.
            let ids = orders.manager_ids.iter().copied();
            Some(ids.zip(orders.managers.iter().cloned()).collect::<Vec<_>>())
        });
        let ids = ids.unwrap_or_default();
        let identified = |address: String| {
            let id = ids.iter().find(|(_, known)| *known == address);
            (id.map(|(id, _)| *id), address)
        };
        self.managers().into_iter().map(identified).collect()
    }

    pub(crate) fn agent(&self) -> Option<&muster_agent::Handle> {
        self.agent.as_ref()
    }

    /// Returns why no manager has a session with this node.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.agent
            .as_ref()
            .and_then(muster_agent::Handle::session_problem)
            .or_else(|| self.clone_notice.clone())
    }
}
