//! Removes directory trees of any depth.
//!
//! A layer may nest directories too deeply for [`fs::remove_dir_all`], which needs a file descriptor and a stack frame
//! for each level. This module moves each directory that it meets into one flat directory next to the tree, and
//! empties it there. No path gets long, and nothing is recursive.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// Maximum number of passes, with a delay between them. A process that was just killed may still
/// write into the directory for a moment.
const PASSES_MAX: u32 = 250;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Removes a directory with everything in it. A missing directory is no error.
pub(crate) fn tree(dir: &Path) -> io::Result<()> {
    let mut flat = FlatDir {
        dir: dir.with_extension("removed"),
        moved: 0,
    };
    // An interrupted removal leaves the flat directory behind, so `dir` may itself be one.
    while dir != flat.dir && dir.exists() {
        // A disk may be too full for another directory.
        if fs::create_dir_all(&flat.dir).is_err() {
            return fs::remove_dir_all(dir);
        }
        match flat.move_in(dir) {
            Ok(()) => break,
            // Another removal or a sweep has removed the flat directory.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    for pass in 1.. {
        let result = flat.clear().and_then(|()| fs::remove_dir(&flat.dir));
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound && !flat.dir.exists() => break,
            Err(error) if is_transient(&error) && pass < PASSES_MAX => thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
    Ok(())
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DirectoryNotEmpty | ErrorKind::NotFound
    )
}

/// A directory with numbered directories, which are to be removed.
struct FlatDir {
    dir: PathBuf,
    moved: u64,
}

impl FlatDir {
    fn move_in(&mut self, dir: &Path) -> io::Result<()> {
        loop {
            self.moved += 1;
            match fs::rename(dir, self.dir.join(self.moved.to_string())) {
                // The number is from an earlier removal that was interrupted.
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
                result => return result,
            }
        }
    }

    fn clear(&mut self) -> io::Result<()> {
        loop {
            let mut was_empty = true;
            for numbered in fs::read_dir(&self.dir)? {
                was_empty = false;
                let numbered = numbered?.path();
                for entry in fs::read_dir(&numbered)? {
                    let entry = entry?;
                    if entry.file_type()?.is_dir() {
                        self.move_in(&entry.path())?
                    } else {
                        fs::remove_file(entry.path())?
                    }
                }
                fs::remove_dir(&numbered)?;
            }
            if was_empty {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_any_depth_is_removed() {
        let home = tempfile::tempdir().expect("a directory");
        let top = home.path().join("top");
        fs::create_dir(&top).expect("a directory");
        // Each step puts the directories so far into a new one, so no path is long.
        for _ in 0..1_200 {
            let outer = home.path().join("outer");
            fs::create_dir(&outer).expect("a directory");
            fs::write(outer.join("file"), "").expect("a file");
            fs::rename(&top, outer.join("inner")).expect("moved");
            fs::rename(&outer, &top).expect("moved");
        }
        tree(&top).expect("removed");
        assert!(!top.exists());
        tree(&top).expect("nothing to remove");
    }

    #[test]
    fn a_concurrent_sweep_fails_no_removal() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("0");
        thread::scope(|scope| {
            let owner = scope.spawn(|| {
                for _ in 0..500 {
                    fs::create_dir(&dir).expect("the last one is gone");
                    tree(&dir).expect("removed");
                }
            });
            while !owner.is_finished() {
                drop(fs::remove_dir(dir.with_extension("removed")));
            }
        });
    }
}
