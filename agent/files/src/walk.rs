//! Visits each entry of a tree once.

use std::{
    collections::{HashMap, hash_map::Entry},
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::{FsWord, PROC_SUPER_MAGIC, fstatfs};

use crate::{DEPTH_MAX, FileMetadata, at, handle, path_of};

#[derive(Debug)]
pub struct WalkedEntry<'a> {
    /// Empty for the root.
    pub path: &'a Path,
    pub metadata: FileMetadata,
    /// Set for each further name of a file with hard links.
    pub first_name: Option<PathBuf>,
    handle: &'a File,
}

impl WalkedEntry<'_> {
    /// Opens the very file that was examined.
    pub fn open(&self) -> io::Result<File> {
        File::open(path_of(self.handle))
    }
}

#[derive(Clone, Copy, Debug)]
pub enum WalkStep<'a> {
    Enter(&'a WalkedEntry<'a>),
    /// Comes after the entries of a directory, and at once for other files.
    Leave(&'a WalkedEntry<'a>),
}

/// Visits the root and everything below it, in order of names. Entries of the root itself are left out if their
/// names begin with one of `left_out`, and so are the entries of the kernel's own file systems.
pub fn walk(
    root: &File,
    left_out: &[&str],
    visit: &mut dyn FnMut(WalkStep<'_>) -> io::Result<()>,
) -> io::Result<()> {
    Walk {
        visit,
        first_names: HashMap::new(),
    }
    .entry(root, Path::new(""), left_out)
}

/// Returns whether the file is on proc, sysfs or cgroup. What those show depends on the rights of the reader.
pub fn is_of_kernel(file: &File) -> io::Result<bool> {
    const MAGICS: [FsWord; 4] = [PROC_SUPER_MAGIC, 0x6265_6572, 0x0027_e0eb, 0x6367_7270];
    Ok(MAGICS.contains(&fstatfs(file)?.f_type))
}

struct Walk<'a> {
    visit: &'a mut dyn FnMut(WalkStep<'_>) -> io::Result<()>,
    /// By device and inode.
    first_names: HashMap<(u64, u64), PathBuf>,
}

impl Walk<'_> {
    fn entry(&mut self, file: &File, path: &Path, left_out: &[&str]) -> io::Result<()> {
        let stat = file.metadata().map_err(at(path))?;
        let mut entry = WalkedEntry {
            path,
            metadata: FileMetadata::read(file, &stat).map_err(at(path))?,
            first_name: None,
            handle: file,
        };
        if stat.nlink() > 1 && !stat.is_dir() {
            match self.first_names.entry((stat.dev(), stat.ino())) {
                Entry::Occupied(first) => entry.first_name = Some(first.get().clone()),
                Entry::Vacant(first) => _ = first.insert(path.to_owned()),
            }
        }
        (self.visit)(WalkStep::Enter(&entry)).map_err(at(path))?;
        if stat.is_dir() && !is_of_kernel(file).map_err(at(path))? {
            self.children(file, path, left_out).map_err(at(path))?;
        }
        (self.visit)(WalkStep::Leave(&entry)).map_err(at(path))
    }

    fn children(&mut self, directory: &File, path: &Path, left_out: &[&str]) -> io::Result<()> {
        if path.components().count() == DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it has more than {DEPTH_MAX} levels of directories"
            )));
        }
        let names = fs::read_dir(path_of(directory))?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| {
            !left_out
                .iter()
                .any(|start| name.as_bytes().starts_with(start.as_bytes()))
        });
        names.sort_unstable();
        for name in names {
            match handle(directory, &name) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                child => self.entry(&child?, &path.join(name), &[])?,
            }
        }
        Ok(())
    }
}
