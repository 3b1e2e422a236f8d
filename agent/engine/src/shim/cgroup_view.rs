//! Builds the container's `/sys/fs/cgroup` on cgroup v1: a tmpfs with the container's cgroup of each hierarchy.
//!
//! `libcontainer` could mount the hierarchies itself, but it needs about 80 system calls for each. They are
//! therefore mounted in the shim's mount namespace, and the container gets them as one tree. The spec's
//! read-only paths protect them.
//!
//! `libcgroups` takes the first mount of each controller in the mount table. That remains the host's, which is older.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use nix::mount::{MsFlags, mount};

use crate::{cgroup, spec::LateMount};

/// Controllers in which `libcgroups` moves the container to its own cgroup. In the others it stays in the shim's.
const MANAGED: [&str; 12] = [
    "blkio",
    "cpu",
    "cpuacct",
    "cpuset",
    "devices",
    "freezer",
    "hugetlb",
    "memory",
    "net_cls",
    "net_prio",
    "perf_event",
    "pids",
];

/// Creates the container's cgroups and mounts them below `dir`, the container's directory.
pub(super) fn build(id: &str, dir: &Path) -> io::Result<LateMount> {
    let view = dir.join("cgroups");
    fs::create_dir_all(&view)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), &view, Some("tmpfs"), flags, Some("mode=755"))?;
    let of_shim = fs::read_to_string("/proc/self/cgroup")?;
    let of_init = fs::read_to_string("/proc/1/cgroup").unwrap_or_default();
    for (name, path) in hierarchies(&of_shim) {
        let hierarchy = Path::new(cgroup::ROOT).join(name);
        if !hierarchy.join("cgroup.procs").exists() {
            continue;
        }
        let source = if name.split(',').any(|part| MANAGED.contains(&part)) {
            let own = hierarchy.join(cgroup::PARENT).join(id);
            fs::create_dir_all(&own)?;
            own
        } else {
            hierarchy.join(below_init(name, path, &of_init))
        };
        let target = view.join(name);
        fs::create_dir(&target)?;
        mount(
            Some(&source),
            &target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        for controller in name.split(',').filter(|part| *part != name) {
            symlink(name, view.join(controller))?;
        }
    }
    Ok(LateMount {
        source: view,
        target: cgroup::ROOT.into(),
        propagation: "rprivate".to_owned(),
        read_only: false,
    })
}

/// Parses `/proc/PID/cgroup`. Returns the directory name of each v1 hierarchy, and the relative path of the cgroup.
fn hierarchies(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.lines().filter_map(|line| {
        let (name, path) = line.split_once(':')?.1.split_once(":/")?;
        let name = name.strip_prefix("name=").unwrap_or(name);
        (!name.is_empty()).then_some((name, path))
    })
}

/// Removes the cgroup of process 1 from the start of a path. A host that is itself a container has that cgroup as
/// the root of its mount.
fn below_init(name: &str, path: &str, of_init: &str) -> PathBuf {
    let init = hierarchies(of_init).find(|(other, _)| *other == name);
    let path = Path::new(path);
    let below = init.and_then(|(_, root)| path.strip_prefix(root).ok());
    below.unwrap_or(path).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hierarchies_are_named_like_their_directories() {
        let table = "2:name=systemd:/a:b/c\n1:cpu,cpuacct:/\n0::/a\n";
        let found: Vec<_> = hierarchies(table).collect();
        assert_eq!(found, [("systemd", "a:b/c"), ("cpu,cpuacct", "")]);
    }

    #[test]
    fn the_cgroup_of_a_nested_host_is_left_out() {
        for (of_init, expected) in [
            ("1:rdma:/a", "b"),
            ("1:rdma:/", "a/b"),
            ("1:rdma:/c", "a/b"),
        ] {
            assert_eq!(below_init("rdma", "a/b", of_init), Path::new(expected));
        }
    }
}
