//! Limits and reservations of tasks, and the resources of nodes.

use serde::{Deserialize, Serialize};

/// Nanocpus per core. The Docker Engine API has the same unit.
pub const NANO_CPUS_PER_CORE: u64 = 1_000_000_000;

/// More cores than any machine has. Sums over all tasks of a node stay far from overflow.
pub const NANO_CPUS_MAX: u64 = 1_000_000 * NANO_CPUS_PER_CORE;

/// One pebibyte, which is more memory than any machine has. It keeps sums far from overflow, too.
pub const MEMORY_BYTES_MAX: u64 = 1 << 50;

/// The kernel's limit on process ids.
pub const PIDS_MAX: u64 = 1 << 22;

/// Upper limits. Zero means that none was requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Limits {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    pub pids: u64,
}

/// Resources that the scheduler reserves for a task, or that a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resources {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
}

impl Resources {
    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_add(other.nano_cpus),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }

    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_sub(other.nano_cpus),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResourceRequirements {
    pub limits: Limits,
    pub reservations: Resources,
}
