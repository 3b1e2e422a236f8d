//! Attaches a container's mounts to its root directory, in the shim's mount namespace. `libcontainer`
//! takes them over with the root. It could mount them itself, but it follows no dangling link and does not
//! say which mount has failed.
//!
//! Another container can change a shared volume meanwhile. Every target is therefore opened within the
//! root, and mounted by its file descriptor.

use std::{
    fs::{self, Permissions},
    io,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Component, Path, PathBuf},
};

use nix::libc;
use pathrs::{InodeType, Root, error::ErrorKind};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
};

use super::prepare::{self, OWN_FILES};
use crate::{
    Definition, Error, Mount, MountSource, Result,
    filesystem::{MountAttributes, MountDepth},
    spec::{self, LateMount},
    workload,
};

/// The kernel follows as many links in one path.
const LINKS_MAX: usize = 40;
const PRIVATE: &str = "rprivate";

/// Returns the mounts that are left to `libcontainer`. `dir` is the container's.
pub(super) fn attach_all(
    definition: &Definition,
    root: &Path,
    dir: &Path,
) -> Result<Vec<LateMount>> {
    let files = OWN_FILES.map(|name| Mount {
        source: MountSource::Bind {
            path: dir.join(&definition.own_files_in).join(name),
            propagation: PRIVATE.to_owned(),
            create: false,
        },
        target: format!("/etc/{name}"),
        read_only: false,
    });
    let is_replaced = |file: &Mount| {
        let mut own = definition.mounts.iter();
        own.any(|mount| Path::new(&mount.target) == Path::new(&file.target))
    };
    let files = files.iter().filter(|file| !is_replaced(file));
    let mut mounts: Vec<&Mount> = files.chain(&definition.mounts).collect();
    // A mount would hide those below it that came earlier.
    mounts.sort_by_key(|mount| Path::new(&mount.target).components().count());
    // Volumes are filled from the image, before any mount hides a part of it.
    let sources = mounts.iter().map(|mount| prepare::source(mount, root, dir));
    let sources: Vec<PathBuf> = sources.collect::<Result<_>>()?;
    let mut late = Vec::new();
    let mut to_protect = Vec::new();
    for (mount, source) in mounts.into_iter().zip(sources) {
        let rejected =
            |why| Error::Rejected(format!("nothing can be mounted at {}: {why}", mount.target));
        let target = resolve(root, &mount.target).map_err(rejected)?;
        let (propagation, is_of_engine) = match &mount.source {
            MountSource::Bind { propagation, .. } => (propagation.as_str(), false),
            MountSource::Device { .. } => (PRIVATE, false),
            MountSource::Volume { .. } | MountSource::Tmpfs { .. } => (PRIVATE, true),
        };
        if is_late(&target) {
            let propagation = propagation.to_owned();
            let read_only = mount.read_only;
            late.push(LateMount {
                source,
                target,
                propagation,
                read_only,
            });
            continue;
        }
        let point = mount_point(root, &target, source.is_dir()).map_err(rejected)?;
        // The engine's own directories take the mount points of later mounts first.
        let attached = attach(
            &source,
            &point,
            propagation,
            mount.read_only && !is_of_engine,
        );
        let attached = attached.map_err(|error| failed(mount, &error))?;
        if mount.read_only && is_of_engine {
            to_protect.push((mount, attached));
        }
    }
    for (mount, attached) in to_protect {
        let protected = MountAttributes::READ_ONLY.set(&attached, MountDepth::Top);
        protected.map_err(|error| failed(mount, &error))?;
    }
    Ok(late)
}

fn failed(mount: &Mount, error: &io::Error) -> Error {
    Error::failed(
        format_args!("cannot mount {} in the container", mount.target),
        error,
    )
}

fn is_late(target: &Path) -> bool {
    ["/dev", "/proc", "/sys"]
        .iter()
        .any(|special| target.starts_with(special))
}

