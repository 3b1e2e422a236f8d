//! Moves and restores on the simulated disks. The nodes have no sessions, so their reports go to the driver from here.

use muster_core::{
    cluster::liveness::ClusterView,
    command::OperationCommand,
    state::{
        BackupStore, OperationFailure, OperationKind, OperationSpec, OperationStep, State,
        StoredBackup, VolumeOperation,
    },
    volumes::operations::{
        driver,
        driver::{JobReport, JobState},
    },
};
use muster_manager::Handle;
use muster_types::{
    backup::Retention,
    file::SealedContent,
    id::{NodeId, OperationId, UploadId},
    schedule::Schedule,
    volume::{Claim, ExpectedContent},
};

use super::{Inner, PlantedBug, Volumes};
use crate::{chance::SeededRng, cluster::WORKERS, invariants::volumes::VolumeData};

const STORE: &str = "offsite";

#[derive(Clone, Copy, Debug)]
pub(super) enum StagedCopy {
    /// No task has used the volume.
    Empty,
    /// No task has used the backup.
    Restored,
    Of(VolumeData),
}

pub(super) fn request(state: &State, name: &str, chance: &SeededRng) -> Option<OperationCommand> {
    let to = *chance.pick(&WORKERS)?;
    let secret = SealedContent::new(Vec::new());
    let kind = if chance.permille(600) {
        OperationKind::Move {
            to,
            is_drain: false,
        }
    } else if state.operations().stores.is_empty() {
        let schedule = Schedule::new("@yearly", "UTC").ok()?;
        let store = BackupStore {
            name: STORE.to_owned(),
            url: "/".to_owned(),
            credentials: None,
            password: secret,
            schedule,
            keep: Retention::default(),
            is_read_only: false,
            is_inherited: false,
            key_directory: String::new(),
            successor: None,
        };
        return Some(OperationCommand::PutStore {
            store,
            is_update: false,
        });
    } else {
        OperationKind::Restore {
            others: Vec::new(),
            to,
            store: STORE.to_owned(),
            of: name.to_owned(),
            backup: StoredBackup::default(),
            key: secret,
            options: None,
        }
    };
    let id = OperationId::from_bits(chance.draw().into());
    Some(OperationCommand::Begin(OperationSpec {
        id,
        volumes: vec![name.to_owned()],
        kind,
        bytes_per_second: 0,
    }))
}

impl Inner {
    /// Returns the copy that the claim puts in place, unless the node has that generation or a later one.
    pub(super) fn staged(&self, place: &(NodeId, String), claim: &Claim) -> Option<StagedCopy> {
        let ExpectedContent::Imported(upload) = claim.content else {
            return None;
        };
        let marker = self.disks.get(place).and_then(|(_, marker)| *marker);
        self.uploads
            .get(&upload)
            .copied()
            .filter(|_| marker.is_none_or(|marker| marker.generation < claim.marker.generation))
    }

    fn read(&self, state: &State, row: &VolumeOperation) -> Option<StagedCopy> {
        let volume = state.volumes().get(row.spec.volumes.first()?)?;
        let place = (row.source?, volume.name.clone());
        let present = self
            .disks
            .get(&place)
            .filter(|(_, marker)| *marker == Some(volume.marker()));
        self.staged(&place, &volume.claim())
            .or(present.map(|(data, _)| StagedCopy::Of(*data)))
            .or((!volume.content.has_data()).then_some(StagedCopy::Empty))
    }
}

impl Volumes {
    /// Does the present step of each job, or fails it.
    pub async fn run_jobs(&self, leader: &Handle, chance: &SeededRng) {
        let liveness = leader.leases().liveness();
        let commands: Vec<_> = leader.replica().read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now: state.stamped(),
            };
            let rows = state
                .operations()
                .active
                .iter()
                .filter(|row| row.spec.target().is_some());
            rows.filter_map(|row| {
                let has_failed = chance.permille(50) || self.copy(state, row).is_none();
                let failure =
                    has_failed.then(|| OperationFailure::Job("the copy failed".to_owned()));
                let report = JobReport {
                    state: JobState::Done,
                    failure,
                    ..JobReport::default()
                };
                driver::next(view, row, &report, &report)
            })
            .collect()
        });
        for command in commands {
            let _ = leader.replica().propose(command.into()).await;
        }
    }

    fn copy(&self, state: &State, row: &VolumeOperation) -> Option<()> {
        let mut inner = self.inner();
        let upload = UploadId::from_bits(row.spec.id.bits());
        let step = if self.bug == Some(PlantedBug::SkipsFinalCopy) {
            OperationStep::Copy
        } else {
            OperationStep::FinalCopy
        };
        if row.spec.is_restore() {
            inner.uploads.insert(upload, StagedCopy::Restored);
        } else if row.step == step {
            let copy = inner.read(state, row)?;
            inner.uploads.entry(upload).or_insert(copy);
        }
        Some(())
    }
}
