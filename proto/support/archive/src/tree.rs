//! Archives of a project's files, which travel with a stack. The first entry has the empty path, and is the file or
//! directory itself.
//!
//! Equal files give equal bytes: the entries are sorted and have no times. Everything here blocks.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Component, Path, PathBuf},
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use tar::{Builder, EntryType, Header};

use crate::{copy::at, entries::TarEntries};

/// Limits of all files that travel with one stack. Every manager has several revisions of them in memory.
pub const BYTES_MAX: u64 = 16 << 20;
pub const ENTRIES_MAX: usize = 20_000;
/// Maximum size of an archive without compression. Each entry adds headers and padding.
const PLAIN_BYTES_MAX: u64 = BYTES_MAX + ENTRIES_MAX as u64 * 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeContent {
    Directory,
    File(Vec<u8>),
    Link(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeNode {
    pub content: NodeContent,
    /// Without set-id bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// By relative path, so a directory comes before its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree(pub BTreeMap<PathBuf, TreeNode>);

/// What is left of the limits.
#[derive(Clone, Copy, Debug)]
pub struct TreeBudget {
    bytes: u64,
    entries: usize,
}

impl Default for TreeBudget {
    fn default() -> Self {
        Self {
            bytes: BYTES_MAX,
            entries: ENTRIES_MAX,
        }
    }
}

impl TreeBudget {
    /// Fails with [`io::ErrorKind::FileTooLarge`].
    fn take(&mut self, bytes: u64) -> io::Result<()> {
        let left = self
            .bytes
            .checked_sub(bytes)
            .zip(self.entries.checked_sub(1));
        (self.bytes, self.entries) = left.ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }
}

impl TreeNode {
    #[must_use]
    pub fn empty_directory() -> Self {
        Self {
            content: NodeContent::Directory,
            mode: 0o755,
            uid: 0,
            gid: 0,
        }
    }

    /// Returns whether nobody needs to be the owner to read or run it.
    fn is_public(&self) -> bool {
        let read_and_run = self.mode >> 6 & 0o5;
        self.mode & read_and_run == read_and_run
    }
}

impl Tree {
    /// Reads a file or a directory. Only a link at `source` itself is followed, and sockets, pipes and devices are left
    /// out. The paths in `hollow` are only mount points, and get no content.
    ///
    /// It opens no file before it knows that all of them fit, and takes nothing of the budget if it fails.
    pub fn read(source: &Path, hollow: &[&Path], budget: &mut TreeBudget) -> io::Result<Self> {
        let root = fs::canonicalize(source).map_err(at(source))?;
        let mut left = *budget;
        let mut found = Vec::new();
        let mut pending = vec![(root, PathBuf::new())];
        left.take(0)?;
        while let Some((path, name)) = pending.pop() {
            let stat = fs::symlink_metadata(&path).map_err(at(&path))?;
            let is_hollow = hollow.contains(&name.as_path());
            if stat.is_dir() && !is_hollow {
                for entry in fs::read_dir(&path).map_err(at(&path))? {
                    let below = entry.map_err(at(&path))?.file_name();
                    left.take(0)?;
                    pending.push((path.join(&below), name.join(below)));
                }
            } else if stat.is_file() && !is_hollow {
                left.bytes = left
                    .bytes
                    .checked_sub(stat.len())
                    .ok_or(io::ErrorKind::FileTooLarge)?;
            }
            found.push((path, name, stat, is_hollow));
        }
        let mut tree = Self::default();
        for (path, name, stat, is_hollow) in found {
            let content = if stat.is_dir() {
                NodeContent::Directory
            } else if stat.is_symlink() {
                NodeContent::Link(fs::read_link(&path).map_err(at(&path))?)
            } else if stat.is_file() {
                let length = if is_hollow { 0 } else { stat.len() };
                NodeContent::File(read_file(&path, length).map_err(at(&path))?)
            } else {
                continue;
            };
            let mode = stat.mode() & 0o1777;
            let uid = stat.uid();
            let gid = stat.gid();
            tree.0.insert(
                name,
                TreeNode {
                    content,
                    mode,
                    uid,
                    gid,
                },
            );
        }
        *budget = left;
        Ok(tree)
    }

    /// Adds a directory, with those above it, unless the path exists or is below something else than a directory.
    pub fn add_directory(&mut self, path: &Path) {
        for above in path
            .ancestors()
            .into_iter()
            .collect::<Vec<_>>()
            .into_iter()
            .rev()
        {
            let node = self
                .0
                .entry(above.to_owned())
                .or_insert_with(TreeNode::empty_directory);
            if node.content != NodeContent::Directory {
                return;
            }
        }
    }

    /// Gives root whatever everybody may read. Two people with the same read-only files then send the same archive.
    pub fn drop_needless_owners(&mut self) {
        for node in self.0.values_mut().filter(|node| node.is_public()) {
            node.uid = 0;
            node.gid = 0;
        }
    }

    #[must_use]
    pub fn root(&self) -> Option<&TreeNode> {
        self.0.get(Path::new(""))
    }

    pub fn pack(&self) -> io::Result<Vec<u8>> {
        let mut builder = Builder::new(GzEncoder::new(Vec::new(), Compression::new(2)));
        for (path, node) in &self.0 {
            let mut header = Header::new_gnu();
            let name = Path::new(".").join(path);
            header.set_mode(node.mode);
            header.set_uid(node.uid.into());
            header.set_gid(node.gid.into());
            header.set_mtime(0);
            header.set_size(0);
            match &node.content {
                NodeContent::Directory => {
                    header.set_entry_type(EntryType::Directory);
                    builder.append_data(&mut header, name, io::empty())?;
                }
                NodeContent::File(bytes) => {
                    header.set_size(bytes.len() as u64);
                    builder.append_data(&mut header, name.components().as_path(), &bytes[..])?;
                }
                NodeContent::Link(target) => {
                    header.set_entry_type(EntryType::Symlink);
                    builder.append_link(&mut header, name, target)?;
                }
            }
        }
        builder.into_inner()?.finish()
    }

    /// Any deployer can have made the archive. In the result, each entry is inside of a directory of the tree.
    pub fn unpack(archive: &[u8]) -> io::Result<Self> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        let mut entries = TarEntries::new(GzDecoder::new(archive).take(PLAIN_BYTES_MAX));
        let mut tree = Self::default();
        let mut budget = TreeBudget::default();
        while let Some(entry) = entries.next_entry()? {
            budget.take(entry.size)?;
            let names = entry
                .path
                .components()
                .filter(|name| *name != Component::CurDir);
            let path: PathBuf = names.into_iter().collect();
            let is_in_directory = path.parent().is_none_or(|above| {
                let above = tree.0.get(above);
                above.is_some_and(|above| above.content == NodeContent::Directory)
            });
            if !is_in_directory
                || !path
                    .components()
                    .all(|name| matches!(name, Component::Normal(_)))
            {
                return Err(invalid("a path of the archive leads outside"));
            }
            let content = match (entry.kind, entry.link) {
                (EntryType::Directory, _) => NodeContent::Directory,
                (EntryType::Symlink, Some(target)) if path.parent().is_some() => {
                    NodeContent::Link(target)
                }
                (EntryType::Regular, _) if entry.sparse.is_none() => {
                    let mut bytes = Vec::new();
                    entries.read_to_end(&mut bytes)?;
                    NodeContent::File(bytes)
                }
                (_, _) => return Err(invalid("the archive has a special file")),
            };
            let mode = entry.mode & 0o1777;
            let uid = entry.uid;
            let gid = entry.gid;
            if tree
                .0
                .insert(
                    path,
                    TreeNode {
                        content,
                        mode,
                        uid,
                        gid,
                    },
                )
                .is_some()
            {
                return Err(invalid("the archive has a path twice"));
            }
        }
        if !entries.has_end_marker() || tree.root().is_none() {
            return Err(invalid("the archive is incomplete"));
        }
        Ok(tree)
    }
}

fn read_file(path: &Path, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if length > 0 {
        File::open(path)?.take(length + 1).read_to_end(&mut bytes)?;
    }
    if bytes.len() as u64 != length {
        return Err(io::Error::other("it has changed meanwhile"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn read(path: &Path) -> io::Result<Tree> {
        Tree::read(path, &[Path::new("data")], &mut TreeBudget::default())
    }

    #[test]
    fn files_arrive_with_their_modes_and_without_their_times() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let long = "é long name ".repeat(15);
        for name in ["conf/empty", "data/pg"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        for (name, content) in [("run.sh", "echo"), ("conf/none", ""), (&long, "x")] {
            fs::write(root.join(name), content).unwrap();
        }
        fs::set_permissions(root.join("run.sh"), fs::Permissions::from_mode(0o4750)).unwrap();
        symlink("/etc/passwd", root.join("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(root.join("app.sock")).unwrap();

        let tree = read(root).unwrap();
        let paths: Vec<_> = tree.0.keys().map(|path| path.to_str().unwrap()).collect();
        assert_eq!(
            paths,
            [
                "",
                "conf",
                "conf/empty",
                "conf/none",
                "data",
                "link",
                "run.sh",
                &long
            ]
        );
        assert_eq!(tree.0[Path::new("run.sh")].mode, 0o750);
        let archive = tree.pack().unwrap();
        assert_eq!(Tree::unpack(&archive).unwrap(), tree);
        let script = File::options()
            .write(true)
            .open(root.join("run.sh"))
            .unwrap();
        script.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(read(root).unwrap().pack().unwrap(), archive);

        let file = read(&root.join("run.sh")).unwrap();
        assert_eq!(
            file.root().unwrap().content,
            NodeContent::File(b"echo".to_vec())
        );
        assert_eq!(Tree::unpack(&file.pack().unwrap()).unwrap(), file);
    }

    #[test]
    fn files_past_the_limit_are_refused_and_cost_no_budget() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("large");
        let mut budget = TreeBudget::default();
        let mut outcome = |length| {
            File::create(&file).unwrap().set_len(length).unwrap();
            let read = Tree::read(dir.path(), &[], &mut budget);
            read.map(drop).map_err(|error| error.kind())
        };
        assert_eq!(outcome(1 << 40), Err(io::ErrorKind::FileTooLarge));
        assert_eq!(outcome(BYTES_MAX), Ok(()));
        assert_eq!(outcome(1), Err(io::ErrorKind::FileTooLarge));
    }

    #[test]
    fn fuzz_archives() {
        let mut sample = Tree::default();
        sample.add_directory("conf/sites".as_ref());
        let mut plain = Vec::new();
        let packed = sample.pack().unwrap();
        GzDecoder::new(&packed[..]).read_to_end(&mut plain).unwrap();
        muster_fuzz::bytes(&[plain], |input| {
            let mut packed = Vec::new();
            let mut encoder = flate2::read::GzEncoder::new(input, Compression::none());
            encoder.read_to_end(&mut packed).unwrap();
            let tree = Tree::unpack(&packed);
            tree.inspect(|tree| assert!(tree.0.keys().all(|path| path.is_relative())))
                .is_ok()
        });
    }

    #[test]
    fn no_archive_leads_outside() {
        let link = TreeNode {
            content: NodeContent::Link("/etc".into()),
            ..TreeNode::empty_directory()
        };
        let directory = TreeNode::empty_directory;
        for nodes in [
            vec![("", link.clone())],
            vec![("", directory()), ("a", link), ("a/b", directory())],
            vec![("", directory()), ("a/b", directory())],
            vec![("a", directory())],
            vec![],
        ] {
            let tree = Tree(
                nodes
                    .into_iter()
                    .map(|(path, node)| (path.into(), node))
                    .collect(),
            );
            assert!(Tree::unpack(&tree.pack().unwrap()).is_err(), "{tree:?}");
        }
    }
}
