//! Makes sure that everything exists that the container's file system is put together from.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use pathrs::InodeType;

use crate::{Definition, Error, Mount, MountSource, Result, filesystem, volume};

/// Files in `/etc` that the engine writes for each container.
pub(super) const OWN_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

pub(super) fn write_own_files(definition: &Definition, dir: &Path) -> io::Result<()> {
    let contents = [
        definition.hosts.clone(),
        format!("{}\n", definition.hostname),
        definition.resolv_conf.clone(),
    ];
    let dir = dir.join(&definition.own_files_in);
    fs::create_dir_all(&dir)?;
    for (name, content) in OWN_FILES.into_iter().zip(contents) {
        let path = dir.join(name);
        fs::write(&path, content)?;
        // Every user in the container reads them.
        fs::set_permissions(path, Permissions::from_mode(0o644))?;
    }
    Ok(())
}

/// Adds the files that Docker adds to each image. Replaces links at the engine's own files, which lead to
/// places that only a complete host has.
pub(super) fn complete_image(root: &Path) -> std::result::Result<(), pathrs::error::Error> {
    let root = pathrs::Root::open(root)?;
    // Each of these fails if the image has the file, or has no directory at `/etc`.
    let _ = root.create(
        ".dockerenv",
        &InodeType::File(Permissions::from_mode(0o755)),
    );
    let _ = root.mkdir_all("etc", &Permissions::from_mode(0o755));
    let _ = root.remove_file("etc/mtab");
    let _ = root.create("etc/mtab", &InodeType::Symlink("/proc/mounts".into()));
    for name in OWN_FILES {
        let path = Path::new("etc").join(name);
        if root.readlink(&path).is_ok() {
            root.remove_file(&path)?;
            let file = InodeType::File(Permissions::from_mode(0o644));
            root.create(&path, &file)?;
        }
    }
    Ok(())
}

/// Makes sure that the source of a mount exists, and returns its path. `dir` is the container's.
pub(super) fn source(mount: &Mount, root: &Path, dir: &Path) -> Result<PathBuf> {
    let target = &mount.target;
    let place = filesystem::place(dir, &mount.target);
    let unprepared =
        |error| Error::failed(format_args!("cannot prepare the volume at {target}"), error);
    match &mount.source {
        MountSource::Bind { path, create, .. } => {
            if path.is_symlink() && !path.exists() {
                return Err(Error::Rejected(format!(
                    "the link {} on this host has no target; create the target, or remove the link",
                    path.display()
                )));
            }
            // Whatever exists is mounted as it is, also a file or a socket.
            if *create && !path.exists() {
                fs::create_dir_all(path).map_err(|error| {
                    Error::failed(
                        format_args!("cannot create {} on this host", path.display()),
                        error,
                    )
                })?;
            }
            if !path.exists() {
                return Err(Error::Rejected(format!(
                    "this host has no {} to mount at {target}; copy its files here, or keep the service off this node",
                    path.display()
                )));
            }
            Ok(path.clone())
        }
        MountSource::Volume { dir, copies } => {
            fs::create_dir_all(dir).map_err(unprepared)?;
            if *copies {
                volume::fill(dir, root, target).map_err(unprepared)?;
            }
            Ok(dir.clone())
        }
        MountSource::Device {
            kind,
            device,
            options,
            volume,
            copies,
        } => {
            let mount = || filesystem::mount(&place, kind, device, options);
            match volume {
                Some(volume) if filesystem::is_in_memory(kind) => {
                    filesystem::share(volume, &place, mount)?
                }
                Some(_) | None => mount()?,
            }
            match copies.then(|| volume::fill(&place, root, target)) {
                // Servers often deny root what they allow the container's user.
                Some(Err(error))
                    if !matches!(
                        error.kind(),
                        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
                    ) =>
                {
                    Err(unprepared(error))
                }
                Some(_) | None => Ok(place),
            }
        }
        MountSource::Tmpfs {
            size_bytes,
            mode,
            options,
        } => {
            let mut all: Vec<String> = ["nosuid", "nodev", "noexec"].map(str::to_owned).into();
            all.push(format!("mode={:o}", mode.unwrap_or(0o1777)));
            all.extend((*size_bytes > 0).then(|| format!("size={size_bytes}")));
            all.extend_from_slice(options);
            filesystem::mount(&place, "tmpfs", "tmpfs", &all).map(|()| place)
        }
    }
}
