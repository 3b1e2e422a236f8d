//! Finds the files that the kernel uses as writable disks. No process has them open. Everything here blocks.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use muster_types::volume::ForeignWriter;

use super::open_files::text;

/// `root` is that of the host.
pub(super) fn in_use(root: &Path) -> impl Iterator<Item = (ForeignWriter, PathBuf)> {
    let loops = entries(&root.join("sys/block")).filter_map(|device| of_loop_device(&device));
    let config = root.join("sys/kernel/config");
    let backstores = entries(&config.join("target/core"))
        .flat_map(|adapter| entries(&adapter))
        .filter_map(|backstore| of_backstore(&backstore));
    let namespaces = entries(&config.join("nvmet/subsystems"))
        .flat_map(|subsystem| entries(&subsystem.join("namespaces")))
        .filter_map(|namespace| of_namespace(&namespace));
    let served = backstores.chain(namespaces);
    loops.chain(served.map(|file| (ForeignWriter::StorageTarget, file)))
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(directory).into_iter().flatten();
    all.flatten().map(|entry| entry.path())
}

fn path_in(file: &Path) -> Option<PathBuf> {
    Some(OsStr::from_bytes(fs::read(file).ok()?.strip_suffix(b"\n")?).into())
}

fn of_loop_device(device: &Path) -> Option<(ForeignWriter, PathBuf)> {
    let file = path_in(&device.join("loop/backing_file"))?;
    let writer = ForeignWriter::LoopDevice(device.file_name()?.to_str()?.to_owned());
    (text(&device.join("ro"))?.trim_end() == "0").then_some((writer, file))
}

/// Returns the file of a `fileio` backstore of the SCSI target.
fn of_backstore(backstore: &Path) -> Option<PathBuf> {
    let info = text(&backstore.join("info"))?;
    let (file, _) = info.split_once(" File: ")?.1.rsplit_once("  Size: ")?;
    Some(file.into())
}

/// Returns the file or the device of a namespace of the NVMe target.
fn of_namespace(namespace: &Path) -> Option<PathBuf> {
    let is_enabled = text(&namespace.join("enable"))?.trim_end() == "1";
    path_in(&namespace.join("device_path")).filter(|_| is_enabled)
}
