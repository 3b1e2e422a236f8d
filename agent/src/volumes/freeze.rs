//! Keeps track of the containers that a volume process freezes. A freeze outlasts both processes, so a file names its
//! cgroups, and the next daemon thaws them.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_proto::volume_process::freezer_value;
use muster_types::lock::MutexExt;
use tokio::{sync::OwnedMutexGuard, time::Instant};

use crate::{
    executor::{ContainerId, ContainerState, Executor},
    usage::KernelPaths,
};

/// In the agent's directory. It needs no `fsync`, because no container outlasts the host.
const FILE: &str = "frozen";
/// Time for which a thaw is remembered. It is longer than the timeouts of health checks.
const MEMORY: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Freezes {
    /// `None` while the container is frozen.
    thawed_at: Arc<Mutex<BTreeMap<ContainerId, Option<Instant>>>>,
    /// Two volumes may belong to one container, so a node has one freeze at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Thaws the containers when it is dropped.
#[derive(Debug)]
pub(super) struct Freeze {
    pub(super) freezers: Vec<String>,
    freezes: Freezes,
    agent_dir: PathBuf,
    _turn: OwnedMutexGuard<()>,
}

pub(super) fn thaw_all(agent_dir: &Path) {
    let file = agent_dir.join(FILE);
    for freezer in fs::read_to_string(&file).unwrap_or_default().lines() {
        // The container may be gone.
        let _ = fs::write(freezer, freezer_value(freezer, false));
    }
    let _ = fs::remove_file(file);
}

impl Freezes {
    /// Returns whether the container has been frozen at any time since then.
    pub(crate) fn since(&self, container: &ContainerId, then: Instant) -> bool {
        self.thawed_at
            .locked()
            .get(container)
            .is_some_and(|at| at.is_none_or(|at| at >= then))
    }

    /// Leaves out containers that do not run, or that a user has paused.
    pub(super) async fn prepare(
        &self,
        executor: &dyn Executor,
        containers: Vec<ContainerId>,
        agent_dir: &Path,
    ) -> io::Result<Freeze> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let mut freeze = Freeze {
            freezers: Vec::new(),
            freezes: self.clone(),
            agent_dir: agent_dir.to_owned(),
            _turn: turn,
        };
        for container in containers {
            let process = executor.process(&container).await.map_err(io::Error::other);
            let found = process.and_then(|process| {
                let freezer = KernelPaths::default().freezer(&container, process)?;
                Ok((
                    fs::read_to_string(&freezer)?,
                    freezer.to_string_lossy().into_owned(),
                ))
            });
            match found {
                Ok((state, freezer)) if state.trim() == freezer_value(&freezer, false) => {
                    freeze.freezers.push(freezer);
                    self.thawed_at.locked().insert(container, None);
                }
                Err(error)
                    if !matches!(
                        executor.inspect(&container).await,
                        Ok(ContainerState::Created | ContainerState::Exited(_))
                    ) =>
                {
                    return Err(error);
                }
                Ok(_) | Err(_) => {}
            }
        }
        fs::write(agent_dir.join(FILE), freeze.freezers.join("\n"))?;
        Ok(freeze)
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        thaw_all(&self.agent_dir);
        self.freezes
            .thawed_at
            .locked()
            .retain(|_, at| at.get_or_insert_with(Instant::now).elapsed() < MEMORY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_thaws_on_both_versions_of_cgroups() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["freezer.state", "cgroup.freeze"]
            .map(|name| dir.path().join(name).display().to_string());
        fs::write(dir.path().join(FILE), files.join("\n")).unwrap();
        thaw_all(dir.path());
        assert_eq!(
            files.map(|file| fs::read_to_string(file).unwrap()),
            ["THAWED", "0"]
        );
        assert!(!dir.path().join(FILE).exists());
    }
}
