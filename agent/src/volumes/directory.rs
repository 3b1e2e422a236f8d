//! The marker of a volume and the other files that Muster keeps beside its data.
//!
//! Claims, surveys, jobs and removals use a [`VolumeDirectory`] to find out which generation a node has, and to replace
//! it. Muster's files are not inside the data, because programs such as `initdb` reject a directory that is not empty.
//! The engine removes them together with the volume.
//!
//! | Name | Content |
//! |---|---|
//! | `muster.json` | the marker, and whether a later generation has superseded it |
//! | `idle-NAME`, `missed-NAME` | nothing; these are [records](former) about the directory `NAME` |
//! | `upload-ID` | an archive that is being unpacked or has been, or the complete copy of a move or a restore |
//! | `upload-ID.ATTEMPT` | the staging directory of a job |
//! | `next-ID-GENERATION` | data that takes the place of the present data once the marker names it |
//! | `former-TIME[-ID-GENERATION]` | data that was set aside, and its marker if it may expire |
//! | `standby-ID` | the [standby copy](super::standby) of a path of the host |
//! | `project-files` | the files that a [delivery](super::delivery) is replacing |
//!
//! The data of a [path of the host](super::host_volumes) has its marker elsewhere, and the other names begin with
//! `.NAME.muster-`. A mount point cannot be renamed, so it has them inside, where they begin with `.muster-`.
//!
//! Writing the marker commits a replacement. Every claim completes the renames that follow that write, so a crash at
//! any step loses no data. All functions block.

mod former;
mod swap;

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use muster_files::{Durability, write_atomically};
use muster_types::{
    id::{StandbyId, UploadId, VolumeId},
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};
use serde::{Deserialize, Serialize};

use super::host_files::{self, INTERNAL_PREFIX, Identity};

pub(super) const MARKER_FILE: &str = "muster.json";
const UPLOAD_PREFIX: &str = "upload-";
const FORMER_PREFIX: &str = "former-";
const NEXT_PREFIX: &str = "next-";

/// Time since the last change of its directory after which an upload counts as abandoned.
const UPLOAD_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The reason why a claim fails.
#[derive(Debug)]
pub(super) enum VolumeRejection {
    /// The data is gone, or other data has its place.
    Missing,
    /// This node has a later generation than the claim names.
    Newer,
    /// This node has the claimed generation, but knows that a later one exists.
    Superseded,
    /// A path has files that are not the volume's.
    Occupied,
    /// The present data cannot be set aside. The message has the reason and the next step.
    Immovable(String),
    Disk(io::Error),
}

impl From<io::Error> for VolumeRejection {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// The content of `muster.json`.
#[derive(Deserialize, Serialize)]
struct MarkerFile {
    id: VolumeId,
    generation: u64,
    /// Set once a later generation exists. It is the name of that generation's node, or empty if it had no node yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    successor: Option<String>,
    /// True if these files had superseded another copy while they belonged to a volume with another name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_predecessor: bool,
    /// The time at which the last pass of a move began to copy this data to another node, in milliseconds since the
    /// Unix epoch. The copy may lack changes that were made later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied_at: Option<u64>,
    /// The `copied_at` of the marker that this one has replaced. It shows whether the replaced data has changed since
    /// a move copied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_used_at: Option<u64>,
    /// The identity of the data's directory or file at the last claim. Only storage of the host has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
    /// UUID of the file system on a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_system: Option<String>,
}

impl MarkerFile {
    fn new(Marker { id, generation }: Marker) -> Self {
        Self {
            id,
            generation,
            successor: None,
            has_predecessor: false,
            copied_at: None,
            former_used_at: None,
            identity: None,
            file_system: None,
        }
    }

