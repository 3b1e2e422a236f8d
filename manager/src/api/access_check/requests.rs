//! The check of each RPC's request. An RPC without an arm here is denied to every role but admin.

use bytes::Bytes;
use muster_core::{
    state::{BackupSubject, CommandOutcome},
    volumes::operations::{backups, groups},
};
use muster_proto::{rights::Rpc, v1};
use muster_types::{
    access::{AccessRole, EVERY_STACK, Grant, GrantKind},
    stack::owner,
};
use prost::Message;
use tonic::{Code, Status};

use super::objects::{RequestCheck, Verdict, found};
use crate::{
    api::{events::exec, handling::lookup},
    status,
};

#[derive(Debug)]
pub(super) enum CheckedRequest {
    /// The message for the handler.
    Passed(Bytes),
    /// The response of the first attempt, which has removed or changed the object.
    Repeated(Bytes),
}

pub(super) fn check(
    check: &mut RequestCheck<'_>,
    mut message: Bytes,
    first: Option<CommandOutcome>,
) -> Result<CheckedRequest, Status> {
    let verdict = dispatch(check, &mut message);
    check.role(check.right.role, &format!("`{}`", check.call.action))?;
    match (verdict, first) {
        // The handler reports the mistakes of a caller that may do everything.
        _ if check.token.is_none() => {}
        (Err(error), Some(first)) if matches!(error.code(), Code::NotFound | Code::Aborted) => {
            return repetition(check.right.rpc, first).unwrap_or(Err(error));
        }
        (verdict, _) => verdict.and_then(|()| check.check_grants())?,
    }
    Ok(CheckedRequest::Passed(message))
}

fn repetition(rpc: Rpc, first: CommandOutcome) -> Option<Result<CheckedRequest, Status>> {
    let response: fn(u64) -> Vec<u8> = match rpc {
        Rpc::RemoveService | Rpc::RemoveNetwork | Rpc::RemoveFile | Rpc::StopJob => |_| Vec::new(),
        Rpc::UpdateService | Rpc::RollbackService => |version| {
            let warnings = Vec::new();
            v1::UpdateServiceResponse { version, warnings }.encode_to_vec()
        },
        _ => return None,
    };
    let version = status::accepted(first);
    Some(version.map(|version| CheckedRequest::Repeated(response(version.0).into())))
}

