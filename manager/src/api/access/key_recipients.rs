//! Checks who gets the keys of a rotation. They are worthless if the thief gets them, too.

use muster_core::{
    cluster::{keys, problems::ManagerHealth},
    state::{RotationStage, State},
};
use muster_raft::names::NodeNames;
use muster_types::node::NodeState;
use tonic::Status;

use super::AccessApi;

/// A status travels in a header of limited size.
const DOUBTS_MAX: usize = 8;

impl AccessApi {
    pub(super) fn check_recipients(&self, trusted: &[String]) -> Result<(), Status> {
        let health = self.handle.voter_health();
        self.handle.replica.read(|state| {
            // The rotation has a more urgent objection to a restored cluster.
            if state.may_have_original() {
                return Ok(());
            }
            let names = NodeNames::new(state);
            let mut doubts = Vec::new();
            let mut known: Vec<_> = state
                .access()
                .tokens
                .values()
                .map(|token| token.name.clone())
                .collect();
            for node in state.managers() {
                let name = names.of(node);
                let id = node.id.to_string();
                let is_away = self.handle.leases.state(node.id) != NodeState::Ready
                    || matches!(health.get(&node.id), Some(ManagerHealth::Unreachable));
                let is_trusted = node.id == self.handle.config.node_id
                    || trusted.contains(&name)
                    || trusted.contains(&id);
                if is_away && !is_trusted {
                    doubts.push(format!(
                        "manager {name} is not ready, and would get the new keys when it returns; \
                         remove it with `muster node rm --force {name}`, or add `--trust {name}`"
                    ));
                }
                known.extend([name, id]);
            }
            doubts.extend(self.doubtful_tokens(state, trusted));
            for name in trusted.iter().filter(|name| !known.contains(name)) {
                doubts.push(format!(
                    "no manager or token is named {name:.64}; correct --trust"
                ));
            }
            reject(doubts)
        })
    }

    /// The removal of a manager or an admin token starts a rotation over, and leaves its tokens without a creator.
    pub(super) fn check_restart(&self, state: &State, trusted: &[String]) -> Result<(), Status> {
        if matches!(state.keys().stage(), Some(RotationStage::ClusterKey { .. })) {
            reject(self.doubtful_tokens(state, trusted))?;
        }
        Ok(())
    }

    fn doubtful_tokens(&self, state: &State, trusted: &[String]) -> Vec<String> {
        keys::orphaned_admins(state, self.handle.platform.clock.now())
            .filter(|(name, _)| !trusted.iter().any(|one| one == name))
            .map(|(name, creator)| {
                format!(
                    "token {name} could read the new keys, and its creator {creator} is gone; \
                     remove it with `muster token rm {name}`, or add `--trust {name}`"
                )
            })
            .collect()
    }
}

fn reject(mut doubts: Vec<String>) -> Result<(), Status> {
    doubts.truncate(DOUBTS_MAX);
    if doubts.is_empty() {
        Ok(())
    } else {
        Err(Status::failed_precondition(doubts.join("\n")))
    }
}
