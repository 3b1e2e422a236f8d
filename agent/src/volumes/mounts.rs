//! The mount table of a process, from `/proc/PID/mountinfo`.
//!
//! It says which file system has a path, and turns a path into a [`Location`] that is the same in all mount namespaces.
//! The checks for other writers and for aliases compare such locations. Lookups in the table do not access the path,
//! because a path on a network file system can hang. Only [`Mounts::resolve`] and [`Mounts::locate_device`] access
//! paths. Reading the table blocks.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::{Dev, makedev};

use super::host_files;

/// Types of file systems that several hosts mount at once.
const SHARED_FILE_SYSTEMS: [&str; 19] = [
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "gfs2",
    "gpfs",
    "lustre",
    "nfs",
    "nfs4",
    "ocfs2",
    "smb3",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.mfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.seaweedfs",
    "fuse.sshfs",
];

/// Part of the path of each directory that systemd mounts for `PrivateTmp=`.
const PRIVATE_TMP_MARK: &str = "/systemd-private-";

/// Identifies a file, whichever mount or namespace leads to it. The files below a directory sort directly after it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    /// `None` outside of all known mounts.
    device: Option<Dev>,
    /// The path from the root of the file system.
    path: PathBuf,
}

impl Location {
    pub(super) fn contains(&self, other: &Self) -> bool {
        self.device == other.device && other.path.starts_with(&self.path)
    }
}

/// A mount, and the directory that has its mount point.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attachment {
    parent: Location,
    pub(super) mounted: Location,
}

/// The mounts by their mount points. If a mount point has several mounts, only the topmost is listed.
#[derive(Debug, Default)]
pub(super) struct Mounts(BTreeMap<PathBuf, MountLine>);

#[derive(Debug)]
struct MountLine {
    device: Dev,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    is_writable: bool,
    kind: String,
    source: PathBuf,
    /// The options of the file system, as opposed to those of this mount.
    options: String,
}

impl MountLine {
    /// Parses a line of `mountinfo`, whose format proc_pid_mountinfo(5) describes. Also returns the mount point.
    fn parse(line: &str) -> Option<(PathBuf, Self)> {
        let (mount_fields, file_system_fields) = line.split_once(" - ")?;
        // The first two fields are the ids of the mount and of its parent.
        let mut mount_fields = mount_fields.split(' ').skip(2);
        let mut file_system_fields = file_system_fields.split(' ');
        let (major, minor) = mount_fields.next()?.split_once(':')?;
        let root = unescape(mount_fields.next()?);
        let point = unescape(mount_fields.next()?);
        let mount = Self {
            device: makedev(major.parse().ok()?, minor.parse().ok()?),
            root,
            is_writable: mount_fields.next()?.starts_with("rw"),
            kind: file_system_fields.next()?.to_owned(),
            source: unescape(file_system_fields.next()?),
            options: file_system_fields.next()?.to_owned(),
        };
        Some((point, mount))
    }

    /// Returns the directory of this btrfs or ZFS file system that a new mount with these options would show. Returns
    /// `None` if the options name the id of another subvolume than this mount has.
    fn subvolume(&self, options: &str) -> Option<PathBuf> {
        if let Some(path) = options
            .split(',')
            .find_map(|option| option.strip_prefix("subvol="))
        {
            return Some(Path::new("/").join(path));
        }
        let Some(id_option) = options
            .split(',')
            .find(|option| option.starts_with("subvolid="))
        else {
            return Some("/".into());
        };
        let has_same_id = self.options.split(',').any(|option| option == id_option);
        has_same_id.then(|| self.root.clone())
    }

    /// Returns the location of a path that is relative to the mount point.
    fn location(&self, below: &Path) -> Location {
        Location {
            device: Some(self.device),
            path: self.root.join(below),
        }
    }
}

/// Follows the links in the path of a device. Other sources, such as the name of a ZFS dataset, stay as they are.
fn resolve_source(source: &Path) -> PathBuf {
    if source.starts_with("/dev") {
        host_files::resolve(source)
    } else {
        source.to_owned()
    }
}

/// Decodes the octal escapes that the kernel uses in the paths of `mountinfo`.
fn unescape(field: &str) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    let mut path = field.to_owned();
    for (escape, character) in escapes {
        path = path.replace(escape, character);
    }
    path.into()
}

impl Mounts {
    /// Returns the mounts of this process.
    pub(super) fn read() -> Self {
        let mut mounts = Self::default();
        mounts.add(Path::new("/proc/self"), Path::new("/"));
        mounts
    }