    fn marker(&self) -> Marker {
        Marker {
            id: self.id,
            generation: self.generation,
        }
    }
}

#[derive(Clone, Debug)]
enum StorageKind {
    /// A plain volume in the engine's directory.
    Engine,
    /// A directory or a file of the host.
    Path,
    /// A block device or a ZFS dataset.
    Device {
        /// The open root directory, which keeps the file system mounted. `None` if the daemon has not opened it.
        root: Option<Arc<File>>,
        /// The UUID of the file system.
        file_system: Option<String>,
    },
}

/// The paths of a volume's data and of Muster's files about it.
#[derive(Clone, Debug)]
pub(super) struct VolumeDirectory {
    kind: StorageKind,
    /// The directory with the marker, the records about former data, and the staging directories of backups.
    records: PathBuf,
    /// The directory with uploads, next data and former data. Their names begin with `prefix`.
    work: PathBuf,
    prefix: String,
    data: PathBuf,
    /// Several volumes can name the same path of the host, each with its own `records`. This file contains the name of
    /// the `records` directory of the volume that has claimed the path last.
    last_claim: Option<PathBuf>,
}

impl VolumeDirectory {
    /// Returns the directory of a plain volume whose files are in `data`.
    pub(super) fn new(data: PathBuf) -> Self {
        let parent = data.parent().unwrap_or(&data).to_owned();
        Self::beside(StorageKind::Engine, parent, String::new(), data)
    }

    /// Returns the directory of a volume on a path of the host.
    pub(super) fn of_path(records: PathBuf, data: PathBuf) -> Self {
        let name = data.file_name().unwrap_or_default().to_string_lossy();
        Self::beside(
            StorageKind::Path,
            records,
            format!(".{name}{INTERNAL_PREFIX}"),
            data,
        )
    }

    fn beside(kind: StorageKind, records: PathBuf, prefix: String, data: PathBuf) -> Self {
        let (work, prefix) = if data.is_dir() && host_files::is_mount_point(&data) {
            (data.clone(), INTERNAL_PREFIX.to_owned())
        } else {
            (data.parent().unwrap_or(&data).to_owned(), prefix)
        };
        Self {
            kind,
            records,
            work,
            prefix,
            data,
            last_claim: None,
        }
    }

    /// Returns the directory of a volume on a device. Without `root`, it has no access to the files.
    pub(super) fn of_device(
        records: PathBuf,
        device: PathBuf,
        root: Option<File>,
        file_system: Option<String>,
    ) -> Self {
        let data = match &root {
            // The path has the daemon's process id instead of `self`, because the volume process opens it too.
            Some(root) => format!("/proc/{}/fd/{}/.", std::process::id(), root.as_raw_fd()).into(),
            None => device,
        };
        Self {
            kind: StorageKind::Device {
                root: root.map(Arc::new),
                file_system,
            },
            records,
            work: data.clone(),
            prefix: INTERNAL_PREFIX.to_owned(),
            data,
            last_claim: None,
        }
    }

    pub(super) fn with_last_claim(self, file: PathBuf) -> Self {
        Self {
            last_claim: Some(file),
            ..self
        }
    }

    /// Returns a directory with the same data, but with the records of the volume that has claimed this path last.
    pub(super) fn as_last_claimed(&self) -> Option<Self> {
        let name = fs::read_to_string(self.last_claim.as_ref()?).ok()?;
        Some(Self {
            records: self.records.with_file_name(name),
            last_claim: None,
            ..self.clone()
        })
    }

    /// Returns whether these files have superseded another copy, under this volume's name or under an earlier one.
    pub(super) fn has_predecessor(&self) -> bool {
        let file = self.marker_file().ok().flatten();
        file.is_some_and(|file| file.generation > 1 || file.has_predecessor)
    }

    /// Records that this volume is the last one to have claimed its path.
    fn record_claim(&self) -> io::Result<()> {
        let Some((path, name)) = self.last_claim.as_ref().zip(self.records.file_name()) else {
            return Ok(());
        };
        fs::create_dir_all(path.with_file_name(""))?;
        write_atomically(path, "new", 0o666, Durability::Full, |file| {
            file.write_all(name.as_encoded_bytes())
        })
    }

    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    fn exists(&self) -> bool {
        match self.kind {
            StorageKind::Engine => self.data.is_dir(),
            // A dataset of ZFS has no path.
            StorageKind::Path | StorageKind::Device { .. } => {
                self.data.is_relative() || self.data.exists()
            }
        }
    }

