//! The steps that the handlers of all subjects share: identifying a request, reading the state, finding and
//! showing objects, admitting a change, and proposing it.

pub(super) mod admission;
pub(super) mod changes;
pub(super) mod closed_ports;
pub(super) mod listing;
pub(super) mod lookup;
pub(super) mod request;

mod node_queries;
mod node_states;
mod replica;
