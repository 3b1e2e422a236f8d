//! Freezes the containers whose lease has expired, and thaws them when it is renewed.
//!
//! The daemon and the guard each have one, and neither waits for the other. Both write to the cgroups themselves, so
//! all engines are fenced alike, and an engine that does not respond delays nothing.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use muster_proto::volume_process::{FreezerHold, freezer_value};
use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info, warn};

use super::stamp::FencedContainer;
use crate::{
    executor::{ContainerId, Executor},
    usage::KernelPaths,
};

/// Interval between two queries for the process of a container that has not started.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(200);

/// Dropping it thaws nothing.
#[derive(Debug)]
pub(super) struct FenceFreezer {
    executor: Arc<dyn Executor>,
    cgroups: BTreeMap<ContainerId, FencedCgroup>,
}

#[derive(Debug)]
struct FencedCgroup {
    /// The control file, once it is known.
    freezer: Arc<OnceLock<String>>,
    _lookup: AbortOnDropHandle<()>,
    hold: Option<FreezerHold>,
    is_error_logged: bool,
}

impl FenceFreezer {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self {
            executor,
            cgroups: BTreeMap::new(),
        }
    }

    /// Returns the control file of the container's cgroup, if it is known.
    pub(super) fn file_of(&self, container: &ContainerId) -> Option<String> {
        self.cgroups.get(container)?.freezer.get().cloned()
    }

    /// Brings each container into the state that its lease calls for, and thaws those that are no longer listed.
    pub(super) fn apply(&mut self, containers: &[FencedContainer], now: Duration) {
        self.cgroups.retain(|id, cgroup| {
            let is_listed = containers.iter().any(|fenced| fenced.id == id.0);
            if !is_listed {
                cgroup.thaw();
            }
            is_listed
        });
        for fenced in containers {
            let cgroup = self
                .cgroups
                .entry(fenced.container())
                .or_insert_with(|| FencedCgroup::find(self.executor.clone(), fenced.container()));
            if let Some(file) = &fenced.freezer {
                cgroup.freezer.get_or_init(|| file.clone());
            }
            if fenced.until > now {
                if cgroup.thaw() {
                    info!(task = %fenced.task, "the standby lease is renewed; thawing");
                }
            } else if let Err(error) = cgroup.freeze(fenced)
                && !cgroup.is_gone()
                && !cgroup.is_error_logged
            {
                error!(task = %fenced.task, %error, "cannot freeze the task; trying again");
                cgroup.is_error_logged = true;
            }
        }
    }

    /// Returns whether all containers are known to have exited.
    pub(super) fn have_all_exited(&self) -> bool {
        self.cgroups.values().all(FencedCgroup::is_gone)
    }
}

impl FencedCgroup {
    fn find(executor: Arc<dyn Executor>, container: ContainerId) -> Self {
        let freezer = Arc::new(OnceLock::new());
        let lookup = tokio::spawn(look_up(executor, container, freezer.clone()));
        Self {
            freezer,
            _lookup: AbortOnDropHandle::new(lookup),
            hold: None,
            is_error_logged: false,
        }
    }

    fn is_gone(&self) -> bool {
        let file = self.freezer.get();
        file.is_some_and(|file| !Path::new(file).exists())
    }

    /// Writes the state at each call. Cgroup v1 can miss a process that forks, and `docker unpause` takes no lock.
    fn freeze(&mut self, fenced: &FencedContainer) -> io::Result<()> {
        let Some(file) = self.freezer.get() else {
            return Ok(());
        };
        if self.hold.is_none() {
            self.hold = Some(FreezerHold::take(file)?);
            warn!(task = %fenced.task, "the standby lease is over; freezing");
        }
        fs::write(file, freezer_value(file, true))?;
        if fenced.is_stopping {
            kill_all(&Path::new(file).with_file_name(""))?;
            // With cgroup v1, a killed process exits only once it is thawed. It runs no more of its own code.
            fs::write(file, freezer_value(file, false))?;
        }
        Ok(())
    }

    /// Returns whether this process had frozen the cgroup.
    fn thaw(&mut self) -> bool {
        let Some(hold) = self.hold.take() else {
            return false;
        };
        hold.release();
        true
    }
}

async fn look_up(
    executor: Arc<dyn Executor>,
    container: ContainerId,
    freezer: Arc<OnceLock<String>>,
) {
    while freezer.get().is_none() {
        if let Ok(process) = executor.process(&container).await
            && let Ok(path) = KernelPaths::default().freezer(&container, process)
        {
            freezer.get_or_init(|| path.to_string_lossy().into_owned());
            return;
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}

/// Sends SIGKILL to the processes of a cgroup, and of the cgroups below it.
fn kill_all(cgroup: &Path) -> io::Result<()> {
    let processes = fs::read_to_string(cgroup.join("cgroup.procs"))?;
    let ids = processes
        .lines()
        .filter_map(|line| line.parse::<i32>().ok());
    // A process of another PID namespace is listed as 0, which would mean the caller's process group.
    for id in ids.filter(|id| *id > 0) {
        match kill(Pid::from_raw(id), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            kill_all(&entry.path())?;
        }
    }
    Ok(())
}
