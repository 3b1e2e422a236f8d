//! Begins a backup that a user requests, of a volume or of the cluster's state.
//!
//! Whatever the request leaves out comes from the backup settings of the volume. Unless the request asks for one
//! volume alone, a method that captures a single moment also backs up the other volumes of its group.

use std::collections::BTreeMap;

use muster_core::{
    cluster::liveness::ClusterView,
    state::{BackupDemand, BackupPart, BackupReason, BackupSubject, OperationSpec, State},
    volumes,
    volumes::operations::{
        backups, backups::Policies, default_backups, default_backups::DefaultBackup, groups,
    },
};
use muster_proto::v1;
use muster_types::backup::{BackupMethod, BackupPolicy, Retention};
use tonic::Status;

use super::{VolumesApi, operations::readable_volume, stores};
use crate::{api::handling::request::RequestContext, status};

/// Maximum length of a backup's command, which is stored with the operation.
const COMMAND_BYTES_MAX: usize = 16 << 10;

impl VolumesApi {
    pub(super) async fn begin_backup(
        &self,
        context: RequestContext,
        request: v1::BackUpVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        check_command(request.command.as_deref())?;
        self.begin_operation(context, |view| backup_spec(view, context, request))
            .await
    }
}

/// Turns the request into the spec of an operation.
pub(super) fn backup_spec(
    view: ClusterView<'_>,
    context: RequestContext,
    request: v1::BackUpVolumeRequest,
) -> Result<OperationSpec, Status> {
    let subject = match request.name.as_str() {
        "" => BackupSubject::State(request.store.clone()),
        _ => BackupSubject::Volume(readable_volume(view, request.name.clone())?),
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
    let policies = backups::policies(view.state);
    let method = chosen_method(
        view.state,
        &subject,
        configured_policy(&policies, &subject),
        &request,
    )?;
    let requested_keep = request
        .keep
        .as_deref()
        .map(Retention::parse)
        .transpose()
        .map_err(|error| status::malformed(&error))?;
    if view.state.operations().is_inherited(&store)
        && (request.checks
            || requested_keep
                .as_ref()
                .is_some_and(|keep| !keep.0.is_empty()))
    {
        return Err(Status::failed_precondition(format!(
            "this cluster was restored, and removes nothing from store {store}; leave out \
                     --keep and --check, or run \
                     `muster backup-store update --replace-original {store}` if the original is \
                     gone for good"
        )));
    }
    let defaults = default_backups::all(view.state, view.now);
    let settings = PartSettings {
        policies: &policies,
        defaults: &defaults,
        store: &store,
        method: &method,
        requested_keep: requested_keep.as_ref(),
        checks_all: request.checks,
    };
    let companions = match &subject {
        BackupSubject::Volume(name) if method.has_moment() && !request.is_alone => {
            groups::backed_up_with(view.state, &policies, name).split_off(1)
        }
        _ => Vec::new(),
    };
    let companions = companions.into_iter().map(|name| {
        (
            name.clone(),
            settings.part(view, &BackupSubject::Volume(name)),
        )
    });
    let reason = BackupReason::Demand(BackupDemand {
        names_retention: requested_keep.is_some(),
        accepts_size: request.accepts_size,
        service: request.service,
    });
    let first = (&subject, settings.part(view, &subject));
    let spec = backups::spec(context.operation(), first, companions.collect(), reason);
    Ok(OperationSpec {
        bytes_per_second: request.bytes_per_second,
        ..spec
    })
}

/// The settings from which each part of a requested backup gets its policy.
struct PartSettings<'a> {
    policies: &'a Policies,
    defaults: &'a BTreeMap<String, DefaultBackup>,
    store: &'a str,
    method: &'a BackupMethod,
    requested_keep: Option<&'a Retention>,
    checks_all: bool,
}

