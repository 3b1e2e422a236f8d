//! The Volumes service: pinned volumes, their moves, backups and restores, and the backup stores.
//!
//! A survey makes each node report the volumes on its disk, and stores the result in the replicated state. A request
//! that creates, replaces or removes a volume surveys the nodes first, so it is decided by what their disks have now.
//! Moves, backups, restores and verifications only begin here. [`crate::leader::operations`] carries them out.

mod admission;
mod backup;
mod backup_status;
mod former;
mod labels;
mod listing;
mod moments;
mod operations;
mod removal;
mod replacement;
mod restore;
mod restore_spec;
mod settings;
mod stack_backups;
mod stack_restore;
mod standby;
mod store_keys;
pub(super) mod stores;
mod verification;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use muster_core::{
    command::{Command, VolumeCommand},
    rejection::OperationError,
    state::State,
    volumes,
    volumes::operations::{default_backups, default_backups::DefaultBackup},
};
use muster_proto::v1::{self, volumes_server};
use muster_raft::platform;
use muster_types::{host_storage::is_path, id::NodeId, validate};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use self::stores::BackupStores;
use crate::{
    api::{
        RpcResult,
        handling::{
            lookup::{self, volume_name},
            request::Repetition,
        },
    },
    handle::Handle,
    status,
};

/// Maximum wait for a survey in a request that names its volumes. After that, the last reports of the nodes count.
const SURVEY_WAIT: Duration = Duration::from_secs(5);

/// Maximum wait for a survey in a request that lists all volumes or problems.
const LIST_WAIT: Duration = Duration::from_millis(600);

/// Maximum number of volumes that a message names.
const NAMED_MAX: usize = 20;

/// Serves the calls about volumes and their backups, and admits the volumes of a spec.
#[derive(Debug)]
pub struct VolumesApi {
    handle: Arc<Handle>,
    stores: BackupStores,
}

impl VolumesApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            stores: BackupStores::new(handle),
        }
    }
}

#[tonic::async_trait]
impl volumes_server::Volumes for VolumesApi {
    async fn list_volumes(
        &self,
        request: Request<v1::ListClusterVolumesRequest>,
    ) -> RpcResult<v1::ListClusterVolumesResponse> {
        let v1::ListClusterVolumesRequest {
            names,
            with_sizes,
            with_former,
        } = request.into_inner();
        self.handle.up_to_date().await?;
        let names: Vec<String> = self.handle.replica.read(|state| {
            names
                .into_iter()
                .map(|name| volume_name(state, name))
                .collect()
        });
        let wait = if names.is_empty() {
            LIST_WAIT
        } else {
            SURVEY_WAIT
        };
        self.survey(&names, with_sizes, wait).await;
        let sessions = self.handle.sessions.volumes();
        let down = self.handle.leases.down_now();
        let mut volumes = self
            .handle
            .replica
            .read(|state| listing::volumes(state, &down, &names, self.handle.platform.clock.now()));
        self.add_standbys(&mut volumes);
        if with_sizes {
            listing::add_details(&mut volumes, &sessions);
        }
        let mut former = None;
        if with_former {
            former = Some(self.list_former(&names).await);
        }
        Ok(Response::new(v1::ListClusterVolumesResponse {
            volumes,
            former,
        }))
    }

    async fn create_volume(
        &self,
        request: Request<v1::CreateClusterVolumeRequest>,
    ) -> RpcResult<v1::CreateClusterVolumeResponse> {
        let context = self.handle.context(&request)?;
        let v1::CreateClusterVolumeRequest { name, labels, node } = request.into_inner();
        validate::named_volume(&name, &labels).map_err(|error| status::malformed(&error))?;
        self.refresh(&name).await?;
        let inspect = |state: &State| {
            check_no_unpinned_copy(state, &name)?;
            chosen_node(state, &node)
        };
        if let Repetition::New(node) = self.handle.inspect(context.first(), inspect)? {
            let create = VolumeCommand::Create {
                id: context.volume(),
                name,
                labels,
                node,
            };
            self.handle
                .propose(context.first(), Command::Volumes(create))
                .await?;
        }
        Ok(Response::new(v1::CreateClusterVolumeResponse {}))
    }