fn dispatch(check: &mut RequestCheck<'_>, message: &mut Bytes) -> Verdict {
    macro_rules! with {
        (|$request:ident: $kind:ident| $body:expr) => {{
            let $request = &mut v1::$kind::decode(message.clone())
                .map_err(|error| status::malformed(&error))?;
            $body?;
            if check.token.is_some() {
                *message = $request.encode_to_vec().into();
            }
        }};
    }
    match check.right.rpc {
        Rpc::CreateService => with!(|it: CreateServiceRequest| check.create_service(it)),
        Rpc::UpdateService => with!(|it: UpdateServiceRequest| check.update_service(it)),
        Rpc::RollbackService => {
            with!(|it: RollbackServiceRequest| check.roll_back_service(it))
        }
        Rpc::PreviewServices => with!(|it: PreviewServicesRequest| preview(check, it)),
        Rpc::PauseRollout | Rpc::ResumeRollout | Rpc::PromoteService => {
            with!(|it: SteerRolloutRequest| check.service(&mut it.id))
        }
        Rpc::RemoveService => with!(|it: RemoveServiceRequest| check.service(&mut it.id)),
        Rpc::GetService => with!(|it: GetServiceRequest| check.service(&mut it.service)),
        Rpc::WatchService => with!(|it: WatchServiceRequest| check.service(&mut it.service)),
        Rpc::ListTasks => with!(|it: ListTasksRequest| (!it.service_id.is_empty())
            .then(|| check.service(&mut it.service_id))
            .transpose()),
        Rpc::ServiceLogs => with!(|it: ServiceLogsRequest| if it.stack.is_empty() {
            check.service(&mut it.service_id).map(drop)
        } else {
            check.stack(&it.stack)
        }),
        Rpc::CreateNetwork => with!(|it: CreateNetworkRequest| {
            let spec = it.spec.get_or_insert_default();
            check.new_object(&spec.name, &mut spec.labels)?;
            check.new_network(spec)
        }),
        Rpc::RemoveNetwork => {
            with!(|it: RemoveNetworkRequest| network(check, &mut it.network))
        }
        Rpc::GetNetwork => with!(|it: GetNetworkRequest| network(check, &mut it.network)),
        Rpc::CreateFile => with!(|it: CreateFileRequest| {
            let spec = it.spec.get_or_insert_default();
            check.file_kind(spec.kind())?;
            check.new_object(&spec.name, &mut spec.labels)
        }),
        Rpc::UpdateFile => {
            with!(|it: UpdateFileRequest| check.file(it.kind(), &mut it.file, Some(&it.labels)))
        }
        Rpc::RemoveFile => {
            with!(|it: RemoveFileRequest| check.file(it.kind(), &mut it.file, None))
        }
        Rpc::GetFile => with!(|it: GetFileRequest| check.file(it.kind(), &mut it.file, None)),
        Rpc::ListJobs => with!(|it: JobRequest| (!it.service.is_empty())
            .then(|| check.service(&mut it.service))
            .transpose()),
        Rpc::StartJob | Rpc::StopJob | Rpc::PauseJob | Rpc::ResumeJob | Rpc::KeepRun => {
            with!(|it: JobRequest| check.service(&mut it.service))
        }
        Rpc::CreateRun => with!(|it: JobRequest| check
            .service(&mut it.service)
            .map(|service| check.policy().map(|policy| policy.present(&service.spec)))),
        Rpc::BeginPush | Rpc::FinishPush => with!(|it: PushRequest| {
            check
                .policy()
                .into_iter()
                .for_each(|policy| policy.image(&it.name));
            check.name(&it.name)
        }),
        Rpc::RemoveClusterImages => {
            with!(|it: RemoveClusterImagesRequest| match it.names.join(" ") {
                names if names.is_empty() => check.name("unused images"),
                names => check.name(&names),
            })
        }
        Rpc::Exec => with!(|it: ExecInput| command(check, it)),
        Rpc::PlanStack | Rpc::DeployStack => {
            with!(|it: DeployStackRequest| check.deploy(it))
        }
        Rpc::WatchStack => with!(|it: WatchStackRequest| check.stack(&it.stack)),
        Rpc::ForgetStack => with!(|it: ForgetStackRequest| check.stack(&it.stack)),
        Rpc::MoveStack => with!(|it: MoveStackRequest| check.stack(&it.stack)),
        Rpc::FindProject => with!(|it: FindProjectRequest| check.stack(&it.stack)),
        Rpc::CompareRevision => with!(|it: CompareRevisionRequest| check.stack(&it.stack)),
        Rpc::GetUsage => with!(|it: UsageRequest| it
            .service_ids
            .iter_mut()
            .try_for_each(|id| check.service(id).map(drop))),
        Rpc::ListGrants => with!(|it: AccessObjectName| check.stack(&it.name)),
        Rpc::CreateVolume => with!(|it: CreateClusterVolumeRequest| {
            let verdict = check.new_object(&it.name, &mut it.labels);
            // A service of another stack may be about to create it.
            check.policy().into_iter().for_each(|policy| {
                policy.volume(owner(&it.labels).unwrap_or(EVERY_STACK), &it.name)
            });
            verdict
        }),
        Rpc::DeleteVolume => with!(|it: DeleteVolumeRequest| removal(check, it)),
        Rpc::ListBackups => with!(|it: ListBackupsRequest| check.volume(&it.name)),
        Rpc::BackUpVolume => with!(|it: BackUpVolumeRequest| backup(check, it)),
        Rpc::BackUpVolumes => with!(|it: BackUpVolumesRequest| several_backups(check, it)),
        Rpc::ListStackBackups => {
            with!(|it: ListStackBackupsRequest| volumes_of_stack(check, &it.stack))
        }
        Rpc::GetVolumeOperation => with!(|it: GetVolumeOperationRequest| {
            let row = it
                .id
                .parse()
                .ok()
                .and_then(|id| check.state.operations().get(id));
            row.map_or(Ok(()), |row| {
                check.volume(row.spec.volumes.first().map_or("", String::as_str))
            })
        }),

        // These name no object of a stack. Their responses are filtered.
        Rpc::ListServices
        | Rpc::ListNetworks
        | Rpc::ListFiles
        | Rpc::ListProblems
        | Rpc::CheckCluster
        | Rpc::GetNode
        | Rpc::ListNodes
        | Rpc::GetCluster
        | Rpc::Stats
        | Rpc::ListClusterImages
        | Rpc::LocateImages
        | Rpc::PutBlob
        | Rpc::Watch
        | Rpc::ListStacks
        | Rpc::ListVolumes
        | Rpc::ListRoutes
        | Rpc::GetRoutingSettings
        | Rpc::ListCertificates
        | Rpc::ListDnsZones
        | Rpc::ListAddresses
        | Rpc::GetLocalRoot
        | Rpc::WatchOverview
        | Rpc::GetAccess
        | Rpc::CreateLogin
        | Rpc::OpenSession
        | Rpc::CloseSession => {}

        // These are for admins, and are only described.
        Rpc::UpdateNode => with!(|it: UpdateNodeRequest| check.node(&it.node)),
        Rpc::RemoveNode => with!(|it: RemoveNodeRequest| check.node(&it.node)),
        Rpc::StoreLogin => {
            with!(|it: StoreLoginRequest| check.name(&it.login.get_or_insert_default().registry))
        }
        Rpc::RemoveLogin => with!(|it: RemoveLoginRequest| check.name(&it.registry)),
        Rpc::Rebalance => with!(|it: RebalanceRequest| check.read_only_if(it.dry_run)),
        Rpc::RotateKeys => with!(|it: RotateKeysRequest| {
            check.name(&it.store)?;
            use v1::rotate_keys_request::Action::{Check, Inspect};
            check.read_only_if(matches!(it.action(), Inspect | Check))
        }),
        Rpc::RotateCa => with!(|it: RotateCaRequest| check.read_only_if(!it.begin)),
        Rpc::GetJoinToken => with!(|it: GetJoinTokenRequest| {
            check.call.detail.extend(it.rotate.then_some("rotated"));
            check.name(if it.role() == v1::Role::Manager {
                "manager"
            } else {
                "worker"
            })
        }),
        Rpc::GetUnlockKey => with!(|it: GetUnlockKeyRequest| check.name(match it.change() {
            v1::LockChange::Unspecified => "",
            v1::LockChange::On => "autolock on",
            v1::LockChange::Off => "autolock off",
            v1::LockChange::Rotate => "rotation",
        })),
        Rpc::RemoveCertificate | Rpc::RenewCertificate => {
            with!(|it: CertificateRequest| check.name(&it.name))
        }
        Rpc::MoveRoute => with!(|it: MoveRouteRequest| check.name(&it.route)),
        Rpc::AddDnsZone => with!(|it: DnsZone| check.name(&it.name)),
        Rpc::AddAddress => with!(|it: AddAddressRequest| check.name(&it.name)),
        Rpc::RemoveDnsZone | Rpc::RemoveAddress => with!(|it: DnsName| check.name(&it.name)),
        Rpc::UpdateRoutingSettings => check.name("routes")?,
        Rpc::ReplaceVolume => with!(|it: ReplaceVolumeRequest| check.volume(&it.name)),
        Rpc::UpdateVolumes => {
            with!(|it: UpdateVolumesRequest| check.name(&it.names.join(",")))
        }
        Rpc::PromoteVolume => with!(|it: PromoteVolumeRequest| check.volume(&it.name)),
        Rpc::MoveVolume => with!(|it: MoveVolumeRequest| check.volume(&it.name)),
        Rpc::RestoreVolume => with!(|it: RestoreVolumeRequest| check.volume(&it.name)),
        Rpc::RestoreVolumePath => with!(|it: RestoreVolumePathRequest| {
            check.volume(
                it.restore
                    .as_ref()
                    .map_or("", |restore| restore.name.as_str()),
            )
        }),
        // Only an admin restores, whose rights cover the source too.
        Rpc::RestoreStack => with!(|it: RestoreStackRequest| {
            check
                .read_only_if(it.is_dry_run)
                .and_then(|()| check.stack(&it.stack))
        }),
        Rpc::VerifyVolume => with!(|it: VerifyVolumeRequest| verification(check, it)),
        Rpc::CancelVolumeOperation => {
            with!(|it: CancelVolumeOperationRequest| check.volume(&it.name))
        }
        Rpc::PutBackupStore => with!(|it: PutBackupStoreRequest| check.name(&it.name)),
        Rpc::ReplaceOriginal => check.name("original")?,
        Rpc::DeleteBackupStore => with!(|it: DeleteBackupStoreRequest| check.name(&it.name)),
        Rpc::Export => with!(|it: ExportVolumeRequest| {
            let is_former = !it.former_id.is_empty();
            check.volume(if is_former { &it.former_of } else { &it.name })
        }),
        Rpc::Upload => with!(|it: UploadVolumeRequest| check.volume(&it.name)),
        Rpc::UpdateAccessSettings => check.name("access")?,
        Rpc::CreateToken => with!(|it: CreateTokenRequest| check.name(&it.name)),
        Rpc::UpdateGrants => with!(|it: UpdateGrantsRequest| check.stack(&it.stack)),
        Rpc::AddWebhook => with!(|it: Webhook| check.name(&it.name)),
        Rpc::MuteWebhook => with!(|it: MuteWebhookRequest| {
            check.name(&muster_types::name::check_name(&it.name).unwrap_or_default())
        }),
        Rpc::RemoveToken | Rpc::ConfirmToken | Rpc::RemoveWebhook | Rpc::TestWebhook => {
            with!(|it: AccessObjectName| {
                // A user may have pasted a token or a URL instead of its name.
                check.name(&muster_types::name::check_name(&it.name).unwrap_or_default())
            })
        }
        _ => check.role(AccessRole::Admin, "this call")?,
    }
    Ok(())
}