    /// Returns the mounts of this process without the directories that systemd has made private. Paths in those then
    /// lead to the files that the rest of the host sees there.
    pub(super) fn of_host() -> Self {
        let text = fs::read("/proc/self/mountinfo").unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let mut mounts = Self::default();
        for line in text.lines().filter(|line| !line.contains(PRIVATE_TMP_MARK)) {
            mounts.parse(line, Path::new("/"));
        }
        mounts
    }

    /// Adds the mounts of the process with this directory in `/proc`. The kernel lists only the mounts below the
    /// process's `root`, and relative to it. Returns false if the process has exited.
    pub(super) fn add(&mut self, process: &Path, root: &Path) -> bool {
        let Ok(text) = fs::read(process.join("mountinfo")) else {
            return false;
        };
        self.parse(&String::from_utf8_lossy(&text), root);
        true
    }

    fn parse(&mut self, text: &str, process_root: &Path) {
        for (point, mount) in text.lines().filter_map(MountLine::parse) {
            if let Ok(relative_point) = point.strip_prefix("/") {
                self.0.insert(process_root.join(relative_point), mount);
            }
        }
    }

    /// Returns the innermost mount that contains the path, and the rest of the path below its mount point.
    fn containing<'a>(&self, path: &'a Path) -> Option<(&MountLine, &'a Path)> {
        path.ancestors()
            .find_map(|point| Some((self.0.get(point)?, path.strip_prefix(point).ok()?)))
    }

    /// Returns whether the path is on a file system that several hosts can mount at once.
    pub(super) fn is_shared(&self, path: &Path) -> bool {
        self.containing(path)
            .is_some_and(|(mount, _)| SHARED_FILE_SYSTEMS.contains(&mount.kind.as_str()))
    }

    /// Returns whether systemd shows the daemon another directory here than the engine has.
    pub(super) fn is_private(&self, path: &Path) -> bool {
        self.containing(path)
            .is_some_and(|(mount, _)| mount.root.to_string_lossy().contains(PRIVATE_TMP_MARK))
    }

    pub(super) fn is_writable(&self, path: &Path) -> bool {
        self.containing(path)
            .is_some_and(|(mount, _)| mount.is_writable)
    }

    /// Returns the first mount point below the path. The path itself does not count.
    pub(super) fn below(&self, path: &Path) -> Option<&Path> {
        self.mount_points_below(path).next()
    }

    fn mount_points_below<'a>(&'a self, path: &Path) -> impl Iterator<Item = &'a Path> {
        let points = self.0.range(path.to_owned()..).map(|(point, _)| &**point);
        points
            .take_while(move |point| point.starts_with(path))
            .filter(move |point| *point != path)
    }

    /// Returns the location of a path, which must have no symbolic links.
    pub(super) fn locate(&self, path: &Path) -> Location {
        let outside = || Location {
            device: None,
            path: path.to_owned(),
        };
        self.containing(path)
            .map_or_else(outside, |(mount, below)| mount.location(below))
    }

    pub(super) fn attachments(&self) -> impl Iterator<Item = Attachment> {
        self.0.keys().filter_map(|point| self.attachment(point))
    }

    pub(super) fn writable_attachments(&self) -> impl Iterator<Item = Attachment> {
        let writable = self.0.iter().filter(|(_, mount)| mount.is_writable);
        writable.filter_map(|(point, _)| self.attachment(point))
    }

    fn attachment(&self, point: &Path) -> Option<Attachment> {
        Some(Attachment {
            parent: self.locate(point.parent()?),
            mounted: self.locate(point),
        })
    }

    /// Follows links, except on a shared file system, whose server may hang.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        if self.is_shared(path) {
            path.to_owned()
        } else {
            host_files::resolve(path)
        }
    }

    /// Returns the path itself, and each file system that is mounted below it. The path must have no links.
    pub(super) fn locate_tree(&self, path: &Path) -> Vec<Location> {
        let paths = std::iter::once(path).chain(self.mount_points_below(path));
        paths.map(|path| self.locate(path)).collect()
    }

    /// Returns the trees of files that a mount of this device or dataset with these options would contain.
    pub(super) fn locate_device(&self, source: &Path, options: &str) -> Vec<Location> {
        let source = resolve_source(source);
        let mut trees = Vec::new();
        if source.is_absolute()
            && let Ok(stat) = source.metadata()
            && stat.file_type().is_block_device()
        {
            trees.push(Location {
                device: Some(stat.rdev()),
                path: "/".into(),
            });
        }
        // The files of btrfs and ZFS have other device numbers than the block device. Only their mounts show those.
        for mount in self.0.values() {
            if matches!(mount.kind.as_str(), "btrfs" | "zfs")
                && resolve_source(&mount.source) == source
                && let Some(path) = mount.subvolume(options)
            {
                trees.push(Location {
                    device: Some(mount.device),
                    path,
                });
            }
        }
        trees
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, root: &str) -> Mounts {
        let mut mounts = Mounts::default();
        mounts.parse(text, root.as_ref());
        mounts
    }

    #[test]
    fn the_innermost_mount_decides_about_a_path() {
        let mounts = parsed(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
             2 1 0:9 / /mnt/my\\040nas rw shared:1 - autofs systemd-1 rw\n\
             3 2 0:10 / /mnt/my\\040nas rw - nfs4 nas:/ rw\n\
             4 3 8:2 / /mnt/my\\040nas/cache rw - xfs /dev/sdb rw\n\
             5 1 8:1 /tmp/systemd-private-1-muster.service-a/tmp /tmp rw - ext4 /dev/sda1 rw\n",
            "/",
        );
        for (path, is_shared, is_private) in [
            ("/srv/data", false, false),
            ("/mnt/my nas/db", true, false),
            ("/mnt/my nas2", false, false),
            ("/mnt/my nas/cache/db", false, false),
            ("/tmp/data", false, true),
        ] {
            let found = (
                mounts.is_shared(path.as_ref()),
                mounts.is_private(path.as_ref()),
            );
            assert_eq!(found, (is_shared, is_private), "{path}");
        }
        assert_eq!(
            mounts.below("/mnt/my nas".as_ref()),
            Some("/mnt/my nas/cache".as_ref())
        );
    }

    #[test]
    fn a_file_has_one_location_in_all_namespaces() {
        let host = parsed(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
             2 1 8:2 / /srv/shop/media rw - xfs /dev/sdb rw\n",
            "/",
        );
        let shop = host.locate_tree("/srv/shop".as_ref());
        let container = "7 6 0:50 / / rw - overlay overlay rw\n\
             8 7 8:1 /srv /all rw - ext4 /dev/sda1 rw\n\
             9 7 8:2 /2026 /photos ro - xfs /dev/sdb rw\n\
             10 7 8:1 /srv/shop/a.db /a.db rw - ext4 /dev/sda1 rw\n";
        for (root, path, is_inside, is_writable) in [
            ("/", "/all/shop/rows", true, true),
            ("/", "/all/shop2/rows", false, true),
            ("/", "/srv/shop/rows", false, true),
            ("/", "/photos/a.jpg", true, false),
            ("/", "/a.db", true, true),
            ("/jail", "/jail/all/shop/rows", true, true),
            ("/jail", "/all/shop/rows", false, false),
        ] {
            let mounts = parsed(container, root);
            let path = Path::new(path);
            let file = mounts.locate(path);
            let found = shop.iter().any(|tree| tree.contains(&file));
            assert_eq!(
                (found, mounts.is_writable(path)),
                (is_inside, is_writable),
                "{path:?}"
            );
        }
    }

    #[test]
    fn a_mount_that_comes_with_a_directory_above_it_is_attached_as_on_the_host() {
        let host = parsed(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:2 / /mnt/db rw - xfs /dev/sdb rw\n",
            "/",
        );
        for (point, is_inherited) in [("/host/mnt/db", true), ("/host/db", false), ("/db", false)] {
            let text = format!(
                "7 6 0:50 / / rw - overlay overlay rw\n\
                 8 7 8:1 / /host ro - ext4 /dev/sda1 rw\n\
                 9 8 8:2 / {point} rw - xfs /dev/sdb rw\n"
            );
            let writable: Vec<_> = parsed(&text, "/").writable_attachments().collect();
            assert_eq!(writable.len(), 1);
            assert_eq!(host.attachments().eq(writable), is_inherited, "{point}");
        }
    }

    #[test]
    fn a_subvolume_or_a_dataset_has_only_its_own_files() {
        let mounts = parsed(
            "1 0 0:30 /@ / rw - btrfs /dev/none2 rw,subvolid=256,subvol=/@\n\
             2 1 0:30 /@db /mnt/db rw - btrfs /dev/none2 rw,subvolid=257,subvol=/@db\n\
             3 1 0:31 / /tank/db rw - zfs tank/db rw\n",
            "/",
        );
        for (source, options, wanted) in [
            ("/dev/none2", "", [true, true, false]),
            ("/dev/none2", "noatime,subvol=@db", [false, true, false]),
            ("/dev/none2", "subvolid=257", [false, true, false]),
            ("/dev/none3", "", [false; 3]),
            ("tank/db", "", [false, false, true]),
        ] {
            let trees = mounts.locate_device(source.as_ref(), options);
            let found = ["/etc/a", "/mnt/db/a", "/tank/db/a"].map(|path| {
                let file = mounts.locate(path.as_ref());
                trees.iter().any(|tree| tree.contains(&file))
            });
            assert_eq!(found, wanted, "{source} {options}");
        }
    }
}
