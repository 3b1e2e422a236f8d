//! The images in an archive, for this host's platform.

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
    /// Lowest first.
    /// An archive may lack the layers that the store has. The error is for the case that it does not.
    pub(crate) layers: Vec<Result<Extent, String>>,
}

pub(crate) fn images(archive: impl Read + Seek) -> Result<Vec<ArchivedImage>, LoadError> {
    let mut files = ArchiveFiles::read(archive)?;
    let images = if files.has("manifest.json") {
        docker(&mut files)?
    } else if files.has("index.json") {
        oci(&mut files)?
    } else {
        Vec::new()
    };
    match (images.is_empty(), files.has_end_marker()) {
        (false, _) => Ok(images),
        (true, true) => Err(LoadError::Archive("the archive has no images".to_owned())),
        (true, false) => Err(LoadError::CutOff),
    }
}

/// Reads the format of `docker save`.
fn docker(files: &mut ArchiveFiles<impl Read + Seek>) -> Result<Vec<ArchivedImage>, LoadError> {
    let rows: Vec<DockerImage> = files.list("manifest.json")?;
    let image = |row: DockerImage| {
        let names = row.repo_tags.iter().flatten();
        let layers = row
            .layers
            .iter()
            .flatten()
            .map(|layer| match files.place(layer) {
                Err(ArchiveError::Invalid(missing)) => Ok(Err(missing)),
                found => found.map(Ok),
            });
        let layers = layers.collect::<Result<_, _>>()?;
        Ok(ArchivedImage {
            names: names.filter_map(|name| Name::parse(name).ok()).collect(),
            config: files.document(&row.config)?,
            layers,
        })
    };
    rows.into_iter().map(image).collect()
}

/// Reads the OCI format. Its index lists images, and each may be an index of platforms again.
fn oci(files: &mut ArchiveFiles<impl Read + Seek>) -> Result<Vec<ArchivedImage>, LoadError> {
    let index: Index = files.list("index.json")?;
    let mut images: Vec<ArchivedImage> = Vec::new();
    for member in index.candidates() {
        // A better variant has this name.
        if name(member).is_some_and(|name| images.iter().any(|image| image.names.contains(&name))) {
            continue;
        }
        let manifest = manifest(files, member)?;
        let blobs = manifest
            .layers
            .iter()
            .map(|layer| Ok(Ok(files.place(blob(&layer.digest)?)?)));
        let layers = blobs.collect::<Result<_, LoadError>>()?;
        images.push(ArchivedImage {
            names: name(member).into_iter().collect(),
            config: files.document(blob(&manifest.config.digest)?)?,
            layers,
        });
    }
    if images.is_empty() && !index.manifests.is_empty() {
        index.own()?;
    }
    Ok(images)
}

fn manifest(
    files: &mut ArchiveFiles<impl Read + Seek>,
    member: &IndexEntry,
) -> Result<Manifest, LoadError> {
    let mut digest = member.digest.clone();
    for _ in 0..Index::DOCUMENTS_MAX {
        match Document::parse(&files.document(blob(&digest)?)?)? {
            Document::Image(manifest) => return Ok(manifest),
            Document::Index(index) => digest.clone_from(&index.own()?.digest),
        }
    }
    Err(LoadError::Archive(
        "an index in the archive leads to no image".to_owned(),
    ))
}

fn blob(digest: &str) -> Result<PathBuf, LoadError> {
    let wrong = || LoadError::Archive(format!("{digest:?} is not a SHA-256 digest"));
    Ok(Path::new("blobs/sha256").join(digest::digits(digest).ok_or_else(wrong)?))
}

/// Returns the name of an image in an OCI archive. Some archives have only the tag, or none.
fn name(member: &IndexEntry) -> Option<Name> {
    let [full, short] = NAME_ANNOTATIONS.map(|key| member.annotations.get(key));
    Name::parse(full.or(short.filter(|name| name.contains([':', '/'])))?).ok()
}
