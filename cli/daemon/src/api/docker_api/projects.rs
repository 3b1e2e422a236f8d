//! Follows this node's view of the projects while Docker's API has clients.
//!
//! The last view stays in use while no leader responds. It is also stored in the agent's directory, so a proxy keeps
//! its backends if the daemon restarts during such an outage.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_ca::ExpectedPeer;
use muster_proto::v1::{self, dispatcher_client::DispatcherClient};
use muster_types::{
    assignment::MANAGER_MESSAGE_BYTES_MAX, id::NodeId, lock::MutexExt,
    project_containers::ProjectView,
};
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;

use crate::{
    host::Host,
    storage::{data_dir, files::write_durably},
};

const FILE: &str = "projects.json";
/// Maximum time that a client's request waits for the first response of the leader.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for a response. The leader holds a call for up to 3 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);
/// Delay after no manager has responded.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Minimum time between two views, which limits the leader's work for this node.
const VIEW_INTERVAL: Duration = Duration::from_millis(20);
/// Time without a client after which the view is no longer followed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct ProjectFollower {
    host: Arc<Host>,
    view: watch::Sender<Arc<ProjectView>>,
    /// True while waiting would not give a client a newer view.
    is_settled: watch::Sender<bool>,
    requested: Notify,
    requested_at: Mutex<Instant>,
}

impl ProjectFollower {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            view: watch::Sender::new(Arc::default()),
            is_settled: watch::Sender::new(false),
            requested: Notify::new(),
            requested_at: Mutex::new(Instant::now()),
        }
    }

    /// Returns the view, which is followed for as long as the receiver exists.
    pub(super) async fn subscribe(&self) -> watch::Receiver<Arc<ProjectView>> {
        let view = self.view.subscribe();
        *self.requested_at.locked() = Instant::now();
        self.requested.notify_one();
        let mut is_settled = self.is_settled.subscribe();
        let settled = is_settled.wait_for(|is_settled| *is_settled);
        if timeout(FIRST_VIEW_TIMEOUT, settled).await.is_err() {
            self.is_settled.send_replace(true);
        }
        view
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        loop {
            self.requested.notified().await;
            while self.has_clients() {
                self.try_each_manager().await;
                if self.has_clients() {
                    self.is_settled.send_replace(true);
                    sleep(RETRY_DELAY).await;
                }
            }
            self.is_settled.send_replace(false);
        }
    }

    fn has_clients(&self) -> bool {
        self.view.receiver_count() > 0 || self.requested_at.locked().elapsed() < IDLE_TIMEOUT
    }

    async fn try_each_manager(&self) {
        let Some(membership) = self.host.membership().await else {
            if self.host.changes().borrow().is_none() {
                self.publish(ProjectView::default());
            }
            return;
        };
        let node = membership.record.node_id;
        if self.view.borrow().node_id != Some(node) {
            let stored = self.load(node).await;
            self.publish(stored.unwrap_or_default());
        }
        let managers = membership.managers;
        for address in &managers.addresses {
            let Ok(channel) = managers.keeper.channel(address, ExpectedPeer::AnyManager) else {
                continue;
            };
            if let Err(error) = self.follow(channel, node).await {
                tracing::debug!(manager = %address, "no view of the projects: {error:#}");
            }
        }
    }

    /// Returns when there are no more clients, or when the node has left. Fails if the manager does not lead.
    async fn follow(&self, channel: Channel, node: NodeId) -> anyhow::Result<()> {
        let mut leader =
            DispatcherClient::new(channel).max_decoding_message_size(MANAGER_MESSAGE_BYTES_MAX);
        let mut known_digest = None;
        while self.has_clients() && self.is_member(node) {
            let fetched = leader.fetch_projects(v1::FetchProjectsRequest { known_digest });
            let response = timeout(RESPONSE_TIMEOUT, fetched).await??.into_inner();
            let Some(json) = response.view else {
                continue;
            };
            let mut view: ProjectView = serde_json::from_slice(&json)?;
            let previous = Arc::clone(&self.view.borrow());
            view.keep_removed_services(&previous);
            known_digest = Some(response.digest);
            let has_changed = self.publish(view);
            self.is_settled.send_replace(true);
            if has_changed {
                self.store(json).await;
            }
            sleep(VIEW_INTERVAL).await;
        }
        Ok(())
    }

    fn is_member(&self, node: NodeId) -> bool {
        let changes = self.host.changes();
        let membership = changes.borrow();
        membership
            .as_ref()
            .is_some_and(|membership| membership.record.node_id == node)
    }

    /// Returns whether the view has changed.
    fn publish(&self, next: ProjectView) -> bool {
        self.view.send_if_modified(|view| {
            let has_changed = **view != next;
            *view = Arc::new(next);
            has_changed
        })
    }

    fn path(&self) -> PathBuf {
        data_dir::agent(&self.host.settings().data_dir).join(FILE)
    }

    async fn load(&self, node: NodeId) -> Option<ProjectView> {
        let path = self.path();
        let json = spawn_blocking(move || std::fs::read(path))
            .await
            .ok()?
            .ok()?;
        let view: ProjectView = serde_json::from_slice(&json).ok()?;
        (view.node_id == Some(node)).then_some(view)
    }

    async fn store(&self, json: Vec<u8>) {
        let path = self.path();
        if let Ok(Err(error)) = spawn_blocking(move || write_durably(&path, &json)).await {
            tracing::debug!("the view of the projects was not stored: {error}");
        }
    }
}
