//! Keeps track of the containers that a volume process freezes during a backup.
//!
//! A job calls [`Freezes::prepare`] and passes the control files of the cgroups to its volume process, which does the
//! freezing. A frozen cgroup stays frozen if both processes die. So the control files are listed in a file before
//! anything is frozen, and the next daemon thaws them all. Health checks call [`Freezes::since`], and ignore the
//! failure of a probe during which the container was frozen.
//!
//! The [fence](crate::fence) of a standby freezes containers too, and reports them here. Neither thaws a container that
//! the other [holds](muster_proto::volume_process::FreezerHold).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_proto::volume_process::{freezer_value, thaw_unless_held};
use muster_types::lock::MutexExt;
use tokio::{sync::OwnedMutexGuard, time::Instant};

use crate::{
    executor::{ContainerId, ContainerState, Executor},
    usage::KernelPaths,
    volatile,
};

/// Name of the file in the agent's directory that lists the control files. It needs no `fsync`, because no container
/// survives a crash of the host.
const FREEZERS_FILE: &str = "frozen";
/// Time for which a thaw is remembered. It is longer than the timeouts of health checks.
const THAW_RETENTION: Duration = Duration::from_hours(1);
/// A freeze excuses a probe if it has taken one part in this many of the probe's time. The rounds of a standby freeze a
/// container briefly and often, and must not hide that it hangs.
const EXCUSING_SHARE: u32 = 10;

/// The latest freeze of a container.
#[derive(Clone, Copy, Debug)]
struct FreezePeriod {
    began: Instant,
    /// `None` while the container is frozen.
    thawed_at: Option<Instant>,
}

type FreezePeriods = Arc<Mutex<BTreeMap<ContainerId, FreezePeriod>>>;

impl FreezePeriod {
    fn begin() -> Self {
        Self {
            began: Instant::now(),
            thawed_at: None,
        }
    }

    /// Ends the period if it still lasts. Returns whether it is still to be remembered.
    fn end(&mut self) -> bool {
        self.thawed_at.get_or_insert_with(Instant::now).elapsed() < THAW_RETENTION
    }

    fn excuses(&self, probe_began: Instant) -> bool {
        self.thawed_at.is_none_or(|thawed_at| {
            let overlap = thawed_at.saturating_duration_since(self.began.max(probe_began));
            thawed_at >= probe_began && overlap >= probe_began.elapsed() / EXCUSING_SHARE
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Freezes {
    by_jobs: FreezePeriods,
    by_fence: FreezePeriods,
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
    for freezer in volatile::read(&file).unwrap_or_default().lines() {
        thaw_unless_held(freezer);
    }
    volatile::remove(&file);
}

impl Freezes {
    /// Returns whether the container is frozen, or has been for a considerable part of the time since `time`.
    pub(crate) fn since(&self, container: &ContainerId, time: Instant) -> bool {
        [&self.by_jobs, &self.by_fence].iter().any(|periods| {
            let period = periods.locked().get(container).copied();
            period.is_some_and(|period| period.excuses(time))
        })
    }

    /// Records which containers the fence keeps frozen.
    pub(crate) fn set_fenced(&self, containers: &BTreeSet<ContainerId>) {
        let mut periods = self.by_fence.locked();
        periods.retain(|container, period| {
            if containers.contains(container) {
                period.thawed_at.is_none()
            } else {
                period.end()
            }
        });
        for container in containers {
            periods
                .entry(container.clone())
                .or_insert_with(FreezePeriod::begin);
        }
    }

    pub(super) fn is_fenced(&self, container: &ContainerId) -> bool {
        let period = self.by_fence.locked().get(container).copied();
        period.is_some_and(|period| period.thawed_at.is_none())
    }

    /// Waits until no other freeze is in progress, and records the containers as frozen. Skips containers that do not
    /// run, and those that a user has paused. A container that the fence has frozen may be thawed at any moment, so it
    /// is not skipped.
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
            match process.and_then(|process| read_freezer(&container, process)) {
                Ok((freezer, is_thawed)) => {
                    if is_thawed || self.by_fence.locked().contains_key(&container) {
                        freeze.freezers.push(freezer);
                        let mut periods = self.by_jobs.locked();
                        periods.insert(container, FreezePeriod::begin());
                    }
                }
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
        let file = agent_dir.join(FREEZERS_FILE);
        volatile::write(&file, |path| fs::write(path, freeze.freezers.join("\n")))
            .map_err(muster_files::at(&file))?;
        Ok(freeze)
    }
}

/// Returns the control file of the container's freezer, and whether the container is thawed.
fn read_freezer(container: &ContainerId, process: u32) -> io::Result<(String, bool)> {
    let path = KernelPaths::default().freezer(container, process)?;
    let state = fs::read_to_string(&path)?;
    let freezer = path.to_string_lossy().into_owned();
    let is_thawed = state.trim() == freezer_value(&freezer, false);
    Ok((freezer, is_thawed))
}

impl Drop for Freeze {
    fn drop(&mut self) {
        thaw_all(&self.agent_dir);
        let mut periods = self.freezes.by_jobs.locked();
        periods.retain(|_, period| period.end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_freeze_of_some_length_excuses_a_probe() {
        let container = ContainerId("db".to_owned());
        for (frozen_ms, is_excused) in [(50, false), (2_000, true)] {
            let freezes = Freezes::default();
            let probe_began = Instant::now();
            tokio::time::advance(Duration::from_secs(3)).await;
            freezes.set_fenced(&BTreeSet::from([container.clone()]));
            tokio::time::advance(Duration::from_millis(frozen_ms)).await;
            assert!(freezes.is_fenced(&container));
            assert!(freezes.since(&container, probe_began));
            freezes.set_fenced(&BTreeSet::new());
            assert!(!freezes.is_fenced(&container));
            assert_eq!(freezes.since(&container, probe_began), is_excused);
        }
    }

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
