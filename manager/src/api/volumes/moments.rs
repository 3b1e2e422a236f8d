//! Decides which backups of several volumes belong together. A stack's backup is derived from the lists of its
//! volumes, and is stored nowhere.
//!
//! Each backup of a volume is an *anchor*. It stands for itself and for one backup of each other volume: the one of the
//! same moment, or else the one of the same request, or else the one that is nearest in time.

use std::collections::BTreeSet;

use muster_proto::v1::{self, stored_backup::Origin};
use muster_types::id::OperationId;

/// Number of the lowest bits in which the ids of one request's backups differ.
const INDEX_BITS: u32 = 16;
/// Maximum number of anchors for a list. Each one is compared with all backups.
const ANCHORS_MAX: usize = 2_000;

/// Returns the id for one of the backups that a request begins. The store records it with the backup.
pub(super) fn operation_id(first: OperationId, index: u16) -> OperationId {
    OperationId::from_bits(first.bits() ^ u128::from(index))
}

/// The backups of one volume.
#[derive(Debug)]
pub(super) struct VolumeBackups {
    pub(super) volume: String,
    /// A service mounts the volume, and it has not declined backups. So its backups are expected to be recent.
    pub(super) is_current: bool,
    backups: Vec<Candidate>,
}

#[derive(Debug)]
struct Candidate {
    backup: v1::StoredBackup,
    /// What the ids of one request's operations have in common.
    request: Option<u128>,
}

impl VolumeBackups {
    /// `backups` begins with the oldest.
    pub(super) fn new(volume: String, is_current: bool, backups: Vec<v1::StoredBackup>) -> Self {
        let backups = backups.into_iter().map(|backup| Candidate {
            request: request_of(&backup),
            backup,
        });
        Self {
            volume,
            is_current,
            backups: backups.collect(),
        }
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = &v1::StoredBackup> {
        self.backups.iter().map(|candidate| &candidate.backup)
    }

    /// Returns the latest backup that this cluster has made.
    pub(super) fn latest(&self) -> Option<&v1::StoredBackup> {
        self.all().rfind(|backup| is_of_this_cluster(backup))
    }
}

fn request_of(backup: &v1::StoredBackup) -> Option<u128> {
    let id: OperationId = backup.operation_id.parse().ok()?;
    Some(id.bits() >> INDEX_BITS)
}

fn is_of_this_cluster(backup: &v1::StoredBackup) -> bool {
    matches!(backup.origin(), Origin::Own | Origin::EarlierVolume)
}

/// Returns the backup of the stack that an anchor stands for. It never combines backups of different clusters.
pub(super) fn around(lists: &[VolumeBackups], anchor: &v1::StoredBackup) -> v1::StackBackup {
    let request = request_of(anchor);
    let mut stack_backup = v1::StackBackup {
        id: anchor.id.clone(),
        ..v1::StackBackup::default()
    };
    for list in lists {
        let candidates = list.backups.iter().filter(|candidate| {
            candidate.backup.cluster == anchor.cluster
                && is_of_this_cluster(&candidate.backup) == is_of_this_cluster(anchor)
        });
        let closest = candidates.min_by_key(|candidate| {
            let backup = &candidate.backup;
            (
                backup.id != anchor.id,
                anchor.moment.is_empty() || backup.moment != anchor.moment,
                request.is_none() || candidate.request != request,
                backup.created_at.abs_diff(anchor.created_at),
            )
        });
        match closest {
            Some(candidate) => stack_backup.parts.push(v1::stack_backup::Part {
                volume: list.volume.clone(),
                backup: Some(candidate.backup.clone()),
                ..v1::stack_backup::Part::default()
            }),
            None => stack_backup.missing.push(list.volume.clone()),
        }
    }
    stack_backup
}

/// Returns two volumes of one group that have been backed up together, but whose parts are not of one moment.
/// `group_of` returns the volumes that a task writes together with one volume.
pub(super) fn torn_group(
    stack_backup: &v1::StackBackup,
    group_of: impl Fn(&str) -> Vec<String>,
) -> Option<(String, String)> {
    for part in &stack_backup.parts {
        let Some(backup) = &part.backup else {
            continue;
        };
        for member in group_of(&part.volume) {
            let member_part = stack_backup
                .parts
                .iter()
                .find(|other| other.volume == member);
            let member_backup = member_part.and_then(|other| other.backup.as_ref());
            if backup.others.contains(&member)
                && member_backup.is_none_or(|other| other.moment != backup.moment)
            {
                return Some((part.volume.clone(), member));
            }
        }
    }
    None
}

/// Returns the anchor of the latest time at which every current volume was backed up. A later backup of only some
/// volumes does not count.
pub(super) fn latest_anchor(lists: &[VolumeBackups]) -> Option<&v1::StoredBackup> {
    let current = lists.iter().filter(|list| list.is_current);
    let of_current = current
        .filter_map(VolumeBackups::latest)
        .min_by_key(|backup| backup.created_at);
    of_current.or_else(|| {
        let latest = lists.iter().filter_map(VolumeBackups::latest);
        latest.max_by_key(|backup| backup.created_at)
    })
}

/// Returns the backups whose ids begin with `prefix`.
pub(super) fn with_prefix<'a>(
    lists: &'a [VolumeBackups],
    prefix: &str,
) -> Vec<&'a v1::StoredBackup> {
    let backups = lists.iter().flat_map(VolumeBackups::all);
    backups
        .filter(|backup| backup.id.starts_with(prefix))
        .collect()
}

