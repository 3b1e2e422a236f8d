//! The node side: a session with the managers, a small state machine for each task, executors that
//! run containers, and health checks. [`ingress`] carries traffic to the containers.
//!
//! This crate deliberately contains nothing of the manager. The agent knows its assignments and
//! nothing about services, plans or Raft.
//!
//! The large entry points return a `BoxFuture` from a function that is not generic. The code of a `pub async fn` is
//! generated in each crate that polls it, so the daemon would compile most of the agent again.

pub mod agent;
pub mod challenge;
pub mod clock;
mod devices;
pub mod dial;
pub mod executor;
pub mod guard;
mod provisions;
mod volumes;

mod api_sockets;
mod cleanup;
mod cluster_images;
mod confinement;
mod containers;
mod credentials;
mod description;
mod fence;
mod files;
mod health;
mod isolation;
mod listeners;
mod log_sink;
pub mod metrics;
mod monitor;
mod networks;
mod roster;
mod route_table;
mod routes;
mod session;
mod shutdown;
mod store;
mod task;
mod usage;
mod volatile;
mod words;

pub use agent::{
    Agent, Config, Handle, OpenError, RemoveError, RunError, known_managers,
    pass_to_network_process,
};
pub use api_sockets::ApiSockets;
pub use cluster_images::{ImagePeers, NodeImageStore};
pub use containers::{Caller, Containers, ExecStream, copy_process, run_command, usage};
pub use files::dir as files_dir;
pub use muster_engine::detach;
pub use muster_ingress as ingress;
pub use provisions::ClusterImageLoader;
pub use session::known_managers::LeftBehind;
pub use shutdown::{ShutdownResult, stop_containers};
pub use usage::history::UsageRecorder;
pub use volumes::{VolumeData, remove_volume_markers, run_volume_job};
