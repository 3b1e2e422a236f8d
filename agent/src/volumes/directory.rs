//! The files beside the data of a volume. They are never inside it, because `initdb` and its like refuse a
//! directory that is not empty. The engine removes them with the volume.
//!
//! | Name | Content |
//! |---|---|
//! | `muster.json` | the marker |
//! | `upload-ID` | an archive that is being unpacked, or has been |
//! | `next-ID-GENERATION` | data that takes the place of the present data once the marker names it |
//! | `former-TIME` | data that was set aside |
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
    id::UploadId,
    volume::{Claim, Content, Marker, VolumeCopy},
};

const MARKER: &str = "muster.json";
const UPLOAD: &str = "upload-";
const FORMER: &str = "former-";

/// Age at which an upload counts as abandoned, by the last change of its directory.
const UPLOAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug)]
pub(super) enum Refusal {
    /// The data is gone, or other data has its place.
    Missing,
    Newer,
    Disk(io::Error),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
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

    /// Makes sure that the data is that of the claim. `is_new` is true if the engine has just created the volume.
    pub(super) fn claim(&self, claim: &Claim, is_new: bool) -> Result<(), Refusal> {
        match self.claim_with_marker(claim, is_new) {
            // A daemon without access to the engine's directory relies on the engine's word that the volume exists.
            Err(Refusal::Disk(error)) if has_no_access(&error) => match claim.content {
                Content::New | Content::Existing | Content::Marked => Ok(()),
                Content::Reset if is_new => Ok(()),
                Content::Reset | Content::Imported(_) => Err(Refusal::Disk(error)),
            },
            claimed => claimed,
        }
    }

    fn claim_with_marker(&self, claim: &Claim, is_new: bool) -> Result<(), Refusal> {
        let (found, next) = (self.marker()?, self.next(claim.marker));
        if found.is_some_and(|found| {
            found.id == claim.marker.id && found.generation > claim.marker.generation
        }) {
            return Err(Refusal::Newer);
        }
        if found != Some(claim.marker) {
            match claim.content {
                Content::Marked => return Err(Refusal::Missing),
                Content::Existing if !self.data.is_dir() => return Err(Refusal::Missing),
                Content::Existing => {}
                Content::Reset if !is_new => create_directory(&next)?,
                Content::New | Content::Reset => create_directory(&self.data)?,
                Content::Imported(_) if next.is_dir() => {}
                Content::Imported(upload) if self.upload(upload).is_dir() => {
                    fs::rename(self.upload(upload), &next)?
                }
                Content::Imported(_) => return Err(Refusal::Missing),
            }
            self.write_marker(claim.marker)?;
        }
        if next.is_dir() {
            self.set_aside()?;
            fs::rename(next, &self.data)?;
            File::open(&self.parent)?.sync_all()?;
        }
        if self.data.is_dir() {
            Ok(())
        } else {
            Err(Refusal::Missing)
        }
    }

    pub(super) fn upload(&self, id: UploadId) -> PathBuf {
        self.parent.join(format!("{UPLOAD}{id}"))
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

    /// Returns whether the volume has no marker, no files and no upload.
    pub(super) fn is_unused(&self) -> bool {
        let names = |directory| {
            fs::read_dir(directory)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.file_name())
        };
        let is_ours =
            |name: std::ffi::OsString| name == MARKER || name.to_string_lossy().starts_with(UPLOAD);
        names(&self.data).next().is_none() && !names(&self.parent).any(is_ours)
    }

    pub(super) fn remove_former(&self) -> io::Result<()> {
        self.former().iter().try_for_each(fs::remove_dir_all)
    }

    fn next(&self, Marker { id, generation }: Marker) -> PathBuf {
        self.parent.join(format!("next-{id}-{generation}"))
    }

    /// A damaged marker counts as none. Fails if this process does not see the engine's directory.
    fn marker(&self) -> io::Result<Option<Marker>> {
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

    fn write_marker(&self, marker: Marker) -> io::Result<()> {
        let new = self.parent.join("muster.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&marker)?)?;
        file.sync_all()?;
        fs::rename(new, self.parent.join(MARKER))?;
        File::open(&self.parent)?.sync_all()
    }

    fn set_aside(&self) -> io::Result<()> {
        match fs::remove_dir(&self.data) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                let now = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .unwrap_or_default();
                fs::rename(
                    &self.data,
                    self.parent.join(format!("{FORMER}{}", now.as_millis())),
                )
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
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
