//! What has changed in the volumes of a standby copy, without the content.
//!
//! [`Changes`] holds the net effect of any number of passes: for each path its last state, and the hashes of the blocks
//! that were written. The changes of one round are its commit record. The changes of all rounds together are the
//! *manifest*, which describes the whole copy. Both have the same encoding, on disk and on the wire.
//!
//! A path is accepted only if it stays inside of its volume. This module touches no file.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Read, Write},
    ops::Bound,
    path::{Component, Path, PathBuf},
};

use muster_files::{DEPTH_MAX, FileMetadata, FileTime};
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::{HASHES_MAX, block_length};
use crate::{
    source::{Entry, UNKNOWN_HASH},
    transfer::{malformed, read_message, write_message},
};

/// An [`Entry`] without its name, blocks and children.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryRecord {
    /// An id belongs to one file at one path, and to the further hard links to that file.
    pub(super) id: u64,
    /// For a further hard link, the path of the file.
    pub(super) first_name: Option<OsString>,
    pub(super) metadata: FileMetadata,
    pub(super) inode: u64,
    pub(super) ctime: FileTime,
    /// The primary's boot in which the file was settled. A power cut can keep a write and lose its `ctime`.
    pub(super) settled_in_boot: Option<u64>,
    pub(super) is_mount_point: bool,
}

/// A change to one path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) volume: usize,
    pub(super) path: OsString,
    /// Whatever was at the path is removed, with everything below it.
    pub(super) is_replaced: bool,
    /// `None` if the path no longer exists.
    pub(super) record: Option<EntryRecord>,
    /// The earlier content is cut off at this size.
    pub(super) kept_bytes: u64,
    /// The offset of each changed block, and its hash unless it is a hole now.
    pub(super) blocks: Vec<(u64, Option<u128>)>,
}

/// The net effect of all [`Change`]s to one path.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PathChange {
    pub(super) is_replaced: bool,
    pub(super) record: Option<EntryRecord>,
    pub(super) kept_bytes: u64,
    pub(super) blocks: BTreeMap<u64, Option<u128>>,
}

/// The changes to one volume. Paths are ordered by their components, which is the order of a pass.
pub(super) type VolumeChanges = BTreeMap<PathBuf, PathChange>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) volumes: Vec<VolumeChanges>,
}

impl EntryRecord {
    pub(super) fn has_content(&self) -> bool {
        self.first_name.is_none() && self.metadata.kind() == FileType::RegularFile
    }
}

/// Returns whether the path is the root of a volume, or is below it.
pub(super) fn is_inside_volume(path: &Path) -> bool {
    path.components().count() <= DEPTH_MAX
        && path
            .components()
            .all(|component| matches!(component, Component::Normal(_)))
}

impl Change {
    fn is_valid(&self) -> bool {
        if !is_inside_volume(Path::new(&self.path)) || (self.path.is_empty() && self.is_replaced) {
            return false;
        }
        let Some(record) = &self.record else {
            return self.is_replaced && self.blocks.is_empty();
        };
        let size = record.metadata.size;
        self.kept_bytes <= size
            && record
                .first_name
                .as_ref()
                .is_none_or(|first| is_inside_volume(Path::new(first)))
            && self
                .blocks
                .iter()
                .all(|(offset, _)| block_length(*offset, size).is_some())
    }
}

impl Changes {
    pub(super) fn new(volume_count: usize) -> Self {
        Self {
            volumes: (0..volume_count).map(|_| VolumeChanges::new()).collect(),
        }
    }

    /// Adds a later change. Returns the ids of the files whose earlier changes it makes void.
    pub(super) fn add(&mut self, change: Change) -> io::Result<Vec<u64>> {
        if !change.is_valid() {
            return Err(malformed());
        }
        let paths = self.volumes.get_mut(change.volume).ok_or_else(malformed)?;
        let path = PathBuf::from(change.path);
        let mut void_ids = Vec::new();
        if change.is_replaced {
            let replaced: Vec<PathBuf> = paths
                .range::<Path, _>((Bound::Included(path.as_path()), Bound::Unbounded))
                .map(|(below, _)| below)
                .take_while(|below| below.starts_with(&path))
                .cloned()
                .collect();
            for below in replaced {
                let record = paths.remove(&below).and_then(|earlier| earlier.record);
                void_ids.extend(
                    record
                        .filter(EntryRecord::has_content)
                        .map(|record| record.id),
                );
            }
        }
        let net = paths.entry(path).or_insert_with(|| PathChange {
            is_replaced: change.is_replaced,
            record: None,
            kept_bytes: change.kept_bytes,
            blocks: BTreeMap::new(),
        });
        net.record = change.record;
        net.kept_bytes = net.kept_bytes.min(change.kept_bytes);
        drop(net.blocks.split_off(&change.kept_bytes));
        net.blocks.extend(change.blocks);
        Ok(void_ids)
    }

