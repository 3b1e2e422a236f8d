//! Lists, finds and records the images in the store and their names.
//!
//! Each call reads the directories again, because another process may have changed them. An image is visible only if
//! its configuration and all of its layers are there. A name refers to one image, and a later pull or load moves it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind},
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{CONFIGS, INCOMPLETE_EXTENSION, LAYERS, NAMES, Store, write_record};
use crate::{
    config::{Config, ConfigFile},
    digest, layer,
    name::{Name, Version},
};

/// An image of which everything is on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Digest of the configuration, `sha256:…`.
    pub id: String,
    /// `name:tag`, in short form.
    pub tags: Vec<String>,
    /// `name@sha256:…` for each repository that the image was pulled from. Loaded images have none.
    pub digests: Vec<String>,
    /// Directories in [`Store::layers`], topmost first, as overlayfs wants them.
    pub layers: Vec<String>,
    pub config: Config,
    /// Size of the files in all layers.
    pub size_bytes: u64,
    /// Milliseconds since 1970.
    pub created_ms: Option<u64>,
}

/// A file in the directory of names.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NameRecord {
    pub(super) name: String,
    pub(super) id: String,
    /// Whether the tag comes from [`Store::note_tag`], and not from a pull or load of that tag. Such a tag does not
    /// protect its image from pruning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_of_task: bool,
}

