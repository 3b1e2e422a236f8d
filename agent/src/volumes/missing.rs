//! The sources of bind mounts that tasks have missed on this host. The node's description names them, so the managers
//! place such tasks elsewhere.

use std::{collections::BTreeMap, io::ErrorKind, path::Path, time::Duration};

use muster_types::{
    assignment::Assignment,
    mount::{Mount, plain_path},
};
use tokio::{sync::watch, time::Instant};

use super::{Volumes, blocking, mounts::Mounts};

/// Limits the size of the description. The oldest path goes first.
const PATHS_MAX: usize = 64;
/// Time after which the managers know of a path. A task that they place here all the same has no other node.
const KNOWN_AFTER: Duration = Duration::from_secs(5);

/// Each path has the time at which it was first missed.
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
        let found = blocking(move || {
            paths
                .into_iter()
                .filter(|path| !is_missing(path.as_ref()))
                .collect::<Vec<_>>()
        })
        .await;
        for path in found.unwrap_or_default() {
            self.0.send_modify(|paths| _ = paths.remove(&path));
        }
    }
}

impl Volumes {
    /// Notes the paths that a rejected task has missed. Returns whether the managers can choose a better node now.
    pub(crate) async fn note_missing_paths(&self, assignment: &Assignment) -> bool {
        let Some(store) = self.executor.volumes() else {
            return false;
        };
        // The data at a pinned path belongs on this node.
        let is_pinned = |path: &str| {
            let mut storages = assignment
                .volumes
                .iter()
                .filter_map(|claim| claim.storage.as_ref());
            storages.any(|storage| storage.path() == plain_path(path))
        };
        let needed = assignment
            .template
            .spec
            .container
            .mounts
            .iter()
            .filter_map(Mount::needed_path);
        // Each task would miss another path.
        let is_of_task = |path: &str| path.contains(&assignment.task_id.to_string());
        let needed: Vec<_> = needed
            .filter(|path| !is_pinned(path) && !is_of_task(path))
            .map(str::to_owned)
            .collect();
        let is_seen: Vec<_> = needed
            .iter()
            .map(|path| store.shares_path(path.as_ref()))
            .collect();
        let missing = blocking(move || {
            let paths = needed.into_iter().zip(is_seen);
            let paths = paths
                .filter(|(path, is_seen)| *is_seen || !Mounts::read().is_private(path.as_ref()));
            paths
                .map(|(path, _)| path)
                .filter(|path| is_missing(path.as_ref()))
                .collect::<Vec<_>>()
        });
        let mut is_news = false;
        for path in missing.await.unwrap_or_default() {
            self.missing.0.send_modify(|paths| {
                is_news |= paths.entry(path).or_insert_with(Instant::now).elapsed() < KNOWN_AFTER;
                let oldest = paths
                    .values()
                    .min()
                    .copied()
                    .filter(|_| paths.len() > PATHS_MAX);
                paths.retain(|_, since| Some(*since) != oldest);
            });
        }
        // A task with data here has no other node, and only its rejection undoes a move of that data.
        let mut claims = assignment.volumes.iter();
        is_news && !claims.any(|claim| claim.content.has_data())
    }
}

/// It does not touch a path whose server may hang.
fn is_missing(path: &Path) -> bool {
    !Mounts::read().is_shared(path)
        && path
            .metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
}
