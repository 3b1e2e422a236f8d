//! File systems that are mounted for one container, such as a share of another host.
//!
//! The shim mounts them in its own namespace, and the container gets the result. `libcontainer` could
//! mount them too, but it does not say why a mount fails.

use std::{
    fs,
    fs::File,
    io,
    net::{SocketAddr, ToSocketAddrs},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use nix::{
    libc,
    mount::MsFlags,
    sched::{CloneFlags, setns},
};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
};

use crate::{Error, Result, containers};

/// Returns the place in the container's directory for what `target` gets.
pub(crate) fn place(dir: &Path, target: &str) -> PathBuf {
    // Two targets never have the same name.
    let name = target.replace('%', "%25").replace('/', "%2F");
    dir.join(format!("mount-{name}"))
}

/// Changes to existing mounts (`struct mount_attr`).
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(crate) struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

/// The mounts of a tree that a change applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountDepth {
    Top,
    All,
}

impl MountAttributes {
    const NONE: Self = Self {
        set: 0,
        clear: 0,
        propagation: 0,
        user_namespace: 0,
    };
    pub(crate) const READ_ONLY: Self = Self {
        set: 1,
        ..Self::NONE
    };
    pub(crate) const PRIVATE: Self = Self {
        propagation: 1 << 18,
        ..Self::NONE
    };

    #[allow(unsafe_code)]
    pub(crate) fn set(self, mount: &impl AsRawFd, depth: MountDepth) -> io::Result<()> {
        let flags = libc::AT_EMPTY_PATH
            | if depth == MountDepth::All {
                libc::AT_RECURSIVE
            } else {
                0
            };
        // SAFETY: the path and the attributes outlive the call, and the kernel copies them.
        let result = unsafe {
            libc::syscall(
                libc::SYS_mount_setattr,
                mount.as_raw_fd(),
                c"".as_ptr(),
                flags,
                &raw const self,
                size_of::<Self>(),
            )
        };
        if result == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    }
}

/// `options` are those of the `mount` command.
pub(crate) fn mount(place: &Path, kind: &str, device: &str, options: &[String]) -> Result<()> {
    let (flags, mut data) = split(options);
    let mounted = resolve_server(kind, device, &mut data).and_then(|()| {
        fs::create_dir_all(place)?;
        let kind = (!kind.is_empty()).then_some(kind);
        nix::mount::mount(
            Some(device),
            place,
            kind,
            flags,
            Some(data.join(",").as_str()),
        )?;
        // A bind mount ignores these flags. They have the same bits as attributes.
        let restrictions =
            MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        let attributes = MountAttributes {
            set: (flags & restrictions).bits(),
            ..MountAttributes::NONE
        };
        if flags.contains(MsFlags::MS_BIND) {
            attributes.set(&File::open(place)?, MountDepth::All)?;
        }
        Ok(())
    });
    mounted.map_err(|error| {
        Error::Failed(format!(
            "a volume cannot be mounted: {device}: {error}; check the options of its driver, and \
             that this node reaches the storage"
        ))
    })
}

/// Puts the server's address into the options of a network file system. The kernel resolves no names.
fn resolve_server(kind: &str, device: &str, data: &mut Vec<String>) -> io::Result<()> {
    let in_device = match kind {
        "nfs" | "nfs4" => device.split_once(":/").map(|(host, _)| host),
        "cifs" | "smb3" => device
            .strip_prefix("//")
            .and_then(|rest| rest.split('/').next()),
        _ => return Ok(()),
    };
    let named = data
        .iter()
        .position(|option| option.starts_with("addr=") || option.starts_with("ip="));
    let named = named.map(|at| data.remove(at));
    let named = named
        .as_deref()
        .and_then(|option| Some(option.split_once('=')?.1));
    let Some(host) = named.or(in_device).filter(|host| !host.is_empty()) else {
        return Ok(());
    };
    let host = host.trim_matches(['[', ']']);
    // A link-local address keeps its interface.
    let address = if host.contains(':') {
        Some(host.to_owned())
    } else {
        let found = (host, 0).to_socket_addrs().into_iter().flatten();
        found
            .min_by_key(SocketAddr::is_ipv6)
            .map(|address| address.ip().to_string())
    };
    let address =
        address.ok_or_else(|| io::Error::other(format!("the name {host} does not resolve")))?;
    data.push(format!("addr={address}"));
    Ok(())
}

/// Returns whether each mount of this kind is a new file system.
pub(crate) fn is_in_memory(kind: &str) -> bool {
    matches!(kind, "tmpfs" | "ramfs")
}

