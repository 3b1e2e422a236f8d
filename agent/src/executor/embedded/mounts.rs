//! The mounts of a task's container.

use std::{collections::BTreeMap, path::Path};

use muster_engine::{Mount, MountSource};
use muster_images::Config;
use muster_types::{
    assignment::Assignment,
    mount::{self, Propagation},
    project,
};

use super::{Inner, define::rejected, of_disk, volumes::Volumes};
use crate::{
    executor::{ExecutorError, Result, anonymous_volumes},
    files,
};

pub(super) fn all(inner: &Inner, assignment: &Assignment, config: &Config) -> Result<Vec<Mount>> {
    let spec = &assignment.template.spec.container;
    let own = inner.containers.dir(&assignment.task_id.to_string());
    let mut mounts = Vec::new();
    for (number, wanted) in spec.mounts.iter().enumerate() {
        mounts.push(Mount {
            source: source(
                &inner.volumes,
                &wanted.source,
                &own.join(format!("volume-{number}")),
            )?,
            target: wanted.target.clone(),
            read_only: wanted.read_only,
        });
    }
    // Directories that the image declares as volumes stay writable in a read-only container.
    let declared = anonymous_volumes(assignment, &config.volumes);
    for (number, target) in declared.into_iter().enumerate() {
        mounts.push(Mount {
            source: MountSource::Volume {
                dir: own.join(format!("image-volume-{number}")),
                copies: true,
            },
            target,
            read_only: false,
        });
    }
    for (source, target) in files::mounts(&inner.options.files, assignment.task_id, spec) {
        mounts.push(Mount {
            source: bind(&source),
            target,
            read_only: true,
        });
    }
    Ok(mounts)
}

/// Moves the volumes without a name from the container's directory to named ones. Its mounts follow their directories.
/// Returns for each target the name, or why its directory could not be moved.
pub(super) fn keep_image_volumes(
    inner: &Inner,
    assignment: &Assignment,
    container: &str,
) -> Result<BTreeMap<String, Result<String>>> {
    let definition = inner.containers.definition(container).map_err(of_disk)?;
    let own = inner.containers.dir(container);
    let spec = &assignment.template.spec.container;
    let mut kept = BTreeMap::new();
    for mount in definition.ok_or(ExecutorError::Gone)?.mounts {
        if let MountSource::Volume { dir, .. } = &mount.source
            && dir.starts_with(&own)
            && spec.has_own_data_at(&mount.target)
        {
            // With the task's id, no other volume of the cluster has the name.
            let word = project::word(&mount.target, project::WORD_MAX);
            let name = format!("{}.{}.{word}", assignment.service_name, assignment.task_id);
            let adopted = inner.volumes.adopt(&name, dir);
            kept.insert(mount.target, adopted.map(|()| name));
        }
    }
    Ok(kept)
}

fn bind(path: &Path) -> MountSource {
    MountSource::Bind {
        path: path.to_owned(),
        propagation: Propagation::RecursivePrivate.name().to_owned(),
        create: false,
    }
}

/// `unnamed` is the place of a volume that belongs to this container alone.
fn source(volumes: &Volumes, wanted: &mount::MountSource, unnamed: &Path) -> Result<MountSource> {
    Ok(match wanted {
        mount::MountSource::Bind { options, .. }
            if matches!(
                options.propagation,
                Some(Propagation::Shared | Propagation::RecursiveShared)
            ) =>
        {
            return Err(rejected(
                "the embedded engine cannot show mounts of a container on its host; use the \
                 propagation rslave, or run the service on nodes with Docker Engine",
            ));
        }
        mount::MountSource::Bind { path, options } => MountSource::Bind {
            path: path.into(),
            propagation: options
                .propagation
                .unwrap_or(Propagation::RecursivePrivate)
                .name()
                .to_owned(),
            create: options.create_source,
        },
        mount::MountSource::Volume { name, options }
            if name.is_empty() && options.driver_options.is_empty() =>
        {
            MountSource::Volume {
                dir: unnamed.to_owned(),
                copies: !options.no_copy,
            }
        }
        mount::MountSource::Volume { name, options } => volumes.source(name, options)?,
        mount::MountSource::Tmpfs {
            size_bytes,
            mode,
            options,
        } => MountSource::Tmpfs {
            size_bytes: *size_bytes,
            mode: *mode,
            options: options.clone(),
        },
    })
}
