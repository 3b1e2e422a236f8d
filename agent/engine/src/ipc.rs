//! IPC namespaces that several containers share.
//!
//! The shim of each member is in the namespace, and holds a lock on a file in the directory `ipc`. That file has the
//! shim's process id as its name, and the group as its content. The kernel removes a namespace with its last member,
//! so nothing else has to keep it.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    os::fd::OwnedFd,
    path::Path,
};

use nix::sched::{CloneFlags, setns, unshare};

/// Moves this process into the group's namespace, and creates that if no member runs. `dir` is the container's
/// directory. The process is a member until it closes the returned file.
pub(crate) fn join(dir: &Path, group: &str) -> io::Result<OwnedFd> {
    let containers = dir.parent().unwrap_or(dir);
    let members = containers.with_file_name("ipc");
    fs::create_dir_all(&members)?;
    // Two first members must not create a namespace each.
    let joining = File::open(&members)?;
    joining.lock()?;
    match find_namespace(&members, group)? {
        Some(namespace) => setns(namespace, CloneFlags::CLONE_NEWIPC)?,
        None => unshare(CloneFlags::CLONE_NEWIPC)?,
    }
    let mut membership = File::create(members.join(std::process::id().to_string()))?;
    membership.write_all(group.as_bytes())?;
    membership.lock()?;
    Ok(membership.into())
}

/// Also removes the files of shims that have exited.
fn find_namespace(members: &Path, group: &str) -> io::Result<Option<File>> {
    let mut found = None;
    for entry in fs::read_dir(members)? {
        let entry = entry?;
        // The lock is checked afterwards, so the id has not passed to another process.
        let namespace = File::open(Path::new("/proc").join(entry.file_name()).join("ns/ipc"));
        match File::open(entry.path())?.try_lock() {
            Ok(()) => fs::remove_file(entry.path())?,
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) => {
                if found.is_none() && fs::read(entry.path())? == group.as_bytes() {
                    found = namespace.ok();
                }
            }
        }
    }
    Ok(found)
}
