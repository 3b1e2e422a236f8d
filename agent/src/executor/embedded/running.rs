//! A container's lifecycle, from creation to exit.

use std::{
    ffi::OsString,
    io,
    net::IpAddr,
    os::fd::{AsFd, AsRawFd},
    path::Path,
    process::Stdio,
    time::Duration,
};

use muster_engine::{Containers, ShimReport, State};
use muster_types::{assignment::Assignment, lock::RwLockExt, pin::ImagePin};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Interest, unix::AsyncFd},
    process::{Child, Command},
    time::{sleep, timeout},
};

use super::{EmbeddedExecutor, define, exit_of, of_disk, of_engine};
use crate::executor::{ContainerId, ExecutorError, Exit, Result};

/// Interval between two polls of a container whose shim prepares it. An earlier daemon has started it, so
/// nobody reads its report.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time from SIGKILL to the exit of a container. Processes that wait for a disk take longer.
const KILL_MAX: Duration = Duration::from_secs(60);

/// Lets Tokio watch a file descriptor.
#[allow(unsafe_code)]
pub(super) fn watched<T: AsFd + AsRawFd + Send + Sync + 'static>(
    file: T,
    interest: Interest,
) -> io::Result<AsyncFd<T>> {
    // SAFETY: all callers pass types that own one open file descriptor and never change it.
    Ok(unsafe { AsyncFd::register_with_interest(file, interest) }?)
}

/// Finds out whether this host can run containers. The error is a sentence with the remedy.
pub(super) async fn check(
    binary: &Path,
    containers: &Containers,
) -> std::result::Result<(), String> {
    let report = match shim(binary, containers.check()) {
        Ok(shim) => report(shim).await,
        Err(error) => return Err(error.into_reason()),
    };
    match report {
        ShimReport::Running => Ok(()),
        ShimReport::Failed(error) => Err(error.to_string()),
    }
}

fn shim(binary: &Path, args: [OsString; 3]) -> Result<Child> {
    let started = Command::new(binary)
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    started.map_err(|error| {
        ExecutorError::Failed(format!("cannot start the container's process: {error}"))
    })
}

/// Waits until the container runs or cannot run.
async fn report(mut shim: Child) -> ShimReport {
    let output = shim.stdout.take();
    // Without this, exited shims would stay in the host's list of processes.
    tokio::spawn(async move { shim.wait().await });
    let mut line = String::new();
    if let Some(output) = output {
        // The line stays empty after an error.
        let _ = BufReader::new(output).read_line(&mut line).await;
    }
    ShimReport::parse(&line)
}

impl EmbeddedExecutor {
    /// Creates the task's container, unless an earlier attempt did.
    pub(super) async fn create(
        &self,
        assignment: &Assignment,
        image: muster_images::Image,
    ) -> Result<()> {
        let id = assignment.task_id.to_string();
        let known = self.blocking(move |inner| inner.containers.definition(&id));
        if known.await?.map_err(of_disk)?.is_some() {
            return Ok(());
        }
        let place = self.0.outside.place(assignment).await?;
        let id = assignment.task_id.to_string();
        let assignment = assignment.clone();
        let created = self.blocking(move |inner| {
            let _volumes = inner.volume_users.read_locked();
            let definition = define::definition(inner, &assignment, &image, place)?;
            let spec = &assignment.template.spec.container;
            if let Some(ImagePin::Digest(_)) = spec.pin
                && let Err(error) = inner.images.note_tag(&spec.image, &image.id)
            {
                tracing::debug!(%error, image = spec.image, "cannot note the tag of an image");
            }
            inner.containers.create(&definition).map_err(of_disk)?;
            inner.journal.add(&definition, false);
            inner.journal.record(&definition.id, "create");
            Ok(())
        });
        let created = created.await.flatten();
        if created.is_err() {
            self.0.outside.release(&id).await;
        }
        created
    }

    /// Starts the container. Returns once its process runs.
    pub(super) async fn run(&self, container: &ContainerId) -> Result<Option<IpAddr>> {
        let definition = {
            let id = container.0.clone();
            let read = self.blocking(move |inner| inner.containers.definition(&id));
            read.await?.map_err(of_disk)?.ok_or(ExecutorError::Gone)?
        };
        let address = define::address(&definition);
        match self.settled(container).await? {
            State::Running(_) => return Ok(address),
            State::Exited(_) => {
                return Err(ExecutorError::Failed(
                    "the container has already exited".to_owned(),
                ));
            }
            State::Created | State::Starting => {}
        }
        let shim = shim(&self.0.binary.path(), self.0.containers.shim(&container.0))?;
        if let ShimReport::Failed(error) = report(shim).await {
            return Err(of_engine(error));
        }
        if !definition.ports.is_empty()
            && let State::Running(started) = self.state(container).await?
        {
            self.0.outside.publish(&definition, &started).await;
        }
        self.0.journal.record(&container.0, "start");
        Ok(address)
    }

    /// Returns the state of a container that no shim is preparing.
    async fn settled(&self, container: &ContainerId) -> Result<State> {
        loop {
            match self.state(container).await? {
                State::Starting => sleep(POLL_INTERVAL).await,
                state => return Ok(state),
            }
        }
    }

    /// Waits for the container to exit.
    pub(super) async fn wait_for_exit(&self, container: &ContainerId) -> Result<Exit> {
        loop {
            match self.settled(container).await? {
                State::Exited(exit) => {
                    self.0.outside.release(&container.0).await;
                    let exit = exit_of(exit);
                    self.0.journal.exited(&container.0, &exit);
                    return Ok(exit);
                }
                State::Created | State::Starting => {
                    return Err(ExecutorError::Failed(
                        "the container was never started".to_owned(),
                    ));
                }
                State::Running(_) => self.shim_exited(container).await?,
            }
        }
    }

    /// Waits until the container's shim has exited.
    async fn shim_exited(&self, container: &ContainerId) -> Result<()> {
        let id = container.0.clone();
        let process = self.blocking(move |inner| inner.containers.process(&id));
        let Some(process) = process.await?.map_err(of_engine)? else {
            return Ok(());
        };
        let process = watched(process, Interest::READABLE).map_err(of_disk)?;
        process.readable().await.map(drop).map_err(of_disk)
    }

    pub(super) async fn halt(&self, container: &ContainerId, grace: Duration) -> Result<()> {
        let signal = |is_last: bool| {
            let id = container.0.clone();
            self.blocking(move |inner| {
                if is_last {
                    inner.containers.kill(&id)
                } else {
                    inner.containers.stop(&id)
                }
            })
        };
        let exited = || async {
            match self.wait_for_exit(container).await {
                Ok(_) | Err(ExecutorError::Failed(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        match self.settled(container).await? {
            State::Running(_) => {}
            State::Exited(_) => return exited().await,
            State::Created | State::Starting => return Ok(()),
        }
        signal(false).await?.map_err(of_engine)?;
        self.0.journal.record(&container.0, "kill");
        if let Ok(exited) = timeout(grace, exited()).await {
            exited?;
        } else {
            signal(true).await?.map_err(of_engine)?;
            timeout(KILL_MAX, exited()).await.map_err(|_| {
                ExecutorError::Failed(format!(
                    "the container does not exit after SIGKILL; a process of it may wait for a \
                     disk ({container})"
                ))
            })??;
        }
        self.0.journal.record(&container.0, "stop");
        Ok(())
    }
}
