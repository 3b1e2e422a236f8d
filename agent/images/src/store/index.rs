//! The images in the store and their names.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind},
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{CONFIGS, LAYERS, NAMES, NEW, Store, write_record};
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
    /// A task's image had this tag when it was pulled by its digest. Such a tag keeps no image from being pruned.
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
        ids.retain(|id| {
            let file = self
                .config_file(id)
                .and_then(|file| fs::metadata(file).ok());
            let written = file.and_then(|file| file.modified().ok());
            // A time in the future has no age.
            written.is_some_and(|written| written.elapsed().is_ok_and(|age| age < span))
        });
        Ok(ids)
    }

    /// Finds an image by `name[:tag]`, `name@sha256:…`, or its id `sha256:…`.
    #[must_use]
    pub fn find(&self, reference: &str) -> Option<Image> {
        let names = self.names().ok()?;
        let id = match digest::digits(reference) {
            Some(_) => reference.to_owned(),
            None => names
                .get(&Name::parse(reference).ok()?.to_string())?
                .clone(),
        };
        self.image(&id, &names)
    }

    /// Returns the configuration of an image, as its builder wrote it.
    ///
    /// # Errors
    /// If there is no such image, or if the file cannot be read.
    pub fn config(&self, id: &str) -> io::Result<Vec<u8>> {
        fs::read(self.config_file(id).ok_or(ErrorKind::NotFound)?)
    }

    /// Returns the image if its configuration and all layers are here.
    fn image(&self, id: &str, names: &BTreeMap<String, String>) -> Option<Image> {
        let config = ConfigFile::parse(&fs::read(self.config_file(id)?).ok()?).ok()?;
        let mut layers = layer::names(&config.diff_ids);
        if !layers.iter().all(|layer| self.has_layer(layer)) {
            return None;
        }
        let size = |layer: &String| -> u64 {
            let text = fs::read_to_string(layer::size_file(&self.layers(), layer));
            text.ok()
                .and_then(|text| text.parse().ok())
                .unwrap_or_default()
        };
        let size_bytes = layers.iter().map(size).sum();
        layers.reverse();
        let own = names.iter().filter(|(_, of)| *of == id);
        let (digests, tags) = own
            .map(|(name, _)| name.clone())
            .partition(|name| name.contains('@'));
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

    /// Adds an image whose layers are here, and moves the names to it.
    pub(crate) fn record(&self, id: &str, config: &[u8], names: &[Name]) -> io::Result<Image> {
        let _lock = self.lock()?;
        let file = self.config_file(id).ok_or(ErrorKind::InvalidInput)?;
        write_record(&file, config)?;
        for name in names {
            let named = NameRecord {
                name: name.to_string(),
                id: id.to_owned(),
                is_of_task: false,
            };
            write_record(&self.name_file(&named.name), &serde_json::to_vec(&named)?)?;
        }
        for part in [LAYERS, CONFIGS, NAMES] {
            File::open(self.path(part))?.sync_all()?;
        }
        let image = self.image(id, &self.names()?);
        image.ok_or_else(|| io::Error::other("a layer of the image was removed meanwhile"))
    }

    /// Notes the tag by which a task names an image, for the time when its registry is away. A tag that a user
    /// has given to another image by a pull or a load stays with that image. Blocks.
    ///
    /// # Errors
    /// If the tag cannot be written.
    pub fn note_tag(&self, reference: &str, id: &str) -> io::Result<()> {
        let name = Name::parse(reference)
            .ok()
            .filter(|name| matches!(name.version, Version::Tag(_)));
        let Some(name) = name.map(|name| name.to_string()) else {
            return Ok(());
        };
        let _lock = self.lock()?;
        if self
            .named(&name)
            .is_some_and(|known| known.id == id || !known.is_of_task)
        {
            return Ok(());
        }
        let named = NameRecord {
            name,
            id: id.to_owned(),
            is_of_task: true,
        };
        write_record(&self.name_file(&named.name), &serde_json::to_vec(&named)?)
    }

    pub(super) fn named(&self, name: &str) -> Option<NameRecord> {
        serde_json::from_slice(&fs::read(self.name_file(name)).ok()?).ok()
    }

    /// Returns the ids of all configurations, including those whose layers are not here.
    pub(super) fn ids(&self) -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(self.path(CONFIGS))? {
            let id = entry?.file_name().to_str().map(digest::from_digits);
            ids.extend(id.filter(|id| digest::digits(id).is_some()));
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the ids of images by their names.
    pub(super) fn names(&self) -> io::Result<BTreeMap<String, String>> {
        let mut names = BTreeMap::new();
        for entry in fs::read_dir(self.path(NAMES))? {
            let path = entry?.path();
            if path.extension().is_some_and(|suffix| suffix == NEW) {
                continue;
            }
            // Another process may have removed the file meanwhile.
            let named = fs::read(path).ok();
            let named = named.and_then(|bytes| serde_json::from_slice::<NameRecord>(&bytes).ok());
            names.extend(named.map(|named| (named.name, named.id)));
        }
        Ok(names)
    }

    pub(super) fn config_file(&self, id: &str) -> Option<PathBuf> {
        Some(self.path(CONFIGS).join(digest::digits(id)?))
    }

    pub(super) fn name_file(&self, name: &str) -> PathBuf {
        let digest = digest::of(name.as_bytes());
        self.path(NAMES)
            .join(digest::digits(&digest).unwrap_or_default())
    }
}
