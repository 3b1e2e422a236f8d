//! The time of a round on the standby's own clocks.
//!
//! The age of a copy decides about a failover, so it never depends on the clock of another host. It depends on the wall
//! clock only after a reboot.

use std::{
    fs, io,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A moment on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostTime {
    /// Identifies the boot.
    pub(super) boot: u64,
    uptime_ms: u64,
    /// Milliseconds since 1970.
    pub(super) wall_ms: u64,
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl HostTime {
    pub(super) fn now() -> io::Result<Self> {
        let uptime = fs::read_to_string("/proc/uptime")?
            .split(' ')
            .next()
            .and_then(|seconds| Duration::try_from_secs_f64(seconds.parse().ok()?).ok())
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self {
            boot: xxh3_64(&fs::read("/proc/sys/kernel/random/boot_id")?),
            uptime_ms: milliseconds(uptime),
            wall_ms: milliseconds(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
        })
    }

    /// Returns the milliseconds since an earlier moment, or `None` if the host has rebooted and its clock is wrong.
    pub(super) fn since(self, earlier: Self) -> Option<u64> {
        if self.boot == earlier.boot {
            return self.uptime_ms.checked_sub(earlier.uptime_ms);
        }
        self.wall_ms
            .checked_sub(earlier.wall_ms)
            .filter(|elapsed_ms| *elapsed_ms >= self.uptime_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(boot: u64, uptime_ms: u64, wall_ms: u64) -> HostTime {
        HostTime {
            boot,
            uptime_ms,
            wall_ms,
        }
    }

    #[test]
    fn the_wall_clock_counts_only_after_a_reboot_and_if_it_is_plausible() {
        let earlier = time(1, 100, 5_000);
        assert_eq!(time(1, 130, 0).since(earlier), Some(30));
        assert_eq!(time(2, 20, 5_070).since(earlier), Some(70));
        assert_eq!(time(2, 20, 5_010).since(earlier), None);
        assert_eq!(time(2, 20, 4_000).since(earlier), None);
    }
}
