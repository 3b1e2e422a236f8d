//! The tags in which a snapshot records its expected size and the disk space of its files.
//!
//! A backup that is far smaller than the previous one may be worthless, so it must not displace older backups. Its size
//! is known only after its tags are written. Each backup therefore records the size that is expected of it, and readers
//! compare the two. A backup that has shrunk passes its expected size on to the next one.

use rustic_core::repofile::SnapshotFile;

use super::{is_dump, tag};

/// A backup has shrunk if its size is less than the expected size divided by this.
const SHRUNK_DIVISOR: u64 = 4;

const EXPECTED_TAG: &str = "expected-bytes";
const STORED_TAG: &str = "stored-bytes";

/// Returns the total size of the snapshot's files.
pub(crate) fn bytes(snapshot: &SnapshotFile) -> u64 {
    snapshot
        .summary
        .as_ref()
        .map_or(0, |summary| summary.total_bytes_processed)
}

/// Records the expected size, which follows from the previous backup. Without one, `bytes_elsewhere` is expected. That
/// is the size of the volume's last backup in another repository, or zero.
pub(crate) fn record_expected(
    snapshot: &mut SnapshotFile,
    previous: Option<&SnapshotFile>,
    bytes_elsewhere: u64,
) {
    let expected = previous.map_or(bytes_elsewhere, |previous| {
        shrunk_from(previous).unwrap_or(bytes(previous))
    });
    if expected > 0 {
        snapshot.tags.add(format!("{EXPECTED_TAG}={expected}"));
    }
}

/// Returns the expected size of a backup that has shrunk.
pub(crate) fn shrunk_from(snapshot: &SnapshotFile) -> Option<u64> {
    let expected = tag(snapshot, EXPECTED_TAG)?.parse().ok()?;
    (bytes(snapshot).saturating_mul(SHRUNK_DIVISOR) < expected).then_some(expected)
}

/// Records the disk space that the files take. Holes and hard links make it smaller than their total size.
pub(crate) fn record_stored(snapshot: &mut SnapshotFile, bytes: u64) {
    snapshot.tags.add(format!("{STORED_TAG}={bytes}"));
}

/// Returns the disk space that a restore needs, or zero if the snapshot does not record it.
pub(crate) fn stored(snapshot: &SnapshotFile) -> u64 {
    if is_dump(snapshot) {
        return bytes(snapshot);
    }
    let recorded = tag(snapshot, STORED_TAG).and_then(|bytes| bytes.parse().ok());
    recorded.unwrap_or(0).min(bytes(snapshot))
}
