//! The images in an archive. Nothing is read but their descriptions.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tar::EntryType;

use crate::{
    config::or_default,
    digest,
    entries::{TarEntries, inside},
    error::LoadError,
    manifest::{Document, Index, IndexEntry, Manifest},
    name::Name,
    registry::DOCUMENT_MAX,
};

/// Maximum number of files in an archive. Images have few, and a list of them is in memory.
const FILES_MAX: usize = 100_000;
/// Maximum size of all names in that list. The names of blobs have 77 bytes.
const NAMES_MAX: usize = 16 << 20;
/// Maximum size of all descriptions of images. Few are larger than 100 KiB.
const DESCRIPTIONS_MAX: u64 = 64 << 20;
/// Maximum number of links that lead to a file.
const LINKS_MAX: usize = 8;
/// Names of images in OCI archives, by containerd and by others.
const FULL_NAME: &str = "io.containerd.image.name";
const SHORT_NAME: &str = "org.opencontainers.image.ref.name";

/// An image in an archive.
#[derive(Debug)]
pub(crate) struct ArchivedImage {
    pub(crate) names: Vec<Name>,
    pub(crate) config: Vec<u8>,
    /// Lowest first.
    /// An archive may lack the layers that the store has. The error is for the case that it does not.
    pub(crate) layers: Vec<Result<Extent, String>>,
}

/// Position of a file in the archive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) position: u64,
    pub(crate) size: u64,
}

pub(crate) struct Contents<R> {
    archive: R,
    files: BTreeMap<PathBuf, Extent>,
    /// Old archives contain a repeated layer once, and links to it.
    links: BTreeMap<PathBuf, PathBuf>,
    /// Size of the descriptions that were read.
    described: u64,
    has_end_marker: bool,
}

/// An image in `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestRow {
    config: PathBuf,
    #[serde(default, deserialize_with = "or_default")]
    repo_tags: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    layers: Vec<PathBuf>,
}

impl<R: Read + Seek> Contents<R> {
    pub(crate) fn read(archive: R) -> Result<Self, LoadError> {
        let (mut files, mut links) = (BTreeMap::new(), BTreeMap::new());
        let mut entries = TarEntries::seeking(archive);
        let mut names = 0;
        while let Some(entry) = entries.next().map_err(unreadable)? {
            let path = inside(&entry.path);
            let link = entry.link.as_ref().map_or(0, |link| link.as_os_str().len());
            names += path.as_os_str().len() + link;
            if names > NAMES_MAX {
                let wrong = "the names of its files are too long for an archive of images";
                return Err(LoadError::Archive(wrong.to_owned()));
            }
            match (entry.kind, &entry.link) {
                (EntryType::Symlink, Some(link)) => {
                    let parent = path.parent().unwrap_or(&path);
                    links.insert(path.clone(), inside(&parent.join(link)));
                }
                (EntryType::Link, Some(link)) => drop(links.insert(path, inside(link))),
                (EntryType::Regular | EntryType::Continuous, _) => {
                    let (position, size) = (entry.position, entry.size);
                    files.insert(path, Extent { position, size });
                }
                _ => {}
            }
            if files.len() + links.len() > FILES_MAX {
                let wrong = "the archive has too many files for an archive of images";
                return Err(LoadError::Archive(wrong.to_owned()));
            }
        }
        Ok(Self {
            has_end_marker: entries.has_end_marker(),
            described: 0,
            archive: entries.into_inner(),
            files,
            links,
        })
    }

    pub(crate) fn images(&mut self) -> Result<Vec<ArchivedImage>, LoadError> {
        match self.listed() {
            // The missing part was probably in the rest.
            Err(LoadError::Archive(_)) if !self.has_end_marker => Err(LoadError::CutOff),
            images => images,
        }
    }

    fn listed(&mut self) -> Result<Vec<ArchivedImage>, LoadError> {
        let images = if self.has("manifest.json") {
            self.docker()?
        } else if self.has("index.json") {
            self.oci()?
        } else {
            Vec::new()
        };
        if images.is_empty() {
            Err(LoadError::Archive("the archive has no images".to_owned()))
        } else {
            Ok(images)
        }
    }

