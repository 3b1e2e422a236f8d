//! The request behind a button. The same value is planned and then sent.

use muster_cli::{
    commands::{service::update::PreparedUpdate, volume::standby::PromotionPlan},
    connect::Daemon,
    error::Error,
    view::ServiceView,
};
use muster_proto::v1;
use muster_types::service::Mode;

use super::{ActionKind, ActionRequest};

pub(super) enum ActionCall {
    Update(Box<ServiceView>, Box<v1::UpdateServiceRequest>),
    RollBack(Box<ServiceView>, v1::RollbackServiceRequest),
    Resume(Box<ServiceView>),
    Promote(Box<ServiceView>),
    RollBackStack(Box<v1::DeployStackRequest>),
    UpdateNode(v1::UpdateNodeRequest),
    BackUp(v1::BackUpVolumeRequest),
    Verify(v1::VerifyVolumeRequest),
    Restore(v1::RestoreVolumeRequest),
    /// With the result of its dry run.
    RestoreStack(Box<v1::RestoreStackResponse>, v1::RestoreStackRequest),
    PromoteCopy(Box<PromotionPlan>, v1::PromoteVolumeRequest),
    Job(JobVerb, v1::JobRequest),
}

#[derive(Clone, Copy)]
pub(super) enum JobVerb {
    Start,
    Stop,
    Pause,
    Resume,
}

/// Returns the id of the volume's newest backup. The request names it, so a later one cannot replace the confirmed one.
async fn newest_backup(daemon: &Daemon, name: &str) -> Result<String, Error> {
    let request = v1::ListBackupsRequest {
        name: name.to_owned(),
        store: String::new(),
    };
    let listed = daemon.volumes().list_backups(request).await?.into_inner();
    let volumes = daemon.list_volumes(Vec::new(), false).await?;
    let has_regular_dumps = volumes
        .iter()
        .filter(|volume| volume.name == name)
        .filter_map(|volume| volume.backup.as_ref())
        .any(|status| status.method == "command");
    // As in `volume restore`, an occasional dump does not displace the backups of the files. The last of the
    // others is the newest, also if a wrong clock has given an earlier one a later date.
    let newest = listed
        .backups
        .into_iter()
        .filter(|backup| backup.origin() == v1::stored_backup::Origin::Own)
        .max_by_key(|backup| has_regular_dumps || !backup.is_dump);
    match newest {
        Some(backup) if backup.shrunk_from_bytes.is_none() => Ok(backup.id),
        Some(_) => Err(Error::Failed(format!(
            "the newest backup of {name} is far smaller than those before it; choose one on the volume's page"
        ))),
        None => Err(Error::Failed(format!(
            "the store has no backup that {name} itself has made; the volume's page lists any others"
        ))),
    }
}

async fn prepare_stack_restore(
    daemon: &Daemon,
    request: &ActionRequest,
) -> Result<ActionCall, Error> {
    let dry_run = v1::RestoreStackRequest {
        stack: request.name.clone(),
        backup_id: request.backup.clone(),
        is_dry_run: true,
        ..Default::default()
    };
    let response = daemon.volumes().restore_stack(dry_run.clone()).await?;
    let planned = response.into_inner();
    let backup = planned.backup.clone().unwrap_or_default();
    let restore = v1::RestoreStackRequest {
        confirmed_ids: backup.backup_ids(),
        backup_id: backup.id,
        is_dry_run: false,
        ..dry_run
    };
    Ok(ActionCall::RestoreStack(Box::new(planned), restore))
}

