//! The RPCs: who may call them, how calls reach the leader, and what they do. Only the agents'
//! sessions are elsewhere, in [`crate::dispatcher`].

pub mod access_check;
pub mod audit;
pub mod authorization;
mod consent;
pub mod containers;
pub mod control;
pub mod events;
pub mod forward;
pub(crate) mod logs;
pub mod membership;
pub mod raft;
