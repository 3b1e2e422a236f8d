//! The files beside the data of a volume. They are never inside it, because `initdb` and its like reject a
//! directory that is not empty. The engine removes them with the volume.
//!
//! | Name | Content |
//! |---|---|
//! | `muster.json` | the marker, and whether a later generation has superseded it |
//! | `idle-NAME`, `missed-NAME` | nothing; these are [records](former) about the directory `NAME` |
//! | `upload-ID` | an archive that is being unpacked or has been, or the complete copy of a move or a restore |
//! | `upload-ID.ATTEMPT` | the staging directory of a job |
//! | `next-ID-GENERATION` | data that takes the place of the present data once the marker names it |
//! | `former-TIME[-ID-GENERATION]` | data that was set aside, and its marker if it may expire |
//! | `project-files` | the files that a [delivery](super::delivery) is replacing |
//!
//! The data of a [path of the host](super::host_volumes) has its marker elsewhere, and the other names begin with
//! `.NAME.muster-`. A mount point cannot be renamed, so it has them inside, where they begin with `.muster-`.
//!
//! The write of the marker commits a replacement. Every claim completes the renames that follow it, so a crash
//! at any step loses nothing. Everything here blocks.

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
    time::{Duration, UNIX_EPOCH},
};

use muster_files::{Durability, write_atomically};
use muster_types::{
    id::{UploadId, VolumeId},
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};
use serde::{Deserialize, Serialize};

use super::host_files::{self, INSIDE, Identity};

const MARKER: &str = "muster.json";
const UPLOAD: &str = "upload-";
const FORMER: &str = "former-";

/// Age at which an upload counts as abandoned, by the last change of its directory.
const UPLOAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug)]
pub(super) enum VolumeRejection {
    /// The data is gone, or other data has its place.
    Missing,
    Newer,
    Superseded,
    /// A path has files that are not the volume's.
    Occupied,
    /// Has the reason and the next step.
    Immovable(String),
    Disk(io::Error),
}

