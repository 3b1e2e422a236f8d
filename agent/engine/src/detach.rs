//! Separates a long-lived process from the daemon that started it.
//!
//! systemd reports each process that is left in a unit's cgroup, at every stop and start of the unit. The
//! unit therefore names another cgroup in [`VARIABLE`]. Without the variable the process stays where it is,
//! so whoever started the daemon can still account for it.

use std::{
    env,
    ffi::CStr,
    fs, io,
    path::{Path, PathBuf},
};

use crate::cgroup;

/// Name of a cgroup directly below the root.
const VARIABLE: &str = "MUSTER_DETACHED_CGROUP";

/// Sets the name of this process, of at most 15 bytes, and moves it out of the daemon's cgroup. Must be called
/// from the main thread. A failure costs only some lines in the journal, so it is ignored.
pub fn detach(name: &CStr) {
    let _ = nix::sys::prctl::set_name(name);
    let Some(target) = env::var_os(VARIABLE).filter(|target| !target.is_empty()) else {
        return;
    };
    for hierarchy in tracking_hierarchies(Path::new(cgroup::ROOT)) {
        let _ = enter(&hierarchy.join(&target));
    }
}

/// Returns the hierarchies by which systemd assigns processes to units: the root on cgroup v2, and two
/// directories below it on v1.
fn tracking_hierarchies(root: &Path) -> Vec<PathBuf> {
    let candidates = [root.to_owned(), root.join("systemd"), root.join("unified")];
    let is_cgroup = |path: &PathBuf| path.join("cgroup.procs").exists();
    let found = candidates.into_iter().filter(is_cgroup);
    let is_unified = is_cgroup(&root.to_owned());
    found.take(if is_unified { 1 } else { 2 }).collect()
}

fn enter(cgroup: &Path) -> io::Result<()> {
    fs::create_dir_all(cgroup)?;
    // The kernel reads 0 as the process that writes.
    fs::write(cgroup.join("cgroup.procs"), "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hierarchies_of_systemd_are_changed() {
        let found = |cgroups: &[&str]| {
            let root = tempfile::tempdir().unwrap();
            for cgroup in cgroups {
                enter(&root.path().join(cgroup)).unwrap();
            }
            let found = tracking_hierarchies(root.path());
            let relative = found.iter().map(|path| path.strip_prefix(&root).unwrap());
            relative.map(Path::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(found(&["", "systemd"]), [Path::new("")]);
        assert_eq!(
            found(&["memory", "systemd", "unified"]),
            ["systemd", "unified"].map(Path::new)
        );
        assert!(found(&[]).is_empty());
    }
}
