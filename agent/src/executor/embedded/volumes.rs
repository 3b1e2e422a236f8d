//! The named volumes of the embedded engine, and its [`VolumeStore`].
//!
//! Each volume is a directory with the file `options.json`, and exists exactly while that file does. A plain volume has
//! its data in the subdirectory `files`. A volume with options is a file system that is mounted for each container.
//!
//! The first container that uses a volume decides its options. A later container that names other options is rejected,
//! because its application would write to another place than its user thinks. A removal first renames the directory, so
//! a volume that is partly deleted is never used.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use async_trait::async_trait;
use muster_engine::MountSource;
use muster_files::{Durability, at, write_atomically};
use muster_types::{assignment::Assignment, host_storage::HostStorage, mount::VolumeOptions};

use super::{EmbeddedExecutor, Inner, mounts, of_disk};
use crate::executor::{
    ContainerId, ExecutorError, Result,
    inventory::{Inventory, VolumeDetails},
    volumes::{ForeignMount, NamedVolume, VolumeStore},
};

/// File with the options of a volume.
const OPTIONS_FILE: &str = "options.json";
/// Prefix of a volume's directory while it is being deleted. No valid name of a volume begins with a dot.
const DETACHED_PREFIX: &str = ".removed-";
/// Directory with the removed data of all volumes.
const FORMER_DIRECTORY: &str = ".former";

#[derive(Debug)]
pub(super) struct Volumes {
    dir: PathBuf,
}