/// Follows the links in a path of the container, also those that lead to nothing.
fn resolve(root: &Path, path: &str) -> std::result::Result<PathBuf, String> {
    let mut resolved = PathBuf::new();
    let mut rest = PathBuf::from(path);
    let mut links = 0;
    loop {
        let mut parts = rest.components();
        let next = parts.next();
        let mut after = parts.as_path().to_owned();
        match next {
            None => return Ok(Path::new("/").join(resolved)),
            Some(Component::RootDir) => resolved.clear(),
            Some(Component::ParentDir) => _ = resolved.pop(),
            Some(Component::CurDir | Component::Prefix(_)) => {}
            Some(Component::Normal(name)) => match fs::read_link(root.join(&resolved).join(name)) {
                Ok(_) if links == LINKS_MAX => return Err("its links form a loop".to_owned()),
                Ok(link) => (after, links) = (link.join(after), links + 1),
                Err(_no_link) => resolved.push(name),
            },
        }
        rest = after;
    }
}

/// Opens the target of a mount, and creates it if it is missing. The error is the reason and the next step.
fn mount_point(
    root: &Path,
    target: &Path,
    is_directory: bool,
) -> std::result::Result<OwnedFd, String> {
    let Some(parent) = target.parent() else {
        return Err("it leads to the root directory; choose another target".to_owned());
    };
    let root = Root::open(root).map_err(|error| explain(&error))?;
    if root.resolve(target).is_err() {
        let directory = if is_directory { target } else { parent };
        root.mkdir_all(directory, &Permissions::from_mode(0o755))
            .map_err(|error| explain(&error))?;
        if !is_directory {
            match root.create(target, &InodeType::File(Permissions::from_mode(0o644))) {
                Err(error) if error.kind() != ErrorKind::OsError(Some(libc::EEXIST)) => {
                    return Err(explain(&error));
                }
                // Another container with the same volume may have been faster.
                Ok(()) | Err(_) => {}
            }
        }
    }
    let point = fs::File::from(OwnedFd::from(
        root.resolve(target).map_err(|error| explain(&error))?,
    ));
    match (
        is_directory,
        point.metadata().is_ok_and(|found| found.is_dir()),
    ) {
        (true, false) => Err(
            "the container has a file there, and the source is a directory; mount a file, or \
             choose another target"
                .to_owned(),
        ),
        (false, true) => Err(
            "the container has a directory there, and the source is a file; add the file's name \
             to the target"
                .to_owned(),
        ),
        (true, true) | (false, false) => Ok(point.into()),
    }
}

fn explain(error: &pathrs::error::Error) -> String {
    match error.kind() {
        ErrorKind::OsError(Some(libc::EROFS)) => "it does not exist in a mount that the container \
                                                  can only read; create it on this host"
            .to_owned(),
        ErrorKind::OsError(Some(libc::ENOTDIR)) => {
            "a part of the path is a file; choose another path".to_owned()
        }
        _ => workload::causes(error),
    }
}

fn attach(
    source: &Path,
    point: &OwnedFd,
    propagation: &str,
    read_only: bool,
) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, source, flags)?;
    // A copy of a mount of this namespace is a slave of the host's already.
    match propagation {
        "rprivate" => MountAttributes::PRIVATE.set(&tree, MountDepth::All)?,
        "private" => MountAttributes::PRIVATE.set(&tree, MountDepth::Top)?,
        _ => {}
    }
    if read_only {
        MountAttributes::READ_ONLY.set(&tree, MountDepth::All)?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(&tree, "", point, "", flags)?;
    Ok(tree)
}

/// Creates the working directory if it is missing, as Docker Engine does. Must follow [`attach_all`].
pub(super) fn make_workdir(definition: &Definition, root: &Path) -> Result<()> {
    let workdir = spec::workdir(&definition.workdir);
    if !workdir.starts_with('/') {
        return Err(Error::Rejected(format!(
            "the working directory {workdir} does not begin with /"
        )));
    }
    let made = resolve(root, workdir).and_then(|resolved| {
        if is_late(&resolved) {
            return Ok(());
        }
        let made = Root::open(root)
            .and_then(|root| root.mkdir_all(resolved, &Permissions::from_mode(0o755)));
        made.map(drop).map_err(|error| explain(&error))
    });
    made.map_err(|why| {
        Error::Rejected(format!(
            "the container cannot have the working directory {workdir}: {why}"
        ))
    })
}