fn preview(check: &mut RequestCheck<'_>, request: &mut v1::PreviewServicesRequest) -> Verdict {
    use v1::service_request::Request;
    request
        .requests
        .iter_mut()
        .filter_map(|one| one.request.as_mut())
        .try_for_each(|one| match one {
            Request::Create(create) => check.create_service(create),
            Request::Update(update) => check.update_service(update),
            Request::Rollback(rollback) => check.roll_back_service(rollback),
            Request::File(file) => {
                // The result shows whether the content is the same.
                check.role(AccessRole::Deployer, "a change of a secret or config")?;
                check
                    .file(file.kind(), &mut file.file, Some(&file.labels))
                    .map(drop)
            }
        })
}

fn network(check: &mut RequestCheck<'_>, wanted: &mut String) -> Verdict {
    let network = found(lookup::network(check.state, wanted))?;
    *wanted = network.id.to_string();
    check.owned(&network.spec.name, owner(&network.spec.labels))
}

fn command(check: &mut RequestCheck<'_>, input: &v1::ExecInput) -> Verdict {
    let unknown = || {
        Status::not_found("no such task; `muster service ps SERVICE` lists the tasks of a service")
    };
    let Some(v1::exec_input::Message::Begin(begin)) = &input.message else {
        return Err(unknown());
    };
    let state = check.state;
    let id = begin.task_id.parse().map_err(|_| unknown())?;
    exec::describe(check.call, state, id, &exec::program(begin));
    let task = state.task(id).ok_or_else(unknown)?;
    let service = &state.service(task.service_id).ok_or_else(unknown)?.spec;
    check.owned(&task.name(), owner(&service.labels))?;
    check
        .policy()
        .into_iter()
        .for_each(|policy| policy.task(service, &task.template.spec));
    if begin.privileged {
        check.role(AccessRole::Admin, "a privileged command")
    } else {
        Ok(())
    }
}

