//! Keeps track of the containers that a volume process freezes during a backup.
//!
//! A job calls [`Freezes::prepare`] and passes the control files of the cgroups to its volume process, which does the
//! freezing. A frozen cgroup stays frozen if both processes die. So the control files are listed in a file before
//! anything is frozen, and the next daemon thaws them all. Health checks call [`Freezes::since`], and ignore the
//! failure of a probe during which the container was frozen.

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

/// Name of the file in the agent's directory that lists the control files. It needs no `fsync`, because no container
/// survives a crash of the host.
const FREEZERS_FILE: &str = "frozen";
/// Time for which a thaw is remembered. It is longer than the timeouts of health checks.
const THAW_RETENTION: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Freezes {
    /// The time at which each container was last thawed. It is `None` while the container is frozen.
    thawed_at: Arc<Mutex<BTreeMap<ContainerId, Option<Instant>>>>,
    /// Two volumes may belong to one container, so a node has one freeze at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Thaws the containers when it is dropped.
#[derive(Debug)]
pub(super) struct Freeze {
    /// The control files of the cgroups to freeze.
    pub(super) freezers: Vec<String>,
    freezes: Freezes,
    agent_dir: PathBuf,
    _turn: OwnedMutexGuard<()>,
}

/// Thaws all cgroups that the file lists, and removes the file.
pub(super) fn thaw_all(agent_dir: &Path) {
    let file = agent_dir.join(FREEZERS_FILE);
    for freezer in fs::read_to_string(&file).unwrap_or_default().lines() {
        // The container may be gone.
        let _ = fs::write(freezer, freezer_value(freezer, false));
    }
    let _ = fs::remove_file(file);
}

impl Freezes {
    /// Returns whether the container has been frozen at any moment since this time.
    pub(crate) fn since(&self, container: &ContainerId, time: Instant) -> bool {
        self.thawed_at
            .locked()
            .get(container)
            .is_some_and(|thawed_at| thawed_at.is_none_or(|thawed_at| thawed_at >= time))
    }

    /// Waits until no other freeze is in progress, and records the containers as frozen. Skips containers that do not
    /// run, and those that a user has paused.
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
            match process.and_then(|process| thawed_freezer(&container, process)) {
                Ok(Some(freezer)) => {
                    freeze.freezers.push(freezer);
                    self.thawed_at.locked().insert(container, None);
                }
                Ok(None) => {}
                Err(error) => {
                    let state = executor.inspect(&container).await;
                    if !matches!(
                        state,
                        Ok(ContainerState::Created | ContainerState::Exited(_))
                    ) {
                        return Err(error);
                    }
                }
            }
        }
        fs::write(agent_dir.join(FREEZERS_FILE), freeze.freezers.join("\n"))?;
        Ok(freeze)
    }
}

/// Returns the control file of the container's freezer, or `None` if the container is already frozen.
fn thawed_freezer(container: &ContainerId, process: u32) -> io::Result<Option<String>> {
    let path = KernelPaths::default().freezer(container, process)?;
    let state = fs::read_to_string(&path)?;
    let freezer = path.to_string_lossy().into_owned();
    let is_thawed = state.trim() == freezer_value(&freezer, false);
    Ok(is_thawed.then_some(freezer))
}

impl Drop for Freeze {
    fn drop(&mut self) {
        thaw_all(&self.agent_dir);
        self.freezes.thawed_at.locked().retain(|_, thawed_at| {
            // The containers that were frozen until now have no time yet.
            let thawed_at = thawed_at.get_or_insert_with(Instant::now);
            thawed_at.elapsed() < THAW_RETENTION
        });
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
        fs::write(dir.path().join(FREEZERS_FILE), files.join("\n")).unwrap();
        thaw_all(dir.path());
        assert_eq!(
            files.map(|file| fs::read_to_string(file).unwrap()),
            ["THAWED", "0"]
        );
        assert!(!dir.path().join(FREEZERS_FILE).exists());
    }
}
