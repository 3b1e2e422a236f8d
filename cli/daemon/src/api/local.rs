//! The Local service: requests of the command line that concern this host's daemon itself.

use std::{future::Future, sync::Arc};

use anyhow::anyhow;
use muster_manager::membership::leaderless::LeaderlessReport;
use muster_proto::{
    metadata::MEMBERSHIP_ONLY_METADATA,
    unlock_key::UnlockKey,
    v1::{self, local_server::Local},
};
use muster_types::{
    node::{EngineHealth, Role},
    show,
};
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Request, Response, Status};

use crate::{
    api::local_user,
    host::{Host, JoinOutcome, LeaveOutcome, locking::LOCKED, membership::Membership},
    identity::record::{Lock, WrongKey},
    member::hostname,
    transitions::{
        force::Force,
        restore::{BACKUP_BYTES_MAX, RestoredTokens},
    },
};

#[derive(Debug)]
pub(crate) struct Service {
    host: Arc<Host>,
    changes: TaskTracker,
    shutdown: CancellationToken,
}

impl Service {
    /// `changes` tracks changes of the membership. At `shutdown`, unfinished changes are left to
    /// the next daemon.
    pub(crate) fn new(host: Arc<Host>, changes: TaskTracker, shutdown: CancellationToken) -> Self {
        Self {
            host,
            changes,
            shutdown,
        }
    }

    /// Runs a change of the membership to completion, in a task of its own. The call's own future is
    /// dropped when the command line disconnects, which would leave this host with only half of the
    /// parts that it should run.
    async fn change<T, W>(&self, change: impl FnOnce(Arc<Host>) -> W) -> Result<T, Status>
    where
        T: Send + 'static,
        W: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let change = change(Arc::clone(&self.host));
        let shutdown = self.shutdown.clone();
        self.changes.spawn(async move {
            let done = tokio::select! {
                biased;
                () = shutdown.cancelled() => Err(anyhow!(
                    "this host's daemon is stopping; repeat the command once it runs again"
                )),
                done = change => done,
            };
            if let Err(Err(error)) = sender.send(done) {
                tracing::warn!("a command failed after its client disconnected: {error:#}");
            }
        });
        match receiver.await {
            Ok(done) => done.map_err(|error| rejected(&error)),
            Err(_broken_off) => Err(Status::internal(
                "this host's daemon aborted the command; see its log",
            )),
        }
    }
}

fn wrong_key(why: impl std::fmt::Display) -> Status {
    Status::unauthenticated(why.to_string())
}

/// Every error here is a message for the user, followed by its causes.
fn rejected(error: &anyhow::Error) -> Status {
    if let Some(why) = error.downcast_ref::<WrongKey>() {
        return wrong_key(why);
    }
    Status::failed_precondition(format!("{error:#}"))
}