/// Nodes remove the data, and the state may stay as it is. The record therefore says which data is meant.
fn removal(check: &mut RequestCheck<'_>, request: &v1::DeleteVolumeRequest) -> Verdict {
    check.volume(&request.name)?;
    let fate = if request.now || request.only_unchanged {
        "deleted for good"
    } else {
        "kept for recovery"
    };
    let place = match lookup::node(check.state, &request.node) {
        Ok(node) if !request.node.is_empty() => {
            format!(" on node {}", lookup::name(check.state, node))
        }
        Ok(_) | Err(_) => String::new(),
    };
    // Of a pinned volume, the handler removes one node's copy only if it is not the current one.
    let is_pinned = check.state.volumes().get(&check.call.object).is_some();
    let action = if request.only_unchanged {
        "volume prune"
    } else if request.only_former || (is_pinned && !request.node.is_empty()) {
        "volume rm --former"
    } else {
        check.call.detail = format!("data{place} {fate}");
        return Ok(());
    };
    action.clone_into(&mut check.call.action);
    check.call.detail = format!("former data{place} {fate}");
    Ok(())
}

fn verification(check: &mut RequestCheck<'_>, request: &v1::VerifyVolumeRequest) -> Verdict {
    let v1::VerifyVolumeRequest {
        name,
        store,
        node,
        command,
        service,
        bytes_per_second: _,
    } = request;
    check.volume(name)?;
    if command.is_some() || service.is_some() || !store.is_empty() || !node.is_empty() {
        check.role(
            AccessRole::Admin,
            "a verification with --command, --service, --store or --node",
        )?;
    }
    Ok(())
}

