//! Finds the devices of this host: the files below `/dev`, and those that CDI files describe.

mod cdi;
pub(crate) mod claims;
mod hooks;

use std::{
    collections::VecDeque,
    fs,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use muster_types::privileges::NodeDevices;

/// Maximum size of the names in the node's description.
const NAMES_BYTES_MAX: usize = 32 << 10;
const ENTRIES_MAX: usize = 10_000;
/// These have no devices, change all the time, or only repeat the others.
const SKIPPED: [&str; 9] = [
    "pts", "shm", "mqueue", "fd", "char", "block", "stdin", "stdout", "stderr",
];

/// Returns the devices and links to devices at or below the path, with the shallowest first.
pub(crate) fn below(path: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let mut queue = VecDeque::from([path.to_owned()]);
    let mut found = Vec::new();
    for _ in 0..ENTRIES_MAX {
        let Some(path) = queue.pop_front() else { break };
        let Ok(metadata) = path.metadata() else {
            continue;
        };
        if metadata.file_type().is_char_device() || metadata.file_type().is_block_device() {
            found.push((path, metadata));
        } else if metadata.is_dir() && !path.is_symlink() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            let mut paths: Vec<_> = entries
                .filter(|entry| !SKIPPED.iter().any(|name| entry.file_name() == *name))
                .map(|entry| entry.path())
                .collect();
            paths.sort_unstable();
            queue.extend(paths);
        }
    }
    found
}

pub(crate) async fn describe() -> NodeDevices {
    tokio::task::spawn_blocking(|| {
        let described = cdi::read_all();
        let files = below(Path::new("/dev"));
        let mut all = NodeDevices::default();
        let mut bytes = 0;
        for device in cdi::allocatable(&described) {
            *all.resources.entry(device.class.clone()).or_default() += 1;
        }
        let paths = files
            .iter()
            .flat_map(|(path, _)| path.ancestors())
            .filter_map(Path::to_str)
            .filter(|path| path.starts_with("/dev/"));
        for name in described
            .iter()
            .map(|device| device.name.as_str())
            .chain(paths)
        {
            if bytes < NAMES_BYTES_MAX && all.names.insert(name.to_owned()) {
                bytes += name.len();
            }
        }
        all
    })
    .await
    .unwrap_or_default()
}