impl From<io::Error> for VolumeRejection {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

#[derive(Deserialize, Serialize)]
struct MarkerFile {
    id: VolumeId,
    generation: u64,
    /// Name of the node with a later generation. Empty if that had none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    successor: Option<String>,
    /// These files have superseded others as an earlier volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_predecessor: bool,
    /// Start of the last pass of a move, in milliseconds since the Unix epoch. The copy has no later change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied_at: Option<u64>,
    /// If this generation sets the source of a move aside: the start of the last pass of that move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_used_at: Option<u64>,
    /// Of the data at a path of the host.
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
enum Kind {
    Engine,
    Path,
    Device {
        /// Keeps its file system mounted.
        root: Option<Arc<File>>,
        file_system: Option<String>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct VolumeDirectory {
    kind: Kind,
    /// Has the marker, and the staging directories of backups.
    records: PathBuf,
    /// Has the other entries, whose names begin with `prefix`.
    work: PathBuf,
    prefix: String,
    data: PathBuf,
    /// A file with the name of the `records` that were claimed last for this path. Several volumes can name one path.
    last_claim: Option<PathBuf>,
}

impl VolumeDirectory {
    pub(super) fn new(data: PathBuf) -> Self {
        let parent = data.parent().unwrap_or(&data).to_owned();
        Self::beside(Kind::Engine, parent, String::new(), data)
    }

    pub(super) fn of_path(records: PathBuf, data: PathBuf) -> Self {
        let name = data.file_name().unwrap_or_default().to_string_lossy();
        Self::beside(Kind::Path, records, format!(".{name}{INSIDE}"), data)
    }

    fn beside(kind: Kind, records: PathBuf, prefix: String, data: PathBuf) -> Self {
        let (work, prefix) = if data.is_dir() && host_files::is_mount_point(&data) {
            (data.clone(), INSIDE.to_owned())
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

    pub(super) fn of_device(
        records: PathBuf,
        device: PathBuf,
        root: Option<File>,
        file_system: Option<String>,
    ) -> Self {
        // The volume process opens this path, too.
        let opened =
            |root: &File| format!("/proc/{}/fd/{}/.", std::process::id(), root.as_raw_fd());
        let data = root.as_ref().map_or(device, |root| opened(root).into());
        Self {
            kind: Kind::Device {
                root: root.map(Arc::new),
                file_system,
            },
            records,
            work: data.clone(),
            prefix: INSIDE.to_owned(),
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

    /// Returns the same files as the volume that has claimed them last.
    pub(super) fn as_last_claimed(&self) -> Option<Self> {
        let name = fs::read_to_string(self.last_claim.as_ref()?).ok()?;
        Some(Self {
            records: self.records.with_file_name(name),
            last_claim: None,
            ..self.clone()
        })
    }

    pub(super) fn has_predecessor(&self) -> bool {
        let file = self.marker_file().ok().flatten();
        file.is_some_and(|file| file.generation > 1 || file.has_predecessor)
    }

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
            Kind::Engine => self.data.is_dir(),
            // A dataset of ZFS has no path.
            Kind::Path | Kind::Device { .. } => self.data.is_relative() || self.data.exists(),
        }
    }

    fn identity(&self) -> Option<Identity> {
        match self.kind {
            Kind::Engine | Kind::Device { root: None, .. } => None,
            Kind::Path | Kind::Device { root: Some(_), .. } => Identity::of(&self.data),
        }
    }

    fn file_system(&self) -> Option<&String> {
        match &self.kind {
            Kind::Engine | Kind::Path => None,
            Kind::Device { file_system, .. } => file_system.as_ref(),
        }
    }

    /// Returns false if the data is gone. A user may replace the files at a path, but an empty
    /// directory in their place is a mistake, like a disk that is not mounted.
    fn is_intact(&self) -> bool {
        let file = self.marker_file().ok().flatten();
        let (recorded, file_system) =
            file.map_or((None, None), |file| (file.identity, file.file_system));
        self.exists()
            && file_system
                .as_ref()
                .zip(self.file_system())
                .is_none_or(|(before, now)| before == now)
            && recorded.zip(self.identity()).is_none_or(|(before, now)| {
                before == now
                    || matches!(self.kind, Kind::Path)
                        && (now.has_own_disk || !before.has_own_disk)
                        && !host_files::is_empty(&self.data).unwrap_or(true)
            })
    }

    /// Returns `None` if there is no data.
    pub(super) fn copy(&self) -> Option<VolumeCopy> {
        match self.marker() {
            Err(_) => Some(VolumeCopy::Unreadable),
            Ok(Some(marker)) => (self.is_intact() || self.next(marker).is_dir())
                .then_some(VolumeCopy::Marked(marker)),
            Ok(None) => {
                (matches!(self.kind, Kind::Engine) && self.exists()).then_some(VolumeCopy::Unmarked)
            }
        }
    }

    /// Returns what [`Self::supersede`] has recorded, also under a later name of these files.
    pub(super) fn successor(&self) -> Option<String> {
        let own = self.marker_file().ok()??.successor;
        own.or_else(|| self.as_last_claimed()?.successor())
    }

    /// Records that a later generation exists, if the data has this marker. No claim of it succeeds afterwards.
    /// `was_away` is true if that generation began without this node.
    pub(super) fn supersede(
        &self,
        marker: Marker,
        successor: String,
        was_away: bool,
    ) -> io::Result<()> {
        if let Some(file) = self.marker_file()?.filter(|file| file.marker() == marker) {
            let has_files = || !host_files::is_empty(&self.data).unwrap_or_default();
            if was_away
                && file.successor.is_none()
                && has_files()
                && self.may_have_late_writes(marker)
            {
                self.record_missed_writes()?;
            }
            self.write_marker(&MarkerFile {
                successor: Some(successor),
                ..file
            })?;
        }
        Ok(())
    }

    /// Records that the last pass of a move begins. The next claim undoes this.
    pub(super) fn record_last_pass(&self) -> io::Result<()> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.marker_file()?.map_or(Ok(()), |file| {
            self.write_marker(&MarkerFile {
                copied_at: u64::try_from(now.as_millis()).ok(),
                ..file
            })
        })
    }

    /// Makes sure that the data is that of the claim. `is_new` is true if the engine has just created the volume.
    pub(super) fn claim(&self, claim: &Claim, is_new: bool) -> Result<(), VolumeRejection> {
        match self.claim_with_marker(claim, is_new) {
            // A daemon without access to the engine's directory relies on the engine's word that the volume exists.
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

    fn claim_with_marker(&self, claim: &Claim, is_new: bool) -> Result<(), VolumeRejection> {
        let found = self.marker()?;
        let next = self.next(claim.marker);
        if found.is_some_and(|found| {
            found.id == claim.marker.id && found.generation > claim.marker.generation
        }) {
            return Err(VolumeRejection::Newer);
        }
        if found == Some(claim.marker) && self.successor().is_some() {
            return Err(VolumeRejection::Superseded);
        }
        if fs::symlink_metadata(&next).is_ok_and(|planted| !planted.is_dir()) {
            fs::remove_file(&next)?;
        }
        let last = self.as_last_claimed();
        let has_predecessor = last.as_ref().is_some_and(Self::has_predecessor);
        // Former data without a marker does not expire.
        let copied_at = self.marker_file()?.and_then(|file| file.copied_at);
        let former = found.filter(|found| *found != claim.marker && copied_at.is_some());
        if found != Some(claim.marker) {
            let is_of_host = !matches!(self.kind, Kind::Engine);
            if is_of_host && claim.content == ExpectedContent::Reset {
                let shown = claim
                    .storage
                    .as_ref()
                    .map_or(claim.name.as_str(), |storage| storage.path());
                self.check_movable(shown)
                    .map_err(VolumeRejection::Immovable)?;
            }
            match claim.content {
                ExpectedContent::Marked => return Err(VolumeRejection::Missing),
                ExpectedContent::Existing if !self.exists() => {
                    return Err(VolumeRejection::Missing);
                }
                // The engine creates the path, or rejects the task.
                ExpectedContent::New if is_of_host && !self.exists() => return Ok(()),
                ExpectedContent::New if is_of_host => {}
                ExpectedContent::Existing => {}
                ExpectedContent::Reset if self.has_other_files()? => {
                    return Err(VolumeRejection::Occupied);
                }
                ExpectedContent::Reset if !is_new => self.create_empty(&next)?,
                ExpectedContent::New | ExpectedContent::Reset => create_directory(&self.data)?,
                ExpectedContent::Imported(_) if next.is_dir() => {}
                ExpectedContent::Imported(upload) if self.upload(upload).is_dir() => {
                    fs::rename(self.upload(upload), &next)?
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
            && last.is_none_or(|last| last.records != self.records)
            && let Some(mut file) = self.marker_file()?
        {
            // A rollback has brought an earlier name back, or the path has become a link.
            file.has_predecessor |= has_predecessor;
            self.write_marker(&file)?;
            self.record_claim()?;
        }
        self.swap(&next, former)?;
        // Whatever is in place now is the current data.
        self.dismiss_missed_writes(&self.data);
        if !self.is_intact() {
            return Err(VolumeRejection::Missing);
        }
        if let Some(file) = self.marker_file()? {
            let identity = self.identity().or(file.identity);
            let file_system = self.file_system().or(file.file_system.as_ref()).cloned();
            if (identity, &file_system, None) != (file.identity, &file.file_system, file.copied_at)
            {
                self.write_marker(&MarkerFile {
                    copied_at: None,
                    identity,
                    file_system,
                    ..file
                })?;
            }
        }
        Ok(())
    }

    fn entry(&self, name: &str) -> PathBuf {
        self.work.join(format!("{}{name}", self.prefix))
    }

    pub(super) fn upload(&self, id: UploadId) -> PathBuf {
        self.entry(&format!("{UPLOAD}{id}"))
    }

    pub(super) fn staging(&self, id: UploadId, attempt: u32) -> PathBuf {
        self.entry(&format!("{UPLOAD}{id}.{attempt}"))
    }

    /// Returns the staging directory of a backup, which no task can reach.
    pub(super) fn scratch(&self, id: UploadId, attempt: u32) -> PathBuf {
        self.records.join(format!("{UPLOAD}{id}.{attempt}"))
    }

    /// Makes a staging directory one that a claim can put in place.
    pub(super) fn complete(&self, id: UploadId, attempt: u32) -> io::Result<()> {
        fs::rename(self.staging(id, attempt), self.upload(id))?;
        File::open(&self.work)?.sync_all()
    }

    /// Returns the entries of both directories, by their names without the prefix.
    fn entries(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let mut places = vec![(&self.records, "")];
        places.extend((self.work != self.records).then_some((&self.work, self.prefix.as_str())));
        let mut paths = Vec::new();
        for (place, prefix) in places {
            let entries = fs::read_dir(place).into_iter().flatten().flatten();
            let wanted = entries.filter(|entry| {
                entry
                    .file_name()
                    .to_string_lossy()
                    .strip_prefix(prefix)
                    .is_some_and(&is_wanted)
            });
            paths.extend(wanted.map(|entry| entry.path()));
        }
        paths
    }

    /// Returns the staging directories of a job, and its complete copy.
    pub(super) fn written_by(&self, id: UploadId) -> Vec<PathBuf> {
        self.entries(|name| name.starts_with(&format!("{UPLOAD}{id}")))
    }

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
            fs::remove_file(self.records.join(MARKER))?;
            self.set_aside(&suffix(marker))?;
            create_directory(&self.data)?;
        }
        Ok(self.expiring(marker))
    }

    /// Returns the directories with the data of this generation.
    pub(super) fn expiring(&self, marker: Marker) -> Vec<PathBuf> {
        let mut all =
            self.entries(|name| name.starts_with(FORMER) && name.ends_with(&suffix(marker)));
        let is_present = self.marker().is_ok_and(|found| found == Some(marker));
        all.extend(is_present.then(|| self.data.clone()));
        all
    }

    /// Returns the directories with data of earlier generations, and those of abandoned uploads.
    pub(super) fn former(&self) -> Vec<PathBuf> {
        let is_abandoned = |path: &PathBuf| {
            // An archive sets the time of modification.
            let changed = || u64::try_from(fs::symlink_metadata(path).ok()?.ctime()).ok();
            let age = || {
                (UNIX_EPOCH + Duration::from_secs(changed()?))
                    .elapsed()
                    .ok()
            };
            age().is_some_and(|age| age > UPLOAD_MAX)
        };
        let mut former = self.entries(|name| name.starts_with(UPLOAD));
        former.retain(is_abandoned);
        former.extend(self.entries(|name| name.starts_with(FORMER)));
        former.sort();
        former
    }

    /// Returns whether the volume has no marker, no files, and no other data beside them.
    pub(super) fn is_unused(&self) -> bool {
        let is_ours = |name: &str| {
            [MARKER, UPLOAD, FORMER, "next-"]
                .iter()
                .any(|start| name.starts_with(start))
        };
        matches!(self.kind, Kind::Engine)
            && fs::read_dir(&self.data)
                .into_iter()
                .flatten()
                .next()
                .is_none()
            && self.entries(is_ours).is_empty()
    }

    /// Removes the records about storage of the host.
    pub(super) fn forget(&self) -> io::Result<()> {
        if !self.records.exists() {
            return Ok(());
        }
        fs::remove_dir_all(&self.records)
    }

    fn next(&self, marker: Marker) -> PathBuf {
        self.entry(&format!("next{}", suffix(marker)))
    }

    fn marker(&self) -> io::Result<Option<Marker>> {
        Ok(self.marker_file()?.as_ref().map(MarkerFile::marker))
    }

    /// A damaged marker counts as none. Fails if this process does not see the engine's directory.
    fn marker_file(&self) -> io::Result<Option<MarkerFile>> {
        match fs::read(self.records.join(MARKER)) {
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound && self.is_visible() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Docker Engine still lists a volume whose directory was deleted by hand. The directory of all volumes is there
    /// in that case.
    fn is_visible(&self) -> bool {
        !matches!(self.kind, Kind::Engine) || self.records.parent().is_some_and(Path::is_dir)
    }

    fn write_marker(&self, marker: &MarkerFile) -> io::Result<()> {
        if !matches!(self.kind, Kind::Engine) && !self.records.exists() {
            fs::create_dir_all(&self.records)?;
            rustix::fs::syncfs(File::open(&self.records)?)?;
        }
        let path = self.records.join(MARKER);
        let text = serde_json::to_vec(marker)?;
        write_atomically(&path, "new", 0o666, Durability::Full, |file| {
            file.write_all(&text)
        })
    }
}

fn suffix(Marker { id, generation }: Marker) -> String {
    format!("-{id}-{generation}")
}

/// Creates a directory with the mode that the engines give to a new volume.
fn create_directory(path: &Path) -> io::Result<()> {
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