/// Checks a stack and its volumes, some of which may have no owner.
fn volumes_of_stack(check: &mut RequestCheck<'_>, stack: &str) -> Verdict {
    check.stack(stack)?;
    for name in groups::of_stack(check.state, stack) {
        check.volume(&name)?;
    }
    check.stack(stack)
}

/// Checks the backup of each volume as if it were requested alone.
fn several_backups(
    check: &mut RequestCheck<'_>,
    request: &mut v1::BackUpVolumesRequest,
) -> Verdict {
    let v1::BackUpVolumesRequest {
        stack,
        names,
        settings,
    } = request;
    let is_of_stack = names.is_empty();
    let volumes = if is_of_stack {
        check.stack(stack)?;
        groups::of_stack(check.state, stack)
    } else {
        names.clone()
    };
    let settings = settings.get_or_insert_default();
    let requested = settings.clone();
    for name in volumes {
        let mut single = v1::BackUpVolumeRequest {
            name,
            ..requested.clone()
        };
        backup(check, &mut single)?;
        settings.keep = single.keep;
    }
    if is_of_stack {
        check.stack(stack)
    } else {
        check.name(&names.join(","))
    }
}

fn backup(check: &mut RequestCheck<'_>, request: &mut v1::BackUpVolumeRequest) -> Verdict {
    let v1::BackUpVolumeRequest {
        name,
        store,
        command,
        keep,
        accepts_size,
        service,
        method: _,
        checks: _,
        is_alone: _,
        bytes_per_second: _,
    } = request;
    check.volume(name)?;
    if name.is_empty() || command.is_some() || service.is_some() || keep.is_some() || *accepts_size
    {
        check.role(
            AccessRole::Admin,
            "a backup of the cluster, or one with --command, --keep or --accept-size,",
        )?;
    }
    if check.role(AccessRole::Deployer, "").is_err() {
        // Repeated backups would otherwise expire the earlier ones.
        *keep = Some("all".to_owned());
    }
    let subject = BackupSubject::Volume(check.call.object.clone());
    let own = backups::policies(check.state)
        .remove(&subject)
        .map(|(policy, _)| policy.store);
    if store.is_empty() && own.is_none() {
        store.extend(
            check
                .state
                .operations()
                .only_store()
                .map(|only| only.name.as_str()),
        );
    }
    let stack = Some(check.call.stack.clone()).filter(|stack| !stack.is_empty());
    if let Some(policy) = check
        .policy()
        .filter(|_| !store.is_empty() && own.as_ref() != Some(store))
    {
        policy.need(
            stack.as_deref().unwrap_or(EVERY_STACK),
            Grant::new(GrantKind::BackupStore, store),
        );
    }
    Ok(())
}
