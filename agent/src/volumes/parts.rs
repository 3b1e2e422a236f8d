//! Prepares the volumes of a project for a task.
//!
//! A task's actor calls [`Volumes::provide`] after the claims. It [delivers](super::delivery) the project's files into
//! the volumes. A mount of only a part of a volume, which is a path in it or its single file, is turned into a bind
//! mount, because every engine supports those. The path of a part is checked without following symbolic links, because
//! tasks can create links in the volume.

use std::{
    borrow::Cow,
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_archive::tree::{Tree, TreeNode};
use muster_files::{handle, path_of};
use muster_types::{
    assignment::Assignment,
    id::UploadId,
    mount::{Mount, MountSource, VolumeOptions, VolumePart},
    project::word,
    volume::FormerOrigin,
};
use rustix::fs::{AtFlags, CWD, linkat};

use super::{
    Volumes, blocking, delivery, directory::create_directory, disk_error, removed::RemovedData,
};
use crate::{
    executor::{ExecutorError, Result, volumes::VolumeStore},
    files::Files,
};

/// The directory in a container at which a volume is also mounted whole if the container uses only its single file. The
/// engine then counts the volume as used.
const VOLUME_REFERENCE_DIR: &str = "/dev/muster";

/// The step of a task at which its volumes are provided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The container is about to be created. The task's predecessor may still run, so files are delivered only if the
    /// volume has had no delivery or lacks the mounted part.
    Preparation,
    /// The container is about to start. Files are always delivered.
    Start,
}

impl Volumes {
    /// Delivers the project's files, and replaces the mounts of parts in `assignment` with bind mounts. Returns the
    /// warnings of the deliveries. The task's volumes must have been claimed.
    pub(crate) async fn provide(
        &self,
        assignment: &mut Cow<'_, Assignment>,
        files: &Files,
        moment: Moment,
    ) -> Result<Vec<String>> {
        let template = Arc::clone(&assignment.template);
        let mut warnings = Vec::new();
        for (index, mount) in template.spec.container.mounts.iter().enumerate() {
            let seed = files.seed(assignment, &mount.target);
            let MountSource::Volume { name, options } = &mount.source else {
                continue;
            };
            let Some(store) = self.executor.volumes() else {
                continue;
            };
            if seed.is_none() && options.part.is_none() {
                continue;
            }
            let whole_volume = VolumeOptions {
                part: None,
                ..options.clone()
            };
            let data = store
                .create(name, &whole_volume)
                .await?
                .data
                .ok_or_else(|| {
                    ExecutorError::Rejected(format!(
                        "volume {name} exists on this node with a driver or options; remove it"
                    ))
                })?;
            let claiming = Arc::clone(&self.claiming).lock_owned().await;
            let part = options.part.clone();
            // An interrupted delivery may have set files aside, and this one may need the same names.
            self.keep_project_files(store, name, &data).await?;
            let prepared = {
                let data = data.clone();
                // The guard goes to the blocking thread and back, so the lock stays held if this future is dropped.
                blocking(move || (prepare(&data, seed, part, moment), claiming))
            };
            let (prepared, _claiming) = prepared.await?;
            self.keep_project_files(store, name, &data).await?;
            let (delivery_warnings, source) = prepared.map_err(|error| {
                ExecutorError::Failed(format!(
                    "volume {name} cannot be prepared: {}",
                    disk_error(&error)
                ))
            })?;
            let is_one_file = options.part == Some(VolumePart::File);
            for warning in delivery_warnings {
                let message = warning.describe(name, is_one_file);
                if !warnings.contains(&message) {
                    warnings.push(message);
                }
            }
            let Some(source) = source else { continue };
            let mounts = &mut Arc::make_mut(&mut assignment.to_mut().template)
                .spec
                .container
                .mounts;
            mounts[index].source = MountSource::bind(source.to_string_lossy());
            if is_one_file {
                mounts.push(Mount {
                    source: MountSource::Volume {
                        name: name.clone(),
                        options: whole_volume,
                    },
                    target: format!("{VOLUME_REFERENCE_DIR}/{index}"),
                    read_only: true,
                });
            }
        }
        Ok(warnings)
    }