impl Volumes {
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir).map_err(at(&dir))?;
        Ok(Self { dir })
    }

    /// Renames the volume's directory, so the volume is gone at once. Returns the new path, which the caller passes to
    /// [`delete`].
    pub(super) fn detach(&self, name: &str) -> Result<PathBuf> {
        let volume = self.dir.join(name);
        if !is_valid_name(name) || !volume.join(OPTIONS_FILE).exists() {
            return Err(ExecutorError::Gone);
        }
        let detached = self
            .dir
            .join(format!("{DETACHED_PREFIX}{:016x}", rand::random::<u64>()));
        fs::rename(&volume, &detached)
            .map_err(at(&volume))
            .map_err(of_disk)?;
        Ok(detached)
    }

    /// Completes the removals that a stop of the daemon has interrupted.
    pub(super) fn sweep(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir).map_err(at(&self.dir))?.flatten() {
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(DETACHED_PREFIX)
            {
                std::thread::spawn(move || fs::remove_dir_all(entry.path()));
            }
        }
        Ok(())
    }

    /// Creates the volume if it does not exist. Returns the options that it has.
    pub(super) fn create(&self, name: &str, options: &VolumeOptions) -> Result<VolumeOptions> {
        if !is_valid_name(name) {
            return Err(ExecutorError::Rejected(format!(
                "a volume cannot have the name {name}; use letters, digits, and . _ - after the \
                 first letter"
            )));
        }
        if !matches!(options.driver.as_str(), "" | VolumeOptions::LOCAL) {
            return Err(ExecutorError::Rejected(format!(
                "the embedded engine has no volume driver {}; run the service on nodes with \
                 Docker Engine and this driver",
                options.driver
            )));
        }
        self.read_or_store_options(name, options).map_err(of_disk)
    }

    /// Creates a volume from a directory on the same file system, unless it has been moved there already.
    pub(super) fn adopt(&self, name: &str, files: &Path) -> Result<()> {
        self.create(name, &VolumeOptions::default())?;
        if !self.files(name).try_exists().map_err(of_disk)?
            && let Err(error) = fs::rename(files, self.files(name))
        {
            // A listed volume would look as if it had the data.
            let empty_volume = self.dir.join(name);
            fs::remove_file(empty_volume.join(OPTIONS_FILE)).map_err(of_disk)?;
            fs::remove_dir(empty_volume).map_err(of_disk)?;
            return Err(of_disk(at(files)(error)));
        }
        for dir in [self.dir.join(name), self.dir.clone()] {
            let synced = fs::File::open(dir).and_then(|dir| dir.sync_all());
            synced.map_err(of_disk)?;
        }
        Ok(())
    }

    /// Returns the source of a mount. Creates the volume if it does not exist.
    pub(super) fn source(&self, name: &str, options: &VolumeOptions) -> Result<MountSource> {
        let dir = self.dir.join(name);
        let stored = self.create(name, options)?;
        if !options.driver_options.is_empty() && stored.driver_options != options.driver_options {
            let stored_options = &stored.driver_options;
            let wanted_options = &options.driver_options;
            // Options can contain passwords, so only their names are shown.
            let keys: BTreeSet<&String> =
                stored_options.keys().chain(wanted_options.keys()).collect();
            let differing = keys
                .into_iter()
                .filter(|key| stored_options.get(*key) != wanted_options.get(*key));
            let differing: Vec<&str> = differing.map(String::as_str).collect();
            return Err(ExecutorError::Rejected(format!(
                "volume {name} exists on this node with other options ({}); remove {} if its \
                 files are not needed, or give the new volume another name",
                differing.join(", "),
                dir.display()
            )));
        }
        Ok(match device(&stored, dir, !options.no_copy) {
            Some(device) => device,
            None => MountSource::Volume {
                dir: self.files(name),
                copies: !options.no_copy,
            },
        })
    }

    /// Returns the volumes, ordered by their names.
    pub(super) fn list(&self) -> io::Result<Vec<VolumeDetails>> {
        let mut volumes = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(at(&self.dir))? {
            let entry = entry?;
            let record = entry.path().join(OPTIONS_FILE);
            // A volume that is just being created has no options yet.
            let (Ok(text), Ok(name)) = (fs::read(&record), entry.file_name().into_string()) else {
                continue;
            };
            if !is_valid_name(&name) {
                continue;
            }
            let options = parse_options(&record, &text)?;
            let created = fs::metadata(&record)?.modified()?;
            let created = created.duration_since(UNIX_EPOCH).unwrap_or_default();
            volumes.push(VolumeDetails {
                dir: self.files(&name),
                name,
                created_ms: u64::try_from(created.as_millis()).unwrap_or(u64::MAX),
                labels: options.labels,
                options: options.driver_options.into_keys().collect(),
                is_used: false,
                size_bytes: None,
            });
        }
        volumes.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(volumes)
    }

    fn list_named(&self) -> io::Result<Vec<NamedVolume>> {
        let mut volumes = Vec::new();
        for details in self.list()? {
            volumes.extend(self.find(&details.name)?);
        }
        Ok(volumes)
    }

    fn find(&self, name: &str) -> io::Result<Option<NamedVolume>> {
        if !is_valid_name(name) {
            return Ok(None);
        }
        let record = self.dir.join(name).join(OPTIONS_FILE);
        match fs::read(&record).map_err(at(&record)) {
            Ok(text) => Ok(Some(
                self.to_named_volume(name, &parse_options(&record, &text)?),
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn to_named_volume(&self, name: &str, options: &VolumeOptions) -> NamedVolume {
        NamedVolume {
            name: name.to_owned(),
            data: options.is_local().then(|| self.files(name)),
            storage: HostStorage::of_options(&options.driver, &options.driver_options),
            mount_point: None,
            has_plugin: false,
        }
    }

    /// Returns the name of the volume that the path belongs to.
    pub(super) fn name_of(&self, path: &Path) -> Option<String> {
        let name = path.strip_prefix(&self.dir).ok()?.iter().next()?;
        Some(name.to_str()?.to_owned())
    }

    /// Returns the directory with the data of a plain volume.
    fn files(&self, name: &str) -> PathBuf {
        self.dir.join(name).join("files")
    }

    /// Returns the stored options of the volume. If it does not exist, it is created with these options.
    fn read_or_store_options(
        &self,
        name: &str,
        options: &VolumeOptions,
    ) -> io::Result<VolumeOptions> {
        let dir = self.dir.join(name);
        let record = dir.join(OPTIONS_FILE);
        match fs::read(&record).map_err(at(&record)) {
            Ok(text) => parse_options(&record, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(&dir).map_err(at(&dir))?;
                let temporary = format!("{:x}.new", rand::random::<u64>());
                let text = serde_json::to_vec(options)?;
                write_atomically(&record, &temporary, 0o666, Durability::Content, |file| {
                    io::Write::write_all(file, &text)
                })?;
                Ok(options.clone())
            }
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl VolumeStore for EmbeddedExecutor {
    async fn list(&self) -> Result<Vec<NamedVolume>> {
        self.blocking(|inner| inner.volumes.list_named())
            .await?
            .map_err(of_disk)
    }

    async fn find(&self, name: &str) -> Result<Option<NamedVolume>> {
        let name = name.to_owned();
        self.blocking(move |inner| inner.volumes.find(&name))
            .await?
            .map_err(of_disk)
    }

    async fn create(&self, name: &str, options: &VolumeOptions) -> Result<NamedVolume> {
        self.create_volume(name, options.clone()).await?;
        self.find(name).await?.ok_or(ExecutorError::Gone)
    }

    async fn foreign_mounts(&self) -> Result<Vec<ForeignMount>> {
        self.blocking(Inner::foreign_mounts).await?
    }

    async fn former_directory(&self, _creates: bool) -> Result<Option<PathBuf>> {
        Ok(Some(self.0.volumes.dir.join(FORMER_DIRECTORY)))
    }

    async fn keep_image_volumes(
        &self,
        assignment: &Assignment,
        container: &ContainerId,
    ) -> Result<BTreeMap<String, Result<String>>> {
        let assignment = assignment.clone();
        let container = container.0.clone();
        self.blocking(move |inner| mounts::keep_image_volumes(inner, &assignment, &container))
            .await?
    }

    async fn remove(&self, name: &str) -> Result<()> {
        match self.remove_volume(name).await {
            Ok(_) | Err(ExecutorError::Gone) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Damaged options do not count as empty ones, because the volume might then lose its file system.
fn parse_options(record: &Path, text: &[u8]) -> io::Result<VolumeOptions> {
    serde_json::from_slice(text).map_err(|error| {
        let message = format!(
            "{} is damaged ({error}); write {{}} into it if the volume has no driver options, and otherwise \
             remove the file, which the next task writes again",
            record.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

fn is_valid_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.chars().all(is_plain)
}

/// Deletes a detached volume, and returns the size of its files.
pub(super) fn delete(detached: &Path) -> io::Result<u64> {
    let bytes = size(&detached.join("files"));
    fs::remove_dir_all(detached).map_err(at(detached))?;
    Ok(bytes)
}

pub(super) fn size(directory: &Path) -> u64 {
    crate::volumes::measure(directory, usize::MAX).map_or(0, |size| size.bytes)
}

/// Converts the options `type`, `device` and `o` of Docker's local driver. Returns `None` for a plain volume.
fn device(options: &VolumeOptions, volume: PathBuf, copies: bool) -> Option<MountSource> {
    let option = |name: &str| {
        options
            .driver_options
            .get(name)
            .cloned()
            .unwrap_or_default()
    };
    let device = option("device");
    if device.is_empty() && option("type").is_empty() {
        return None;
    }
    let mount_options = option("o");
    let mount_options = mount_options.split(',').filter(|value| !value.is_empty());
    Some(MountSource::Device {
        kind: option("type"),
        device,
        options: mount_options.map(str::to_owned).collect(),
        volume: Some(volume),
        copies,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_options_are_reported_with_their_file_and_a_repair_that_works() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let options = VolumeOptions::default();
        volumes.create("db", &options).unwrap();
        let record = dir.path().join("volumes/db/options.json");
        fs::write(&record, [0; 8]).unwrap();
        for error in [
            volumes.list().unwrap_err(),
            volumes.find("db").unwrap_err(),
            volumes.read_or_store_options("db", &options).unwrap_err(),
        ] {
            let message = error.to_string();
            assert!(
                message.contains("volumes/db/options.json is damaged"),
                "{message}"
            );
        }
        fs::write(&record, "{}").unwrap();
        assert_eq!(volumes.create("db", &options).unwrap(), options);
    }

    #[test]
    fn volumes_are_listed_with_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        for name in ["web", "data"] {
            let source = volumes.source(name, &VolumeOptions::default()).unwrap();
            let MountSource::Volume { dir, .. } = source else {
                panic!("{source:?}");
            };
            assert_eq!(volumes.name_of(&dir).as_deref(), Some(name));
        }
        let listed = volumes.list().unwrap();
        let names = listed.iter().map(|volume| &*volume.name);
        assert_eq!(names.collect::<Vec<_>>(), ["data", "web"]);
        assert_eq!(volumes.name_of(Path::new("/other/web/files")), None);
    }

    #[test]
    fn a_volume_keeps_its_options() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let nfs = |device: &str| VolumeOptions {
            driver_options: [
                ("type", "nfs"),
                ("device", device),
                ("o", "addr=10.0.0.1,rw"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
            ..VolumeOptions::default()
        };
        let mounted = volumes.source("data", &nfs(":/a")).unwrap();
        let expected = MountSource::Device {
            kind: "nfs".to_owned(),
            device: ":/a".to_owned(),
            options: vec!["addr=10.0.0.1".to_owned(), "rw".to_owned()],
            volume: Some(dir.path().join("volumes/data")),
            copies: true,
        };
        assert_eq!(mounted, expected);
        assert_eq!(
            volumes.source("data", &VolumeOptions::default()).unwrap(),
            expected
        );
        for (name, options) in [
            ("data", nfs(":/b")),
            ("../data", VolumeOptions::default()),
            ("", VolumeOptions::default()),
            (
                "other",
                VolumeOptions {
                    driver: "rexray".to_owned(),
                    ..VolumeOptions::default()
                },
            ),
        ] {
            let rejected = volumes.source(name, &options);
            assert!(
                matches!(rejected, Err(ExecutorError::Rejected(_))),
                "{name}"
            );
        }
    }
}
