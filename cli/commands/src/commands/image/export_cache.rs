//! Remembers what the export of an image has shown, so [`super::share`] need not export it again for each deployment.
//!
//! Only images in Docker's containerd store need this, because `docker inspect` does not show their origin. The cache
//! is a JSON file in the user's cache directory. Its key is the image's id, which is a digest of the content. A missing
//! or damaged file counts as empty, and only costs another export.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use muster_archive::LocalImage;
use serde::{Deserialize, Serialize};

use crate::environment::CommandEnvironment;

/// Maximum number of entries. The oldest ones are dropped first.
const ENTRIES_MAX: usize = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ExportSummary {
    pub(super) id: String,
    /// The digests of the image's configurations, one for each platform.
    pub(super) configs: Vec<String>,
    /// Whether a registry has the image. The value `false` may be outdated, because the image can be pushed later.
    pub(super) is_in_registry: bool,
}

pub(super) struct ExportCache {
    /// `None` if the environment names no cache directory. Nothing is cached then.
    path: Option<PathBuf>,
}

impl ExportCache {
    pub(super) fn new(environment: &dyn CommandEnvironment) -> Self {
        let path =
            cache_directory(environment).map(|directory| directory.join("muster/images.json"));
        Self { path }
    }

    /// Returns all entries, the newest first.
    fn entries(&self) -> Vec<ExportSummary> {
        let Some(path) = &self.path else {
            return Vec::new();
        };
        let content = fs::read(path).unwrap_or_default();
        serde_json::from_slice(&content).unwrap_or_default()
    }

    pub(super) fn get(&self, id: &str) -> Option<ExportSummary> {
        self.entries().into_iter().find(|entry| entry.id == id)
    }

    /// Records the export of the image with this id. Errors are ignored.
    pub(super) fn insert(&self, id: &str, image: &LocalImage) {
        let Some(path) = &self.path else {
            return;
        };
        // The image was exported by its name, which may have moved to another image since the id was read.
        if !image.ids.contains(id) {
            return;
        }
        let summary = ExportSummary {
            id: id.to_owned(),
            configs: image.configs(),
            is_in_registry: image.is_in_registry,
        };
        let mut entries = self.entries();
        entries.retain(|entry| entry.id != id);
        entries.insert(0, summary);
        entries.truncate(ENTRIES_MAX);
        drop(write_entries(path, &entries));
    }
}

fn write_entries(path: &Path, entries: &[ExportSummary]) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, serde_json::to_vec(entries)?)
}

fn cache_directory(environment: &dyn CommandEnvironment) -> Option<PathBuf> {
    if let Some(directory) = absolute_path(environment, "XDG_CACHE_HOME") {
        return Some(directory);
    }
    Some(absolute_path(environment, "HOME")?.join(".cache"))
}

/// Returns the value of an environment variable if it is an absolute path.
fn absolute_path(environment: &dyn CommandEnvironment, variable: &str) -> Option<PathBuf> {
    let path = PathBuf::from(environment.variable(variable)?);
    path.is_absolute().then_some(path)
}
