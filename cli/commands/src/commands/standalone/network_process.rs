//! The flags of `muster network-process`, which the daemon starts beside itself. Users never need to
//! start it.

use std::path::PathBuf;

/// Carry the traffic and the names of this node's containers; started by the daemon
#[derive(Clone, Debug, clap::Args)]
#[command(hide = true)]
pub struct Args {
    /// The daemon's data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
}