    /// Records a block of a file that has a change already. `hash` is `None` for a hole.
    pub(super) fn add_block(
        &mut self,
        volume: usize,
        path: &Path,
        offset: u64,
        hash: Option<u128>,
    ) -> io::Result<()> {
        let net = self
            .volumes
            .get_mut(volume)
            .and_then(|paths| paths.get_mut(path));
        net.ok_or_else(malformed)?.blocks.insert(offset, hash);
        Ok(())
    }

    /// Forgets removed paths and holes. They say nothing if these are all changes since the copy was empty.
    pub(super) fn forget_removals(&mut self) {
        for paths in &mut self.volumes {
            paths.retain(|_, net| net.record.is_some());
            for net in paths.values_mut() {
                net.blocks.retain(|_, hash| hash.is_some());
            }
        }
    }

    /// Writes each change as `Some`, and then `None`. A file with many blocks takes several changes.
    pub(super) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        for (volume, paths) in self.volumes.iter().enumerate() {
            for (path, net) in paths {
                let mut change = Change {
                    volume,
                    path: path.into(),
                    is_replaced: net.is_replaced,
                    record: net.record.clone(),
                    kept_bytes: net.kept_bytes,
                    blocks: Vec::new(),
                };
                for (offset, hash) in &net.blocks {
                    if change.blocks.len() == HASHES_MAX {
                        write_message(output, &Some(&change))?;
                        change.is_replaced = false;
                        change.kept_bytes =
                            net.record.as_ref().map_or(0, |record| record.metadata.size);
                        change.blocks.clear();
                    }
                    change.blocks.push((*offset, *hash));
                }
                write_message(output, &Some(&change))?;
            }
        }
        write_message(output, &None::<Change>).map(drop)
    }

    /// Adds the later changes that [`Changes::write`] has written.
    pub(super) fn read(&mut self, input: &mut dyn Read) -> io::Result<()> {
        while let Some(change) = read_message::<Option<Change>>(input)? {
            self.add(change)?;
        }
        Ok(())
    }
}

/// Turns the manifest of a volume into the tree that a pass continues from. Also returns the highest id.
pub(super) fn into_tree(paths: VolumeChanges, boot: u64) -> io::Result<(Entry, u64)> {
    let mut root = Entry::default();
    let mut last_id = 0;
    for (path, net) in paths {
        let record = net.record.ok_or_else(malformed)?;
        last_id = record.id.max(last_id);
        let mut blocks: Vec<(u64, [u8; 16])> = net
            .blocks
            .into_iter()
            .filter_map(|(offset, hash)| Some((offset, hash?.to_le_bytes())))
            .collect();
        // A checkpoint may have cut off a part of this block, before the pass had reached it.
        if record.settled_in_boot.is_none()
            && let Some((_, hash)) = blocks.last_mut()
        {
            *hash = UNKNOWN_HASH;
        }
        let entry = Entry {
            name: path.file_name().unwrap_or_default().to_owned(),
            id: record.id,
            is_link: record.first_name.is_some(),
            metadata: record.metadata,
            inode: record.inode,
            ctime: record.ctime,
            is_settled: record.settled_in_boot == Some(boot),
            is_mount_point: record.is_mount_point,
            blocks,
            ..Entry::default()
        };
        let Some(parent_path) = path.parent() else {
            root = entry;
            continue;
        };
        // In the order of a pass, each directory above an entry is the last child so far of its own parent.
        let mut parent = &mut root;
        for name in parent_path {
            let last_child = parent.children.last_mut();
            parent = last_child
                .filter(|child| child.name == name)
                .ok_or_else(malformed)?;
        }
        parent.children.push(entry);
    }
    Ok((root, last_id))
}
