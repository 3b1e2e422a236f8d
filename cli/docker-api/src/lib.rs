//! Docker's API in front of a cluster, for the docker command, client libraries, and tools such as
//! Traefik, Portainer and Prometheus.
//!
//! Objects of the cluster are converted from the replicated state, and changes go through the same RPCs
//! as the commands of `muster`. Requests about containers, images and volumes go to the container engine
//! of this host. This crate makes no decisions of its own.

mod any_case;
mod api;
mod as_written;
mod body;
mod cache;
mod call;
mod cluster;
mod daemon;
mod distribution;
mod engine;
mod error;
mod events;
mod files;
mod filters;
mod logs;
mod metrics;
mod networks;
mod nodes;
mod projects;
mod redaction;
mod reference;
mod removal;
mod response;
mod route;
mod server;
mod services;
mod swarm;
mod system;
mod tasks;
mod value;
mod version;

pub use api::Access;
pub use daemon::{Daemon, Engine, Membership};
pub use metrics::METRICS_TYPE;
pub use server::{client_uid, serve};
