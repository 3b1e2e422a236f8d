//! Applies the changes of a committed round to the copy of one volume.
//!
//! A crash can interrupt this anywhere, and a power cut can lose any part of it. So no step depends on how far an
//! earlier attempt came: a replaced path is removed and made anew, a new file is a hard link to its side file, and
//! the blocks of other files are copied from theirs. The side files stay unchanged until everything is on disk.
//!
//! All paths are relative to the volume's staging directory, which has the copy and the side files.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use muster_files::{self as files, Destination, EntryChange};
use muster_proto::volume_process::STANDBY_TREE;

use super::{
    BLOCK_BYTES, block_length,
    manifest::{EntryRecord, PathChange, VolumeChanges},
};
use crate::transfer::malformed;

/// Name of the directory with the side files.
pub(super) const SIDE_DIRECTORY: &str = "side";
/// Maximum number of files that are synced one by one. `syncfs` is cheaper for more, but waits for all other writers.
const SYNCED_FILES_MAX: usize = 128;

pub(super) fn side_path(id: u64) -> PathBuf {
    Path::new(SIDE_DIRECTORY).join(id.to_string())
}

fn tree_path(path: &Path) -> PathBuf {
    Path::new(STANDBY_TREE).join(path)
}

pub(super) fn remove_if_present(directory: &mut Destination, path: &Path) -> io::Result<()> {
    if directory.kind(path)?.is_some() {
        directory.change(path, EntryChange::Remove)?;
    }
    Ok(())
}

/// Checks that the disk has room to apply the changes, and makes their side files durable.
pub(super) fn prepare(staging_path: &Path, changes: &VolumeChanges) -> io::Result<()> {
    let mut side_paths = BTreeSet::new();
    let mut needed_bytes = 0;
    for change in changes.values() {
        let Some(record) = change.record.as_ref().filter(|record| record.has_content()) else {
            continue;
        };
        if change.is_replaced {
            // A new file has its room already. Counting one block keeps it out of the disk's reserve.
            needed_bytes = needed_bytes.max(BLOCK_BYTES as u64);
        } else if change.blocks.is_empty() {
            continue;
        } else {
            needed_bytes += (change.blocks.values().flatten().count() * BLOCK_BYTES) as u64;
        }
        side_paths.insert(side_path(record.id));
    }
    if side_paths.is_empty() {
        return Ok(());
    }
    Destination::new(staging_path)?.reserve(needed_bytes)?;
    side_paths.insert(SIDE_DIRECTORY.into());
    sync(&File::open(staging_path)?, &side_paths)
}

/// Applies the changes, and makes the result durable.
pub(super) fn apply(staging_path: &Path, changes: &VolumeChanges) -> io::Result<()> {
    let root = File::open(staging_path)?;
    let mut directory = Destination::new(staging_path)?;
    let mut changed_paths = BTreeSet::new();
    for (path, change) in changes {
        #[cfg(test)]
        super::tests::crash_point()?;
        let path = tree_path(path);
        if change.is_replaced {
            remove_if_present(&mut directory, &path)?;
            changed_paths.extend(path.parent().map(Path::to_owned));
        }
        #[cfg(test)]
        super::tests::crash_point()?;
        let Some(record) = &change.record else {
            continue;
        };
        if change.is_replaced {
            create(&mut directory, &path, record)?;
        } else if record.has_content() {
            patch(&root, &mut directory, &path, change, record)?;
        }
        changed_paths.insert(path);
    }
    // A directory gets its time and its mode after its entries.
    for (path, change) in changes.iter().rev() {
        #[cfg(test)]
        super::tests::crash_point()?;
        if let Some(record) = &change.record
            && record.first_name.is_none()
        {
            directory.change(&tree_path(path), EntryChange::SetMetadata(&record.metadata))?;
        }
    }
    sync(&root, &changed_paths)
}

fn create(directory: &mut Destination, path: &Path, record: &EntryRecord) -> io::Result<()> {
    match &record.first_name {
        Some(first) => directory.change(path, EntryChange::Link(&tree_path(Path::new(first)))),
        None if record.has_content() => {
            directory.change(path, EntryChange::Link(&side_path(record.id)))
        }
        None => directory.change(path, EntryChange::Create(&record.metadata)),
    }
}

/// Gives an existing file its new size, and the blocks from its side file.
fn patch(
    root: &File,
    directory: &mut Destination,
    path: &Path,
    change: &PathChange,
    record: &EntryRecord,
) -> io::Result<()> {
    let size = record.metadata.size;
    let file = directory.open(path)?;
    for length in [change.kept_bytes, size] {
        if file.metadata()?.len() != length {
            file.set_len(length)?;
        }
    }
    if change.blocks.is_empty() {
        return Ok(());
    }
    let side_handle = files::handle_below(root, &side_path(record.id))?;
    let side_file = File::open(files::path_of(&side_handle))?;
    let mut buffer = vec![0; BLOCK_BYTES];
    for (offset, hash) in &change.blocks {
        #[cfg(test)]
        super::tests::crash_point()?;
        let length = block_length(*offset, size).ok_or_else(malformed)?;
        if hash.is_some() {
            side_file.read_exact_at(&mut buffer[..length], *offset)?;
            // A committed round may use the disk's reserve, which `Destination::write` would deny.
            file.write_all_at(&buffer[..length], *offset)?;
        } else {
            files::punch_hole(file, *offset, length)?;
        }
    }
    Ok(())
}

/// Makes these entries below `root` durable.
fn sync(root: &File, paths: &BTreeSet<PathBuf>) -> io::Result<()> {
    if paths.len() > SYNCED_FILES_MAX {
        return Ok(rustix::fs::syncfs(root)?);
    }
    for path in paths {
        let handle = files::handle_below(root, path)?;
        let stat = handle.metadata()?;
        if !stat.is_file() && !stat.is_dir() {
            // A symbolic link or a special file cannot be opened for `fsync`.
            return Ok(rustix::fs::syncfs(root)?);
        }
        File::open(files::path_of(&handle))?.sync_all()?;
    }
    Ok(())
}