    /// Reads the format of `docker save`.
    fn docker(&mut self) -> Result<Vec<ArchivedImage>, LoadError> {
        let rows: Vec<ManifestRow> = parse(&self.document("manifest.json")?)?;
        let image = |row: ManifestRow| {
            let names = row.repo_tags.iter();
            let layers = row.layers.iter().map(|layer| match self.place(layer) {
                Err(LoadError::Archive(missing)) if self.has_end_marker => Ok(Err(missing)),
                found => found.map(Ok),
            });
            let layers = layers.collect::<Result<_, _>>()?;
            Ok(ArchivedImage {
                names: names.filter_map(|name| Name::parse(name).ok()).collect(),
                config: self.document(&row.config)?,
                layers,
            })
        };
        rows.into_iter().map(image).collect()
    }

    /// Reads the OCI format. Its index lists images, and each may be an index of platforms again.
    fn oci(&mut self) -> Result<Vec<ArchivedImage>, LoadError> {
        let index: Index = parse(&self.document("index.json")?)?;
        let mut images: Vec<ArchivedImage> = Vec::new();
        for member in index.candidates() {
            // A better variant has this name.
            if name(member)
                .is_some_and(|name| images.iter().any(|image| image.names.contains(&name)))
            {
                continue;
            }
            let manifest = self.manifest(member)?;
            let blobs = manifest
                .layers
                .iter()
                .map(|layer| self.place(blob(&layer.digest)?).map(Ok));
            let layers = blobs.collect::<Result<_, LoadError>>()?;
            images.push(ArchivedImage {
                names: name(member).into_iter().collect(),
                config: self.document(blob(&manifest.config.digest)?)?,
                layers,
            });
        }
        if images.is_empty() && !index.manifests.is_empty() {
            index.own()?;
        }
        Ok(images)
    }

    fn manifest(&mut self, member: &IndexEntry) -> Result<Manifest, LoadError> {
        let mut digest = member.digest.clone();
        for _ in 0..Index::DOCUMENTS_MAX {
            match Document::parse(&self.document(blob(&digest)?)?)? {
                Document::Image(manifest) => return Ok(manifest),
                Document::Index(index) => digest.clone_from(&index.own()?.digest),
            }
        }
        Err(LoadError::Archive(
            "an index in the archive leads to no image".to_owned(),
        ))
    }

    fn has(&self, path: &str) -> bool {
        self.files.contains_key(&inside(Path::new(path)))
    }

    fn place(&self, path: impl AsRef<Path>) -> Result<Extent, LoadError> {
        let mut path = &inside(path.as_ref());
        for _ in 0..LINKS_MAX {
            match self.links.get(path) {
                Some(target) => path = target,
                None => break,
            }
        }
        let missing = || LoadError::Archive(format!("{path:?} is missing in the archive"));
        self.files.get(path).copied().ok_or_else(missing)
    }

    fn document(&mut self, path: impl AsRef<Path>) -> Result<Vec<u8>, LoadError> {
        let path = path.as_ref();
        let Extent { position, size } = self.place(path)?;
        self.described = self.described.saturating_add(size);
        if size > DOCUMENT_MAX as u64 || self.described > DESCRIPTIONS_MAX {
            return Err(LoadError::Archive(format!(
                "{path:?} in the archive is too large"
            )));
        }
        let mut content = Vec::new();
        let read = self.archive.seek(SeekFrom::Start(position));
        let read = read.and_then(|_| (&mut self.archive).take(size).read_to_end(&mut content));
        match read {
            Ok(length) if length as u64 == size => Ok(content),
            Ok(_) => Err(LoadError::CutOff),
            Err(error) => Err(unreadable(error)),
        }
    }
}

fn unreadable(error: io::Error) -> LoadError {
    match error.kind() {
        ErrorKind::UnexpectedEof => LoadError::CutOff,
        _ => LoadError::Archive(format!("the archive cannot be read: {error}")),
    }
}

fn parse<'a, T: Deserialize<'a>>(document: &'a [u8]) -> Result<T, LoadError> {
    let wrong = |error| LoadError::Archive(format!("the list of images cannot be read: {error}"));
    serde_json::from_slice(document).map_err(wrong)
}

fn blob(digest: &str) -> Result<PathBuf, LoadError> {
    let wrong = || LoadError::Archive(format!("{digest:?} is not a SHA-256 digest"));
    Ok(Path::new("blobs/sha256").join(digest::digits(digest).ok_or_else(wrong)?))
}

/// Returns the name of an image in an OCI archive. Some archives have only the tag, or none.
fn name(member: &IndexEntry) -> Option<Name> {
    let short = member.annotations.get(SHORT_NAME);
    let name = member.annotations.get(FULL_NAME);
    let name = name.or(short.filter(|name| name.contains([':', '/'])));
    Name::parse(name?).ok()
}
