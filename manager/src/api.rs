//! The RPCs: who may call them, how calls reach the leader, and what they do. Only the agents'
//! sessions are elsewhere, in [`crate::dispatcher`].
//!
//! Each subject has one type, such as `ServicesApi` or `VolumesApi`. It implements the subject's gRPC service, or
//! [`control`] dispatches to it. Its fields are the [`Handle`](crate::Handle) and the other subjects that it calls,
//! so these dependencies cannot form a cycle: stacks call services, and services call volumes and routes. The steps
//! that all subjects share are methods of the handle, in `handling`.
//!
//! A handler converts the request, calls the replica, and converts the response. Reads wait for a read index, so they
//! see everything that was acknowledged before. The read that prepares a change at a given version may skip the wait,
//! because `apply` checks the version again. [`muster_types::validate`] checks a spec, `handling::admission` checks it
//! where this host must be queried, [`muster_core::admission`] judges each change, and [`muster_core::apply`] has the
//! final word.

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
mod exposed_secrets;
mod handling;
mod host_loss;
mod image_declarations;

use std::pin::Pin;

use futures_util::Stream;
use tonic::{Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