/// Gives `place` the file system that another running container has for this volume. Calls `mount` if there
/// is none. The kernel frees the file system with the last of these containers.
pub(crate) fn share(volume: &Path, place: &Path, mount: impl FnOnce() -> Result<()>) -> Result<()> {
    let failed = |error| Error::failed("cannot share the volume with other containers", error);
    let holders = volume.join("holders");
    fs::create_dir_all(&holders)
        .and_then(|()| fs::create_dir_all(place))
        .map_err(failed)?;
    let lock = File::open(&holders).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let own = File::open("/proc/self/ns/mnt").map_err(failed)?;
    let mut shared = None;
    // Each entry is named after a shim's process, and is a link to the place in its namespace.
    for holder in fs::read_dir(&holders).map_err(failed)?.flatten() {
        let found = copy_mount(&holder);
        setns(&own, CloneFlags::CLONE_NEWNS).map_err(|error| failed(error.into()))?;
        match found {
            Ok(tree) => shared = Some(tree),
            Err(_exited) => drop(fs::remove_file(holder.path())),
        }
    }
    match shared {
        Some(tree) => move_mount(
            &tree,
            "",
            CWD,
            place,
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
        )
        .map_err(|error| failed(error.into()))?,
        None => mount()?,
    }
    let entry = holders.join(std::process::id().to_string());
    // The container may have the volume at two targets.
    let _ = fs::remove_file(&entry);
    symlink(place, entry).map_err(failed)
}

/// Returns a copy of another shim's mount. Leaves this process in that shim's namespace.
fn copy_mount(holder: &fs::DirEntry) -> io::Result<OwnedFd> {
    let place = fs::read_link(holder.path())?;
    let namespace = File::open(Path::new("/proc").join(holder.file_name()).join("ns/mnt"))?;
    let container = place.parent().unwrap_or(&place);
    if !containers::is_locked(container)? {
        return Err(io::ErrorKind::NotFound.into());
    }
    setns(&namespace, CloneFlags::CLONE_NEWNS)?;
    // Another process may have the id by now.
    if fs::metadata(&place)?.dev() == fs::metadata(container)?.dev() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(open_tree(
        CWD,
        &place,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?)
}

/// Separates the options of every file system from those of this one. A later option wins.
fn split(options: &[String]) -> (MsFlags, Vec<String>) {
    let mut flags = MsFlags::empty();
    let mut data = Vec::new();
    for option in options {
        let (flag, is_on) = match option.as_str() {
            "ro" | "rro" | "rw" => (MsFlags::MS_RDONLY, option != "rw"),
            "nosuid" | "suid" => (MsFlags::MS_NOSUID, option != "suid"),
            "nodev" | "dev" => (MsFlags::MS_NODEV, option != "dev"),
            "noexec" | "exec" => (MsFlags::MS_NOEXEC, option != "exec"),
            "sync" | "async" => (MsFlags::MS_SYNCHRONOUS, option != "async"),
            "noatime" | "atime" => (MsFlags::MS_NOATIME, option != "atime"),
            "nodiratime" | "diratime" => (MsFlags::MS_NODIRATIME, option != "diratime"),
            "relatime" | "norelatime" => (MsFlags::MS_RELATIME, option != "norelatime"),
            "dirsync" => (MsFlags::MS_DIRSYNC, true),
            "strictatime" => (MsFlags::MS_STRICTATIME, true),
            "bind" => (MsFlags::MS_BIND, true),
            "rbind" => (MsFlags::MS_BIND | MsFlags::MS_REC, true),
            "defaults" => continue,
            _ => {
                data.push(option.clone());
                continue;
            }
        };
        flags.set(flag, is_on);
    }
    (flags, data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_flags_or_belong_to_the_file_system() {
        let options = ["addr=10.0.0.1", "ro", "rw", "noexec", "soft"].map(str::to_owned);
        let (flags, data) = split(&options);
        assert_eq!(
            (flags, data.join(",").as_str()),
            (MsFlags::MS_NOEXEC, "addr=10.0.0.1,soft")
        );
    }

    #[test]
    fn names_of_file_servers_are_resolved() {
        let resolved = |kind, device, options: &[&str]| {
            let mut data = options.iter().map(|option| (*option).to_owned()).collect();
            resolve_server(kind, device, &mut data)
                .map(|()| data.join(","))
                .unwrap()
        };
        assert_eq!(
            resolved("nfs", ":/export", &["addr=localhost", "soft"]),
            "soft,addr=127.0.0.1"
        );
        assert_eq!(resolved("nfs4", "localhost:/export", &[]), "addr=127.0.0.1");
        assert_eq!(
            resolved("cifs", "//localhost/share", &["guest"]),
            "guest,addr=127.0.0.1"
        );
        assert_eq!(
            resolved("cifs", "//nas/share", &["ip=10.0.0.5"]),
            "addr=10.0.0.5"
        );
        assert_eq!(resolved("nfs", "[fd00::1]:/export", &[]), "addr=fd00::1");
        assert_eq!(resolved("ext4", "/dev/sdb", &["addr=x"]), "addr=x");
    }

    #[test]
    fn targets_have_different_places() {
        let dir = Path::new("/c");
        assert_eq!(place(dir, "/a/b"), Path::new("/c/mount-%2Fa%2Fb"));
        assert_ne!(place(dir, "/a%2Fb"), place(dir, "/a/b"));
    }
}