#[tonic::async_trait]
impl Local for Service {
    async fn init(
        &self,
        request: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitResponse>, Status> {
        let call = local_user::record(&request, "init", "");
        let v1::InitRequest {
            advertise_addr,
            lock_managers,
        } = request.into_inner();
        let record = self
            .change(|host| async move { host.init(&advertise_addr, lock_managers).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::InitResponse {
            cluster_id: record.cluster_id.to_string(),
            node_id: record.node_id.to_string(),
            advertise_addr: record.advertise_addr,
            unlock_key: match record.identity.lock {
                Lock::With(key) => Some(key.to_string()),
                Lock::Open | Lock::Locked(_) => None,
            },
        }))
    }

    async fn unlock(
        &self,
        request: Request<v1::UnlockRequest>,
    ) -> Result<Response<v1::UnlockResponse>, Status> {
        let call = local_user::record(&request, "unlock", "");
        let key: UnlockKey = request.into_inner().key.parse().map_err(wrong_key)?;
        let record = self
            .change(|host| async move { host.unlock(key).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::UnlockResponse {
            cluster_id: record.cluster_id.to_string(),
            node_id: record.node_id.to_string(),
        }))
    }

    async fn leave(
        &self,
        request: Request<v1::LeaveRequest>,
    ) -> Result<Response<v1::LeaveResponse>, Status> {
        let call = v1::AuditRecord {
            detail: "requested".to_owned(),
            ..local_user::record(&request, "leave", "")
        };
        let force = if request.into_inner().force {
            Force::Yes
        } else {
            Force::No
        };
        let LeaveOutcome {
            containers_removed,
            warnings,
        } = self
            .change(|host| async move {
                // Afterwards, no manager would accept the record.
                local_user::audit(&host, call).await;
                host.leave(force).await
            })
            .await?;
        Ok(Response::new(v1::LeaveResponse {
            containers_removed,
            warnings,
        }))
    }

    async fn info(
        &self,
        request: Request<v1::InfoRequest>,
    ) -> Result<Response<v1::InfoResponse>, Status> {
        let leaderless = if request.get_ref().quorum {
            self.host.leaderless().await
        } else {
            None
        };
        if request.metadata().contains_key(MEMBERSHIP_ONLY_METADATA) {
            let member = self.host.announced().map_err(|error| rejected(&error))?;
            return Ok(Response::new(v1::InfoResponse {
                membership: member.map(|member| membership(member, leaderless)),
                ..v1::InfoResponse::default()
            }));
        }
        let (member, view, engine) = self
            .host
            .describe()
            .await
            .map_err(|error| rejected(&error))?;
        let settings = self.host.settings();
        let state = if request.get_ref().state_digest {
            self.host
                .state_digest()
                .await
                .map_err(|error| rejected(&error))?
        } else {
            None
        };
        Ok(Response::new(v1::InfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: settings.commit.map(str::to_owned),
            hostname: hostname(),
            data_dir: settings.data_dir.display().to_string(),
            listen_addr: self
                .host
                .listen_addr(member.as_ref().map(|member| &member.record))
                .to_string(),
            engine: engine.name.to_owned(),
            engine_version: engine.version,
            engine_unavailable: match engine.health {
                EngineHealth::Ok => None,
                EngineHealth::Unavailable(why) => Some(why),
            },
            engine_problems: engine.problems,
            engine_reason: view
                .reason
                .map_or(0, |reason| v1::EngineReason::from(reason).into()),
            membership: member.map(|member| membership(member, leaderless)),
            pid: std::process::id(),
            state: state.map(|state| v1::StateDigest {
                applied_index: state.applied_index,
                digest: state.digest,
            }),
        }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        let call = local_user::record(&request, "join", "");
        let request = request.into_inner();
        let JoinOutcome { record, voter } = self
            .change(|host| async move { host.join(&request).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::JoinClusterResponse {
            cluster_id: record.cluster_id.to_string(),
            node_id: record.node_id.to_string(),
            role: v1::Role::from(record.role).into(),
            advertise_addr: record.advertise_addr,
            voter,
            managers: u32::try_from(record.managers.len()).unwrap_or(u32::MAX),
        }))
    }

    async fn restore(
        &self,
        request: Request<tonic::Streaming<v1::RestoreRequest>>,
    ) -> Result<Response<v1::RestoreResponse>, Status> {
        let call = local_user::record(&request, "restore", "");
        let mut messages = request.into_inner();
        let first = messages.message().await?.unwrap_or_default();
        let advertise_addr = first.advertise_addr.clone().unwrap_or_default();
        self.host
            .check_restore(&advertise_addr)
            .await
            .map_err(|error| rejected(&error))?;
        let revoke_tokens = first.revoke_tokens;
        if first.check_only {
            return Ok(Response::new(v1::RestoreResponse {
                revoke_tokens,
                ..Default::default()
            }));
        }
        let force = if first.force { Force::Yes } else { Force::No };
        let (backup, stored) = match first.repository {
            Some(repository) => crate::transitions::restore::fetch(repository, first.backup_id)
                .await
                .map_err(|error| rejected(&error))?,
            None => (collect(first.bytes, messages).await?, None),
        };
        let tokens = if revoke_tokens {
            RestoredTokens::Revoked
        } else {
            RestoredTokens::Kept
        };
        let (record, recovered) = self
            .change(
                |host| async move { host.restore(&advertise_addr, force, tokens, backup).await },
            )
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::RestoreResponse {
            revoke_tokens,
            cluster_id: record.cluster_id.to_string(),
            node_id: record.node_id.to_string(),
            advertise_addr: record.advertise_addr,
            services: u32::try_from(recovered.services).unwrap_or(u32::MAX),
            nodes: u32::try_from(recovered.nodes).unwrap_or(u32::MAX),
            backup: stored,
            awaits_nodes: recovered.awaits_nodes,
            pinned_volumes: u32::try_from(recovered.pinned_volumes).unwrap_or(u32::MAX),
        }))
    }

