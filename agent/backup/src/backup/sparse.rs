//! Uploads files with large holes without reading the holes.
//!
//! The library would read and hash every zero. So a backup first calls [`upload`], which stores the data of these files
//! and lists their blobs in a snapshot that exists only in this process. The library gets that snapshot as a further
//! parent, and so treats these files as unchanged.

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

use super::{capture::Capture, entries, record_io_error};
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

/// Minimum total size of a file's holes. The library uploads the files with less.
const HOLE_BYTES_MIN: u64 = 64 << 20;
/// restic restores a file as sparse only if it has a blob of this many zeros.
const BLOCK_BYTES: u64 = 512 << 10;
/// Number of blocks in the blob that stands for most of a hole. It keeps the list of blobs short.
const RUN_BLOCKS: u64 = 32;

/// The id of the snapshot that lists the uploaded files, and the number of bytes that they have added to the store.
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

/// Uploads the changed files that have large holes, and marks them as unchanged. Returns `None` if there are none.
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
    let json = serde_json::to_vec(&snapshot).map_err(|error| record_io_error(error.into()))?;
    let sealed = uploader.packs.seal(&json)?;
    let (parent, _) = store
        .private_snapshot
        .get_or_init(|| (pack::id_of(&sealed), sealed.into()));
    Ok(Some(Uploaded {
        parent: *parent,
        added_bytes: uploader.packs.finish()?,
    }))
}

impl Uploader<'_> {
    /// Uploads the sparse files at and below the entry, and returns its node. Returns `None` if there are none.
    fn node(&mut self, path: &Path, entry: &mut Entry) -> RusticResult<Option<Node>> {
        let disk_error = |error| record_io_error(at(path)(error));
        let mut content = None;
        let mut subtree = None;
        if entry.metadata.kind() == FileType::Directory {
            let mut nodes = Vec::new();
            for child in &mut entry.children {
                nodes.extend(self.node(&path.join(&child.name), child)?);
            }
            if !nodes.is_empty() {
                subtree = Some(self.packs.tree(&nodes)?);
            }
        } else if entry.id != 0
            && entry.metadata.kind() == FileType::RegularFile
            && entry.metadata.size >= HOLE_BYTES_MIN
            && let Some(file) =
                entries::open(self.root, self.staging, path, entry).map_err(disk_error)?
            && let stored = file.metadata().map_err(disk_error)?.blocks() * 512
            && entry.metadata.size.saturating_sub(stored) >= HOLE_BYTES_MIN
        {
            self.staging.release(entry).map_err(disk_error)?;
            self.control.restart(stored);
            content = Some(self.content(&file, entry.metadata.size, path)?);
            entry.id = 0;
        }
        if content.is_none() && subtree.is_none() {
            return Ok(None);
        }
        let mut node = node::of(entry).map_err(disk_error)?;
        node.content = content;
        node.subtree = subtree;
        // A node without a `ctime` matches whichever `ctime` the backup records.
        node.meta.ctime = None;
        Ok(Some(node))
    }

    /// Stores the blocks of a file that have data, and returns the list of all its blobs.
    fn content(&mut self, file: &File, size: u64, path: &Path) -> RusticResult<Vec<DataId>> {
        let disk_error = |error| record_io_error(at(path)(error));
        let mut blobs = Vec::new();
        let mut offset = 0;
        let end_of_full_blocks = size - size % BLOCK_BYTES;
        while offset < size {
            let data_offset = match seek(file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => size,
                result => result.map_err(|error| disk_error(error.into()))?,
            };
            let start = (data_offset - data_offset % BLOCK_BYTES).min(end_of_full_blocks);
            self.add_zeros(&mut blobs, (start - offset) / BLOCK_BYTES)?;
            let mut block =
                vec![0; usize::try_from((size - start).min(BLOCK_BYTES)).unwrap_or_default()];
            match file.read_exact_at(&mut block, start) {
                // The file has shrunk during a live backup.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result.map_err(disk_error)?,
            }
            if !block.is_empty() {
                blobs.push(self.packs.data(&block)?);
                self.control.count(block.len());
            }
            offset = start + BLOCK_BYTES;
        }
        Ok(blobs)
    }

    /// Appends the blobs for a hole of this many blocks.
    fn add_zeros(&mut self, blobs: &mut Vec<DataId>, blocks: u64) -> RusticResult<()> {
        if blocks == 0 {
            return Ok(());
        }
        let (block, run) = match self.zeros {
            Some(ids) => ids,
            None => (self.store_zeros(1)?, self.store_zeros(RUN_BLOCKS)?),
        };
        self.zeros = Some((block, run));
        // Each hole gets at least one single block, which makes restic restore the file as sparse.
        let runs = (blocks - 1) / RUN_BLOCKS;
        let single_blocks = blocks - runs * RUN_BLOCKS;
        blobs.extend((0..single_blocks).map(|_| block));
        blobs.extend((0..runs).map(|_| run));
        Ok(())
    }

    /// Stores a blob with this many blocks of zeros.
    fn store_zeros(&mut self, blocks: u64) -> RusticResult<DataId> {
        let length = usize::try_from(blocks * BLOCK_BYTES).unwrap_or_default();
        self.packs.data(&vec![0; length])
    }
}
