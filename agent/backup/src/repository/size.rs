//! What a snapshot records about its size.
//!
//! A backup that is far smaller than the one before may be worthless. Its size is known only after
//! its tags are written, so each backup records the size that is expected of it. One that has
//! shrunk passes that size on to the next.

use rustic_core::repofile::SnapshotFile;

use super::{is_dump, tag};

/// A backup has shrunk if it has less than this part of the expected size.
const SHRUNK_DIVISOR: u64 = 4;

const EXPECTED: &str = "expected-bytes";
const STORED: &str = "stored-bytes";

pub(crate) fn bytes(snapshot: &SnapshotFile) -> u64 {
    snapshot
        .summary
        .as_ref()
        .map_or(0, |summary| summary.total_bytes_processed)
}

/// `elsewhere` is the size in a former repository, or zero.
pub(crate) fn note_expected(
    snapshot: &mut SnapshotFile,
    before: Option<&SnapshotFile>,
    elsewhere: u64,
) {
    let expected = before.map_or(elsewhere, |before| {
        shrunk_from(before).unwrap_or(bytes(before))
    });
    if expected > 0 {
        snapshot.tags.add(format!("{EXPECTED}={expected}"));
    }
}

/// Returns the expected size of a backup that has shrunk.
pub(crate) fn shrunk_from(snapshot: &SnapshotFile) -> Option<u64> {
    let expected = tag(snapshot, EXPECTED)?.parse().ok()?;
    (bytes(snapshot).saturating_mul(SHRUNK_DIVISOR) < expected).then_some(expected)
}

/// Records the room that the files take, which holes and links make smaller than their size.
pub(crate) fn note_stored(snapshot: &mut SnapshotFile, bytes: u64) {
    snapshot.tags.add(format!("{STORED}={bytes}"));
}

/// Returns zero for files whose backup does not record it.
pub(crate) fn stored(snapshot: &SnapshotFile) -> u64 {
    if is_dump(snapshot) {
        return bytes(snapshot);
    }
    let recorded = tag(snapshot, STORED).and_then(|bytes| bytes.parse().ok());
    recorded.unwrap_or(0).min(bytes(snapshot))
}
