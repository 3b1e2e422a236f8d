//! The counters of the whole host, in the form of a container's.

use std::{fs, path::Path};

use super::{Usage, field};

/// Length of a tick in `/proc/stat`, and of a sector in a disk's `stat`. Both are fixed by the kernel's ABI.
const TICK_NANOS: u64 = 10_000_000;
const SECTOR_BYTES: u64 = 512;

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn sum(line: &str, columns: &[usize]) -> u64 {
    columns
        .iter()
        .filter_map(|column| line.split_whitespace().nth(*column)?.parse::<u64>().ok())
        .sum()
}

pub(super) fn usage() -> Usage {
    let memory = |name| field(Path::new("/proc/meminfo"), name).unwrap_or(0) << 10;
    let counters = read("/proc/net/dev");
    let routes = read("/proc/net/route");
    let all = counters
        .lines()
        .filter_map(|line| line.trim().split_once(':'));
    // Bridges and tunnels would count each packet again. A host without a device has a virtual uplink.
    let mut uplinks: Vec<_> = all
        .clone()
        .filter(|(name, _)| {
            Path::new("/sys/class/net")
                .join(name)
                .join("device")
                .exists()
        })
        .collect();
    if uplinks.is_empty() {
        uplinks.extend(all.filter(|(name, _)| routes.contains(&format!("\n{name}\t00000000"))));
    }
    let disks = fs::read_dir("/sys/block")
        .into_iter()
        .flatten()
        .flatten()
        .map(|disk| disk.path());
    let disks: Vec<_> = disks
        .filter(|disk| disk.join("device").exists())
        .map(|disk| read(disk.join("stat")))
        .collect();
    let [received_bytes, sent_bytes] =
        [0, 8].map(|column| uplinks.iter().map(|(_, line)| sum(line, &[column])).sum());
    let [read_bytes, written_bytes] = [2, 6].map(|column| {
        disks
            .iter()
            .map(|line| sum(line, &[column]) * SECTOR_BYTES)
            .sum()
    });
    Usage {
        // user, nice, system, irq and softirq
        cpu_nanos: sum(&read("/proc/stat"), &[1, 2, 3, 6, 7]).saturating_mul(TICK_NANOS),
        memory_bytes: memory("MemTotal:").saturating_sub(memory("MemAvailable:")),
        received_bytes,
        sent_bytes,
        read_bytes,
        written_bytes,
        ..Usage::default()
    }
}

/// Returns whether less than 5 % of the memory is available, and processes have waited for memory in 10 % of the last
/// minute. The waits alone may be those of one container at its own limit.
pub(crate) fn is_under_pressure() -> bool {
    let memory = |name| field(Path::new("/proc/meminfo"), name).unwrap_or(0);
    let waited = |word: &str| word.strip_prefix("avg60=")?.parse::<f32>().ok();
    memory("MemAvailable:") * 20 < memory("MemTotal:")
        && read("/proc/pressure/memory")
            .split(' ')
            .find_map(waited)
            .is_none_or(|percent| percent >= 10.0)
}

/// Returns the used share of the directory's file system, as `df` computes it.
pub(super) fn disk_share(dir: &Path) -> f32 {
    nix::sys::statvfs::statvfs(dir).map_or(0.0, |disk| {
        let used = disk.blocks().saturating_sub(disk.blocks_free());
        used as f32 / (used + disk.blocks_available()).max(1) as f32
    })
}