    async fn recover(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> Result<Response<v1::RecoverResponse>, Status> {
        let call = local_user::record(&request, "recover", "");
        let v1::RecoverRequest {
            force,
            advertise_addr,
        } = request.into_inner();
        let force = if force { Force::Yes } else { Force::No };
        let (record, recovered) = self
            .change(|host| async move { host.recover(force, &advertise_addr).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::RecoverResponse {
            cluster_id: record.cluster_id.to_string(),
            incarnation: recovered.incarnation,
            former_managers: recovered.former_managers,
            awaits_nodes: recovered.awaits_nodes,
            pinned_volumes: u32::try_from(recovered.pinned_volumes).unwrap_or(u32::MAX),
            services: u32::try_from(recovered.services).unwrap_or(u32::MAX),
        }))
    }

    async fn connect_container(
        &self,
        request: Request<v1::ConnectContainerRequest>,
    ) -> Result<Response<v1::ConnectContainerResponse>, Status> {
        let call = local_user::record(&request, "network connect", &request.get_ref().network);
        let request = request.into_inner();
        let address = self
            .change(|host| async move { host.containers().await?.connect(request).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::ConnectContainerResponse { address }))
    }

    async fn prepare_shutdown(
        &self,
        _: Request<v1::PrepareShutdownRequest>,
    ) -> Result<Response<v1::PrepareShutdownResponse>, Status> {
        let stopped = self
            .change(|host| async move { host.prepare_shutdown().await })
            .await?;
        Ok(Response::new(v1::PrepareShutdownResponse {
            stopped_tasks: stopped.tasks,
            remaining_tasks: stopped.remaining,
        }))
    }

    async fn disconnect_container(
        &self,
        request: Request<v1::DisconnectContainerRequest>,
    ) -> Result<Response<v1::DisconnectContainerResponse>, Status> {
        let call = local_user::record(&request, "network disconnect", &request.get_ref().network);
        let request = request.into_inner();
        self.change(|host| async move { host.containers().await?.disconnect(request).await })
            .await?;
        local_user::audit(&self.host, call).await;
        Ok(Response::new(v1::DisconnectContainerResponse {}))
    }
}

fn membership(member: Membership, leaderless: Option<LeaderlessReport>) -> v1::Member {
    let managers = member.managers();
    let trouble = member.trouble();
    let record = member.record;
    let locked = record.is_locked();
    let trouble = trouble.or_else(|| locked.then(|| LOCKED.to_owned()));
    let held = record
        .credentials()
        .ok()
        .and_then(|held| held.identity().ok());
    v1::Member {
        cluster_id: record.cluster_id.to_string(),
        node_id: record.node_id.to_string(),
        manager: record.role == Role::Manager,
        advertise_addr: record.advertise_addr,
        managers,
        incarnation: record.incarnation,
        certificate_expires_at: held.map(|identity| identity.expires_at.millis()),
        leaderless: leaderless.is_some(),
        trouble: leaderless.map(|state| state.to_string()).or(trouble),
        locked,
    }
}

/// Collects the whole backup. A stream that breaks off is an error.
async fn collect(
    mut backup: Vec<u8>,
    mut messages: tonic::Streaming<v1::RestoreRequest>,
) -> Result<Vec<u8>, Status> {
    while let Some(message) = messages.message().await? {
        if backup.len() + message.bytes.len() > BACKUP_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a backup of more than {} is not accepted; name the file that `muster backup` wrote",
                show::bytes(BACKUP_BYTES_MAX as u64)
            )));
        }
        backup.extend(message.bytes);
    }
    Ok(backup)
}
