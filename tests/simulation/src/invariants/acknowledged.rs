//! Every manager has what was acknowledged: created services are present, and removed ones are
//! absent. Reads during the faults must follow the same rule (`tests/simulation/src/clients.rs`).
//!
//! Proved with planted bugs: entries that are acknowledged before they are durable, and reads that
//! do not check whether the manager still leads.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_types::id::ServiceId;

use crate::clients::RequestState;

pub fn found(
    raft_id: u64,
    state: &State,
    known: &BTreeMap<ServiceId, RequestState>,
) -> Result<(), String> {
    for (id, known) in known {
        match (known, state.service(*id)) {
            (RequestState::Created, None) => {
                return Err(format!(
                    "manager {raft_id} has lost service {id}, whose creation was acknowledged"
                ));
            }
            (RequestState::Removed, Some(_)) => {
                return Err(format!(
                    "manager {raft_id} still has service {id}, whose removal was acknowledged"
                ));
            }
            (RequestState::Created, Some(_))
            | (RequestState::Removed, None)
            | (RequestState::Requested | RequestState::Leaving, _) => {}
        }
    }
    Ok(())
}