impl Store {
    /// Returns all images, ordered by their ids.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn images(&self) -> io::Result<Vec<Image>> {
        let names = self.names()?;
        let ids = self.ids()?;
        Ok(ids.iter().filter_map(|id| self.image(id, &names)).collect())
    }

    /// Returns the ids of images that were pulled or loaded within the last `span`.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn recent(&self, span: Duration) -> io::Result<Vec<String>> {
        let mut ids = self.ids()?;
        ids.retain(|id| self.age(id).is_some_and(|age| age < span));
        Ok(ids)
    }

    /// Returns the time since the image was last pulled or loaded. Returns `None` if the clock has been set back to
    /// before that.
    fn age(&self, id: &str) -> Option<Duration> {
        let metadata = fs::metadata(self.config_file(id)?).ok()?;
        metadata.modified().ok()?.elapsed().ok()
    }

    /// Finds an image by `name[:tag]`, `name@sha256:…`, or its id `sha256:…`.
    #[must_use]
    pub fn find(&self, reference: &str) -> Option<Image> {
        let names = self.names().ok()?;
        let id = match digest::digits(reference) {
            Some(_) => reference.to_owned(),
            None => {
                let name = Name::parse(reference).ok()?;
                names.get(&name.to_string())?.clone()
            }
        };
        self.image(&id, &names)
    }

    /// Returns the configuration of an image, as its builder wrote it.
    ///
    /// # Errors
    /// If there is no such image, or if the file cannot be read.
    pub fn config(&self, id: &str) -> io::Result<Vec<u8>> {
        let file = self.config_file(id).ok_or(ErrorKind::NotFound)?;
        fs::read(&file).map_err(muster_files::at(&file))
    }

    /// Returns the image if its configuration and all layers are here.
    fn image(&self, id: &str, names: &BTreeMap<String, String>) -> Option<Image> {
        let config = ConfigFile::parse(&fs::read(self.config_file(id)?).ok()?).ok()?;
        let mut layers = layer::names(&config.diff_ids);
        if !layers.iter().all(|layer| self.has_layer(layer)) {
            return None;
        }
        let size_bytes = layers.iter().map(|layer| self.layer_size(layer)).sum();
        layers.reverse();
        let (tags, digests) = names_of(names, id).cloned().partition(|name| is_tag(name));
        Some(Image {
            id: id.to_owned(),
            tags,
            digests,
            layers,
            config: config.config,
            size_bytes,
            created_ms: config.created_ms,
        })
    }

    /// Returns the size of a layer's files, or zero if it is not recorded.
    fn layer_size(&self, layer: &str) -> u64 {
        let text = fs::read_to_string(layer::size_file(&self.layers(), layer)).unwrap_or_default();
        text.parse().unwrap_or_default()
    }

    /// Adds an image whose layers are here, and moves the names to it.
    pub(crate) fn record(&self, id: &str, config: &[u8], names: &[Name]) -> io::Result<Image> {
        let _lock = self.lock()?;
        let file = self.config_file(id).ok_or(ErrorKind::InvalidInput)?;
        write_record(&file, config)?;
        for name in names {
            let record = NameRecord {
                name: name.to_string(),
                id: id.to_owned(),
                is_of_task: false,
            };
            write_record(&self.name_file(&record.name), &serde_json::to_vec(&record)?)?;
        }
        for subdir in [LAYERS, CONFIGS, NAMES] {
            File::open(self.path(subdir))?.sync_all()?;
        }
        let image = self.image(id, &self.names()?);
        image.ok_or_else(|| io::Error::other("a layer of the image was removed meanwhile"))
    }

    /// Gives an image that was pulled by its digest the tag that a task names it by. The image can then be found by
    /// that tag while its registry is unreachable. If a user has given the tag to another image by a pull or a load,
    /// it stays with that image. Blocks.
    ///
    /// # Errors
    /// If the tag cannot be written.
    pub fn note_tag(&self, reference: &str, id: &str) -> io::Result<()> {
        let name = match Name::parse(reference) {
            Ok(name) if matches!(name.version, Version::Tag(_)) => name.to_string(),
            Ok(_) | Err(_) => return Ok(()),
        };
        let _lock = self.lock()?;
        if let Some(existing) = self.name_record(&name)
            && (existing.id == id || !existing.is_of_task)
        {
            return Ok(());
        }
        let record = NameRecord {
            name,
            id: id.to_owned(),
            is_of_task: true,
        };
        write_record(&self.name_file(&record.name), &serde_json::to_vec(&record)?)
    }

    pub(super) fn name_record(&self, name: &str) -> Option<NameRecord> {
        serde_json::from_slice(&fs::read(self.name_file(name)).ok()?).ok()
    }

    /// Returns the ids of all configurations, including those whose layers are not here.
    pub(super) fn ids(&self) -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(self.path(CONFIGS))? {
            let file_name = entry?.file_name();
            let Some(digits) = file_name.to_str() else {
                continue;
            };
            let id = digest::from_digits(digits);
            // This leaves out the files that are still being written.
            if digest::digits(&id).is_some() {
                ids.push(id);
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the ids of images by their names.
    pub(super) fn names(&self) -> io::Result<BTreeMap<String, String>> {
        let mut names = BTreeMap::new();
        for entry in fs::read_dir(self.path(NAMES))? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|suffix| suffix == INCOMPLETE_EXTENSION)
            {
                continue;
            }
            // Another process may have removed the file meanwhile.
            if let Ok(bytes) = fs::read(path)
                && let Ok(record) = serde_json::from_slice::<NameRecord>(&bytes)
            {
                names.insert(record.name, record.id);
            }
        }
        Ok(names)
    }

    pub(super) fn config_file(&self, id: &str) -> Option<PathBuf> {
        Some(self.path(CONFIGS).join(digest::digits(id)?))
    }

    /// Returns the path of a name's record. An image name may be long and have slashes, so the file is named by its
    /// digest.
    pub(super) fn name_file(&self, name: &str) -> PathBuf {
        let digest = digest::of(name.as_bytes());
        self.path(NAMES)
            .join(digest::digits(&digest).unwrap_or_default())
    }
}

/// Returns the names of one image, out of the result of [`Store::names`].
pub(super) fn names_of<'a>(
    names: &'a BTreeMap<String, String>,
    id: &'a str,
) -> impl Iterator<Item = &'a String> {
    names
        .iter()
        .filter(move |(_, image_id)| *image_id == id)
        .map(|(name, _)| name)
}

/// Returns whether a stored name has a tag, and not a digest.
pub(super) fn is_tag(name: &str) -> bool {
    !name.contains('@')
}
