//! The standby copies on this node's disks: where they are, and how they are created, promoted and deleted.
//!
//! | Path | Content |
//! |---|---|
//! | `standby/ID/record.json`, among the records of host volumes | the directory of each volume's copy |
//! | `standby/ID/manifest` | what the volume process knows about the committed round |
//! | `standby-ID-INDEX`, in the engine's place for former data | the copy of a plain volume |
//! | `standby-ID`, [beside](crate::volumes::directory) a path of the host | the copy of that path |
//!
//! A copy is on the file system of its volume, so a promotion only renames it. It is not in the engine's volume, so the
//! node may keep or remove an earlier generation independently, and no survey mistakes the copy for data.
//!
//! The record is written before the directories and removed after them, so a crash leaves no files without a record.
//! A copy that is no longer needed is deleted at once only if its primary has just renewed it, and none of its volumes
//! has got other data. Any other may be all that is left of them, and becomes [removed data](crate::volumes::removed).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_files::{Durability, write_atomically};
use muster_proto::{
    v1::{self, volume_job::Action, volume_job_status::State},
    volume_process::STANDBY_TREE,
};
use muster_types::{
    host_storage::HostStorage,
    id::{StandbyId, UploadId},
    lock::MutexExt,
    mount::VolumeOptions,
    standby::{StandbyFailure, StandbyOrder},
    volume::{Claim, FormerOrigin, Marker},
};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::{disk_failure, job, other_failure};
use crate::{
    executor::{self, ExecutorError, volumes::VolumeStore},
    volumes::{
        Volumes, blocking, disk_error, host_files, options_of, process::run_job,
        removed::RemovedData,
    },
};

const RECORD: &str = "record.json";
const MANIFEST: &str = "manifest";

/// Maximum age of a round that shows that the primary still has the data. It allows for a few rounds at the default
/// interval.
const RENEWED_AGE_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyRecord {
    /// In the order of the standby's claims.
    places: Vec<CopyPlace>,
    /// The data that is copied.
    #[serde(default)]
    markers: Vec<Marker>,
    /// The committed round is applied, and claims may have taken some of the trees. No process runs on it again.
    is_promoted: bool,
}

impl CopyRecord {
    /// Returns whether a volume has other data now than the copy. `replaced` is that of the leader's orders.
    fn has_replaced_data(&self, replaced: &[Marker]) -> bool {
        self.markers.iter().any(|copied| {
            replaced
                .iter()
                .any(|present| present.id == copied.id && present.generation != copied.generation)
        })
    }
}

/// The directory with the copy of one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CopyPlace {
    volume: String,
    /// The options with which a promotion creates the volume.
    options: VolumeOptions,
    path: PathBuf,
    /// The mount point above the path. It tells a disk that is not mounted from files that were deleted.
    mount_point: Option<PathBuf>,
}

impl CopyPlace {
    /// Blocks.
    fn new(volume: String, options: VolumeOptions, path: PathBuf) -> Self {
        let mut ancestors = path.ancestors();
        let mount_point = ancestors.find(|ancestor| host_files::is_mount_point(ancestor));
        Self {
            volume,
            options,
            mount_point: mount_point.map(Path::to_owned),
            path,
        }
    }

    fn tree(&self) -> PathBuf {
        self.path.join(STANDBY_TREE)
    }

    /// Blocks.
    fn has_lost_disk(&self) -> bool {
        let mount_point = self.mount_point.as_deref();
        !self.path.is_dir() && mount_point.is_some_and(|point| !host_files::is_mount_point(point))
    }
}

/// Coordinates the users of one copy.
#[derive(Debug, Default)]
pub(super) struct CopyAccess {
    /// Held by the receiver for as long as it runs, by a promotion, and by a deletion.
    pub(super) in_use: tokio::sync::Mutex<()>,
    /// Cancelled when a claim needs the copy. The receiver then exits.
    pub(super) claimed: CancellationToken,
    /// Held by blocking work, which goes on if its caller is cancelled.
    files: Mutex<()>,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::volumes) struct StandbyCopies {
    dir: PathBuf,
    /// The copies on the disk whose deletion has not begun.
    ids: Arc<Mutex<BTreeSet<StandbyId>>>,
    accesses: Arc<Mutex<BTreeMap<StandbyId, Arc<CopyAccess>>>>,
}

