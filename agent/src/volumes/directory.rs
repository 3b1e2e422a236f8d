//! The files beside the data of a volume. They are never inside it, because `initdb` and its like reject a
//! directory that is not empty. The engine removes them with the volume.
//!
//! | Name | Content |
//! |---|---|
//! | `muster.json` | the marker, and whether a later generation has superseded it |
//! | `upload-ID` | an archive that is being unpacked or has been, or the complete copy of a move or a restore |
//! | `upload-ID.ATTEMPT` | the staging directory of a job |
//! | `next-ID-GENERATION` | data that takes the place of the present data once the marker names it |
//! | `former-TIME[-ID-GENERATION]` | data that was set aside, and its marker if that is known |
//!
//! The write of the marker commits a replacement. Every claim completes the renames that follow it, so a crash
//! at any step loses nothing. Everything here blocks.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use muster_types::{
    id::{UploadId, VolumeId},
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};
use serde::{Deserialize, Serialize};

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
}

#[derive(Clone, Debug)]
pub(super) struct VolumeDirectory {
    parent: PathBuf,
    data: PathBuf,
}

impl VolumeDirectory {
    pub(super) fn new(data: PathBuf) -> Self {
        Self {
            parent: data.parent().unwrap_or(&data).to_owned(),
            data,
        }
    }

    /// Returns `None` if there is no data.
    pub(super) fn copy(&self) -> Option<VolumeCopy> {
        match self.marker() {
            Err(_) => Some(VolumeCopy::Unreadable),
            Ok(Some(marker)) => (self.data.is_dir() || self.next(marker).is_dir())
                .then_some(VolumeCopy::Marked(marker)),
            Ok(None) => self.data.is_dir().then_some(VolumeCopy::Unmarked),
        }
    }

    /// Returns what [`Self::supersede`] has recorded.
    pub(super) fn successor(&self) -> Option<String> {
        self.marker_file().ok()??.successor
    }

    /// Records that a later generation exists, if the data has this marker. No claim of it succeeds afterwards.
    pub(super) fn supersede(&self, marker: Marker, successor: String) -> io::Result<()> {
        if self.marker()? == Some(marker) {
            self.write_marker(marker, Some(successor))?;
        }
        Ok(())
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
        let (found, next) = (self.marker()?, self.next(claim.marker));
        if found.is_some_and(|found| {
            found.id == claim.marker.id && found.generation > claim.marker.generation
        }) {
            return Err(VolumeRejection::Newer);
        }
        if found == Some(claim.marker) && self.successor().is_some() {
            return Err(VolumeRejection::Superseded);
        }
        if found != Some(claim.marker) {
            match claim.content {
                ExpectedContent::Marked => return Err(VolumeRejection::Missing),
                ExpectedContent::Existing if !self.data.is_dir() => {
                    return Err(VolumeRejection::Missing);
                }
                ExpectedContent::Existing => {}
                ExpectedContent::Reset if !is_new => create_directory(&next)?,
                ExpectedContent::New | ExpectedContent::Reset => create_directory(&self.data)?,
                ExpectedContent::Imported(_) if next.is_dir() => {}
                ExpectedContent::Imported(upload) if self.upload(upload).is_dir() => {
                    fs::rename(self.upload(upload), &next)?
                }
                ExpectedContent::Imported(_) => return Err(VolumeRejection::Missing),
            }
            self.write_marker(claim.marker, None)?;
        }
        if next.is_dir() {
            self.set_aside(found.filter(|found| *found != claim.marker))?;
            fs::rename(next, &self.data)?;
            File::open(&self.parent)?.sync_all()?;
        }
        if self.data.is_dir() {
            Ok(())
        } else {
            Err(VolumeRejection::Missing)
        }
    }

    pub(super) fn upload(&self, id: UploadId) -> PathBuf {
        self.parent.join(format!("{UPLOAD}{id}"))
    }

    pub(super) fn staging(&self, id: UploadId, attempt: u32) -> PathBuf {
        self.upload(id).with_extension(attempt.to_string())
    }

    /// Makes a staging directory one that a claim can put in place.
    pub(super) fn complete(&self, id: UploadId, attempt: u32) -> io::Result<()> {
        fs::rename(self.staging(id, attempt), self.upload(id))?;
        File::open(&self.parent)?.sync_all()
    }

