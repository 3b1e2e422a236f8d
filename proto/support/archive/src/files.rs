//! The files of an archive of images. Nothing is read but their headers, and the documents that are asked for.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use serde::{Deserialize, de::DeserializeOwned};
use tar::EntryType;

use crate::entries::{TarEntries, inside};

/// Maximum number of files in an archive. Images have few, and a list of them is in memory.
const FILES_MAX: usize = 100_000;
/// Maximum size of all names in that list. The names of blobs have 77 bytes.
const NAMES_MAX: usize = 16 << 20;
/// Maximum size of all descriptions of images. Few are larger than 100 KiB.
const DESCRIPTIONS_MAX: u64 = 64 << 20;
/// Maximum number of links that lead to a file.
const LINKS_MAX: usize = 8;
/// Maximum size of one description.
const DOCUMENT_MAX: u64 = 8 << 20;
/// Annotations with the name of an image in an OCI archive: by containerd, and by others.
pub const NAME_ANNOTATIONS: [&str; 2] = [
    "io.containerd.image.name",
    "org.opencontainers.image.ref.name",
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    #[error("it is cut off")]
    CutOff,
    #[error("{0}")]
    Invalid(String),
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::CutOff,
            _ => Self::Invalid(format!("the archive cannot be read: {error}")),
        }
    }
}

/// The messages of the crate `tar` quote the bytes.
fn of_header(error: io::Error) -> ArchiveError {
    match error.kind() {
        ErrorKind::Other => ArchiveError::Invalid("it is damaged, or no tar file".to_owned()),
        _ => error.into(),
    }
}

type Result<T> = std::result::Result<T, ArchiveError>;

/// Position of a file in the archive.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub position: u64,
    pub size: u64,
}

/// An image in `manifest.json` of `docker save`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DockerImage {
    pub config: PathBuf,
    pub repo_tags: Option<Vec<String>>,
    /// Lowest first.
    pub layers: Option<Vec<PathBuf>>,
}

#[derive(Debug)]
pub struct ArchiveFiles<R> {
    archive: R,
    files: BTreeMap<PathBuf, Extent>,
    /// Old archives contain a repeated layer once, and links to it.
    links: BTreeMap<PathBuf, PathBuf>,
    /// Size of the descriptions that were read.
    described: u64,
    has_end_marker: bool,
}

impl<R: Read + Seek> ArchiveFiles<R> {
    pub fn read(archive: R) -> Result<Self> {
        let mut files = BTreeMap::new();
        let mut links = BTreeMap::new();
        let mut entries = TarEntries::seeking(archive);
        let mut names = 0;
        while let Some(entry) = entries.next_entry().map_err(of_header)? {
            let path = inside(&entry.path);
            let link = entry.link.as_ref().map_or(0, |link| link.as_os_str().len());
            names += path.as_os_str().len() + link;
            if names > NAMES_MAX {
                let wrong = "the names of its files are too long for an archive of images";
                return Err(ArchiveError::Invalid(wrong.to_owned()));
            }
            match (entry.kind, &entry.link) {
                (EntryType::Symlink, Some(link)) => {
                    let parent = path.parent().unwrap_or(&path);
                    links.insert(path.clone(), inside(&parent.join(link)));
                }
                (EntryType::Link, Some(link)) => drop(links.insert(path, inside(link))),
                (EntryType::Regular | EntryType::Continuous, _) => {
                    let position = entry.position;
                    let size = entry.size;
                    files.insert(path, Extent { position, size });
                }
                _ => {}
            }
            if files.len() + links.len() > FILES_MAX {
                let wrong = "the archive has too many files for an archive of images";
                return Err(ArchiveError::Invalid(wrong.to_owned()));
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

    /// Without the marker, a missing file was probably in the rest of the archive.
    pub fn has_end_marker(&self) -> bool {
        self.has_end_marker
    }

    pub fn has(&self, path: impl AsRef<Path>) -> bool {
        self.place(path).is_ok()
    }

    pub fn place(&self, path: impl AsRef<Path>) -> Result<Extent> {
        let mut path = &inside(path.as_ref());
        for _ in 0..LINKS_MAX {
            match self.links.get(path) {
                Some(target) => path = target,
                None => break,
            }
        }
        self.files.get(path).copied().ok_or_else(|| {
            if self.has_end_marker {
                ArchiveError::Invalid(format!("{path:?} is missing in the archive"))
            } else {
                ArchiveError::CutOff
            }
        })
    }

    pub fn document(&mut self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        let path = path.as_ref();
        let Extent { position, size } = self.place(path)?;
        self.described = self.described.saturating_add(size);
        if size > DOCUMENT_MAX || self.described > DESCRIPTIONS_MAX {
            return Err(ArchiveError::Invalid(format!(
                "{path:?} in the archive is too large"
            )));
        }
        let mut content = Vec::new();
        self.archive.seek(SeekFrom::Start(position))?;
        let length = (&mut self.archive).take(size).read_to_end(&mut content)?;
        (length as u64 == size)
            .then_some(content)
            .ok_or(ArchiveError::CutOff)
    }

    /// Parses a document that lists images or their parts.
    pub fn list<T: DeserializeOwned>(&mut self, path: impl AsRef<Path>) -> Result<T> {
        serde_json::from_slice(&self.document(path)?).map_err(|error| {
            ArchiveError::Invalid(format!("the list of images cannot be read: {error}"))
        })
    }
}
