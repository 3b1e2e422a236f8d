//! Gives each device of a generic resource to one task. The planner only counts them.
//!
//! A claim is a file with the names of the devices. It holds while its task is being prepared, or has a container that
//! has not exited, so it survives a restart of the daemon.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use muster_types::{container::ContainerSpec, id::TaskId, lock::MutexExt, privileges::ALL};

use super::cdi::{self, CdiDevice};
use crate::{
    executor::{ContainerState, Executor, ExecutorError, Result, images::Progress},
    provisions::blocking,
};

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct DeviceClaims {
    turn: tokio::sync::Mutex<()>,
    unfinished: Mutex<BTreeSet<TaskId>>,
}

impl DeviceClaims {
    pub(crate) fn release(&self, task: TaskId) {
        self.unfinished.locked().remove(&task);
    }

    /// Replaces the spec's generic resources and CDI names with the edits of their devices.
    pub(crate) async fn give(
        &self,
        dir: PathBuf,
        task: TaskId,
        spec: &mut ContainerSpec,
        executor: &dyn Executor,
        progress: Progress<'_>,
    ) -> Result<()> {
        self.unfinished.locked().insert(task);
        let (all, mut names) = loop {
            let turn = self.turn.lock().await;
            let mut live = self.unfinished.locked().clone();
            live.extend(
                executor
                    .list()
                    .await?
                    .iter()
                    .filter(|found| !matches!(found.state, ContainerState::Exited(_)))
                    .map(|found| found.task_id),
            );
            let dir = dir.clone();
            let spec = spec.clone();
            if let Some(claimed) = blocking(move || {
                let all = cdi::read_all();
                Ok(claim(&dir, task, &spec, &all, &live)?.map(|names| (all, names)))
            })
            .await?
            {
                break claimed;
            }
            drop(turn);
            progress("waits for a free device".to_owned());
            tokio::time::sleep(RETRY_DELAY).await;
        };
        names.extend(
            spec.options
                .privileges
                .devices
                .extract_if(.., |device| device.is_cdi())
                .map(|device| device.source),
        );
        for name in names {
            let device = all.iter().find(|device| device.name == name);
            device
                .ok_or_else(|| {
                    ExecutorError::Rejected(format!(
                        "this node has no device {name}; check the files in /etc/cdi"
                    ))
                })?
                .apply(spec);
        }
        Ok(())
    }
}

/// Returns `None` if too few devices are free.
fn claim(
    dir: &Path,
    task: TaskId,
    spec: &ContainerSpec,
    all: &[CdiDevice],
    live: &BTreeSet<TaskId>,
) -> io::Result<Option<Vec<String>>> {
    fs::create_dir_all(dir)?;
    let mut taken = Vec::new();
    let mut chosen = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let names: Vec<_> = fs::read_to_string(&path)
            .map_err(muster_files::at(&path))?
            .lines()
            .map(str::to_owned)
            .collect();
        match entry.file_name().to_string_lossy().parse() {
            Ok(holder) if holder == task && !names.is_empty() => return Ok(Some(names)),
            Ok(holder) if live.contains(&holder) => taken.extend(names),
            Ok(_) | Err(_) => fs::remove_file(entry.path())?,
        }
    }
    for (class, count) in &spec.options.privileges.resources {
        let mut devices = cdi::allocatable(all);
        devices.retain(|device| device.class == *class);
        let count = if *count == ALL {
            devices.len().max(1)
        } else {
            *count as usize
        };
        devices.retain(|device| !taken.contains(&device.name));
        let Some(free) = devices.get(..count) else {
            return Ok(None);
        };
        chosen.extend(free.iter().map(|device| device.name.clone()));
    }
    let mut file = fs::File::create(dir.join(task.to_string()))?;
    io::Write::write_all(&mut file, chosen.join("\n").as_bytes())?;
    file.sync_all().map(|()| Some(chosen))
}
