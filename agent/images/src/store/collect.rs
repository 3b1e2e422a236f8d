//! Removes images, and then the layers that no image needs any more.
//!
//! A layer stays as long as a configuration in the store lists it, or a running pull or load has reserved it. The
//! store knows nothing about containers, so the caller says which images are in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
};

use super::{
    Scratch, Store,
    index::{is_tag, names_of},
};
use crate::{config::ConfigFile, digest, error::RemoveError, layer, name::Name};

/// Content that was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneResult {
    /// Ids of the images.
    pub images: Vec<String>,
    /// Size of the files in the removed layers. Layers that other images use remain.
    pub bytes: u64,
}

impl Store {
    /// Removes a name of an image, and with its last tag the image. An id removes the image with all
    /// of its names. `used` are the ids of images that containers use.
    ///
    /// Returns the removed names and, if the image was removed, its id. Blocks.
    ///
    /// # Errors
    /// If there is no such image, or a container uses it.
    pub fn remove(
        &self,
        reference: &str,
        used: &BTreeSet<String>,
    ) -> Result<Vec<String>, RemoveError> {
        let removed = {
            let _lock = self.lock()?;
            let names = self.names()?;
            let (id, name) = match digest::digits(reference) {
                Some(_) => (reference.to_owned(), None),
                None => {
                    let name = Name::parse(reference).map_err(|_| RemoveError::Missing)?;
                    let name = name.to_string();
                    let id = names.get(&name).ok_or(RemoveError::Missing)?;
                    (id.clone(), Some(name))
                }
            };
            if !self.ids()?.contains(&id) {
                return Err(RemoveError::Missing);
            }
            if let Some(name) = &name
                && names_of(&names, &id).any(|image_name| is_tag(image_name) && image_name != name)
            {
                fs::remove_file(self.name_file(name))?;
                return Ok(vec![name.clone()]);
            }
            if used.contains(&id) {
                return Err(RemoveError::Used);
            }
            self.remove_records(&id, &names)?
        };
        self.remove_unused_layers()?;
        Ok(removed)
    }

    /// Removes images that no container uses, and layers that no image needs. Images with a tag remain
    /// unless `includes_tagged` is true. `used` are the ids of images that containers use. Blocks.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn prune(&self, includes_tagged: bool, used: &BTreeSet<String>) -> io::Result<PruneResult> {
        self.prune_if(|id, has_tag| !used.contains(id) && (includes_tagged || !has_tag))
    }

    /// Removes the images for which `is_unwanted` returns true. It gets the id, and whether the image has a tag.
    /// A tag from [`Store::note_tag`] does not count.
    pub fn prune_if(&self, is_unwanted: impl Fn(&str, bool) -> bool) -> io::Result<PruneResult> {
        let mut images = Vec::new();
        {
            let _lock = self.lock()?;
            let names = self.names()?;
            for id in self.ids()? {
                let has_tag =
                    names_of(&names, &id).any(|name| is_tag(name) && !self.is_tag_of_task(name));
                if is_unwanted(&id, has_tag) {
                    self.remove_records(&id, &names)?;
                    images.push(id);
                }
            }
        }
        let bytes = self.remove_unused_layers()?;
        Ok(PruneResult { images, bytes })
    }

    fn is_tag_of_task(&self, name: &str) -> bool {
        self.name_record(name)
            .is_some_and(|record| record.is_of_task)
    }

    /// Removes the configuration and the names of an image. Returns the names, followed by the id. The caller must
    /// hold the store's lock.
    fn remove_records(
        &self,
        id: &str,
        names: &BTreeMap<String, String>,
    ) -> io::Result<Vec<String>> {
        let mut removed = Vec::new();
        for name in names_of(names, id) {
            fs::remove_file(self.name_file(name))?;
            removed.push(name.clone());
        }
        let file = self.config_file(id).ok_or(ErrorKind::InvalidInput)?;
        fs::remove_file(file)?;
        removed.push(id.to_owned());
        Ok(removed)
    }

    /// Removes the layers that no image needs, and returns the size of their files.
    fn remove_unused_layers(&self) -> io::Result<u64> {
        let scratch = Scratch::new(self)?;
        let mut bytes = 0;
        {
            let _lock = self.lock()?;
            let mut needed: BTreeSet<String> = self.reserved_layers()?.into_iter().collect();
            for id in self.ids()? {
                let file = self.config_file(&id).ok_or(ErrorKind::InvalidInput)?;
                let bytes = fs::read(&file).map_err(muster_files::at(&file))?;
                match ConfigFile::parse(&bytes) {
                    Ok(config) => needed.extend(layer::names(&config.diff_ids)),
                    Err(error) => tracing::warn!(id, %error, "an image in the store is damaged"),
                }
            }
            for entry in fs::read_dir(self.layers())? {
                let path = entry?.path();
                // The directory of a layer and the file with its size have the same stem.
                let layer = path.file_stem().map(|name| name.to_string_lossy());
                if layer.is_some_and(|layer| needed.contains(&*layer)) {
                    continue;
                }
                if path.is_dir() {
                    // Deleting many files takes time, so that happens after the lock is released.
                    let name = path.file_name().unwrap_or_default();
                    fs::rename(&path, scratch.path().join(name))?;
                } else {
                    let size = fs::read_to_string(&path).unwrap_or_default();
                    bytes += size.parse::<u64>().unwrap_or_default();
                    fs::remove_file(&path)?;
                }
            }
        }
        scratch.remove()?;
        Ok(bytes)
    }
}