    fn identity(&self) -> Option<Identity> {
        match self.kind {
            StorageKind::Engine | StorageKind::Device { root: None, .. } => None,
            StorageKind::Path | StorageKind::Device { root: Some(_), .. } => {
                Identity::of(&self.data)
            }
        }
    }

    fn file_system(&self) -> Option<&String> {
        match &self.kind {
            StorageKind::Engine | StorageKind::Path => None,
            StorageKind::Device { file_system, .. } => file_system.as_ref(),
        }
    }

    /// Returns false if the data is gone, or if a device has another file system than at the last claim.
    ///
    /// A user may replace the files at a path. But an empty directory in their place counts as a mistake, and so does a
    /// disk that is no longer mounted.
    fn is_intact(&self) -> bool {
        let (recorded_identity, recorded_file_system) = match self.marker_file() {
            Ok(Some(file)) => (file.identity, file.file_system),
            Ok(None) | Err(_) => (None, None),
        };
        if !self.exists() {
            return false;
        }
        if let Some(recorded) = &recorded_file_system
            && let Some(current) = self.file_system()
            && recorded != current
        {
            return false;
        }
        let (Some(recorded), Some(current)) = (recorded_identity, self.identity()) else {
            return true;
        };
        if recorded == current {
            return true;
        }
        let has_lost_disk = recorded.has_own_disk && !current.has_own_disk;
        matches!(self.kind, StorageKind::Path)
            && !has_lost_disk
            && !host_files::is_empty(&self.data).unwrap_or(true)
    }

    /// Returns which copy of the volume this node has, or `None` if it has no data.
    pub(super) fn copy(&self) -> Option<VolumeCopy> {
        match self.marker() {
            Err(_) => Some(VolumeCopy::Unreadable),
            Ok(Some(marker)) => (self.is_intact() || self.next(marker).is_dir())
                .then_some(VolumeCopy::Marked(marker)),
            Ok(None) => (matches!(self.kind, StorageKind::Engine) && self.exists())
                .then_some(VolumeCopy::Unmarked),
        }
    }

    /// Returns whether the data is in place, has this marker, and has not been superseded.
    pub(super) fn is_current(&self, marker: Marker) -> bool {
        self.marker().is_ok_and(|stored| stored == Some(marker))
            && self.successor().is_none()
            && self.is_intact()
            && !self.next(marker).is_dir()
    }

    /// Returns whether the data has a marker that has not been superseded. It does not read the data's own disk.
    pub(super) fn has_current_marker(&self) -> bool {
        self.marker().is_ok_and(|stored| stored.is_some()) && self.successor().is_none()
    }

    /// Returns the node that [`Self::supersede`] has recorded, either for this volume or for the volume that has
    /// claimed the same path last.
    pub(super) fn successor(&self) -> Option<String> {
        let file = self.marker_file().ok()??;
        file.successor
            .or_else(|| self.as_last_claimed()?.successor())
    }

    /// Records that a later generation exists, if the data has this marker. No claim of it succeeds afterwards.
    /// `was_away` is true if this node had no session when that generation began. `moved_at` is the time at which a
    /// move took this data. It stands in for the record of the last pass, which a full or read-only disk does not take.
    pub(super) fn supersede(
        &self,
        marker: Marker,
        successor: String,
        was_away: bool,
        moved_at: Option<u64>,
    ) -> io::Result<()> {
        let Some(file) = self.marker_file()? else {
            return Ok(());
        };
        if file.marker() != marker {
            return Ok(());
        }
        if was_away
            && file.successor.is_none()
            && !host_files::is_empty(&self.data).unwrap_or(false)
            && self.may_have_changed_since(file.copied_at.or(moved_at))
        {
            self.record_missed_writes()?;
        }
        self.write_marker(&MarkerFile {
            successor: Some(successor),
            ..file
        })
    }

