//! The [`Platform`] of a real host: its clock, random numbers, network and disk.

use std::{io, path::Path, sync::Arc};

use crate::{
    platform::{
        Disk, Platform, Space, clock::WallClock, network::HostNetwork, random::HostRandom,
        transport::Transport,
    },
    storage::disk::HostDisk,
};

impl Platform {
    /// Returns what the daemon uses.
    #[must_use]
    pub fn of_host(transport: Arc<dyn Transport>) -> Self {
        Self {
            clock: Arc::new(WallClock),
            random: Arc::new(HostRandom),
            transport,
            network: Arc::new(HostNetwork),
            disk: Arc::new(HostDisk),
            gate: None,
            slowdown: crate::platform::Slowdown::default(),
        }
    }

    /// Returns the space of this host's disk that holds a directory. Blocking.
    pub fn space(dir: &Path) -> io::Result<Space> {
        HostDisk.space(dir)
    }
}