/// Returns the distinct backups of the stack, from the oldest on.
pub(super) fn all(lists: &[VolumeBackups]) -> Vec<v1::StackBackup> {
    let mut anchors = with_prefix(lists, "");
    anchors.sort_by_key(|backup| backup.created_at);
    let mut seen = BTreeSet::new();
    let mut stack_backups = Vec::new();
    for anchor in &anchors[anchors.len().saturating_sub(ANCHORS_MAX)..] {
        let stack_backup = around(lists, anchor);
        if seen.insert(stack_backup.backup_ids()) {
            stack_backups.push(stack_backup);
        }
    }
    stack_backups
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each backup is its time and the number of its request.
    fn list(volume: &str, index: u16, backups: &[(u64, u128)]) -> VolumeBackups {
        let backups = backups
            .iter()
            .map(|&(created_at, request)| v1::StoredBackup {
                id: format!("{volume}{created_at}"),
                created_at,
                operation_id: operation_id(OperationId::from_bits(request << 64), index)
                    .to_string(),
                origin: Origin::Own.into(),
                ..v1::StoredBackup::default()
            });
        VolumeBackups::new(volume.to_owned(), true, backups.collect())
    }

    #[test]
    fn the_backups_of_one_request_stay_together_although_others_are_nearer() {
        let lists = [
            list("db", 0, &[(0, 1), (4, 2)]),
            list("files", 1, &[(3, 1), (7, 2)]),
        ];
        let ids: Vec<_> = all(&lists)
            .iter()
            .map(v1::StackBackup::backup_ids)
            .collect();
        assert_eq!(ids, [["db0", "files3"], ["db4", "files7"]]);
    }

    #[test]
    fn a_group_that_lacks_a_part_of_its_moment_is_torn() {
        let mut lists = [
            list("db", 0, &[(100, 1), (200, 2)]),
            list("redo", 0, &[(100, 1)]),
        ];
        for (list, other) in lists.iter_mut().zip(["redo", "db"]) {
            for Candidate { backup, .. } in &mut list.backups {
                backup.moment = backup.created_at.to_string();
                backup.others = vec![other.to_owned()];
            }
        }
        let together = |_: &str| vec!["db".to_owned(), "redo".to_owned()];
        let backups = all(&lists);
        assert_eq!(torn_group(&backups[0], together), None);
        let torn = torn_group(&backups[1], together);
        assert_eq!(torn, Some(("db".to_owned(), "redo".to_owned())));
        assert_eq!(torn_group(&backups[1], |name| vec![name.to_owned()]), None);
    }

    #[test]
    fn the_latest_backup_ignores_one_of_a_single_volume() {
        let lists = [
            list("db", 0, &[(100, 1), (200, 2)]),
            list("files", 0, &[(105, 3), (205, 4), (260, 5)]),
            list("cache", 0, &[]),
        ];
        let latest = around(&lists, latest_anchor(&lists).expect("a backup"));
        assert_eq!(latest.backup_ids(), ["db200", "files205"]);
        assert_eq!(latest.missing, ["cache"]);
    }
}