    /// Records that the last pass of a move begins at this time. The next claim undoes this.
    pub(super) fn record_last_pass(&self, began: SystemTime) -> io::Result<()> {
        let began = began.duration_since(UNIX_EPOCH).unwrap_or_default();
        let Some(file) = self.marker_file()? else {
            return Ok(());
        };
        self.write_marker(&MarkerFile {
            copied_at: u64::try_from(began.as_millis()).ok(),
            ..file
        })
    }

    /// Makes sure that the data is that of the claim. `is_new` is true if the engine has just created the volume.
    pub(super) fn claim(&self, claim: &Claim, is_new: bool) -> Result<(), VolumeRejection> {
        match self.claim_with_marker(claim, is_new) {
            // A daemon without access to the engine's directory has to trust the engine that the volume exists.
            Err(VolumeRejection::Disk(error)) if has_no_access(&error) => match claim.content {
                ExpectedContent::New | ExpectedContent::Existing | ExpectedContent::Marked => {
                    Ok(())
                }
                ExpectedContent::Reset if is_new => Ok(()),
                ExpectedContent::Reset | ExpectedContent::Imported(_) => {
                    Err(VolumeRejection::Disk(error))
                }
            },
            claimed => claimed,
        }
    }

    /// Compares the stored marker with the claim. If they differ, it prepares the content that the claim expects and
    /// writes the new marker. In both cases it then completes a pending replacement.
    fn claim_with_marker(&self, claim: &Claim, is_new: bool) -> Result<(), VolumeRejection> {
        let stored = self.marker()?;
        let next = self.next(claim.marker);
        if stored.is_some_and(|stored| {
            stored.id == claim.marker.id && stored.generation > claim.marker.generation
        }) {
            return Err(VolumeRejection::Newer);
        }
        if stored == Some(claim.marker) && self.successor().is_some() {
            return Err(VolumeRejection::Superseded);
        }
        // A task that reaches this directory may have put a link or a file in the place of the next data.
        if fs::symlink_metadata(&next).is_ok_and(|stat| !stat.is_dir()) {
            fs::remove_file(&next)?;
        }
        let last_claimed = self.as_last_claimed();
        let has_predecessor = last_claimed.as_ref().is_some_and(Self::has_predecessor);
        // Only the source of a move keeps its marker as former data. Former data without a marker does not expire.
        let copied_at = self.marker_file()?.and_then(|file| file.copied_at);
        let moved_marker = stored.filter(|stored| *stored != claim.marker && copied_at.is_some());
        if stored != Some(claim.marker) {
            let is_on_host = !matches!(self.kind, StorageKind::Engine);
            if is_on_host && claim.content == ExpectedContent::Reset {
                let shown_path = claim
                    .storage
                    .as_ref()
                    .map_or(claim.name.as_str(), |storage| storage.path());
                self.check_movable(shown_path)
                    .map_err(VolumeRejection::Immovable)?;
            }
            match claim.content {
                ExpectedContent::Marked => return Err(VolumeRejection::Missing),
                ExpectedContent::Existing if !self.exists() => {
                    return Err(VolumeRejection::Missing);
                }
                // The engine creates the path, or rejects the task.
                ExpectedContent::New if is_on_host && !self.exists() => return Ok(()),
                ExpectedContent::New if is_on_host => {}
                ExpectedContent::Existing => {}
                ExpectedContent::Reset if self.has_other_files()? => {
                    return Err(VolumeRejection::Occupied);
                }
                ExpectedContent::Reset if !is_new => self.create_empty(&next)?,
                ExpectedContent::New | ExpectedContent::Reset => create_directory(&self.data)?,
                ExpectedContent::Imported(_) if next.is_dir() => {}
                ExpectedContent::Imported(upload) if self.upload(upload).is_dir() => {
                    fs::rename(self.upload(upload), &next)?;
                    // The marker may be on another disk, and must not outlast this rename in a power cut.
                    File::open(&self.work)?.sync_all()?;
                }
                ExpectedContent::Imported(_) => return Err(VolumeRejection::Missing),
            }
            self.record_claim()?;
            self.write_marker(&MarkerFile {
                has_predecessor,
                former_used_at: copied_at,
                ..MarkerFile::new(claim.marker)
            })?;
        } else if self.last_claim.is_some()
            && last_claimed.is_none_or(|last_claimed| last_claimed.records != self.records)
            && let Some(mut file) = self.marker_file()?
        {
            // A rollback has brought an earlier name back, or the path has become a link.
            file.has_predecessor |= has_predecessor;
            self.write_marker(&file)?;
            self.record_claim()?;
        }
        self.swap(&next, moved_marker)?;
        // Whatever is in place now is the current data.
        self.dismiss_missed_writes(&self.data);
        if !self.is_intact() {
            return Err(VolumeRejection::Missing);
        }
        Ok(self.record_current_storage()?)
    }

