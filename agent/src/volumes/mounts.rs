//! The mount table of a process, from `/proc/PID/mountinfo`. Everything here blocks.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::{Dev, makedev};

use super::host_files;

/// Types of file systems that several hosts mount at once.
const SHARED: [&str; 19] = [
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

/// Part of the path that `PrivateTmp=` mounts.
const PRIVATE: &str = "/systemd-private-";

/// A file, whichever mount or namespace leads to it. In order, the files below a directory follow it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    /// `None` outside of all known mounts.
    device: Option<Dev>,
    /// From the root of the file system.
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

/// The mounts by their mount points. Of several at one point, it has the topmost.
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
    /// Those of the file system.
    options: String,
}

impl MountLine {
    fn location(&self, below: &Path) -> Location {
        Location {
            device: Some(self.device),
            path: self.root.join(below),
        }
    }
}

fn unescape(field: &str) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    let replace = |text: String, (from, to): &(&str, &str)| text.replace(from, to);
    escapes.iter().fold(field.to_owned(), replace).into()
}

impl Mounts {
    pub(super) fn read() -> Self {
        let mut mounts = Self::default();
        mounts.add(Path::new("/proc/self"), Path::new("/"));
        mounts
    }

    /// The same without the directories that systemd has made private, so with the files that all others see there.
    pub(super) fn of_host() -> Self {
        let text = fs::read("/proc/self/mountinfo").unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let mut mounts = Self::default();
        for line in text.lines().filter(|line| !line.contains(PRIVATE)) {
            mounts.parse(line, Path::new("/"));
        }
        mounts
    }

    /// Adds the mounts of a process. The kernel lists only those below its `root`, and relative to that. Returns
    /// false if it has exited.
    pub(super) fn add(&mut self, process: &Path, root: &Path) -> bool {
        let text = fs::read(process.join("mountinfo"));
        text.map(|text| self.parse(&String::from_utf8_lossy(&text), root))
            .is_ok()
    }

    fn parse(&mut self, text: &str, process_root: &Path) {
        let line = |line: &str| {
            let (own, general) = line.split_once(" - ")?;
            let mut own = own.split(' ').skip(2);
            let mut general = general.split(' ');
            let (major, minor) = own.next()?.split_once(':')?;
            let root = unescape(own.next()?);
            let point = unescape(own.next()?);
            let mount = MountLine {
                device: makedev(major.parse().ok()?, minor.parse().ok()?),
                root,
                is_writable: own.next()?.starts_with("rw"),
                kind: general.next()?.to_owned(),
                source: unescape(general.next()?),
                options: general.next()?.to_owned(),
            };
            Some((process_root.join(point.strip_prefix("/").ok()?), mount))
        };
        self.0.extend(text.lines().filter_map(line));
    }

    /// Also returns the path below the mount point.
    fn of<'a>(&self, path: &'a Path) -> Option<(&MountLine, &'a Path)> {
        path.ancestors()
            .find_map(|point| Some((self.0.get(point)?, path.strip_prefix(point).ok()?)))
    }

    /// It does not touch the path, whose server may hang.
    pub(super) fn is_shared(&self, path: &Path) -> bool {
        self.of(path)
            .is_some_and(|(mount, _)| SHARED.contains(&mount.kind.as_str()))
    }

    /// Returns whether systemd shows the daemon another directory here than the engine has.
    pub(super) fn is_private(&self, path: &Path) -> bool {
        self.of(path)
            .is_some_and(|(mount, _)| mount.root.to_string_lossy().contains(PRIVATE))
    }

    pub(super) fn is_writable(&self, path: &Path) -> bool {
        self.of(path).is_some_and(|(mount, _)| mount.is_writable)
    }

    pub(super) fn below(&self, path: &Path) -> Option<&Path> {
        self.all_below(path).next()
    }

    fn all_below<'a>(&'a self, path: &Path) -> impl Iterator<Item = &'a Path> {
        let points = self.0.range(path.to_owned()..).map(|(point, _)| &**point);
        points
            .take_while(move |point| point.starts_with(path))
            .filter(move |point| *point != path)
    }

    /// The path must have no links. It is not touched.
    pub(super) fn locate(&self, path: &Path) -> Location {
        let outside = || Location {
            device: None,
            path: path.to_owned(),
        };
        self.of(path)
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
        let all = std::iter::once(path).chain(self.all_below(path));
        all.map(|path| self.locate(path)).collect()
    }

    /// Returns the files that a mount of a device or a dataset with these options would have.
    pub(super) fn locate_device(&self, source: &Path, options: &str) -> Vec<Location> {
        let resolve = |source: &Path| {
            if source.starts_with("/dev") {
                host_files::resolve(source)
            } else {
                source.to_owned()
            }
        };
        let source = resolve(source);
        let stat = source.is_absolute().then(|| source.metadata().ok());
        let block = stat.flatten().filter(|it| it.file_type().is_block_device());
        let whole = block.map(|found| Location {
            device: Some(found.rdev()),
            path: "/".into(),
        });
        // btrfs and ZFS have device numbers of their own.
        let option = |start: &str| options.split(',').find(|one| one.starts_with(start));
        let mounted = self.0.values().filter(|mount| {
            matches!(mount.kind.as_str(), "btrfs" | "zfs") && resolve(&mount.source) == source
        });
        let parts = mounted.filter_map(|mount| {
            let path = match (option("subvol="), option("subvolid=")) {
                (Some(named), _) => Path::new("/").join(named.split_once('=')?.1),
                (None, Some(id)) => {
                    let has_id = mount.options.split(',').any(|one| one == id);
                    has_id.then(|| mount.root.clone())?
                }
                (None, None) => "/".into(),
            };
            Some(Location {
                device: Some(mount.device),
                path,
            })
        });
        whole.into_iter().chain(parts).collect()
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
            let writable: Vec<_> = parsed(&text, "/")
                .writable_attachments()
                .into_iter()
                .collect();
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
