//! Remembers the sources of bind mounts that tasks have needed and that this host lacks.
//!
//! A task's actor reports them when its task is rejected. The node's description lists them, so the managers place such
//! tasks on other nodes. The description also checks them again regularly, and a path is forgotten once it exists.

use std::{collections::BTreeMap, io::ErrorKind, path::Path, time::Duration};

use muster_types::{
    assignment::Assignment,
    mount::{Mount, plain_path},
};
use tokio::{sync::watch, time::Instant};

use super::{Volumes, blocking, mounts::Mounts};

/// Maximum number of paths, which limits the size of the description. The oldest path is dropped first.
const PATHS_MAX: usize = 64;
/// Time after which the managers have received a new path. If they still place a task here that needs the path, that
/// task has no other node.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// The missing paths, each with the time at which a task first needed it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MissingPaths(watch::Sender<BTreeMap<String, Instant>>);

impl MissingPaths {
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<String, Instant>> {
        self.0.subscribe()
    }

    /// Forgets the paths that exist by now.
    pub(crate) async fn recheck(&self) {
        let paths: Vec<_> = self.0.borrow().keys().cloned().collect();
        if paths.is_empty() {
            return;
        }
        let existing = blocking(move || {
            paths
                .into_iter()
                .filter(|path| !is_missing(path.as_ref()))
                .collect::<Vec<_>>()
        });
        for path in existing.await.unwrap_or_default() {
            self.0.send_modify(|paths| {
                paths.remove(&path);
            });
        }
    }

    /// Adds a path. Returns whether the managers may not have received it yet.
    fn insert(&self, path: String) -> bool {
        let mut is_recent = false;
        self.0.send_modify(|paths| {
            let missing_since = *paths.entry(path).or_insert_with(Instant::now);
            is_recent = missing_since.elapsed() < REPORT_DELAY;
            if paths.len() > PATHS_MAX {
                let oldest = paths.values().min().copied();
                paths.retain(|_, since| Some(*since) != oldest);
            }
        });
        is_recent
    }
}

impl Volumes {
    /// Records the paths that a rejected task needs and that this host lacks. Returns whether the managers can now
    /// choose a better node for it.
    pub(crate) async fn note_missing_paths(&self, assignment: &Assignment) -> bool {
        let Some(store) = self.executor.volumes() else {
            return false;
        };
        let needed: Vec<_> = needed_paths(assignment)
            .into_iter()
            .map(|path| (path.to_owned(), store.shares_path(path.as_ref())))
            .collect();
        let missing = blocking(move || missing_among(needed));
        let mut has_recent_path = false;
        for path in missing.await.unwrap_or_default() {
            has_recent_path |= self.missing.insert(path);
        }
        // A task with data here has no other node, and only its rejection undoes a move of that data.
        let has_data = assignment
            .volumes
            .iter()
            .any(|claim| claim.content.has_data());
        has_recent_path && !has_data
    }
}

/// Returns those sources of the task's bind mounts whose absence is a reason to prefer another node.
fn needed_paths(assignment: &Assignment) -> Vec<&str> {
    let task_id = assignment.task_id.to_string();
    let mut paths = Vec::new();
    for path in assignment
        .template
        .spec
        .container
        .mounts
        .iter()
        .filter_map(Mount::needed_path)
    {
        // The data at a pinned path belongs on this node.
        let mut storages = assignment
            .volumes
            .iter()
            .filter_map(|claim| claim.storage.as_ref());
        let is_pinned = storages.any(|storage| storage.path() == plain_path(path));
        // A path with the task's id says nothing about the next task.
        if !is_pinned && !path.contains(&task_id) {
            paths.push(path);
        }
    }
    paths
}

/// Returns the paths that are known to be missing. Each path comes with whether the engine has confirmed that the
/// daemon sees the same there. Without that, a path in the daemon's private `/tmp` is skipped. Blocks.
fn missing_among(paths: Vec<(String, bool)>) -> Vec<String> {
    let mut missing = Vec::new();
    for (path, is_same_for_engine) in paths {
        let is_visible = is_same_for_engine || !Mounts::read().is_private(path.as_ref());
        if is_visible && is_missing(path.as_ref()) {
            missing.push(path);
        }
    }
    missing
}

/// A path on a shared file system never counts as missing. It is not accessed, because its server may hang.
fn is_missing(path: &Path) -> bool {
    !Mounts::read().is_shared(path)
        && path
            .metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
}