    /// Stores the present identity and file system in the marker, and clears the record of a move's last pass.
    fn record_current_storage(&self) -> io::Result<()> {
        let Some(file) = self.marker_file()? else {
            return Ok(());
        };
        let identity = self.identity().or(file.identity);
        let file_system = self.file_system().or(file.file_system.as_ref()).cloned();
        if identity == file.identity && file_system == file.file_system && file.copied_at.is_none()
        {
            return Ok(());
        }
        self.write_marker(&MarkerFile {
            copied_at: None,
            identity,
            file_system,
            ..file
        })
    }

    /// Returns the path of one of Muster's entries in the `work` directory.
    fn entry(&self, name: &str) -> PathBuf {
        self.work.join(format!("{}{name}", self.prefix))
    }

    pub(super) fn upload(&self, id: UploadId) -> PathBuf {
        self.entry(&format!("{UPLOAD_PREFIX}{id}"))
    }

    pub(super) fn staging(&self, id: UploadId, attempt: u32) -> PathBuf {
        self.entry(&format!("{UPLOAD_PREFIX}{id}.{attempt}"))
    }

    pub(super) fn standby(&self, id: StandbyId) -> PathBuf {
        self.entry(&format!("standby-{id}"))
    }

    /// Returns the staging directory of a backup, which no task can reach.
    pub(super) fn scratch(&self, id: UploadId, attempt: u32) -> PathBuf {
        self.records.join(format!("{UPLOAD_PREFIX}{id}.{attempt}"))
    }

    /// Turns the staging directory of a job into the upload with this id, which a claim can put in place.
    pub(super) fn complete(&self, id: UploadId, attempt: u32) -> io::Result<()> {
        fs::rename(self.staging(id, attempt), self.upload(id))?;
        File::open(&self.work)?.sync_all()
    }

    /// Returns the paths of Muster's entries in `records` and in `work`. `is_wanted` selects them by their names
    /// without the prefix.
    fn entries(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let mut directories = vec![(&self.records, "")];
        if self.work != self.records {
            directories.push((&self.work, self.prefix.as_str()));
        }
        let mut paths = Vec::new();
        for (directory, prefix) in directories {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let name = entry.file_name();
                if name
                    .to_string_lossy()
                    .strip_prefix(prefix)
                    .is_some_and(&is_wanted)
                {
                    paths.push(entry.path());
                }
            }
        }
        paths
    }

    /// Returns the staging directories of a job, and its complete copy.
    pub(super) fn written_by(&self, id: UploadId) -> Vec<PathBuf> {
        self.entries(|name| name.starts_with(&format!("{UPLOAD_PREFIX}{id}")))
    }

    /// Removes the staging directories that other runs of the same job have left. A complete copy stays.
    pub(super) fn remove_other_attempts(&self, id: UploadId, attempt: u32) -> io::Result<()> {
        let kept = [
            self.staging(id, attempt),
            self.scratch(id, attempt),
            self.upload(id),
        ];
        self.written_by(id)
            .iter()
            .filter(|path| !kept.contains(path))
            .try_for_each(fs::remove_dir_all)
    }