/// The records of one copy. All methods block.
#[derive(Debug)]
struct CopyDirectory(PathBuf);

impl CopyDirectory {
    fn manifest(&self) -> PathBuf {
        self.0.join(MANIFEST)
    }

    fn read(&self) -> io::Result<Option<CopyRecord>> {
        let path = self.0.join(RECORD);
        match fs::read(&path).map_err(muster_files::at(&path)) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| {
                let message = format!("{} is damaged ({error})", path.display());
                io::Error::new(ErrorKind::InvalidData, message)
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn write(&self, record: &CopyRecord) -> io::Result<()> {
        let path = self.0.join(RECORD);
        let text = serde_json::to_vec(record)?;
        write_atomically(&path, "new", 0o600, Durability::Full, |file| {
            file.write_all(&text)
        })
    }

    /// Creates an empty copy, unless there is one.
    fn create(&self, record: CopyRecord) -> io::Result<CopyRecord> {
        if let Some(present) = self.read()? {
            return Ok(present);
        }
        create_durably(&self.0)?;
        self.write(&record)?;
        for place in &record.places {
            create_durably(&place.path)?;
        }
        create_durably(&self.manifest())?;
        Ok(record)
    }

    /// Returns the record of a copy that can take further rounds. What is left of a copy that has lost files is
    /// deleted, so a new one can take its place. `has_missed_files` is true if a volume process has missed a tree.
    fn reopen(&self, has_missed_files: bool) -> Result<Option<CopyRecord>, StandbyFailure> {
        let Some(record) = self.read().map_err(disk_failure)? else {
            return Ok(None);
        };
        if record.is_promoted {
            return Err(other_failure("the copy has already been promoted"));
        }
        if record.places.iter().any(CopyPlace::has_lost_disk) {
            return Err(StandbyFailure::DiskMissing);
        }
        let lacks_tree = record.places.iter().any(|place| !place.tree().is_dir());
        if !self.has_directories(&record) || (has_missed_files && lacks_tree) {
            self.delete().map_err(disk_failure)?;
            return Ok(None);
        }
        Ok(Some(record))
    }

    fn has_directories(&self, record: &CopyRecord) -> bool {
        self.manifest().is_dir() && record.places.iter().all(|place| place.path.is_dir())
    }

    /// Deletes the copy. Fails without a change if one of its disks is not mounted.
    fn delete(&self) -> io::Result<()> {
        // A cancelled volume process holds this lock until it has exited.
        if let Ok(manifest) = File::open(self.manifest()) {
            flock(&manifest, FlockOperation::LockExclusive)?;
        }
        let places = self.read()?.map(|record| record.places).unwrap_or_default();
        if places.iter().any(CopyPlace::has_lost_disk) {
            return Err(io::Error::other("its disk is not mounted"));
        }
        // Without the manifest, nothing takes the remaining files for a round.
        remove_if_present(&self.manifest())?;
        for place in &places {
            remove_if_present(&place.path)?;
        }
        remove_if_present(&self.0)
    }
}

/// Creates a directory that only root can enter, and syncs the directories above it that may be new too.
fn create_durably(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for parent in path.ancestors().skip(1).take(3) {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match host_files::remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Classifies the last status of a volume process that has failed on a copy.
pub(super) fn process_failure(status: v1::VolumeJobStatus) -> StandbyFailure {
    if status.is_disk_full {
        StandbyFailure::DiskFull
    } else if status.is_data_missing {
        StandbyFailure::DiskMissing
    } else {
        StandbyFailure::Other(status.error)
    }
}

impl StandbyCopies {
    pub(in crate::volumes) fn new(host_volumes_dir: &Path) -> Self {
        Self {
            dir: host_volumes_dir.join("standby"),
            ids: Arc::default(),
            accesses: Arc::default(),
        }
    }

    /// Finds the copies that an earlier daemon has left. Blocks.
    pub(super) fn scan(&self) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        *self.ids.locked() = ids.collect();
    }

    pub(super) fn ids(&self) -> BTreeSet<StandbyId> {
        self.ids.locked().clone()
    }

    pub(super) fn access(&self, id: StandbyId) -> Arc<CopyAccess> {
        let mut accesses = self.accesses.locked();
        accesses.retain(|_, access| Arc::strong_count(access) > 1);
        accesses.entry(id).or_default().clone()
    }

    fn directory(&self, id: StandbyId) -> CopyDirectory {
        CopyDirectory(self.dir.join(id.to_string()))
    }

    /// Runs blocking work on a copy, after any earlier work on it has ended.
    async fn with_files<T: Send + 'static>(
        &self,
        id: StandbyId,
        work: impl FnOnce(&CopyDirectory) -> T + Send + 'static,
    ) -> executor::Result<T> {
        let access = self.access(id);
        let directory = self.directory(id);
        blocking(move || {
            let _files = access.files.locked();
            work(&directory)
        })
        .await
    }

    /// Returns the job for a volume process that works on this copy.
    pub(super) fn job(&self, id: StandbyId, record: &CopyRecord, action: Action) -> v1::VolumeJob {
        let names = record.places.iter().map(|place| place.volume.clone());
        let paths = record.places.iter().map(|place| &place.path);
        v1::VolumeJob {
            staging_paths: paths.map(|path| path.display().to_string()).collect(),
            manifest_path: self.directory(id).manifest().display().to_string(),
            ..job(id, action, names.collect())
        }
    }

    /// Finishes applying the committed round, and returns it. `None` if the copy has no round yet.
    pub(super) async fn inspect(
        &self,
        id: StandbyId,
    ) -> Result<Option<v1::RoundReport>, StandbyFailure> {
        let read = self.with_files(id, |directory| {
            match directory.read().map_err(disk_failure)? {
                Some(record) if record.is_promoted => Ok(None),
                Some(record) if !directory.has_directories(&record) => {
                    Err(StandbyFailure::DiskMissing)
                }
                record => Ok(record),
            }
        });
        let Some(record) = read.await.map_err(other_failure)?? else {
            return Ok(None);
        };
        let (status, _) = run_job(&self.job(id, &record, Action::ReplayRound), &[]).await;
        if status.state() == State::Done {
            return Ok(status.round);
        }
        if status.is_disk_full || status.is_data_missing {
            return Err(process_failure(status));
        }
        tracing::debug!(%id, reason = status.error, "a standby copy has no usable round");
        Ok(None)
    }

    /// Returns the files and the options of a volume in the copy that a claim names as its upload. `None` if the upload
    /// is no copy, or if an earlier claim has taken the files.
    pub(in crate::volumes) async fn take(
        &self,
        upload: UploadId,
        volume: &str,
    ) -> executor::Result<Option<(PathBuf, VolumeOptions)>> {
        let id = StandbyId::from_bits(upload.bits());
        if !self.ids.locked().contains(&id) {
            return Ok(None);
        }
        let access = self.access(id);
        access.claimed.cancel();
        let _in_use = access.in_use.lock().await;
        let Some(record) = self.promote(id).await? else {
            return Ok(None);
        };
        let place = record.places.iter().find(|place| place.volume == volume);
        let files = place.map(|place| (place.tree(), place.options.clone()));
        blocking(move || files.filter(|(tree, _)| tree.is_dir())).await
    }

    /// Makes the trees of all volumes those of the committed round, for good. The caller holds the copy's lock.
    async fn promote(&self, id: StandbyId) -> executor::Result<Option<CopyRecord>> {
        let read = self.with_files(id, CopyDirectory::read).await?;
        let Some(mut record) = read.map_err(|error| disk_error(&error))? else {
            return Ok(None);
        };
        if record.is_promoted {
            return Ok(Some(record));
        }
        let (status, _) = run_job(&self.job(id, &record, Action::ReplayRound), &[]).await;
        if status.state() != State::Done {
            return Err(ExecutorError::Failed(format!(
                "the standby copy cannot be used: {}",
                status.error
            )));
        }
        record.is_promoted = true;
        let written = self.with_files(id, |directory| {
            directory.write(&record).map(|()| Some(record))
        });
        written.await?.map_err(|error| disk_error(&error))
    }
}

impl Volumes {
    /// Returns the record of the order's copy, and creates the copy if there is none. A copy that has lost files begins
    /// again, so this is called only when the primary has connected.
    pub(super) async fn prepare_copy(
        &self,
        order: &StandbyOrder,
        has_missed_files: bool,
    ) -> Result<CopyRecord, StandbyFailure> {
        let id = order.id;
        let copies = &self.copies;
        copies.ids.locked().insert(id);
        let reopened = copies.with_files(id, move |directory| directory.reopen(has_missed_files));
        if let Some(record) = reopened.await.map_err(other_failure)?? {
            return Ok(record);
        }
        let mut paths = Vec::new();
        // Simulated containers have no data, so their copy is empty.
        if let Some(store) = self.executor.volumes() {
            for (index, claim) in order.claims.iter().enumerate() {
                let path = self.path_for_copy(store, id, index, claim).await;
                let options = order
                    .tasks
                    .iter()
                    .find_map(|task| options_of(task, &claim.name));
                paths.push((
                    claim.name.clone(),
                    options.unwrap_or_default(),
                    path.map_err(other_failure)?,
                ));
            }
        }
        let markers = order.claims.iter().map(|claim| claim.marker).collect();
        let created = copies.with_files(id, move |directory| {
            let places = paths.into_iter();
            directory.create(CopyRecord {
                places: places
                    .map(|(volume, options, path)| CopyPlace::new(volume, options, path))
                    .collect(),
                markers,
                is_promoted: false,
            })
        });
        created.await.map_err(other_failure)?.map_err(disk_failure)
    }

    /// Returns the directory for the copy of a volume. Fails if the copy could not take the volume's place here.
    async fn path_for_copy(
        &self,
        store: &dyn VolumeStore,
        id: StandbyId,
        index: usize,
        claim: &Claim,
    ) -> executor::Result<PathBuf> {
        let name = &claim.name;
        let engine_volume = match &claim.storage {
            Some(HostStorage::Bind(_)) => None,
            Some(HostStorage::Volume(_)) | None => store.find(name).await?,
        };
        let path = claim.storage.as_ref().map(HostStorage::path);
        if let Some(volume) = engine_volume
            && (volume.storage.as_ref().map(HostStorage::path) != path
                || (path.is_none() && volume.data.is_none()))
        {
            return Err(ExecutorError::Rejected(format!(
                "the standby's node has a volume {name} with other options; remove it there"
            )));
        }
        let Some(storage) = &claim.storage else {
            let place = store.former_directory(true).await?.ok_or_else(|| {
                ExecutorError::Failed("the engine has no place for a standby copy".to_owned())
            })?;
            return Ok(place.join(format!("standby-{id}-{index}")));
        };
        let shown_path = storage.path().to_owned();
        if storage.file_system().is_some() {
            return Err(ExecutorError::Rejected(format!(
                "volume {name} is on a device, which cannot have a standby copy"
            )));
        }
        let directory = self.open_on_host(store, name, storage).await?;
        let must_exist = matches!(storage, HostStorage::Volume(_));
        let volume_id = claim.marker.id;
        let checked = blocking(move || {
            // The path is not created, because its disk may just not be mounted.
            if must_exist && !directory.data().exists() {
                return Err(format!(
                    "the standby's node has no {shown_path}; create it there"
                ));
            }
            directory.check_standby(&shown_path, volume_id)?;
            Ok(directory.standby(id))
        });
        checked.await?.map_err(ExecutorError::Rejected)
    }

    /// Begins to remove a copy that no order needs. After a failure, the next daemon tries again. `has_same_history` is
    /// false if the managers may never have known the copy, because they have a restored state or another cluster.
    pub(super) fn discard_copy(
        &self,
        id: StandbyId,
        has_same_history: bool,
        replaced: Vec<Marker>,
    ) {
        self.copies.ids.locked().remove(&id);
        let volumes = self.clone();
        tokio::spawn(async move {
            match volumes.remove_copy(id, has_same_history, &replaced).await {
                Ok(()) => tracing::info!(%id, "removed a standby copy that is no longer needed"),
                Err(error) => tracing::warn!(%id, %error, "cannot remove a standby copy"),
            }
        });
    }

    async fn remove_copy(
        &self,
        id: StandbyId,
        has_same_history: bool,
        replaced: &[Marker],
    ) -> executor::Result<()> {
        let copies = &self.copies;
        let access = copies.access(id);
        let _in_use = access.in_use.lock().await;
        let record = copies.with_files(id, CopyDirectory::read).await?;
        let record = record.map_err(|error| disk_error(&error))?;
        let is_kept = match copies.inspect(id).await {
            Ok(Some(round)) => {
                may_be_only_copy(&round, has_same_history)
                    || record.is_some_and(|record| record.has_replaced_data(replaced))
            }
            // The claims have usually taken all trees of a promoted copy.
            Ok(None) => record.is_some_and(|record| record.is_promoted),
            Err(failure) => failure != StandbyFailure::DiskMissing,
        };
        if is_kept {
            self.keep_copy_as_removed(id).await?;
        }
        let deleted = copies.with_files(id, CopyDirectory::delete).await?;
        deleted.map_err(|error| disk_error(&error))
    }

    /// Turns the trees of a copy into removed data, which expires after seven days.
    async fn keep_copy_as_removed(&self, id: StandbyId) -> executor::Result<()> {
        let Some(store) = self.executor.volumes() else {
            return Ok(());
        };
        let record = self.copies.promote(id).await?;
        let Some((record, dir)) = record.zip(store.former_directory(true).await?) else {
            return Ok(());
        };
        let kept = blocking(move || add_to_removed(&RemovedData::new(dir), &record));
        kept.await?.map_err(|error| disk_error(&error))
    }
}

/// Returns whether the primary may have lost the data since this round.
fn may_be_only_copy(round: &v1::RoundReport, has_same_history: bool) -> bool {
    let age = round.age_ms.map(Duration::from_millis);
    let is_renewed = !round.is_age_estimated && age.is_some_and(|age| age <= RENEWED_AGE_MAX);
    !(has_same_history && is_renewed)
}

/// Renames each tree within its file system, and lists it among the removed data. Blocks.
fn add_to_removed(removed: &RemovedData, record: &CopyRecord) -> io::Result<()> {
    for place in record.places.iter().filter(|place| place.tree().is_dir()) {
        let mut new_path = place.path.clone().into_os_string();
        new_path.push("-removed");
        removed.add(
            UploadId::from_bits(rand::random()),
            &place.volume,
            FormerOrigin::OtherNode,
            &place.tree(),
            Some(new_path.into()),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::VolumeId,
        volume::{ExpectedContent, Marker},
    };
    use tempfile::TempDir;

    use super::*;
    use crate::volumes::directory::VolumeDirectory;

    const ID: StandbyId = StandbyId::from_bits(7);

    /// Returns a copy of the volume `db` that has the file `rows`.
    fn seeded() -> (TempDir, StandbyCopies, CopyRecord) {
        let scratch = tempfile::tempdir().unwrap();
        let copies = StandbyCopies::new(&scratch.path().join("records"));
        let place = CopyPlace::new(
            "db".to_owned(),
            VolumeOptions::default(),
            scratch.path().join("former/standby"),
        );
        let record = CopyRecord {
            places: vec![place.clone()],
            markers: vec![claim(1, ExpectedContent::Marked).marker],
            is_promoted: false,
        };
        let record = copies.directory(ID).create(record).unwrap();
        fs::create_dir(place.tree()).unwrap();
        fs::write(place.tree().join("rows"), "copied").unwrap();
        copies.scan();
        (scratch, copies, record)
    }

    fn claim(generation: u64, content: ExpectedContent) -> Claim {
        Claim {
            name: "db".to_owned(),
            marker: Marker {
                id: VolumeId::from_bits(1),
                generation,
            },
            content,
            storage: None,
        }
    }

    #[test]
    fn a_copy_survives_the_absence_of_its_disk() {
        let (scratch, copies, mut record) = seeded();
        let directory = copies.directory(ID);
        let disk = scratch.path().join("former");
        let unmounted = scratch.path().join("unmounted");
        record.places[0].mount_point = Some(disk.clone());
        directory.write(&record).unwrap();
        fs::rename(&disk, &unmounted).unwrap();
        assert_eq!(directory.reopen(true), Err(StandbyFailure::DiskMissing));
        assert!(directory.delete().is_err());
        assert!(!disk.exists());
        fs::rename(&unmounted, &disk).unwrap();
        assert_eq!(directory.reopen(true), Ok(Some(record)));
    }

    #[test]
    fn a_copy_whose_files_were_deleted_begins_again() {
        let (_scratch, copies, record) = seeded();
        let directory = copies.directory(ID);
        fs::remove_dir_all(record.places[0].tree()).unwrap();
        assert_eq!(directory.reopen(false), Ok(Some(record.clone())));
        assert_eq!(directory.reopen(true), Ok(None));
        assert!(!record.places[0].path.exists());
        assert!(!directory.manifest().exists());
    }

    #[tokio::test]
    async fn a_failback_keeps_the_writes_that_the_first_promotion_has_missed() {
        let (scratch, copies, mut record) = seeded();
        let data = scratch.path().join("db/files");
        let volume = VolumeDirectory::new(data.clone());
        let first = claim(1, ExpectedContent::New);
        volume.claim(&first, true).unwrap();
        fs::write(data.join("rows"), "missed").unwrap();
        assert!(volume.is_current(first.marker));
        volume
            .supersede(first.marker, "host2".to_owned(), true, None)
            .unwrap();
        assert!(!volume.is_current(first.marker), "it must send no round");

        record.is_promoted = true;
        copies.directory(ID).write(&record).unwrap();
        assert!(copies.directory(ID).reopen(true).is_err());
        let (tree, _) = copies.take(ID.upload(), "db").await.unwrap().unwrap();
        volume.stage(&tree, ID.upload()).unwrap();
        let promoted = claim(3, ExpectedContent::Imported(ID.upload()));
        volume.claim(&promoted, false).unwrap();
        assert_eq!(copies.take(ID.upload(), "db").await.unwrap(), None);
        copies.directory(ID).delete().unwrap();

        assert_eq!(fs::read_to_string(data.join("rows")).unwrap(), "copied");
        let former = volume.former().pop().unwrap();
        assert_eq!(fs::read_to_string(former.join("rows")).unwrap(), "missed");
        assert!(volume.has_missed_writes(&former));
        assert!(volume.expiring(first.marker).is_empty());
    }

    #[test]
    fn the_dismissed_files_of_an_earlier_generation_are_no_obstacle() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("media");
        fs::create_dir(&data).unwrap();
        let large = File::create(data.join("film")).unwrap();
        large.set_len(64 << 20).unwrap();
        let records = scratch.path().join("records");
        let volume = VolumeDirectory::of_path(records.join("media"), data)
            .with_last_claim(records.join("last"));
        let first = claim(1, ExpectedContent::Existing);
        assert!(volume.check_standby("media", first.marker.id).is_err());
        volume.claim(&first, false).unwrap();
        volume.forget().unwrap();
        assert_eq!(volume.check_standby("media", first.marker.id), Ok(()));
    }

    #[test]
    fn only_a_copy_that_was_just_renewed_is_deleted_at_once() {
        for (age_ms, is_age_estimated, has_same_history, is_kept) in [
            (Some(20_000), false, true, false),
            (Some(20_000), false, false, true),
            (Some(20_000), true, true, true),
            (Some(90_000), false, true, true),
            (None, false, true, true),
        ] {
            let round = v1::RoundReport {
                age_ms,
                is_age_estimated,
                ..v1::RoundReport::default()
            };
            assert_eq!(may_be_only_copy(&round, has_same_history), is_kept);
        }
    }

    #[test]
    fn a_copy_knows_whether_its_data_was_replaced() {
        let (_scratch, _copies, record) = seeded();
        let unchanged = claim(1, ExpectedContent::Marked).marker;
        let reset = claim(2, ExpectedContent::Reset).marker;
        let of_other_volume = Marker {
            id: VolumeId::from_bits(2),
            ..reset
        };
        assert!(!record.has_replaced_data(&[unchanged, of_other_volume]));
        assert!(record.has_replaced_data(&[of_other_volume, reset]));
    }

    #[test]
    fn a_copy_that_becomes_removed_data_outlives_its_record() {
        let (scratch, copies, record) = seeded();
        let removed = RemovedData::new(scratch.path().join("former"));
        add_to_removed(&removed, &record).unwrap();
        copies.directory(ID).delete().unwrap();
        let item = removed.items().unwrap().pop().unwrap();
        assert_eq!(item.volume(), "db");
        assert_eq!(
            fs::read_to_string(item.data().join("rows")).unwrap(),
            "copied"
        );
    }
}
