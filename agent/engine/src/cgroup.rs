//! The container's cgroups, on cgroup v1 and v2. `libcontainer` creates them.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill as send},
    unistd::Pid,
};

pub(crate) const ROOT: &str = "/sys/fs/cgroup";
/// Parent of the cgroups of all containers of this host.
pub(crate) const PARENT: &str = "muster";

/// Delay and maximum number of attempts to remove a cgroup whose processes are exiting. The last one unmounts the
/// container's layers, for which the kernel syncs the whole file system below them.
const RETRY_DELAY: Duration = Duration::from_millis(5);
const ATTEMPTS_MAX: u32 = 2_000;

/// Returns whether the host has only cgroup v2.
pub(crate) fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Returns the container's directories: one on v2, one for each controller on v1.
pub(crate) fn dirs(id: &str) -> Vec<PathBuf> {
    let own = Path::new(PARENT).join(id);
    if is_unified() {
        return vec![Path::new(ROOT).join(own)];
    }
    let all = controllers().into_iter().map(|path| path.join(&own));
    all.filter(|path| path.exists()).collect()
}

/// Returns the directories of the controllers on v1.
pub(crate) fn controllers() -> Vec<PathBuf> {
    let entries = fs::read_dir(ROOT).into_iter().flatten().flatten();
    let mut controllers: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    controllers.sort_unstable();
    controllers
}

/// Keeps a cgroup of v2 out of swap. `libcgroups` skips a limit of 0. The file is missing if the host has no
/// memory controller or does not account for swap.
pub(crate) fn forbid_swap(cgroup: &Path) -> io::Result<()> {
    let path = cgroup.join("memory.swap.max");
    match fs::File::options().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.write_all(b"0"),
    }
}

/// Returns the number of processes that the kernel killed for lack of memory. The cgroup must still
/// exist.
pub(crate) fn oom_kills(id: &str) -> u64 {
    let own = Path::new(PARENT).join(id);
    let file = if is_unified() {
        Path::new(ROOT).join(own).join("memory.events")
    } else {
        Path::new(ROOT)
            .join("memory")
            .join(own)
            .join("memory.oom_control")
    };
    let text = fs::read_to_string(file).unwrap_or_default();
    let count = text
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok());
    count.unwrap_or(0)
}

/// Kills all processes of the container.
pub(crate) fn kill(id: &str) {
    for dir in dirs(id) {
        // Since Linux 5.14 on v2. It also reaches processes that are just being forked.
        if fs::write(dir.join("cgroup.kill"), "1").is_ok() {
            continue;
        }
        let processes = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        for process in processes.lines().filter_map(|line| line.parse().ok()) {
            let _ = send(Pid::from_raw(process), Signal::SIGKILL);
        }
    }
}

/// Kills what is left in the container's cgroups, and removes them. Returns whether they are gone.
pub(crate) fn remove(id: &str) -> bool {
    for _ in 0..ATTEMPTS_MAX {
        kill(id);
        let dirs = dirs(id).into_iter().filter(|dir| dir.exists());
        if dirs.filter(|dir| !remove_tree(dir)).count() == 0 {
            return true;
        }
        sleep(RETRY_DELAY);
    }
    false
}

/// Removes a cgroup with those that the container has made below it. Returns whether it is gone.
fn remove_tree(dir: &Path) -> bool {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    fs::remove_dir(dir).is_ok()
}

/// Removes the parent of all containers' cgroups if it is empty.
pub fn remove_parent() {
    let unified = Path::new(ROOT).join(PARENT);
    let controllers = controllers().into_iter().map(|path| path.join(PARENT));
    for dir in controllers.chain([unified]) {
        // It stays while another node of this host has containers.
        let _ = fs::remove_dir(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_is_forbidden_where_the_kernel_accounts_for_it() {
        let cgroup = tempfile::tempdir().unwrap();
        let file = cgroup.path().join("memory.swap.max");
        forbid_swap(cgroup.path()).unwrap();
        assert!(!file.exists());
        fs::write(&file, "").unwrap();
        forbid_swap(cgroup.path()).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "0");
    }
}
