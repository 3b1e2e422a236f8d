//! A temporary volume with the files of a backup, from which `muster volume export --from` reads.
//!
//! The copy is an ordinary `volume restore --as`. The command removes it again, also after an error or a signal. If the
//! command cannot do that, it says how.

use std::time::Duration;

use muster_proto::v1::{self, volume_operation::Step};
use muster_types::{backup::NO_SCHEDULE, time::Timestamp};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{operation, progress, rm};
use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::text::{ago, one_line},
    out::Out,
};

/// Maximum wait until the node has made the restored files the volume's data.
const CLAIM_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct BackupCopy {
    /// Name of the temporary volume.
    pub(super) name: String,
    restore: v1::VolumeOperation,
}

impl BackupCopy {
    /// Begins to restore the requested backup, or only its `path`, under a new name. The caller has to call
    /// [`Self::remove`].
    pub(super) async fn begin(
        daemon: &Daemon,
        request: v1::RestoreVolumeRequest,
        path: Option<&str>,
    ) -> Result<Self, Error> {
        let name = format!("muster-export-{:012x}", rand::random::<u64>() >> 16);
        let request = v1::RestoreVolumeRequest {
            new_name: name.clone(),
            ..request
        };
        let restore = operation::send_restore(daemon, request, path).await?;
        Ok(Self { name, restore })
    }

    /// Waits until the volume has the files. It prints nothing to standard output, which may get the archive.
    pub(super) async fn wait(
        &self,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        context.out.warn(&self.restore.warnings);
        let finished =
            progress::poll_until_finished(daemon, self.restore.clone(), false, context.out).await;
        context.out.leave_live(&[]);
        let finished = finished?;
        let backup = finished.backup.clone().unwrap_or_default();
        let id = backup.short_id();
        if finished.step() == Step::Failed {
            return Err(Error::Failed(format!(
                "backup {id} was not exported: {}",
                one_line(&finished.error)
            )));
        }
        let age = ago(
            Timestamp::from_millis(backup.created_at),
            context.environment.now(),
        );
        context
            .out
            .note(format_args!("exporting from backup {id}, made {age}"));
        self.decline_backups(daemon).await;
        self.wait_for_claim(daemon).await
    }

    /// Waits until the node has marked the volume. An earlier export would be empty.
    async fn wait_for_claim(&self, daemon: &Daemon) -> Result<(), Error> {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            let volume = daemon.volume(&self.name).await?;
            if volume.copies.iter().any(|copy| copy.generation > 0) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::Failed(format!(
                    "node {} has not reported the restored files; try again, or choose another with --node",
                    volume.node_name
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps a long export from getting a default backup of its copy. The export works without that.
    async fn decline_backups(&self, daemon: &Daemon) {
        let request = v1::UpdateVolumesRequest {
            names: vec![self.name.clone()],
            backup: Some(v1::BackupSettingsChange {
                schedule: Some(NO_SCHEDULE.to_owned()),
                ..v1::BackupSettingsChange::default()
            }),
        };
        drop(daemon.volumes().update_volumes(request).await);
    }

    /// Cancels the restore if it still runs, and deletes the volume for good.
    pub(super) async fn remove(self, daemon: &Daemon, out: &mut Out) {
        let name = self.name;
        let cancel = v1::CancelVolumeOperationRequest { name: name.clone() };
        // This is rejected if the restore has finished.
        drop(daemon.volumes().cancel_volume_operation(cancel).await);
        let request = v1::DeleteVolumeRequest {
            name: name.clone(),
            now: true,
            ..v1::DeleteVolumeRequest::default()
        };
        if let Err(error) = rm::send_removal(daemon, &request, out).await
            && error.code() != Some(Code::NotFound)
        {
            out.warn(&[format!(
                "the temporary volume {name} may remain ({error}); remove it with `muster volume rm --now {name}`"
            )]);
        }
    }
}