    /// Adds the files that a delivery has set aside to the removed data.
    async fn keep_project_files(
        &self,
        store: &dyn VolumeStore,
        name: &str,
        data: &Path,
    ) -> Result<()> {
        let files = delivery::set_aside_directory(data);
        if !files.exists() {
            return Ok(());
        }
        let Some(place) = store.former_directory(true).await? else {
            return Ok(());
        };
        let name = name.to_owned();
        let id = UploadId::from_bits(rand::random());
        let added = blocking(move || {
            RemovedData::new(place).add(id, &name, FormerOrigin::ProjectFiles, &files, None)
        });
        added.await?.map(drop).map_err(|error| disk_error(&error))
    }
}

/// Delivers the archive `seed` if that is due, and creates the part if it is missing. Returns the warnings of the
/// delivery, and the path to mount for the part. Blocks.
fn prepare(
    data: &Path,
    seed: Option<PathBuf>,
    part: Option<VolumePart>,
    moment: Moment,
) -> io::Result<(Vec<delivery::DeliveryWarning>, Option<PathBuf>)> {
    // No claim has created the directory of a volume that is not pinned.
    create_directory(data)?;
    let mut warnings = Vec::new();
    let is_one_file = part == Some(VolumePart::File);
    let part_path = part.as_ref().map(|part| match part {
        VolumePart::File => VolumePart::FILE,
        VolumePart::Below(path) => path,
    });
    // The container cannot be created without its part.
    let is_due = moment == Moment::Start
        || !delivery::has_begun(data)
        || part_path.is_some_and(|path| !data.join(path).exists());
    if is_due && let Some(seed) = seed {
        let packed = fs::read(&seed).map_err(muster_files::at(&seed))?;
        let mut tree = Tree::unpack(&packed)?;
        if is_one_file {
            tree = wrap_in_directory(tree);
        }
        warnings = delivery::deliver(data, &tree)?;
    }
    if is_one_file {
        // This fails if the file exists, or anything else with its name.
        let _ = File::create_new(data.join(VolumePart::FILE));
    }
    let Some(part_path) = part_path else {
        return Ok((warnings, None));
    };
    let entry = open_below(data, part_path.as_ref())?;
    let source = if entry.metadata()?.is_file() {
        link_file(data, part_path, &entry)?
    } else if is_one_file {
        return Err(io::Error::other("its file was replaced by something else"));
    } else {
        data.join(part_path)
    };
    Ok((warnings, Some(source)))
}

/// Turns a tree whose root is a single file into a directory that contains this file.
fn wrap_in_directory(mut tree: Tree) -> Tree {
    let mut directory = Tree([(PathBuf::new(), TreeNode::empty_directory())].into());
    if let Some(file) = tree.0.remove(Path::new("")) {
        directory.0.insert(VolumePart::FILE.into(), file);
    }
    directory
}

/// Prefix of the names that [`link_file`] creates.
pub(super) const FILE_LINK_PREFIX: &str = "mounted-";

/// Creates a hard link to the file beside the data, and returns its path.
///
/// The file's own path must not be mounted. A container that mounts the whole volume could replace the file with a
/// symbolic link, which the engine would follow on the host.
fn link_file(data: &Path, path: &str, file: &File) -> io::Result<PathBuf> {
    let link = data.with_file_name(format!("{FILE_LINK_PREFIX}{}", word(path, usize::MAX)));
    let temporary = link.with_extension("new");
    let _ = fs::remove_file(&temporary);
    linkat(CWD, path_of(file), CWD, &temporary, AtFlags::SYMLINK_FOLLOW)?;
    fs::rename(&temporary, &link)?;
    // The rename does nothing if both are the same file.
    let _ = fs::remove_file(&temporary);
    Ok(link)
}

/// Opens a path in the volume, and fails at any symbolic link. Missing directories are created, as Docker Engine does
/// for a path of the host.
fn open_below(data: &Path, path: &Path) -> io::Result<File> {
    let mut directory = File::open(data)?;
    for name in path {
        let is_new = match fs::create_dir(path_of(&directory).join(name)) {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            Err(error) => return Err(error),
        };
        directory = handle(&directory, name)?;
        if directory.metadata()?.is_symlink() {
            return Err(io::Error::other(format!(
                "{} in it is a symbolic link",
                path.display()
            )));
        }
        if is_new {
            fs::set_permissions(path_of(&directory), Permissions::from_mode(0o755))?;
        }
    }
    Ok(directory)
}