impl ActionCall {
    pub(super) async fn prepare(daemon: &Daemon, request: &ActionRequest) -> Result<Self, Error> {
        let kind = request.kind;
        let name = request.name.clone();
        let number = request.number;
        let job = |verb| {
            Self::Job(
                verb,
                v1::JobRequest {
                    service: request.name.clone(),
                    detached: None,
                },
            )
        };
        Ok(match kind {
            ActionKind::Scale | ActionKind::Restart => {
                let service = daemon.service(&name).await?;
                let mut spec = service.spec.clone();
                if kind == ActionKind::Scale {
                    spec.mode = Mode::Replicated {
                        replicas: number.try_into().unwrap_or(u32::MAX),
                    };
                } else {
                    spec.task.force_update = spec.task.force_update.wrapping_add(1);
                }
                let update = PreparedUpdate::request(&service, &spec);
                Self::Update(service.into(), update.into())
            }
            ActionKind::Resume => Self::Resume(Box::new(daemon.service(&name).await?)),
            ActionKind::Promote | ActionKind::RollBack => {
                let service = Box::new(daemon.service(&name).await?);
                if number != 0 && service.template_version != number {
                    return Err(Error::Failed(
                        "the service has changed meanwhile; check its page, and try again"
                            .to_owned(),
                    ));
                }
                let id = service.id.clone();
                let version = service.version;
                if kind == ActionKind::Promote {
                    Self::Promote(service)
                } else {
                    Self::RollBack(service, v1::RollbackServiceRequest { id, version })
                }
            }
            ActionKind::RollBackStack => Self::RollBackStack(Box::new(v1::DeployStackRequest {
                stack: name,
                target: Some(v1::deploy_stack_request::Target::RollbackTo(number)),
                restore_secrets: false,
            })),
            ActionKind::Drain | ActionKind::Activate => {
                let node = daemon.node(&name).await?;
                let availability = if kind == ActionKind::Drain {
                    v1::Availability::Drain
                } else {
                    v1::Availability::Active
                };
                Self::UpdateNode(v1::UpdateNodeRequest {
                    node: node.id,
                    version: node.version,
                    availability: availability.into(),
                    labels: node.labels,
                    ..Default::default()
                })
            }
            ActionKind::BackUp => Self::BackUp(v1::BackUpVolumeRequest {
                name,
                ..Default::default()
            }),
            ActionKind::Verify => Self::Verify(v1::VerifyVolumeRequest {
                name,
                ..Default::default()
            }),
            ActionKind::Restore => {
                let backup_id = if request.backup.is_empty() {
                    newest_backup(daemon, &name).await?
                } else {
                    request.backup.clone()
                };
                Self::Restore(v1::RestoreVolumeRequest {
                    name,
                    backup_id,
                    ..Default::default()
                })
            }
            ActionKind::RestoreStack => prepare_stack_restore(daemon, request).await?,
            ActionKind::PromoteCopy | ActionKind::PromoteCopyOfHostOff => {
                let volumes = daemon.list_volumes(Vec::new(), false).await?;
                let promotion = PromotionPlan::of(&name, &volumes)?;
                let request = v1::PromoteVolumeRequest {
                    name,
                    standby_id: promotion.standby.id.clone(),
                    is_host_off: kind == ActionKind::PromoteCopyOfHostOff,
                };
                Self::PromoteCopy(Box::new(promotion), request)
            }
            ActionKind::StartJob => job(JobVerb::Start),
            ActionKind::StopJob => job(JobVerb::Stop),
            ActionKind::PauseJob => job(JobVerb::Pause),
            ActionKind::ResumeJob => job(JobVerb::Resume),
        })
    }

    pub(super) async fn make(self, daemon: &Daemon, name: &str) -> Result<String, Error> {
        let mut control = daemon.control();
        let mut volumes = daemon.volumes();
        let mut jobs = daemon.jobs();
        let (what, warnings) = match self {
            Self::Update(_, request) => (
                "update",
                control
                    .update_service(*request)
                    .await?
                    .into_inner()
                    .warnings,
            ),
            Self::RollBack(_, request) => (
                "rollback",
                control
                    .rollback_service(request)
                    .await?
                    .into_inner()
                    .warnings,
            ),
            Self::Resume(service) => {
                let request = v1::SteerRolloutRequest {
                    id: service.id,
                    version: service.version,
                };
                let response = control.resume_rollout(request).await?;
                ("rest of the rollout", response.into_inner().warnings)
            }
            Self::Promote(service) => {
                let request = v1::SteerRolloutRequest {
                    id: service.id,
                    version: service.version,
                };
                (
                    "promotion",
                    control
                        .promote_service(request)
                        .await?
                        .into_inner()
                        .warnings,
                )
            }
            Self::RollBackStack(request) => {
                let begun = daemon.stacks().deploy_stack(*request).await?.into_inner();
                if begun.unchanged {
                    return Ok(format!("stack {name} is unchanged"));
                }
                ("rollback", begun.plan.unwrap_or_default().warnings)
            }
            Self::UpdateNode(request) => {
                let what = if request.availability() == v1::Availability::Drain {
                    "drain"
                } else {
                    "activation"
                };
                (
                    what,
                    control.update_node(request).await?.into_inner().warnings,
                )
            }
            Self::BackUp(request) => (
                "backup",
                volumes.back_up_volume(request).await?.into_inner().warnings,
            ),
            Self::Verify(request) => (
                "verification",
                volumes.verify_volume(request).await?.into_inner().warnings,
            ),
            Self::Restore(request) => (
                "restore",
                volumes.restore_volume(request).await?.into_inner().warnings,
            ),
            Self::RestoreStack(_, request) => {
                let response = volumes.restore_stack(request).await?;
                ("restore", response.into_inner().warnings)
            }
            Self::PromoteCopy(_, request) => {
                volumes.promote_volume(request).await?;
                ("promotion", Vec::new())
            }
            Self::Job(verb, request) => {
                let (response, result) = match verb {
                    JobVerb::Start => (jobs.start_job(request).await, "has a new run"),
                    JobVerb::Stop => (jobs.stop_job(request).await, "stops its run"),
                    JobVerb::Pause => (jobs.pause_job(request).await, "is paused"),
                    JobVerb::Resume => {
                        (jobs.resume_job(request).await, "follows its schedule again")
                    }
                };
                return Ok(response.map(|_| format!("job {name} {result}"))?);
            }
        };
        Ok([vec![format!("the {what} of {name} has begun")], warnings]
            .concat()
            .join("; "))
    }
}
