//! Backups on demand. A request takes from the volume's settings what it leaves out.

use muster_core::{
    operations::{BackupDemand, BackupReason, OperationSpec, backups},
    state::{BackupSubject, State},
    volumes,
};
use muster_proto::v1;
use muster_types::{
    backup::{BackupMethod, BackupPolicy, Retention},
    runs::RUN_OF,
};
use tonic::Status;

use super::{Control, operations::readable, stores};
use crate::{api::control::request::RequestContext, status};

/// Maximum length of a backup's command, which is stored with the operation.
const COMMAND_BYTES_MAX: usize = 16 << 10;

impl Control {
    pub(super) async fn begin_backup(
        &self,
        context: RequestContext,
        request: v1::BackUpVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        if request
            .command
            .as_ref()
            .is_some_and(|command| command.len() > COMMAND_BYTES_MAX)
        {
            return Err(Status::invalid_argument(
                "the command is longer than 16 KiB; put it into a script",
            ));
        }
        self.begin_operation(context, |view| {
            let subject = match request.name.as_str() {
                "" => BackupSubject::State(request.store.clone()),
                _ => BackupSubject::Volume(readable(view, request.name.clone())?),
            };
            if matches!(subject, BackupSubject::State(_))
                && backups::in_progress(view.state, &subject).is_some()
            {
                return Err(Status::unavailable(
                    "another backup of the cluster's state is in progress; try again in a moment",
                ));
            }
            let store = stores::chosen(view.state, &subject, &request.store)?
                .name
                .clone();
            let own = backups::policies(view.state)
                .remove(&subject)
                .map(|(policy, _)| policy)
                .unwrap_or_default();
            let has_own_command = matches!(own.method, BackupMethod::Command(_));
            let method = match (request.method.as_deref(), request.command.as_deref()) {
                (method, None) if method.is_none_or(|method| method == own.method.name()) => {
                    own.method
                }
                (method, command) => {
                    BackupMethod::parse(method, command).map_err(Status::invalid_argument)?
                }
            };
            match (&subject, &method, request.service.as_deref()) {
                (BackupSubject::Volume(name), BackupMethod::Command(_), named) => {
                    check_service(view.state, name, named, has_own_command)?
                }
                (_, _, Some(_)) => {
                    return Err(Status::invalid_argument("only a command runs in a service; add --command, or leave out --service"));
                }
                (_, _, None) => {}
            }
            let keep = match &request.keep {
                Some(keep) => Retention::parse(keep).map_err(|error| status::malformed(&error))?,
                // It would take the place of the scheduled backup of its day, which may be the good one.
                None if own.store == store
                    && (own.schedule.is_none()
                        || own.keep.0.keys().all(|period| period == "last")) =>
                {
                    own.keep
                }
                None => Retention::default(),
            };
            let names_retention = request.keep.is_some();
            if view.state.operations().is_inherited(&store) && (request.checks || names_retention && !keep.0.is_empty()) {
                return Err(Status::failed_precondition(format!(
                    "this cluster was restored, and removes nothing from store {store}; leave out --keep and --check, or run \
                     `muster backup-store update --replace-original {store}` if the original is gone for good"
                )));
            }
            let schedule = own.schedule.filter(|_| own.store == store);
            let policy = BackupPolicy {
                store,
                method,
                keep,
                schedule,
            };
            let spec = backups::spec(
                view,
                context.operation(),
                &subject,
                policy,
                None,
                request.checks,
                BackupReason::Demand(BackupDemand {
                    names_retention,
                    accepts_size: request.accepts_size,
                    service: request.service,
                }),
            );
            Ok(OperationSpec {
                bytes_per_second: request.bytes_per_second,
                ..spec
            })
        })
        .await
    }
}

/// Rejects a command for which several services, or none, come into question. `has_service` is true if the volume's
/// settings choose one.
fn check_service(
    state: &State,
    volume: &str,
    named: Option<&str>,
    has_service: bool,
) -> Result<(), Status> {
    let users = state
        .services()
        .filter(|service| !service.spec.labels.contains_key(RUN_OF));
    let mounts = users.flat_map(|service| {
        volumes::of_service(state, service).map(move |mounted| (service, mounted))
    });
    let mut mounts = mounts.filter(|(_, mounted)| mounted.name == volume);
    if let Some(named) = named {
        return mounts.any(|(service, _)| service.spec.name == named).then_some(()).ok_or_else(|| {
            Status::failed_precondition(format!(
                "no service {named} mounts volume {volume}; `muster volume ls` shows its services"
            ))
        });
    }
    let writers = mounts
        .filter(|(service, mounted)| mounted.mount.is_exclusive() && !service.spec.mode.is_job());
    let mut writers = Vec::from_iter(writers.map(|(service, _)| service.spec.name.as_str()));
    writers.sort_unstable();
    writers.dedup();
    if has_service || writers.len() <= 1 {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "several services write to volume {volume} ({}); choose the one that runs the command with --service",
        writers.join(", ")
    )))
}
