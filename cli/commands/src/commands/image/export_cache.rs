//! Remembers what the export of an image has shown, so each deployment need not export it again. Only Docker's
//! containerd store needs this. The key is a digest of the content, and the file may be lost.

use std::{fs, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::environment::CommandEnvironment;
use muster_archive::LocalImage;

/// The oldest entries are dropped beyond this number.
const ENTRIES_MAX: usize = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ExportSummary {
    pub(super) id: String,
    pub(super) configs: Vec<String>,
    /// False may be outdated, because the image can be pushed later.
    pub(super) is_in_registry: bool,
}

pub(super) struct ExportCache(Option<PathBuf>);

impl ExportCache {
    pub(super) fn new(environment: &dyn CommandEnvironment) -> Self {
        let dir = |name| {
            environment
                .variable(name)
                .map(PathBuf::from)
                .filter(|dir| dir.is_absolute())
        };
        let dir = dir("XDG_CACHE_HOME").or_else(|| Some(dir("HOME")?.join(".cache")));
        Self(dir.map(|dir| dir.join("muster/images.json")))
    }

    fn entries(&self) -> Vec<ExportSummary> {
        let content = self.0.as_ref().and_then(|file| fs::read(file).ok());
        let entries = content.and_then(|content| serde_json::from_slice(&content).ok());
        entries.unwrap_or_default()
    }

    pub(super) fn get(&self, id: &str) -> Option<ExportSummary> {
        self.entries().into_iter().find(|entry| entry.id == id)
    }

    /// Ignores errors, which only cost another export.
    pub(super) fn insert(&self, id: &str, image: &LocalImage) {
        // The name may have moved to another image before the export.
        let Some(file) = self.0.as_ref().filter(|_| image.ids.contains(id)) else {
            return;
        };
        let new = ExportSummary {
            id: id.to_owned(),
            configs: image.configs(),
            is_in_registry: image.is_in_registry,
        };
        let others = self.entries().into_iter().filter(|entry| entry.id != id);
        let entries: Vec<_> = [new].into_iter().chain(others).take(ENTRIES_MAX).collect();
        let _ = fs::create_dir_all(file.with_file_name(""))
            .and_then(|()| fs::write(file, serde_json::to_vec(&entries)?));
    }
}
