//! Distinguishes the containers of tasks from containers that only have their labels.
//!
//! `docker commit` copies a container's labels into the image, and tools that duplicate a container copy them too. No
//! copy has the container's name or id. The name decides, and a record of the ids covers containers that were renamed.

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use bollard::models::ContainerSummary;

use super::migrate::RecalledContainers;
use crate::executor::labels;

/// Returns whether a container has the name that some node has given it for the task in its labels.
pub(super) fn has_name_of_task(labels: Option<&HashMap<String, String>>, names: &[String]) -> bool {
    let task = labels.and_then(|labels| labels.get(labels::TASK));
    task.is_some_and(|task| names.iter().any(|name| name.ends_with(&format!(".{task}"))))
}

pub(super) fn is_listed_as_task(listed: &ContainerSummary) -> bool {
    has_name_of_task(
        listed.labels.as_ref(),
        listed.names.as_deref().unwrap_or_default(),
    )
}

/// The ids of this node's containers, as the names of empty files. They are not synced, because each listing restores
/// those of containers that still have their name.
#[derive(Debug)]
pub(super) struct OwnContainers {
    dir: PathBuf,
    pub(super) recalled: RecalledContainers,
}

impl OwnContainers {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.join("containers"),
            recalled: RecalledContainers::default(),
        }
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.dir.join(id).is_file()
    }

    pub(super) fn all(&self) -> BTreeSet<String> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        files
            .filter_map(|file| file.file_name().into_string().ok())
            .collect()
    }

    pub(super) fn insert(&self, id: &str) {
        let written = fs::create_dir_all(&self.dir).and_then(|()| fs::write(self.dir.join(id), ""));
        if let Err(error) = written {
            tracing::warn!(container = id, %error, "cannot record a container; do not rename it");
        }
    }

    pub(super) fn remove(&self, id: &str) {
        if let Err(error) = fs::remove_file(self.dir.join(id))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(container = id, %error, "cannot remove the record of a container");
        }
    }
}