    async fn update_volumes(
        &self,
        request: Request<v1::UpdateVolumesRequest>,
    ) -> RpcResult<v1::UpdateVolumesResponse> {
        self.handle.up_to_date().await?;
        let warnings = self
            .set_backups(self.handle.context(&request)?, request.into_inner())
            .await?;
        Ok(Response::new(v1::UpdateVolumesResponse { warnings }))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> RpcResult<v1::DeleteVolumeResponse> {
        let context = self.handle.context(&request)?;
        let warnings = self.remove_volume(context, request.into_inner()).await?;
        Ok(Response::new(v1::DeleteVolumeResponse { warnings }))
    }

    async fn replace_volume(
        &self,
        request: Request<v1::ReplaceVolumeRequest>,
    ) -> RpcResult<v1::ReplaceVolumeResponse> {
        let context = self.handle.context(&request)?;
        self.replace(context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn promote_volume(
        &self,
        request: Request<v1::PromoteVolumeRequest>,
    ) -> RpcResult<v1::PromoteVolumeResponse> {
        self.handle.up_to_date().await?;
        self.begin_promotion(self.handle.context(&request)?, request.into_inner())
            .await?;
        Ok(Response::new(v1::PromoteVolumeResponse {}))
    }

    async fn move_volume(
        &self,
        request: Request<v1::MoveVolumeRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.begin_move(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn back_up_volume(
        &self,
        request: Request<v1::BackUpVolumeRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.begin_backup(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn restore_volume(
        &self,
        request: Request<v1::RestoreVolumeRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.begin_restore(self.handle.context(&request)?, request.into_inner(), None)
            .await
            .map(Response::new)
    }

    async fn restore_volume_path(
        &self,
        request: Request<v1::RestoreVolumePathRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        let context = self.handle.context(&request)?;
        let v1::RestoreVolumePathRequest { restore, path } = request.into_inner();
        let path = restore_spec::relative_path(&path)?;
        self.begin_restore(context, restore.unwrap_or_default(), Some(path))
            .await
            .map(Response::new)
    }

    async fn back_up_volumes(
        &self,
        request: Request<v1::BackUpVolumesRequest>,
    ) -> RpcResult<v1::BackUpVolumesResponse> {
        self.handle.up_to_date().await?;
        self.begin_backups(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_stack_backups(
        &self,
        request: Request<v1::ListStackBackupsRequest>,
    ) -> RpcResult<v1::ListStackBackupsResponse> {
        self.handle.up_to_date().await?;
        self.stack_backups(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn restore_stack(
        &self,
        request: Request<v1::RestoreStackRequest>,
    ) -> RpcResult<v1::RestoreStackResponse> {
        self.handle.up_to_date().await?;
        self.begin_stack_restore(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn verify_volume(
        &self,
        request: Request<v1::VerifyVolumeRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.begin_verification(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_volume_operation(
        &self,
        request: Request<v1::GetVolumeOperationRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.find_operation(request.into_inner()).map(Response::new)
    }

    async fn cancel_volume_operation(
        &self,
        request: Request<v1::CancelVolumeOperationRequest>,
    ) -> RpcResult<v1::VolumeOperation> {
        self.handle.up_to_date().await?;
        self.cancel_operation(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> RpcResult<v1::ListBackupsResponse> {
        self.handle.up_to_date().await?;
        self.stores
            .backups(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn put_backup_store(
        &self,
        request: Request<v1::PutBackupStoreRequest>,
    ) -> RpcResult<v1::PutBackupStoreResponse> {
        self.handle.up_to_date().await?;
        self.stores
            .put_store(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_backup_stores(
        &self,
        _: Request<v1::ListBackupStoresRequest>,
    ) -> RpcResult<v1::ListBackupStoresResponse> {
        self.handle.up_to_date().await?;
        Ok(Response::new(self.stores.stores()))
    }

    async fn replace_original(
        &self,
        request: Request<v1::ReplaceOriginalRequest>,
    ) -> RpcResult<v1::ReplaceOriginalResponse> {
        self.handle.up_to_date().await?;
        let command = muster_core::command::OperationCommand::ReplaceOriginal;
        if self.handle.replica.read(State::may_have_original) {
            self.handle
                .propose_operation(self.handle.context(&request)?, command)
                .await?;
        }
        Ok(Response::new(v1::ReplaceOriginalResponse {}))
    }

    async fn delete_backup_store(
        &self,
        request: Request<v1::DeleteBackupStoreRequest>,
    ) -> RpcResult<v1::DeleteBackupStoreResponse> {
        self.handle.up_to_date().await?;
        self.stores
            .remove_store(self.handle.context(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }
}

impl VolumesApi {
    /// Brings the state up to date for one volume: waits for a read index, and surveys the nodes.
    async fn refresh(&self, name: &str) -> Result<(), Status> {
        self.handle.up_to_date().await?;
        self.survey(&[name.to_owned()], false, SURVEY_WAIT).await;
        Ok(())
    }

    /// Surveys the volumes that the list of problems is about to mention.
    ///
    /// A foreign writer may have stopped since the last survey, as in a takeover from Compose, and missed writes may
    /// have been exported. The announcement of a default backup also needs the size of its volume.
    pub(super) async fn refresh_volume_problems(&self) {
        let by_node = self.handle.sessions.foreign_writers().into_values();
        let mut names: BTreeSet<_> = by_node.flat_map(BTreeMap::into_keys).collect();
        let missed = self.handle.sessions.missed_writes().into_iter();
        names.extend(missed.map(|(_, name)| name));
        self.handle
            .replica
            .read(|state| names.retain(|name| state.volumes().get(name).is_some()));
        if !names.is_empty() {
            self.survey(&names.into_iter().collect::<Vec<_>>(), false, LIST_WAIT)
                .await;
        }
        let now = self.handle.platform.clock.now();
        let mut defaults = self
            .handle
            .replica
            .read(|state| default_backups::all(state, now));
        defaults.retain(|_, default| matches!(default, DefaultBackup::Announced { .. }));
        if !defaults.is_empty() {
            let names: Vec<String> = defaults.into_keys().collect();
            self.survey(&names, true, LIST_WAIT).await;
        }
    }

    /// Surveys these volumes on all nodes that are not down. An empty list stands for all volumes.
    ///
    /// A survey that takes longer than `wait` continues in the background, and the next request sees its result.
    async fn survey(&self, names: &[String], with_sizes: bool, wait: Duration) {
        let is_name = |name: &&String| validate::volume_or_path(name).is_ok();
        let valid: Vec<String> = names.iter().filter(is_name).cloned().collect();
        if valid.is_empty() && !names.is_empty() {
            return;
        }

        let down = self.handle.leases.down_now();
        let reachable = self
            .handle
            .sessions
            .volumes()
            .into_values()
            .filter(|session| !down.contains(&session.node));
        let surveys = reachable.map(|session| {
            let replica = self.handle.replica.clone();
            let names = valid.clone();
            tokio::spawn(platform::inherit(async move {
                session.survey(&replica, names, with_sizes).await
            }))
        });
        let _ = timeout(wait, join_all(surveys)).await;
    }
}

/// Finds the node that a request names. Returns `None` for an empty name, which leaves the choice to the cluster.
fn chosen_node(state: &State, name: &str) -> Result<Option<NodeId>, Status> {
    if name.is_empty() {
        return Ok(None);
    }
    lookup::node_id(state, name).map(Some)
}

/// Rejects the name of a new volume if the name is not pinned and a node has data under it.
fn check_no_unpinned_copy(state: &State, name: &str) -> Result<(), Status> {
    if state.volumes().get(name).is_none()
        && let Some((holder, _)) = state.volumes().copies(name).next()
    {
        return Err(Status::already_exists(format!(
            "node {} has a volume named {name} already; choose another name, or pin that \
             one with `muster volume adopt {name}`",
            volumes::node_name(state, holder)
        )));
    }
    Ok(())
}

fn check_exists(state: &State, name: &str) -> Result<(), Status> {
    if state.volumes().get(name).is_some() || state.volumes().copies(name).next().is_some() {
        return Ok(());
    }
    Err(Status::not_found(format!(
        "no volume {name}; `muster volume ls` lists them, and `muster volume ls --former` the data of removed ones"
    )))
}

/// Rejects a change of a volume that is being moved, backed up or restored.
fn check_idle(state: &State, name: &str) -> Result<(), Status> {
    match state.operations().of_volume(name) {
        Some(operation) => Err(rejected(OperationError::Busy {
            name: name.to_owned(),
            operation: operation.spec.noun().to_owned(),
        })),
        None => Ok(()),
    }
}

fn rejected(error: OperationError) -> Status {
    status::rejected(&error.into())
}

/// Rejects a volume whose files the nodes cannot read and replace.
fn check_local(state: &State, name: &str) -> Result<(), Status> {
    let has_storage = volumes::host_storage::of(state, name).is_some();
    if let Some((node, storage)) = listing::storage(state, name) {
        let node = volumes::node_name(state, node);
        let message = if storage == v1::volume::Storage::UnknownDevice {
            format!(
                "volume {name} has options on node {node} that no service names; add them to its \
                 mount, or as driver_opts, and give it another name if it is pinned already"
            )
        } else {
            format!(
                "volume {name} has a driver or is on a shared file system on node {node}, and \
                 cannot be pinned; use the tools of its storage instead"
            )
        };
        return Err(Status::failed_precondition(message));
    }
    // Only a mount, with its grant, gives access to a path of a host.
    if is_path(name) && !has_storage {
        return Err(Status::failed_precondition(format!(
            "no service pins {name}; `muster volume ls` lists the volumes, and a service with no \
             replicas counts"
        )));
    }
    Ok(())
}

/// Names the pinned volumes whose data is on the node, such as `volumes a, b`. `None` if it has none.
#[must_use]
pub fn stranded_volumes(state: &State, node: NodeId) -> Option<String> {
    describe_volumes(&volumes::with_data_on(state, node))
}

/// Names volumes for a message, such as `volumes a, b`. Returns `None` for an empty list.
fn describe_volumes(names: &[impl std::borrow::Borrow<str>]) -> Option<String> {
    let shown = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len() {
        0 => None,
        1 => Some(format!("volume {shown}")),
        2..=NAMED_MAX => Some(format!("volumes {shown}")),
        count => Some(format!("volumes {shown} and {} more", count - NAMED_MAX)),
    }
}

/// Rejects the departure of a node that has the data of pinned volumes, or may have it.
pub(crate) fn check_departure(state: &State, node: NodeId) -> Result<(), Status> {
    let at_risk = |message: String| {
        let mut status = Status::failed_precondition(message);
        muster_proto::rejection::RejectionReason::VolumesAtRisk.mark(&mut status);
        status
    };
    if state.volumes().unreported().contains(&node)
        && let Some(volumes) = describe_volumes(
            &volumes::unreported::waiting(state)
                .into_iter()
                .collect::<Vec<_>>(),
        )
    {
        return Err(at_risk(format!(
            "node {} has not reported since the cluster's recovery, and may have newer data of \
             {volumes}; start that host, or give that data up with --force",
            volumes::node_name(state, node)
        )));
    }
    stranded_volumes(state, node).map_or(Ok(()), |volumes| {
        Err(at_risk(format!(
            "the cluster would lose {volumes} with node {}; if that host is up, move the data with \
             `muster volume move VOLUME` or a drain; if it is lost, get the data back as `muster status` \
             says, or give it up with --force",
            volumes::node_name(state, node)
        )))
    })
}