    /// Sets the data aside if it has this marker. Returns all directories with that generation.
    pub(super) fn expire(&self, marker: Marker) -> io::Result<Vec<PathBuf>> {
        if self.marker()? == Some(marker) {
            fs::remove_file(self.records.join(MARKER_FILE))?;
            self.set_aside(&marker_suffix(marker))?;
            create_directory(&self.data)?;
        }
        Ok(self.expiring(marker))
    }

    /// Returns the directories with the data of this generation: former data, and the data itself if it has the marker.
    pub(super) fn expiring(&self, marker: Marker) -> Vec<PathBuf> {
        let mut paths = self.entries(|name| {
            name.starts_with(FORMER_PREFIX) && name.ends_with(&marker_suffix(marker))
        });
        if self.marker().is_ok_and(|stored| stored == Some(marker)) {
            paths.push(self.data.clone());
        }
        paths
    }

    /// Returns the directories with data of earlier generations, and those of abandoned uploads.
    pub(super) fn former(&self) -> Vec<PathBuf> {
        let mut former = self.entries(|name| name.starts_with(UPLOAD_PREFIX));
        former.retain(|upload| time_since_change(upload).is_some_and(|age| age > UPLOAD_AGE_MAX));
        former.extend(self.entries(|name| name.starts_with(FORMER_PREFIX)));
        former.sort();
        former
    }

    /// Returns whether this is a plain volume that has no marker, no files, and no other data beside them.
    pub(super) fn is_unused(&self) -> bool {
        if !matches!(self.kind, StorageKind::Engine) {
            return false;
        }
        let has_files = fs::read_dir(&self.data).is_ok_and(|mut entries| entries.next().is_some());
        let prefixes = [MARKER_FILE, UPLOAD_PREFIX, FORMER_PREFIX, NEXT_PREFIX];
        !has_files
            && self
                .entries(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
                .is_empty()
    }

    /// Removes the records about storage of the host.
    pub(super) fn forget(&self) -> io::Result<()> {
        if !self.records.exists() {
            return Ok(());
        }
        fs::remove_dir_all(&self.records)
    }

    /// Returns the path of the data that replaces the present data once this marker is written.
    fn next(&self, marker: Marker) -> PathBuf {
        self.entry(&format!("next{}", marker_suffix(marker)))
    }

    fn marker(&self) -> io::Result<Option<Marker>> {
        Ok(self.marker_file()?.as_ref().map(MarkerFile::marker))
    }

    /// A damaged marker counts as none. Fails if this process does not see the engine's directory.
    fn marker_file(&self) -> io::Result<Option<MarkerFile>> {
        match fs::read(self.records.join(MARKER_FILE)) {
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound && self.is_visible() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether this process can see the directory in which the marker would be.
    ///
    /// For a plain volume it checks the directory of all volumes. The volume's own directory proves nothing, because
    /// Docker Engine still lists a volume whose directory was deleted by hand.
    fn is_visible(&self) -> bool {
        !matches!(self.kind, StorageKind::Engine) || self.records.parent().is_some_and(Path::is_dir)
    }

    fn write_marker(&self, marker: &MarkerFile) -> io::Result<()> {
        if !matches!(self.kind, StorageKind::Engine) && !self.records.exists() {
            fs::create_dir_all(&self.records)?;
            rustix::fs::syncfs(File::open(&self.records)?)?;
        }
        let path = self.records.join(MARKER_FILE);
        let text = serde_json::to_vec(marker)?;
        write_atomically(&path, "new", 0o666, Durability::Full, |file| {
            file.write_all(&text)
        })
    }
}

/// Returns the time since the `ctime` of the path. The time of modification is of no use, because an archive sets it.
fn time_since_change(path: &Path) -> Option<Duration> {
    let stat = fs::symlink_metadata(path).ok()?;
    let changed_at = UNIX_EPOCH + Duration::from_secs(u64::try_from(stat.ctime()).ok()?);
    changed_at.elapsed().ok()
}

/// Returns the end of a directory's name that says which generation it contains.
fn marker_suffix(Marker { id, generation }: Marker) -> String {
    format!("-{id}-{generation}")
}

/// Creates a directory with the mode that the engines give to a new volume.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn has_no_access(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::NotFound
    )
}
