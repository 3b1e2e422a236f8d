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
/// Paths of the directories that the layer uses but has no entries for. Each path ends with a NUL byte.
pub(crate) const UNLISTED: &str = "unlisted";
/// Paths of hard links whose targets the layer lacks, each followed by its target, in the same form.
pub(crate) const LINKS: &str = "links";

/// Limit of the address space. The process itself needs some 50 MB, and a Zstandard window up to 128 MB.
const MEMORY_BYTES_MAX: u64 = 384 << 20;
/// Limit of open files. Removing nested directories needs one for each level.
const OPEN_FILES_MAX: u64 = 1024;
/// Maximum number of directories that a layer may use without listing them. The store searches for each of
/// them in the layers below.
const UNLISTED_MAX: usize = 100_000;

/// Maximum length of an entry's path in an error message.
const PATH_CHARS_SHOWN_MAX: usize = 200;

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
    // The files for the results are opened first, because they are outside of the chroot.
    let outcome_file = File::create(dir.join(OUTCOME))?;
    let mut unlisted = File::create(dir.join(UNLISTED))?;
    let mut links = File::create(dir.join(LINKS))?;
    let result = confine(&dir.join(ROOT)).and_then(|()| {
        let input = BufReader::with_capacity(256 << 10, io::stdin().lock().take(size));
        unpack(input, &mut unlisted, &mut links)
    });
    let outcome = result.unwrap_or_else(outcome_of_error);
    Ok(serde_json::to_writer(outcome_file, &outcome)?)
}

/// Limits the resources of this process, and chroots it into the directory of the layer.
fn confine(root: &Path) -> io::Result<()> {
    setrlimit(Resource::RLIMIT_AS, MEMORY_BYTES_MAX, MEMORY_BYTES_MAX)?;
    setrlimit(Resource::RLIMIT_NOFILE, OPEN_FILES_MAX, OPEN_FILES_MAX)?;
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
        tree.add_entry(&entry, &mut entries)
            .map_err(|error| with_path(&entry.path, error))?;
        if tree.unlisted.len() + tree.links.len() > UNLISTED_MAX {
            let reason = "it uses too many directories and files without listing them";
            return Ok(UnpackOutcome::Damaged(reason.to_owned()));
        }
    }
    tree.set_directory_times();
    // The padding after the last entry belongs to the digest.
    let mut digest_reader = entries.into_inner();
    io::copy(&mut digest_reader, &mut io::sink())?;
    write_paths(unlisted, &tree.unlisted)?;
    write_paths(links, tree.links.iter().flatten())?;
    Ok(UnpackOutcome::Unpacked {
        diff_id: digest_reader.finish(),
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

/// Adds the path of an entry to an error that the layer has caused. An error of the host stays as it is, because
/// [`outcome_of_error`] recognizes it by its error code.
fn with_path(path: &Path, error: io::Error) -> io::Error {
    if let Some(code) = error.raw_os_error()
        && !is_caused_by_layer(code)
    {
        return error;
    }
    let path: String = path
        .display()
        .to_string()
        .chars()
        .take(PATH_CHARS_SHOWN_MAX)
        .collect();
    io::Error::new(ErrorKind::InvalidData, format!("{path:?}: {error}"))
}

/// Returns whether an error code comes from the entries of the layer, and not from the state of the host.
fn is_caused_by_layer(code: i32) -> bool {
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

fn outcome_of_error(error: io::Error) -> UnpackOutcome {
    match Errno::from_io_error(&error) {
        Some(Errno::NOSPC | Errno::DQUOT) => UnpackOutcome::DiskFull,
        Some(_) => UnpackOutcome::Failed(error.to_string()),
        None => UnpackOutcome::Damaged(error.to_string()),
    }
}
