//! Lists the images in an uncompressed archive, with their names, their configurations and the positions of their
//! layers. It does not read the layers.
//!
//! An archive may have the formats of both `docker save` and the OCI, and then Docker's list is used. From an OCI
//! archive, only the images that may run on this host are listed.

use std::{
    io::{Read, Seek},
    path::{Path, PathBuf},
};

use muster_archive::{ArchiveError, ArchiveFiles, DockerImage, Extent, NAME_ANNOTATIONS};

use crate::{
    digest,
    error::LoadError,
    manifest::{Document, Index, IndexEntry, Manifest},
    name::Name,
};

/// An image in an archive.
#[derive(Debug)]
pub(crate) struct ArchivedImage {
    pub(crate) names: Vec<Name>,
    pub(crate) config: Vec<u8>,
    /// The position of each layer in the archive, base layer first. An archive may omit layers that the store has
    /// already. Such a layer is an `Err` with the message to report if the store lacks it too.
    pub(crate) layers: Vec<Result<Extent, String>>,
}

pub(crate) fn images(archive: impl Read + Seek) -> Result<Vec<ArchivedImage>, LoadError> {
    let mut files = ArchiveFiles::read(archive)?;
    let images = if files.has("manifest.json") {
        docker_images(&mut files)?
    } else if files.has("index.json") {
        oci_images(&mut files)?
    } else {
        Vec::new()
    };
    if !images.is_empty() {
        Ok(images)
    } else if files.has_end_marker() {
        Err(LoadError::Archive("the archive has no images".to_owned()))
    } else {
        Err(LoadError::CutOff)
    }
}

/// Reads the format of `docker save`.
fn docker_images(
    files: &mut ArchiveFiles<impl Read + Seek>,
) -> Result<Vec<ArchivedImage>, LoadError> {
    let entries: Vec<DockerImage> = files.list("manifest.json")?;
    entries
        .iter()
        .map(|entry| docker_image(files, entry))
        .collect()
}

fn docker_image(
    files: &mut ArchiveFiles<impl Read + Seek>,
    entry: &DockerImage,
) -> Result<ArchivedImage, LoadError> {
    let mut layers = Vec::new();
    for path in entry.layers.iter().flatten() {
        match files.place(path) {
            Ok(extent) => layers.push(Ok(extent)),
            Err(ArchiveError::Invalid(reason)) => layers.push(Err(reason)),
            Err(error @ ArchiveError::CutOff) => return Err(error.into()),
        }
    }
    let tags = entry.repo_tags.iter().flatten();
    Ok(ArchivedImage {
        names: tags.filter_map(|tag| Name::parse(tag).ok()).collect(),
        config: files.document(&entry.config)?,
        layers,
    })
}

/// Reads the OCI format. Its index lists images, and each may be an index of platforms again.
fn oci_images(files: &mut ArchiveFiles<impl Read + Seek>) -> Result<Vec<ArchivedImage>, LoadError> {
    let index: Index = files.list("index.json")?;
    let mut images: Vec<ArchivedImage> = Vec::new();
    for entry in index.candidates() {
        let name = annotated_name(entry);
        // The best variants come first, so a later one with the same name is left out.
        if let Some(name) = &name
            && images.iter().any(|image| image.names.contains(name))
        {
            continue;
        }
        let manifest = find_manifest(files, entry)?;
        let mut layers = Vec::new();
        for layer in &manifest.layers {
            let extent = files.place(blob_path(&layer.digest)?)?;
            layers.push(Ok(extent));
        }
        images.push(ArchivedImage {
            names: name.into_iter().collect(),
            config: files.document(blob_path(&manifest.config.digest)?)?,
            layers,
        });
    }
    if images.is_empty() && !index.manifests.is_empty() {
        // All images are for other platforms, which this error names.
        index.best_for_host()?;
    }
    Ok(images)
}

/// Follows an entry through nested indexes to the manifest for this host.
fn find_manifest(
    files: &mut ArchiveFiles<impl Read + Seek>,
    entry: &IndexEntry,
) -> Result<Manifest, LoadError> {
    let mut digest = entry.digest.clone();
    for _ in 0..Index::DOCUMENTS_MAX {
        let bytes = files.document(blob_path(&digest)?)?;
        match Document::parse(&bytes)? {
            Document::Image(manifest) => return Ok(manifest),
            Document::Index(index) => digest.clone_from(&index.best_for_host()?.digest),
        }
    }
    Err(LoadError::Archive(
        "an index in the archive leads to no image".to_owned(),
    ))
}

fn blob_path(digest: &str) -> Result<PathBuf, LoadError> {
    let digits = digest::digits(digest)
        .ok_or_else(|| LoadError::Archive(format!("{digest:?} is not a SHA-256 digest")))?;
    Ok(Path::new("blobs/sha256").join(digits))
}

/// Returns the name of an image in an OCI archive. Some archives have only the tag, or none.
fn annotated_name(entry: &IndexEntry) -> Option<Name> {
    let [full_name, name_or_tag] = NAME_ANNOTATIONS.map(|key| entry.annotations.get(key));
    let name = match (full_name, name_or_tag) {
        (Some(name), _) => name,
        (None, Some(name)) if name.contains([':', '/']) => name,
        (None, _) => return None,
    };
    Name::parse(name).ok()
}
