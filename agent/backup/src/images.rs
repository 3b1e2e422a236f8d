//! The blobs of the cluster's images, as the directory `/images` in the backups of its state. A blob is named by its
//! content, so one that an earlier backup has is never read again.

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
    ReadSourceEntry,
    repofile::{Node, SnapshotFile},
};
use rustix::fs::FileType;

use crate::{
    JobError, Result,
    backup::{
        entries::{Content, Entries},
        failed,
    },
    control::Control,
    repository::{self, IndexedRepository, node},
    source::Entry,
    store::note_error,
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

/// Returns the blobs that a backup has, by name.
fn stored(repository: &IndexedRepository, snapshot: &SnapshotFile) -> BTreeMap<String, Node> {
    let directory = repository
        .node_from_snapshot_and_path(snapshot, IMAGES)
        .ok();
    let tree = directory.and_then(|directory| repository.get_tree(&directory.subtree?).ok());
    let is_whole = |node: &Node| {
        node.content
            .iter()
            .flatten()
            .all(|blob| repository.get_index_entry(blob).is_ok())
    };
    let nodes = tree.unwrap_or_default().nodes.into_iter().filter(is_whole);
    nodes
        .map(|node| (node.name().to_string_lossy().into_owned(), node))
        .collect()
}

/// Leaves out the blobs that neither the parent nor this host has.
pub(crate) fn entries(
    job: &v1::VolumeJob,
    repository: &IndexedRepository,
    parent: Option<&SnapshotFile>,
    control: &Control,
) -> Entries {
    let mut known = parent
        .map(|parent| stored(repository, parent))
        .unwrap_or_default();
    let names: BTreeSet<String> = job
        .images
        .iter()
        .flat_map(blobs)
        .map(str::to_owned)
        .collect();
    let directory = Path::new(&job.blobs_path).to_owned();
    let control = control.clone();
    let node = |name: &str, kind: FileType, size| {
        let metadata = FileMetadata {
            mode: kind.as_raw_mode() | 0o755,
            size,
            ..FileMetadata::default()
        };
        node::of(&Entry {
            name: name.into(),
            metadata,
            ..Entry::default()
        })
        .map_err(failed)
    };
    let root = Path::new("/").join(IMAGES);
    let first = (!names.is_empty()).then(|| {
        Ok(ReadSourceEntry {
            path: root.clone(),
            node: node(IMAGES, FileType::Directory, 0)?,
            open: None,
        })
    });
    let files = names.into_iter().filter_map(move |name| {
        let path = root.join(&name);
        if let Some(node) = known.remove(&name) {
            return Some(Ok(ReadSourceEntry {
                path,
                node,
                open: None,
            }));
        }
        let file = File::open(directory.join(&name)).ok()?;
        let size = file.metadata().ok()?.len();
        let open = Some(Content::of_file(file, size, &path, &control));
        Some(
            node(&name, FileType::RegularFile, size).map(|node| ReadSourceEntry {
                path,
                node,
                open,
            }),
        )
    });
    Box::new(first.into_iter().chain(files))
}

/// Returns what to say about an image that the new backup lacks.
pub(crate) fn left_out(
    job: &v1::VolumeJob,
    repository: &IndexedRepository,
    snapshot: &SnapshotFile,
) -> Option<String> {
    if job.images.is_empty() {
        return None;
    }
    let stored = stored(repository, snapshot);
    let lacking = job
        .images
        .iter()
        .find(|image| blobs(image).any(|name| !stored.contains_key(name)));
    lacking.map(|image| {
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
        let write = |node: &Node, path: &Path| {
            let mut file = File::create(path).map_err(failed)?;
            let next = "free some space on the leader's host";
            files::check_room(&file, node.meta.size.saturating_mul(2), next).map_err(failed)?;
            repository.dump(node, &mut file)
        };
        // One damaged blob does not keep the other images away.
        let mut result = Ok(());
        for snapshot in snapshots.iter().rev() {
            for (name, node) in stored(&repository, snapshot) {
                let path = staging.join(&name);
                if wanted.remove(name.as_str())
                    && let Err(error) = write(&node, &path)
                {
                    drop(std::fs::remove_file(path));
                    result = result.and(Err(error));
                }
            }
            if wanted.is_empty() {
                return result;
            }
        }
        Err(note_error(JobError::Other(
            "no backup has all their layers; push them again".to_owned(),
        )))
    })
}
