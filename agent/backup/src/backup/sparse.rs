//! Uploads files with large holes, without reading the holes.
//!
//! The library would read and hash every zero. So their data is stored here, and a snapshot that
//! exists only in this process lists their blobs. The library gets that as a parent, and takes the
//! files for unchanged.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

use muster_files::at;
use rustic_core::{
    DataId, Id, RusticResult,
    repofile::{Node, SnapshotFile},
};
use rustix::{
    fs::{FileType, SeekFrom, seek},
    io::Errno,
};

use super::{capture::Capture, entries, failed};
use crate::{
    control::Control,
    repository::{
        DATA, IndexedRepository, node,
        pack::{self, PackWriter},
    },
    source::Entry,
    staging::Staging,
    store::Store,
};

/// A file with fewer bytes in holes goes the ordinary way.
const HOLES_MIN: u64 = 64 << 20;
/// restic restores a file as sparse only if it has a blob of this many zeros.
const BLOCK_BYTES: u64 = 512 << 10;
/// Number of blocks in the blob that stands for most of a hole. It keeps the list of blobs short.
const RUN_BLOCKS: u64 = 32;

/// The snapshot with the files that are uploaded, and what they have added to the store.
pub(super) struct Uploaded {
    pub(super) parent: Id,
    pub(super) added_bytes: u64,
}

struct Uploader<'a> {
    packs: PackWriter<'a>,
    root: &'a File,
    staging: &'a Staging,
    control: &'a Control,
    /// Ids of the blobs with one block of zeros, and with a run of them.
    zeros: Option<(DataId, DataId)>,
}

/// Returns `None` if no such file has changed.
pub(super) fn upload(
    repository: &IndexedRepository,
    store: &Store,
    capture: &mut Capture,
    control: &Control,
) -> RusticResult<Option<Uploaded>> {
    let mut uploader = Uploader {
        packs: PackWriter::new(repository, store),
        root: &capture.source.root,
        staging: &capture.staging,
        control,
        zeros: None,
    };
    capture.source.tree.name = DATA.into();
    let Some(root) = uploader.node(Path::new(""), &mut capture.source.tree)? else {
        return Ok(None);
    };
    let snapshot = SnapshotFile {
        tree: uploader.packs.tree(&[root])?,
        ..SnapshotFile::default()
    };
    let sealed = uploader
        .packs
        .seal(&serde_json::to_vec(&snapshot).map_err(|error| failed(error.into()))?)?;
    let parent = store
        .private_snapshot
        .get_or_init(|| (pack::id_of(&sealed), sealed.into()))
        .0;
    Ok(Some(Uploaded {
        parent,
        added_bytes: uploader.packs.finish()?,
    }))
}

impl Uploader<'_> {
    /// Returns `None` unless the entry is such a file, or has some below it.
    fn node(&mut self, path: &Path, entry: &mut Entry) -> RusticResult<Option<Node>> {
        let of_disk = |error| failed(at(path)(error));
        let mut content = None;
        let mut subtree = None;
        if entry.metadata.kind() == FileType::Directory {
            let mut nodes = Vec::new();
            for child in &mut entry.children {
                nodes.extend(self.node(&path.join(&child.name), child)?);
            }
            subtree = (!nodes.is_empty())
                .then(|| self.packs.tree(&nodes))
                .transpose()?;
        } else if entry.id != 0
            && entry.metadata.kind() == FileType::RegularFile
            && entry.metadata.size >= HOLES_MIN
            && let Some(file) =
                entries::open(self.root, self.staging, path, entry).map_err(of_disk)?
            && let stored = file.metadata().map_err(of_disk)?.blocks() * 512
            && entry.metadata.size.saturating_sub(stored) >= HOLES_MIN
        {
            self.staging.release(entry).map_err(of_disk)?;
            self.control.restart(stored);
            content = Some(self.content(&file, entry.metadata.size, path)?);
            entry.id = 0;
        }
        if content.is_none() && subtree.is_none() {
            return Ok(None);
        }
        let mut node = node::of(entry).map_err(of_disk)?;
        // Without it, the node matches whatever time the backup records.
        node.content = content;
        node.subtree = subtree;
        node.meta.ctime = None;
        Ok(Some(node))
    }

    fn content(&mut self, file: &File, size: u64, path: &Path) -> RusticResult<Vec<DataId>> {
        let of_disk = |error| failed(at(path)(error));
        let mut blobs = Vec::new();
        let mut offset = 0;
        let whole = size - size % BLOCK_BYTES;
        while offset < size {
            let data = match seek(file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => size,
                found => found.map_err(|error| of_disk(error.into()))?,
            };
            let start = (data - data % BLOCK_BYTES).min(whole);
            self.add_zeros(&mut blobs, (start - offset) / BLOCK_BYTES)?;
            let mut block =
                vec![0; usize::try_from((size - start).min(BLOCK_BYTES)).unwrap_or_default()];
            match file.read_exact_at(&mut block, start) {
                // The file has shrunk during a live backup.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result.map_err(of_disk)?,
            }
            if !block.is_empty() {
                blobs.push(self.packs.data(&block)?);
                self.control.count(block.len());
            }
            offset = start + BLOCK_BYTES;
        }
        Ok(blobs)
    }

    fn add_zeros(&mut self, blobs: &mut Vec<DataId>, blocks: u64) -> RusticResult<()> {
        let Some(after_first) = blocks.checked_sub(1) else {
            return Ok(());
        };
        let mut blob = |blocks| {
            self.packs.data(&vec![
                0;
                usize::try_from(blocks * BLOCK_BYTES)
                    .unwrap_or_default()
            ])
        };
        let (block, run) = match self.zeros {
            Some(known) => known,
            None => (blob(1)?, blob(RUN_BLOCKS)?),
        };
        self.zeros = Some((block, run));
        blobs.extend((0..=after_first % RUN_BLOCKS).map(|_| block));
        blobs.extend((0..after_first / RUN_BLOCKS).map(|_| run));
        Ok(())
    }
}