    fn beside(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.parent).into_iter().flatten().flatten();
        entries
            .filter(|entry| is_wanted(&entry.file_name().to_string_lossy()))
            .map(|entry| entry.path())
            .collect()
    }

    /// Returns the staging directories of a job, and its complete copy.
    pub(super) fn written_by(&self, id: UploadId) -> Vec<PathBuf> {
        self.beside(|name| name.starts_with(&format!("{UPLOAD}{id}")))
    }

    pub(super) fn remove_other_attempts(&self, id: UploadId, attempt: u32) -> io::Result<()> {
        let kept = [self.staging(id, attempt), self.upload(id)];
        self.written_by(id)
            .iter()
            .filter(|path| !kept.contains(path))
            .try_for_each(fs::remove_dir_all)
    }

    /// Sets the data aside if it has this marker. Returns all directories with that generation.
    pub(super) fn expire(&self, marker: Marker) -> io::Result<Vec<PathBuf>> {
        if self.marker()? == Some(marker) {
            fs::remove_file(self.parent.join(MARKER))?;
            self.set_aside(Some(marker))?;
            create_directory(&self.data)?;
        }
        Ok(self.beside(|name| name.starts_with(FORMER) && name.ends_with(&suffix(marker))))
    }

    /// Returns the directories with data of earlier generations, and those of abandoned uploads.
    pub(super) fn former(&self) -> Vec<PathBuf> {
        let is_former = |entry: &fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            // An archive sets the time of modification.
            let changed = || u64::try_from(entry.metadata().ok()?.ctime()).ok();
            let age = || {
                (UNIX_EPOCH + Duration::from_secs(changed()?))
                    .elapsed()
                    .ok()
            };
            name.starts_with(FORMER)
                || name.starts_with(UPLOAD) && age().is_some_and(|age| age > UPLOAD_MAX)
        };
        let entries = fs::read_dir(&self.parent).into_iter().flatten().flatten();
        let mut former: Vec<PathBuf> = entries
            .filter(is_former)
            .map(|entry| entry.path())
            .collect();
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
        fs::read_dir(&self.data)
            .into_iter()
            .flatten()
            .next()
            .is_none()
            && self.beside(is_ours).is_empty()
    }

    pub(super) fn remove_former(&self) -> io::Result<()> {
        self.former().iter().try_for_each(fs::remove_dir_all)
    }

    fn next(&self, marker: Marker) -> PathBuf {
        self.parent.join(format!("next{}", suffix(marker)))
    }

    fn marker(&self) -> io::Result<Option<Marker>> {
        let file = self.marker_file()?;
        Ok(file.map(|MarkerFile { id, generation, .. }| Marker { id, generation }))
    }

    /// A damaged marker counts as none. Fails if this process does not see the engine's directory.
    fn marker_file(&self) -> io::Result<Option<MarkerFile>> {
        match fs::read(self.parent.join(MARKER)) {
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound && self.is_visible() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Docker Engine still lists a volume whose directory was deleted by hand. The directory of all volumes is there
    /// in that case.
    fn is_visible(&self) -> bool {
        self.parent.parent().is_some_and(std::path::Path::is_dir)
    }

    fn write_marker(
        &self,
        Marker { id, generation }: Marker,
        successor: Option<String>,
    ) -> io::Result<()> {
        let marker = MarkerFile {
            id,
            generation,
            successor,
        };
        let new = self.parent.join("muster.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&marker)?)?;
        file.sync_all()?;
        fs::rename(new, self.parent.join(MARKER))?;
        File::open(&self.parent)?.sync_all()
    }

    fn set_aside(&self, marker: Option<Marker>) -> io::Result<()> {
        match fs::remove_dir(&self.data) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                let now = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .unwrap_or_default();
                fs::rename(
                    &self.data,
                    self.parent.join(format!(
                        "{FORMER}{}{}",
                        now.as_millis(),
                        marker.map(suffix).unwrap_or_default()
                    )),
                )
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

fn suffix(Marker { id, generation }: Marker) -> String {
    format!("-{id}-{generation}")
}

/// Creates a directory with the mode that the engines give to a new volume.
fn create_directory(path: &std::path::Path) -> io::Result<()> {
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
