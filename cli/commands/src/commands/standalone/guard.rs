//! The flags of `muster guard`, which the daemon starts beside itself. Users never need to start
//! it.

use std::path::PathBuf;

use muster_types::id::{ClusterId, NodeId};

/// Stop tasks that must not run in isolation if the daemon is paused or dead; started by the daemon
#[derive(Clone, Debug, clap::Args)]
#[command(hide = true)]
pub struct Args {
    /// The agent's directory in the daemon's data directory
    #[arg(long, value_name = "DIR")]
    pub agent_dir: PathBuf,
    /// Socket of Docker Engine
    #[arg(long, value_name = "PATH")]
    pub docker_socket: PathBuf,
    /// Directory of the embedded engine, if that one has the containers
    #[arg(long, value_name = "DIR")]
    pub engine_dir: Option<PathBuf>,
    /// Cluster that the containers belong to
    #[arg(long, value_name = "ID")]
    pub cluster: ClusterId,
    #[arg(long, value_name = "ID")]
    pub node: NodeId,
}
