//! Keeps the builder's cache in the directory that `MUSTER_BUILD_CACHE` names, for machines that lose their builder.
//!
//! A build without a cache makes a new image even from unchanged sources, and a new image replaces tasks. A CI job
//! therefore restores this directory before `muster up`, and saves it afterwards.
//!
//! Each image has one entry for each platform, because `BuildKit` keeps only the last export to a directory usable. It
//! never removes the layers of earlier exports. So a build exports to an empty directory, which then replaces the
//! entry.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use muster_types::project::{WORD_MAX, word};
use tempfile::TempDir;

use crate::{environment::CommandEnvironment, error::Error};

const VARIABLE: &str = "MUSTER_BUILD_CACHE";

/// The cache of one build. If it is dropped without [`Self::keep`], the entry stays as it was.
#[derive(Debug)]
pub(super) struct BuildCache {
    entry: PathBuf,
    export: TempDir,
}

impl BuildCache {
    /// Prepares the cache for a build by the program `builder`. Returns `None` if the variable is not set.
    pub(super) fn open(
        environment: &dyn CommandEnvironment,
        builder: &str,
        image: &str,
        platform: &str,
    ) -> Result<Option<Self>, Error> {
        let Some(directory) = environment
            .variable(VARIABLE)
            .filter(|value| !value.is_empty())
        else {
            return Ok(None);
        };
        if builder != "docker" {
            return Err(Error::Failed(format!(
                "nothing was changed: {VARIABLE} needs docker, and the builder is {builder}; unset the variable, \
                 and keep the builder's storage or use cache_from and cache_to in the Compose file"
            )));
        }
        let cache = Self::create(Path::new(&directory), image, platform)
            .map_err(|error| unwritable(Path::new(&directory), &error))?;
        Ok(Some(cache))
    }

    fn create(directory: &Path, image: &str, platform: &str) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        Ok(Self {
            entry: directory.join(word(&format!("{image} {platform}"), WORD_MAX)),
            export: tempfile::tempdir_in(directory)?,
        })
    }

    /// Returns the flags of `docker build`. The mode `max` also keeps the stages that the image only copies from.
    pub(super) fn flags(&self) -> Vec<String> {
        let destination = csv_field("dest", self.export.path());
        let mut flags = vec![format!("--cache-to=type=local,mode=max,{destination}")];
        if self.entry.exists() {
            let source = csv_field("src", &self.entry);
            flags.push(format!("--cache-from=type=local,{source}"));
        }
        flags
    }

    /// Replaces the entry with the export of a build that has succeeded.
    pub(super) fn keep(self) -> Result<(), Error> {
        self.replace_entry()
            .map_err(|error| unwritable(&self.entry, &error))
    }

    fn replace_entry(&self) -> io::Result<()> {
        if self.entry.exists() {
            fs::remove_dir_all(&self.entry)?;
        }
        fs::rename(self.export.path(), &self.entry)
    }
}

/// Quotes a setting for the flags of buildx, whose values are lines of CSV.
fn csv_field(key: &str, path: &Path) -> String {
    let path = path.display().to_string().replace('"', "\"\"");
    format!("\"{key}={path}\"")
}

fn unwritable(path: &Path, error: &io::Error) -> Error {
    Error::Failed(format!(
        "nothing was changed: cannot write the build cache {}: {error}; set {VARIABLE} to a writable directory",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_build_that_succeeds_replaces_its_own_entry() {
        let directory = tempfile::tempdir().unwrap();
        let build = |platform: &str, layer: &str| {
            let cache = BuildCache::create(directory.path(), "team/web:1", platform).unwrap();
            fs::write(cache.export.path().join(layer), "").unwrap();
            cache
        };
        let first = build("linux/amd64", "first");
        let entry = first.entry.clone();
        assert_eq!(first.flags().len(), 1);
        first.keep().unwrap();

        build("linux/arm64", "other").keep().unwrap();
        drop(build("linux/amd64", "failed"));
        assert!(entry.join("first").exists());

        let second = build("linux/amd64", "second");
        assert_eq!(
            second.flags()[1],
            format!("--cache-from=type=local,\"src={}\"", entry.display())
        );
        second.keep().unwrap();
        assert!(entry.join("second").exists());
        assert!(!entry.join("first").exists());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_path_stays_one_field() {
        assert_eq!(csv_field("src", Path::new("/a,\"b")), "\"src=/a,\"\"b\"");
    }
}
