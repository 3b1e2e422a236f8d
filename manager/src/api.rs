//! The RPCs: who may call them, how calls reach the leader, and what they do. Only the agents'
//! sessions are elsewhere, in [`crate::dispatcher`].

// What a call passes on its way to a handler.
pub mod access_check;
pub mod audit;
pub mod authorization;
mod consent;
pub mod control;
pub mod forward;
mod servers;

// The subjects of the calls.
mod access;
mod cluster;
pub mod containers;
pub mod events;
mod files;
mod images;
mod jobs;
pub(crate) mod logs;
pub mod membership;
mod networks;
mod nodes;
mod overview;
mod preview;
mod problems;
pub mod raft;
mod registry_credentials;
mod routes;
mod services;
mod stacks;
pub(crate) mod volumes;
mod watch;

// What several subjects use.
mod common;
mod exposed_secrets;
mod host_loss;
mod image_declarations;

use std::pin::Pin;

use futures_util::Stream;
use tonic::{Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
