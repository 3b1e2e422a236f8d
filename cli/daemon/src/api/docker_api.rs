//! Serves Docker's API on the sockets of [`crate::transport::api_sockets`].

mod projects;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use muster_core::state::State;
use muster_docker_api::{Access, Daemon, Engine, Membership, serve};
use muster_proto::{
    metadata::REPEAT_METADATA,
    v1::{self, control_client::ControlClient},
};
use muster_types::{
    id::{RequestId, TaskId},
    lock::MutexExt,
    node::Role,
    project_containers::ProjectView,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{Status, transport::Channel};

use self::projects::ProjectFollower;
use crate::{
    api::{
        local_user,
        metrics::{self, Exporter},
    },
    engine::EngineKind,
    host::Host,
    transport::socket::Listener,
};

/// Maximum length shown of an executable's path. Managers accept 256 bytes.
const EXECUTABLE_CHARS_MAX: usize = 64;

#[derive(Debug)]
struct ThisDaemon {
    host: Arc<Host>,
    /// By the user id of the client.
    channels: std::sync::Mutex<std::collections::BTreeMap<u32, Channel>>,
    metrics: Exporter,
    projects: Arc<ProjectFollower>,
}

#[async_trait]
impl Daemon for ThisDaemon {
    async fn state(&self) -> Result<Arc<State>, Status> {
        match self.host.announced_manager() {
            Some(manager) => match manager.state().await {
                // The socket finds the leader, also after an election. This manager's copy follows the leader's.
                Err(rejected) if rejected.metadata().contains_key(REPEAT_METADATA) => {
                    let mut control = ControlClient::new(self.channel());
                    let cluster = control.get_cluster(v1::GetClusterRequest {}).await?;
                    manager.state_at(cluster.into_inner().applied_index).await
                }
                result => result,
            },
            // The local socket knows why there is no manager.
            None => {
                let mut control = ControlClient::new(self.channel());
                let rejected = control.get_cluster(v1::GetClusterRequest {}).await;
                Err(rejected.err().unwrap_or_else(|| {
                    Status::unavailable("this node's manager has just started; repeat the request")
                }))
            }
        }
    }

    async fn nodes(&self) -> Result<Vec<v1::Node>, Status> {
        let manager = self.host.announced_manager();
        // Clients that wait poll several times a second.
        if let Some(nodes) = manager.and_then(|manager| manager.nodes_if_leading()) {
            return Ok(nodes);
        }
        let mut control = ControlClient::new(self.channel());
        let response = control.list_nodes(v1::ListNodesRequest {}).await?;
        Ok(response.into_inner().nodes)
    }

    async fn check_leader_version(&self) -> Result<(), Status> {
        // A leader runs this program, and saves the round trip to the majority.
        let manager = self.host.announced_manager();
        if manager.is_some_and(|manager| manager.is_leading()) {
            return Ok(());
        }
        let mut control = ControlClient::new(self.channel());
        let cluster = control.get_cluster(v1::GetClusterRequest {}).await?;
        cluster
            .get_ref()
            .check_leader_version()
            .map_err(Status::failed_precondition)
    }

    fn channel(&self) -> Channel {
        let mut channels = self.channels.locked();
        let uid = client_uid();
        if channels.len() > local_user::USERS_MAX {
            channels.clear();
        }
        let origin = || {
            format!("http://{}{uid}", local_user::ON_BEHALF_OF)
                .parse()
                .expect("a valid URI")
        };
        channels
            .entry(uid)
            .or_insert_with(|| {
                crate::transport::socket::connect(origin(), &self.host.settings().socket)
            })
            .clone()
    }

    async fn engine(&self) -> Engine {
        match self.host.engine_kind().await {
            EngineKind::Docker => Engine::Docker(self.host.settings().docker_socket.clone()),
            EngineKind::Embedded | EngineKind::Sim => Engine::Embedded,
        }
    }

    fn membership(&self) -> Option<Membership> {
        let announced = self.host.changes().borrow().clone()?;
        Some(Membership {
            node_id: announced.record.node_id,
            role: match announced.manager {
                Some(_) => announced.record.role,
                None => Role::Worker,
            },
            managers: announced.identified_managers(),
            trouble: announced.trouble(),
            address: announced.record.advertise_addr,
        })
    }

    async fn projects(&self) -> watch::Receiver<Arc<ProjectView>> {
        self.projects.subscribe().await
    }

    fn is_locked(&self) -> bool {
        self.host.is_locked()
    }

    fn note_exec(&self, task: TaskId, program: &str) {
        let request = v1::NoteExecRequest {
            request_id: RequestId::from_bits(rand::random()).to_string(),
            task_id: task.to_string(),
            by: local_user::name(client_uid()),
            audit_id: String::new(),
            from: String::new(),
            program: program.chars().take(EXECUTABLE_CHARS_MAX).collect(),
        };
        let host = Arc::clone(&self.host);
        tokio::spawn(async move {
            if let Some(membership) = host.membership().await
                && let Err(error) = membership.managers.note_exec(request).await
            {
                tracing::warn!(%task, "there is no event for a command in a container: {error}");
            }
        });
    }

    async fn note_denial(&self, request: &str, reason: &str) {
        let record = v1::AuditRecord {
            by: local_user::name(client_uid()),
            action: "docker".to_owned(),
            object: request.to_owned(),
            detail: reason.to_owned(),
            result: v1::AuditResult::Denied.into(),
            ..Default::default()
        };
        local_user::audit(&self.host, record).await;
    }

    async fn metrics(&self) -> String {
        self.metrics.text().await
    }
}

/// Serves the sockets until `shutdown`.
pub(crate) fn start(
    host: &Arc<Host>,
    sockets: Vec<(Listener, Access)>,
    shutdown: &CancellationToken,
) -> anyhow::Result<TaskTracker> {
    let tasks = TaskTracker::new();
    let projects = Arc::new(ProjectFollower::new(Arc::clone(host)));
    let daemon: Arc<dyn Daemon> = Arc::new(ThisDaemon {
        host: Arc::clone(host),
        channels: Default::default(),
        metrics: metrics::start(host, &tasks, shutdown)?,
        projects: Arc::clone(&projects),
    });
    let stopping = shutdown.clone();
    tasks.spawn(async move {
        tokio::select! {
            () = stopping.cancelled() => {}
            () = projects.run() => {}
        }
    });
    for (listener, access) in sockets {
        let incoming = listener.listener()?;
        let daemon = Arc::clone(&daemon);
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            serve(incoming, daemon, access, shutdown).await;
            // Removes the socket.
            drop(listener);
        });
    }
    tasks.close();
    Ok(tasks)
}

fn client_uid() -> u32 {
    muster_docker_api::client_uid().unwrap_or_else(|| nix::unistd::geteuid().as_raw())
}
