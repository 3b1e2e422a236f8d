//! Backs up and restores the blobs of the cluster's images.
//!
//! They are the files of the directory `/images` in the backups of the cluster's state. The name of a blob is the
//! digest of its content, so a blob that the previous backup has is not read again. A blob that is missing on this host
//! does not fail the backup, but [`missing_image_warning`] then keeps the older backups.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::Path,
};

use muster_files::{self as files, FileMetadata};
use muster_proto::v1;
use muster_types::cluster_image::digits;
use rustic_core::{
    ReadSourceEntry, RusticResult,
    repofile::{Node, SnapshotFile},
};
use rustix::fs::FileType;

use crate::{
    JobError, Result,
    backup::{
        entries::{Content, Entries},
        record_io_error,
    },
    control::Control,
    repository::{self, IndexedRepository, node},
    source::Entry,
    store::record_error,
};

const IMAGES: &str = "images";

/// Returns the names of an image's files.
fn blobs(image: &v1::ClusterImage) -> impl Iterator<Item = &str> {
    let digests = image
        .variants
        .iter()
        .flat_map(|variant| variant.layers.iter().chain([&variant.config]));
    digests.filter_map(|digest| digits(digest))
}

/// Returns the blobs of images that a backup has completely, by name.
fn stored(repository: &IndexedRepository, snapshot: &SnapshotFile) -> BTreeMap<String, Node> {
    let directory = repository
        .node_from_snapshot_and_path(snapshot, IMAGES)
        .ok();
    let tree = directory.and_then(|directory| repository.get_tree(&directory.subtree?).ok());
    let nodes = tree
        .unwrap_or_default()
        .nodes
        .into_iter()
        .filter(|node| repository::has_all_blobs(repository, node));
    nodes
        .map(|node| (node.name().to_string_lossy().into_owned(), node))
        .collect()
}

/// Returns the entries for the blobs of the job's images. Blobs that neither the parent nor this host has are skipped.
pub(crate) fn entries(
    job: &v1::VolumeJob,
    repository: &IndexedRepository,
    parent: Option<&SnapshotFile>,
    control: &Control,
) -> Entries {
    let mut parent_nodes = parent
        .map(|parent| stored(repository, parent))
        .unwrap_or_default();
    let names: BTreeSet<String> = job
        .images
        .iter()
        .flat_map(blobs)
        .map(str::to_owned)
        .collect();
    if names.is_empty() {
        return Box::new(std::iter::empty());
    }
    let blob_directory = Path::new(&job.blobs_path).to_owned();
    let control = control.clone();
    let directory = new_node(IMAGES, FileType::Directory, 0).map(|node| ReadSourceEntry {
        path: Path::new("/").join(IMAGES),
        node,
        open: None,
    });
    let files = names.into_iter().filter_map(move |name| {
        blob_entry(&name, parent_nodes.remove(&name), &blob_directory, &control)
    });
    Box::new(std::iter::once(directory).chain(files))
}

/// Returns the entry of a blob. It has content only if the parent has no node for it. Returns `None` if this host lacks
/// the blob too.
fn blob_entry(
    name: &str,
    parent_node: Option<Node>,
    blob_directory: &Path,
    control: &Control,
) -> Option<RusticResult<ReadSourceEntry<Content>>> {
    let path = Path::new("/").join(IMAGES).join(name);
    if let Some(node) = parent_node {
        return Some(Ok(ReadSourceEntry {
            path,
            node,
            open: None,
        }));
    }
    let file = File::open(blob_directory.join(name)).ok()?;
    let size = file.metadata().ok()?.len();
    let open = Some(Content::of_file(file, size, &path, control));
    let node = new_node(name, FileType::RegularFile, size);
    Some(node.map(|node| ReadSourceEntry { path, node, open }))
}

fn new_node(name: &str, kind: FileType, size: u64) -> RusticResult<Node> {
    let metadata = FileMetadata {
        mode: kind.as_raw_mode() | 0o755,
        size,
        ..FileMetadata::default()
    };
    let entry = Entry {
        name: name.into(),
        metadata,
        ..Entry::default()
    };
    node::of(&entry).map_err(record_io_error)
}

/// Returns a warning about the first of the job's images that the new backup lacks.
pub(crate) fn missing_image_warning(
    job: &v1::VolumeJob,
    repository: &IndexedRepository,
    snapshot: &SnapshotFile,
) -> Option<String> {
    if job.images.is_empty() {
        return None;
    }
    let stored = stored(repository, snapshot);
    let missing = job
        .images
        .iter()
        .find(|image| blobs(image).any(|name| !stored.contains_key(name)));
    missing.map(|image| {
        format!(
            "the backup lacks image {}, so no older one was removed",
            image.name
        )
    })
}

/// Writes the blobs that this host lacks to the staging directory.
pub(crate) fn restore(job: &v1::VolumeJob, control: &Control) -> Result<()> {
    let staging = Path::new(
        job.staging_paths
            .first()
            .ok_or(io::Error::from(io::ErrorKind::InvalidInput))?,
    );
    let mut wanted: BTreeSet<&str> = job.images.iter().flat_map(blobs).collect();
    wanted.retain(|name| !Path::new(&job.blobs_path).join(name).exists());
    if wanted.is_empty() {
        return Ok(());
    }
    repository::with_store(job, control, |store| {
        let repository = repository::open(job, store)?;
        let snapshots = repository::snapshots(&repository)?.intact;
        let repository = repository.to_indexed()?;
        // A damaged blob does not prevent the restore of the others. The first error is returned at the end.
        let mut result = Ok(());
        for snapshot in snapshots.iter().rev() {
            for (name, node) in stored(&repository, snapshot) {
                let path = staging.join(&name);
                if wanted.remove(name.as_str())
                    && let Err(error) = write_blob(&repository, &node, &path)
                {
                    drop(std::fs::remove_file(path));
                    result = result.and(Err(error));
                }
            }
            if wanted.is_empty() {
                return result;
            }
        }
        Err(record_error(JobError::Other(
            "no backup has all their layers; push them again".to_owned(),
        )))
    })
}

/// Writes the content of a node to a new file, if the disk has room for twice its size.
fn write_blob(repository: &IndexedRepository, node: &Node, path: &Path) -> RusticResult<()> {
    let mut file = File::create(path).map_err(record_io_error)?;
    let next_step = "free some space on the leader's host";
    files::check_room(&file, node.meta.size.saturating_mul(2), next_step)
        .map_err(record_io_error)?;
    repository.dump(node, &mut file)
}
