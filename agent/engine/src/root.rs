//! The container's file system: the image's layers with a layer of the container's own on top.
//!
//! It is mounted in the shim's mount namespace, which has no name. The kernel removes the mount with
//! the container's last process.

use std::{
    env, fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};

use crate::{Definition, Error, Result, host, network};

/// The kernel takes one page of mount options.
const OPTION_BYTES_MAX: usize = 4095;

/// Moves this process into a mount namespace of its own. Mounts of the host still appear in it.
pub(crate) fn enter_namespace() -> Result<()> {
    let entered = unshare(CloneFlags::CLONE_NEWNS).and_then(|()| {
        let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
        mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)
    });
    entered.map_err(|error| Error::failed("cannot create a mount namespace", error))
}

/// Tries the steps that every container needs: system calls, a cgroup, interfaces, and a mount in a new
/// directory below `dir`.
pub(crate) fn check(dir: &Path) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Error::Failed(
            "containers without Docker Engine need root; run the daemon as root".to_owned(),
        ));
    }
    host::check_kernel().map_err(Error::Failed)?;
    host::check_cgroups().map_err(Error::Failed)?;
    enter_namespace()?;
    network::check()?;
    // A sweep would take the directory for the remains of a crash.
    let _lock = fs::create_dir_all(dir)
        .and_then(|()| fs::File::open(dir))
        .and_then(|dir| dir.lock_shared().map(|()| dir))
        .map_err(|error| {
            Error::failed(
                "cannot use the engine's directory",
                muster_files::at(dir)(error),
            )
        })?;
    let own = dir.join(format!("new-check-{}", std::process::id()));
    let layers_in = own.join("layers");
    let layers = ["lower".to_owned()];
    let tried = fs::create_dir_all(layers_in.join(&layers[0]))
        .map_err(|error| {
            Error::failed(
                "cannot use the engine's directory",
                muster_files::at(dir)(error),
            )
        })
        .and_then(|()| {
            let definition = Definition {
                layers_in,
                layers: layers.into(),
                ..Definition::default()
            };
            mount_layers(&definition, &own).map(drop)
        });
    let _ = nix::mount::umount(&own.join("root"));
    let _ = fs::remove_dir_all(own);
    tried
}

/// Returns the directory with the container's files.
pub(crate) fn mount_layers(definition: &Definition, dir: &Path) -> Result<PathBuf> {
    let failed =
        |error: std::io::Error| Error::failed("cannot create the container's layer", error);
    for name in ["upper", "work", "root"] {
        fs::create_dir_all(dir.join(name)).map_err(failed)?;
    }
    let root = dir.join("root");
    // Relative names are short enough for the options of an image with many layers.
    env::set_current_dir(&definition.layers_in)
        .map_err(|error| Error::failed("cannot open the directory of the layers", error))?;
    if let Some(missing) = definition
        .layers
        .iter()
        .find(|layer| !Path::new(layer).is_dir())
    {
        return Err(Error::Failed(format!(
            "the layer {missing} of the image is missing on this host; pull the image again"
        )));
    }
    // The container's root directory is the one of its own layer.
    let lower = definition.layers.first().map(fs::metadata).transpose();
    if let Some(lower) = lower.map_err(failed)? {
        let upper = dir.join("upper");
        chown(&upper, Some(lower.uid()), Some(lower.gid())).map_err(failed)?;
        fs::set_permissions(upper, lower.permissions()).map_err(failed)?;
    }
    let options = format!(
        "lowerdir={},upperdir={1}/upper,workdir={1}/work",
        definition.layers.join(":"),
        escaped(dir)
    );
    if options.len() > OPTION_BYTES_MAX {
        return Err(Error::Rejected(format!(
            "the image has too many layers for this host ({}); build it with fewer",
            definition.layers.len()
        )));
    }
    let mounted = mount(
        Some("overlay"),
        &root,
        Some("overlay"),
        MsFlags::empty(),
        Some(options.as_str()),
    );
    env::set_current_dir("/").map_err(failed)?;
    mounted.map_err(|error| {
        Error::Failed(format!(
            "cannot mount the image's layers ({error}); the data directory must be on a file \
             system that overlayfs can write to, such as ext4 or xfs, and `modprobe overlay` must \
             succeed"
        ))
    })?;
    Ok(root)
}

/// Escapes the characters that have a meaning in mount options.
fn escaped(path: &Path) -> String {
    let mut text = String::new();
    for letter in path.to_string_lossy().chars() {
        if matches!(letter, '\\' | ',' | ':') {
            text.push('\\');
        }
        text.push(letter);
    }
    text
}
