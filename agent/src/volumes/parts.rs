//! Prepares the volumes of a project for a task: delivers the project's files, and turns the part of a volume into a
//! bind mount, which every engine has.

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

use super::{Volumes, blocking, delivery, of_disk, removed::RemovedData};
use crate::{
    executor::{ExecutorError, Result, volumes::VolumeStore},
    files::Files,
};

/// Directory of a container with the volumes that it has a single file of. The engine counts them as used.
const HELD: &str = "/dev/muster";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The task's predecessor may still run, so only an empty volume gets files.
    Preparation,
    Start,
}

impl Volumes {
    /// Must follow the claims. Returns the warnings of the deliveries.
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
            let (MountSource::Volume { name, options }, Some(store)) =
                (&mount.source, self.executor.volumes())
            else {
                continue;
            };
            if seed.is_none() && options.part.is_none() {
                continue;
            }
            let whole = VolumeOptions {
                part: None,
                ..options.clone()
            };
            let data = store.create(name, &whole).await?.data.ok_or_else(|| {
                ExecutorError::Rejected(format!(
                    "volume {name} exists on this node with a driver or options; remove it"
                ))
            })?;
            let claiming = Arc::clone(&self.claiming).lock_owned().await;
            let part = options.part.clone();
            // An interrupted delivery may have left files, and their names must be free.
            self.keep_project_files(store, name, &data).await?;
            let delivered = data.clone();
            let prepared = blocking(move || (prepare(&delivered, seed, part, moment), claiming));
            let (prepared, _claiming) = prepared.await?;
            self.keep_project_files(store, name, &data).await?;
            let (found, source) = prepared.map_err(|error| {
                ExecutorError::Failed(format!(
                    "volume {name} cannot be prepared: {}",
                    of_disk(&error)
                ))
            })?;
            for one in found {
                let new = one.describe(name, options.part == Some(VolumePart::File));
                warnings.extend((!warnings.contains(&new)).then_some(new));
            }
            let Some(source) = source else { continue };
            let mounts = &mut Arc::make_mut(&mut assignment.to_mut().template)
                .spec
                .container
                .mounts;
            mounts[index].source = MountSource::bind(source.to_string_lossy());
            mounts.extend((options.part == Some(VolumePart::File)).then(|| Mount {
                source: MountSource::Volume {
                    name: name.clone(),
                    options: whole,
                },
                target: format!("{HELD}/{index}"),
                read_only: true,
            }));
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
        added.await?.map(drop).map_err(|error| of_disk(&error))
    }
}

/// Returns the warnings of the delivery, and the path of the part.
fn prepare(
    data: &Path,
    seed: Option<PathBuf>,
    part: Option<VolumePart>,
    moment: Moment,
) -> io::Result<(Vec<delivery::DeliveryWarning>, Option<PathBuf>)> {
    let mut warnings = Vec::new();
    let below = part.as_ref().map(|part| match part {
        VolumePart::File => VolumePart::FILE,
        VolumePart::Below(path) => path,
    });
    // The container cannot be created without its part.
    let is_due = moment == Moment::Start
        || !delivery::has_begun(data)
        || below.is_some_and(|path| !data.join(path).exists());
    if let Some(seed) = seed.filter(|_| is_due) {
        let mut tree = Tree::unpack(&fs::read(seed)?)?;
        if part == Some(VolumePart::File) {
            let file = tree
                .0
                .remove(Path::new(""))
                .map(|file| (VolumePart::FILE.into(), file));
            tree = Tree(
                file.into_iter()
                    .chain([(PathBuf::new(), TreeNode::empty_directory())])
                    .collect(),
            );
        }
        warnings = delivery::deliver(data, &tree)?;
    }
    if part == Some(VolumePart::File) {
        // This fails if anything has the name.
        let _ = File::create_new(data.join(VolumePart::FILE));
    }
    let source = below.map(|path| match open_below(data, path.as_ref())? {
        entry if entry.metadata()?.is_file() => link_file(data, path, &entry),
        _ if part == Some(VolumePart::File) => {
            Err(io::Error::other("its file was replaced by something else"))
        }
        _ => Ok(data.join(path)),
    });
    Ok((warnings, source.transpose()?))
}

/// Start of the names that [`link_file`] creates.
pub(super) const MOUNTED: &str = "mounted-";

/// Returns a hard link beside the data. A container that mounts the whole volume could replace the file itself with
/// a symbolic link, which the engine would follow on the host.
fn link_file(data: &Path, path: &str, file: &File) -> io::Result<PathBuf> {
    let link = data.with_file_name(format!("{MOUNTED}{}", word(path, usize::MAX)));
    let temporary = link.with_extension("new");
    let _ = fs::remove_file(&temporary);
    linkat(CWD, path_of(file), CWD, &temporary, AtFlags::SYMLINK_FOLLOW)?;
    fs::rename(&temporary, &link)?;
    // The rename does nothing if both are the same file.
    let _ = fs::remove_file(&temporary);
    Ok(link)
}

/// Creates a missing directory, as Docker Engine does for a path of the host.
fn open_below(data: &Path, path: &Path) -> io::Result<File> {
    let mut directory = File::open(data)?;
    for name in path {
        let is_new = match fs::create_dir(path_of(&directory).join(name)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            created => created.map(|()| true)?,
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