impl PartSettings<'_> {
    /// Returns the part that backs up `subject`. The subject's policy applies only if it names the chosen store.
    fn part(&self, view: ClusterView<'_>, subject: &BackupSubject) -> BackupPart {
        let mut configured = configured_policy(self.policies, subject);
        if configured.store != self.store {
            configured = BackupPolicy::default();
        }
        let keep = self
            .requested_keep
            .cloned()
            .unwrap_or_else(|| retention_on_demand(&configured));
        let default = match subject {
            BackupSubject::Volume(name) => self.defaults.get(name),
            BackupSubject::State(_) | BackupSubject::Verification(_) => None,
        };
        let policy = BackupPolicy {
            store: self.store.to_owned(),
            method: self.method.clone(),
            keep,
            is_default: default.is_some_and(|default| default.store() == Some(self.store)),
            ..configured
        };
        backups::part(view, subject, policy, None, self.checks_all)
    }
}

/// Returns the policy of `subject`, or an empty policy if it has none.
fn configured_policy(policies: &Policies, subject: &BackupSubject) -> BackupPolicy {
    policies
        .get(subject)
        .map(|(policy, _)| policy.clone())
        .unwrap_or_default()
}

/// Returns the retention for a backup whose request names none.
///
/// A retention by periods does not apply if the volume has a schedule. The new backup would displace the scheduled
/// backup of its day, which may be the good one.
fn retention_on_demand(policy: &BackupPolicy) -> Retention {
    let keeps_only_last = policy.keep.0.keys().all(|period| period == "last");
    if policy.schedule.is_none() || keeps_only_last {
        policy.keep.clone()
    } else {
        Retention::default()
    }
}

/// Returns the method that the request names, or else the configured one. Checks that a service can run its command.
fn chosen_method(
    state: &State,
    subject: &BackupSubject,
    configured: BackupPolicy,
    request: &v1::BackUpVolumeRequest,
) -> Result<BackupMethod, Status> {
    let has_configured_command = matches!(configured.method, BackupMethod::Command(_));
    let method = match (request.method.as_deref(), request.command.as_deref()) {
        (method, None) if method.is_none_or(|method| method == configured.method.name()) => {
            configured.method
        }
        (method, command) => {
            BackupMethod::parse(method, command).map_err(Status::invalid_argument)?
        }
    };
    match (subject, &method, request.service.as_deref()) {
        (_, BackupMethod::Command(_), None) if has_configured_command => {}
        (BackupSubject::Volume(name), BackupMethod::Command(_), service) => {
            command_service(state, name, service, "--service")?;
        }
        (_, _, Some(_)) => {
            return Err(Status::invalid_argument(
                "only a command runs in a service; add --command, or leave out --service",
            ));
        }
        (_, _, None) => {}
    }
    Ok(method)
}

pub(super) fn check_command(command: Option<&str>) -> Result<(), Status> {
    if command.is_some_and(|command| command.len() > COMMAND_BYTES_MAX) {
        return Err(Status::invalid_argument(
            "the command is longer than 16 KiB; put it into a script",
        ));
    }
    Ok(())
}

/// Returns the service that runs a command for the volume: the named one, or else the only writer. Returns `None` if
/// no service writes to the volume. `flag` is the option with which the user can name a service.
pub(super) fn command_service(
    state: &State,
    volume: &str,
    named: Option<&str>,
    flag: &str,
) -> Result<Option<String>, Status> {
    let users = state
        .services()
        .filter(|service| service.spec.role.run_kind().is_none());
    let mounts = users.flat_map(|service| {
        volumes::of_service(state, service).map(move |mounted| (service, mounted))
    });
    let mut mounts = mounts.filter(|(_, mounted)| mounted.name == volume);
    if let Some(named) = named {
        if mounts.any(|(service, _)| service.spec.name == named) {
            return Ok(Some(named.to_owned()));
        }
        return Err(Status::failed_precondition(format!(
            "no service {named} mounts volume {volume}; `muster volume ls` shows its \
                     services"
        )));
    }
    let writers = mounts
        .filter(|(service, mounted)| mounted.mount.is_exclusive() && !service.spec.mode.is_job());
    let mut writers: Vec<_> = writers
        .map(|(service, _)| service.spec.name.as_str())
        .collect();
    writers.sort_unstable();
    writers.dedup();
    if writers.len() <= 1 {
        return Ok(writers.pop().map(str::to_owned));
    }
    Err(Status::failed_precondition(format!(
        "several services write to volume {volume} ({}); choose the one that runs the command \
         with {flag}",
        writers.join(", ")
    )))
}
