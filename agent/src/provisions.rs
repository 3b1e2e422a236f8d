//! What the node adds to a task before its engine sees it: an image of the cluster, CDI devices, and the idle program.

use std::{
    borrow::Cow,
    fs, io,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use muster_files::{Durability, write_atomically};
use muster_types::{
    assignment::Assignment,
    container::ContainerSpec,
    id::TaskId,
    mount::{Mount, MountSource},
    privileges::Device,
    runs::IDLE_PATH,
};

use crate::{
    devices::claims::DeviceClaims,
    executor::{Executor, ExecutorError, Result, images::Progress},
};

#[async_trait::async_trait]
pub trait ClusterImageLoader: std::fmt::Debug + Send + Sync {
    /// Returns whether the cluster keeps the image, or a copy of it.
    async fn has(&self, digest: &str) -> bool;

    /// Brings the image into the engine.
    async fn load(&self, spec: &ContainerSpec, digest: &str, progress: Progress<'_>) -> Result<()>;
}

#[derive(Debug)]
pub(crate) struct DaemonServices {
    pub(crate) dir: PathBuf,
    pub(crate) images: Arc<dyn ClusterImageLoader>,
    pub(crate) idle_program: fn() -> &'static [u8],
}

#[derive(Debug, Default)]
pub(crate) struct Provisions {
    pub(crate) daemon: OnceLock<DaemonServices>,
    pub(crate) claims: DeviceClaims,
}

impl Provisions {
    pub(crate) fn daemon(&self) -> Result<&DaemonServices> {
        self.daemon.get().ok_or_else(|| {
            ExecutorError::Rejected("this agent runs outside of a daemon".to_owned())
        })
    }

    pub(crate) async fn add_to(
        &self,
        assignment: &mut Cow<'_, Assignment>,
        executor: &dyn Executor,
        progress: Progress<'_>,
    ) -> Result<()> {
        let task = assignment.task_id;
        let spec = &assignment.template.spec.container;
        let is_idle = spec
            .entrypoint
            .first()
            .is_some_and(|path| path == IDLE_PATH);
        let uses_cdi = !spec.options.privileges.resources.is_empty()
            || spec.options.privileges.devices.iter().any(Device::is_cdi);
        if !is_idle && !uses_cdi {
            return Ok(());
        }
        let daemon = self.daemon()?;
        let spec = &mut Arc::make_mut(&mut assignment.to_mut().template)
            .spec
            .container;
        if is_idle {
            let path = daemon.dir.join("idle");
            let program = daemon.idle_program;
            spec.mounts.push(Mount {
                source: MountSource::bind(path.to_string_lossy()),
                target: IDLE_PATH.to_owned(),
                read_only: true,
            });
            blocking(move || install(&path, program(), task)).await?;
        }
        if uses_cdi {
            self.claims
                .give(daemon.dir.join("devices"), task, spec, executor, progress)
                .await?;
        }
        Ok(())
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::from)
        .flatten();
    result.map_err(|error| {
        ExecutorError::Failed(format!(
            "cannot use the data directory: {error}; check the node's disk"
        ))
    })
}

fn install(path: &std::path::Path, program: &[u8], task: TaskId) -> io::Result<()> {
    if fs::read(path).is_ok_and(|present| present == program) {
        return Ok(());
    }
    write_atomically(path, &task.to_string(), 0o755, Durability::None, |file| {
        io::Write::write_all(file, program)?;
        file.set_permissions(fs::Permissions::from_mode(0o755))
    })
}
