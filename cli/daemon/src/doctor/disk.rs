//! Checks the space and the file system of the data directory, or of the place where it will be.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use muster_files::{TrialWrite, trial_write};
use muster_proto::v1::{Finding, HostCheck, Severity};
use muster_types::show;
use nix::sys::statvfs::statvfs;

use super::finding;

/// Below this, few images fit beside the space that pulls and managers keep free.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// A disk is nearly full if it has less than this many bytes and less than a tenth free.
const FREE_BYTES_AMPLE: u64 = 10 << 30;
/// An ordinary image has this many files.
const FREE_INODES_MIN: u64 = 10_000;
/// File systems without the locks, owners or durable writes that the log and the images need.
const UNFIT: [&str; 8] = [
    "nfs", "nfs4", "cifs", "smb3", "9p", "vboxsf", "vfat", "exfat",
];
const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];

#[derive(Clone, Debug)]
struct Disk {
    mount_point: String,
    file_system: String,
    trial: TrialWrite,
    free_bytes: u64,
    total_bytes: u64,
    /// `None` if the file system has no fixed number.
    free_inodes: Option<u64>,
}

pub(super) async fn check(data_dir: PathBuf) -> Vec<Finding> {
    let path = data_dir.clone();
    let disk = tokio::task::spawn_blocking(move || read(&existing(&path))).await;
    let data_dir = data_dir.display().to_string();
    let (severity, message) = match disk.unwrap_or_else(|error| Err(io::Error::other(error))) {
        Ok(disk) => judge(&data_dir, &disk),
        Err(error) => (
            Severity::Problem,
            format!("cannot use {data_dir} ({error}); give the daemon another --data-dir"),
        ),
    };
    vec![finding(HostCheck::Disk, severity, message)]
}

/// Returns the nearest part of the path that exists, without links.
pub(super) fn existing(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let found = path.ancestors().find_map(|part| part.canonicalize().ok());
    found.unwrap_or(path)
}

fn read(directory: &Path) -> io::Result<Disk> {
    if !directory.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let space = statvfs(directory)?;
    let mounts = fs::read("/proc/self/mounts")?;
    let (mount_point, file_system) = mount_of(&String::from_utf8_lossy(&mounts), directory);
    Ok(Disk {
        mount_point,
        file_system,
        trial: trial_write(directory),
        free_bytes: space.blocks_available() * space.fragment_size(),
        total_bytes: space.blocks() * space.fragment_size(),
        free_inodes: (space.files() > 0).then(|| space.files_available()),
    })
}

/// Returns the mount point and the type of the file system that has the directory.
fn mount_of(mounts: &str, directory: &Path) -> (String, String) {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace("\\040", " ");
        let file_system = fields.next()?.to_owned();
        directory
            .starts_with(&point)
            .then_some((point, file_system))
    });
    // Of several mounts at one point, the last one is visible.
    let longest = mounts.max_by_key(|(point, _)| point.len());
    longest.unwrap_or_default()
}

fn judge(data_dir: &str, disk: &Disk) -> (Severity, String) {
    let Disk {
        mount_point,
        file_system,
        ..
    } = disk;
    let free = show::bytes(disk.free_bytes);
    let total = show::bytes(disk.total_bytes);
    let elsewhere = "mount a local ext4 or xfs there, or give the daemon another --data-dir";
    let make_room = format!(
        "run `muster image prune --cluster` on a manager, or find other files with `du -xh -d 2 {mount_point}`"
    );
    let problem = if matches!(disk.trial, TrialWrite::TurnedReadOnly | TrialWrite::Failed) {
        format!(
            "the disk of {data_dir} takes no writes after an error; read `dmesg`, repair the file system at \
             {mount_point}, and restart the host"
        )
    } else if matches!(
        disk.trial,
        TrialWrite::ReadOnlyMount | TrialWrite::DeclaredReadOnly
    ) {
        format!(
            "{data_dir} is on a read-only file system; run `mount -o remount,rw {mount_point}` unless `dmesg` shows \
             errors of the disk"
        )
    } else if UNFIT.contains(&file_system.as_str()) {
        format!(
            "{data_dir} is on {file_system}, which cannot hold the log and the images; {elsewhere}"
        )
    } else if disk.free_bytes < FREE_BYTES_MIN {
        format!("the disk of {data_dir} has only {free} free; {make_room}")
    } else if let Some(inodes) = disk.free_inodes.filter(|free| *free < FREE_INODES_MIN) {
        format!("the disk of {data_dir} has only {inodes} inodes free; {make_room}")
    } else if IN_MEMORY.contains(&file_system.as_str()) {
        let lost = "so a reboot deletes the membership and all volumes";
        let message = format!("{data_dir} is on {file_system}, {lost}; {elsewhere}");
        return (Severity::Warning, message);
    } else if disk.free_bytes < FREE_BYTES_AMPLE.min(disk.total_bytes / 10) {
        let message =
            format!("the disk of {data_dir} has only {free} of {total} free; {make_room}");
        return (Severity::Warning, message);
    } else {
        let message = format!("{data_dir}: {file_system}, {free} of {total} free");
        return (Severity::Ok, message);
    };
    (Severity::Problem, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_inodes_and_the_file_system_are_judged() {
        let judged = |change: fn(&mut Disk), severity, words: &str| {
            let mut disk = Disk {
                mount_point: "/var".to_owned(),
                file_system: "ext4".to_owned(),
                trial: TrialWrite::Passed,
                free_bytes: 20 << 30,
                total_bytes: 50 << 30,
                free_inodes: None,
            };
            change(&mut disk);
            let (found, message) = judge("/var/lib/muster", &disk);
            assert!(found == severity && message.contains(words), "{message}");
        };
        judged(|disk| disk.total_bytes = 4 << 40, Severity::Ok, "ext4");
        judged(|disk| disk.free_bytes = 4 << 30, Severity::Warning, "prune");
        judged(|disk| disk.free_bytes = 1 << 20, Severity::Problem, "prune");
        judged(
            |disk| disk.free_inodes = Some(7),
            Severity::Problem,
            "7 inodes",
        );
        judged(
            |disk| disk.trial = TrialWrite::TurnedReadOnly,
            Severity::Problem,
            "takes no writes",
        );
        judged(
            |disk| disk.trial = TrialWrite::DeclaredReadOnly,
            Severity::Problem,
            "remount,rw /var`",
        );
        judged(
            |disk| disk.file_system = "nfs4".into(),
            Severity::Problem,
            "nfs4",
        );
        judged(
            |disk| disk.file_system = "tmpfs".into(),
            Severity::Warning,
            "reboot",
        );
    }

    #[test]
    fn the_visible_mount_counts() {
        let mounts = "a / ext4 rw 0 0\nb /my\\040data xfs rw 0 0\nc /my\\040data tmpfs rw 0 0\nd /my nfs rw 0 0\n";
        let of = |path| mount_of(mounts, Path::new(path)).1;
        assert_eq!([of("/my data/muster"), of("/mystery")], ["tmpfs", "ext4"]);
    }
}
