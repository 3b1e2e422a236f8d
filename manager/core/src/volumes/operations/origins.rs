//! Finds out which volume and cluster made a backup, and which backup `latest` stands for.
//!
//! A repository has the backups of every volume with its name, from every cluster that writes to the store. `latest`
//! never stands for a backup that is known to be of another cluster, that is partial, or that has shrunk. The user has
//! to name such a backup.

use std::fmt::Display;

use muster_types::backup::RESTORED;

use crate::state::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The volume that has this name now.
    Own,
    /// A removed volume of this cluster.
    EarlierVolume,
    /// A cluster that was restored from a backup of this one, and has not replaced it.
    RestoredCluster,
    OtherCluster,
    /// Another volume, in a backup of a version that did not record the cluster.
    Unknown,
}

/// What a repository says about a backup.
#[derive(Clone, Copy, Debug)]
pub struct ListedBackup<'a> {
    pub owner: &'a str,
    pub cluster: &'a str,
    pub is_dump: bool,
    /// It is far smaller than the ones before it.
    pub has_shrunk: bool,
    /// The backup is missing for another volume of its group.
    pub is_partial: bool,
}

/// Why a user has to choose a backup. The numbers are positions in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    NoBackup,
    Foreign {
        latest: usize,
    },
    Partial {
        latest: usize,
    },
    Shrunk {
        latest: usize,
        before: Option<usize>,
    },
}

/// Returns the owner under which a volume or the cluster with this id writes to the store.
/// Retention counts the backups of one owner.
#[must_use]
pub fn owner(state: &State, store: &str, id: impl Display) -> String {
    if !state.operations().is_inherited(store) {
        return id.to_string();
    }
    match state.cluster() {
        Some(cluster) => format!("{id}{RESTORED}{}", cluster.incarnation),
        None => id.to_string(),
    }
}

/// Returns the origin of a backup in the repository of the volume `name`.
#[must_use]
pub fn origin(state: &State, name: &str, backup: &ListedBackup<'_>) -> Origin {
    let (cluster, incarnation) = state
        .cluster()
        .map(|cluster| (cluster.id.to_string(), cluster.incarnation.to_string()))
        .unwrap_or_default();
    let (id, made_by) = backup
        .owner
        .split_once(RESTORED)
        .unwrap_or((backup.owner, &incarnation));
    if !backup.cluster.is_empty() && backup.cluster != cluster {
        Origin::OtherCluster
    } else if made_by != incarnation {
        Origin::RestoredCluster
    } else if state
        .volumes()
        .get(name)
        .is_some_and(|volume| volume.id.to_string() == id)
    {
        Origin::Own
    } else if backup.cluster.is_empty() {
        Origin::Unknown
    } else {
        Origin::EarlierVolume
    }
}

/// Returns the position of the volume's latest backup. If it has none, the backups of an earlier volume with its name
/// count instead.
///
/// `backups` begins with the oldest. With `wants_files`, a dump counts only if there is no backup of files.
pub fn latest(
    state: &State,
    name: &str,
    backups: &[ListedBackup<'_>],
    wants_files: bool,
) -> Result<usize, Doubt> {
    let last = backups.len().checked_sub(1).ok_or(Doubt::NoBackup)?;
    let origins: Vec<_> = backups
        .iter()
        .map(|backup| origin(state, name, backup))
        .collect();
    let has_one_source = origins.iter().all(|origin| *origin == Origin::Unknown)
        && backups
            .iter()
            .all(|backup| backup.owner == backups[last].owner);
    let wanted = [Origin::Own, Origin::EarlierVolume]
        .into_iter()
        .find(|wanted| origins.contains(wanted))
        .or(has_one_source.then_some(Origin::Unknown));
    let newest_first: Vec<usize> = (0..=last)
        .rev()
        .filter(|index| Some(origins[*index]) == wanted)
        .collect();
    let Some(&newest) = newest_first.first() else {
        return Err(Doubt::Foreign { latest: last });
    };
    let complete: Vec<usize> = newest_first
        .into_iter()
        .filter(|index| !backups[*index].is_partial)
        .collect();
    let Some(&newest_complete) = complete.first() else {
        return Err(Doubt::Partial { latest: newest });
    };
    let newest_files = complete
        .iter()
        .copied()
        .find(|index| wants_files && !backups[*index].is_dump);
    let latest = newest_files.unwrap_or(newest_complete);
    if !backups[latest].has_shrunk {
        return Ok(latest);
    }
    let before = complete.into_iter().find(|index| {
        backups[*index].is_dump == backups[latest].is_dump && !backups[*index].has_shrunk
    });
    Err(Doubt::Shrunk { latest, before })
}
