//! The process that unpacks one layer from its standard input.
//!
//! Layers come from strangers, so the process has a memory limit and is chrooted into the directory of
//! the layer. It shares only files with the store: the directory `root`, and its results next to it.

pub(crate) mod tree;

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, BufReader, ErrorKind, Read, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
    process::ExitCode,
};

use muster_archive::{compression::plain, entries::TarEntries};
use nix::{
    sys::{
        resource::{Resource, setrlimit},
        stat::{Mode, umask},
    },
    unistd::chroot,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::tree::Tree;
use crate::digest::DigestReader;

/// First argument of the process that unpacks a layer, which the store starts from its own binary.
pub const PROCESS: &str = "layer-process";

/// Files in the directory of an unpacked layer.
pub(crate) const ROOT: &str = "root";
pub(crate) const OUTCOME: &str = "outcome.json";
/// Paths of the directories that the layer uses but does not list, separated by zeros.
pub(crate) const UNLISTED: &str = "unlisted";
/// Paths of hard links whose targets the layer lacks, each followed by its target, in the same form.
pub(crate) const LINKS: &str = "links";

/// Address space. The process itself needs some 50 MB, and a Zstandard window up to 128 MB.
const MEMORY_MAX: u64 = 384 << 20;
/// A removal of directories in each other opens all of them.
const FILES_MAX: u64 = 1024;
/// Maximum number of directories that a layer may use without listing them. The store searches for each of
/// them in the layers below.
const UNLISTED_MAX: usize = 100_000;

/// The result of the process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum UnpackOutcome {
    Unpacked {
        /// Digest of the layer without compression.
        diff_id: String,
        bytes: u64,
    },
    /// The layer is at fault.
    Damaged(String),
    DiskFull,
    /// The host is at fault.
    Failed(String),
}

/// Runs the process. `args` are the directory of the layer and, if the input goes on after the layer,
/// its size.
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let Some(dir) = args.next() else {
        return ExitCode::FAILURE;
    };
    let size = args
        .next()
        .and_then(|size| size.to_str()?.parse().ok())
        .unwrap_or(u64::MAX);
    match run(Path::new(&dir), size) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn run(dir: &Path, size: u64) -> io::Result<()> {
    let outcome = File::create(dir.join(OUTCOME))?;
    let mut unlisted = File::create(dir.join(UNLISTED))?;
    let mut links = File::create(dir.join(LINKS))?;
    let result = enter(&dir.join(ROOT)).and_then(|()| {
        let input = BufReader::with_capacity(256 << 10, io::stdin().lock().take(size));
        unpack(input, &mut unlisted, &mut links)
    });
    Ok(serde_json::to_writer(
        outcome,
        &result.unwrap_or_else(judged),
    )?)
}

fn enter(root: &Path) -> io::Result<()> {
    setrlimit(Resource::RLIMIT_AS, MEMORY_MAX, MEMORY_MAX)?;
    setrlimit(Resource::RLIMIT_NOFILE, FILES_MAX, FILES_MAX)?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    umask(Mode::empty());
    chroot(root)?;
    std::env::set_current_dir("/")?;
    // The daemon made the directory with its own file mode mask.
    fs::set_permissions("/", Permissions::from_mode(0o755))
}

fn unpack(
    input: impl io::BufRead,
    unlisted: &mut File,
    links: &mut File,
) -> io::Result<UnpackOutcome> {
    let mut entries = TarEntries::new(DigestReader::new(plain(input)?));
    let mut tree = Tree::new();
    while let Some(entry) = entries.next_entry()? {
        tree.put(&entry, &mut entries)
            .map_err(|error| at(&entry.path, error))?;
        if tree.unlisted.len() + tree.links.len() > UNLISTED_MAX {
            let wrong = "it uses too many directories and files without listing them";
            return Ok(UnpackOutcome::Damaged(wrong.to_owned()));
        }
    }
    tree.close();
    // The padding after the last entry belongs to the digest.
    let mut digested = entries.into_inner();
    io::copy(&mut digested, &mut io::sink())?;
    write_paths(unlisted, &tree.unlisted)?;
    write_paths(links, tree.links.iter().flatten())?;
    Ok(UnpackOutcome::Unpacked {
        diff_id: digested.finish(),
        bytes: tree.bytes,
    })
}

fn write_paths<'a>(
    file: &mut File,
    paths: impl IntoIterator<Item = &'a PathBuf>,
) -> io::Result<()> {
    let mut list = Vec::new();
    for path in paths {
        list.extend_from_slice(path.as_os_str().as_bytes());
        list.push(0);
    }
    file.write_all(&list)
}

/// Adds the path to an error, but keeps the system's error code for [`judged`].
fn at(path: &Path, error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) if !is_about_layer(code) => error,
        _ => {
            let path = path
                .display()
                .to_string()
                .chars()
                .take(200)
                .collect::<String>();
            io::Error::new(ErrorKind::InvalidData, format!("{path:?}: {error}"))
        }
    }
}

/// Errors that another layer would not have at the same place.
fn is_about_layer(code: i32) -> bool {
    let codes = [
        Errno::EXIST,
        Errno::NOTDIR,
        Errno::ISDIR,
        Errno::NOENT,
        Errno::LOOP,
        Errno::NAMETOOLONG,
        Errno::INVAL,
        Errno::MFILE,
        Errno::MLINK,
        Errno::FBIG,
        Errno::RANGE,
        Errno::NOTEMPTY,
    ];
    codes.iter().any(|errno| errno.raw_os_error() == code)
}

fn judged(error: io::Error) -> UnpackOutcome {
    match Errno::from_io_error(&error) {
        Some(Errno::NOSPC | Errno::DQUOT) => UnpackOutcome::DiskFull,
        Some(_) => UnpackOutcome::Failed(error.to_string()),
        None => UnpackOutcome::Damaged(error.to_string()),
    }
}
