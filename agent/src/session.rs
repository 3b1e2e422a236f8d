//! The agent's side of the single stream to the managers. It opens the stream, keeps it and opens
//! it again.
//!
//! [`reach`] tries managers until one serves ([`open`]). [`link`] is one session, a loop over all
//! events that can happen to it. Assignments go to the roster, reports come from the outbox
//! ([`reports`]), and log streams are read separately ([`logs`]). Losing a session changes nothing
//! on this host.

mod candidates;
pub(crate) mod delta;
pub(crate) mod known_managers;
mod link;
mod log_window;
mod logs;
mod open;
mod reach;
pub(crate) mod reports;

use crate::volumes::Volumes;
use std::{convert::Infallible, sync::Arc};

use known_managers::KnownManagers;
use muster_types::{endpoint::ClosedPort, node::NodeDescription};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::{
    dial::Dial,
    executor::{Executor, Identity},
    fence::Fence,
    files::Files,
    isolation::Isolation,
    shutdown::{ShutdownState, SuccessorState},
    task::ContainerDirectory,
};
use candidates::Candidates;
use delta::Delta;
use link::{ClosedSession, SessionLink};
use reach::RejectionLog;
use reports::Outbox;

/// Everything that sessions need and that outlives each of them.
#[derive(Debug)]
pub(crate) struct Sessions {
    pub(crate) identity: Identity,
    /// Configured addresses. They are tried in addition to those that managers name.
    pub(crate) managers: Vec<String>,
    pub(crate) advertise_addr: String,
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) outbox: Outbox,
    pub(crate) directory: Arc<ContainerDirectory>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) closed_ports: watch::Receiver<Vec<ClosedPort>>,
    pub(crate) deltas: mpsc::Sender<Delta>,
    pub(crate) known_managers: KnownManagers,
    /// Reason why there is no session. `None` while there is one.
    pub(crate) session_problem: watch::Sender<Option<String>>,
    pub(crate) isolation: Isolation,
    pub(crate) fence: Fence,
    pub(crate) files: Files,
    pub(crate) monitor: Arc<crate::monitor::MonitorLink>,
    pub(crate) routes: crate::route_table::NodeRoutes,
    pub(crate) volumes: Volumes,
    pub(crate) volume_jobs: crate::volumes::VolumeJobs,
    pub(crate) standbys: crate::volumes::Standbys,
    pub(crate) shutdown: Arc<ShutdownState>,
    /// Time that the leader last added to leases because hosts are starved. Its responses may take that much longer.
    /// New connections would only add to the load.
    pub(crate) grace: std::sync::Mutex<std::time::Duration>,
}

impl Sessions {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            never = self.one_after_another() => match never {},
        }
    }

    async fn one_after_another(&self) -> Infallible {
        let mut candidates = Candidates::new(self.candidates());
        let mut rejections = RejectionLog::new(self.session_problem.clone());
        loop {
            let opened = self.reach(&mut candidates, &mut rejections).await;
            rejections.clear_error();
            let manager = opened.manager.clone();
            info!(%manager, "session begins");
            self.files.set_manager(Some(opened.channel.clone()));
            let successors = &self.shutdown.successors;
            successors.send_replace(if opened.welcome.handles_shutdown {
                SuccessorState::Awaited
            } else {
                SuccessorState::Settled
            });
            let ClosedSession { why, was_stable } = SessionLink::serve(self, opened).await;
            self.files.set_manager(None);
            successors.send_replace(SuccessorState::NoSession);
            candidates.learn(self.candidates());
            if was_stable {
                rejections.forget();
            }
            rejections.record(&manager, &why);
            sleep(candidates.served(was_stable, why.leader, rand::random())).await;
        }
    }

    /// Addresses from managers come first, because they are newer than the configured ones.
    fn candidates(&self) -> Vec<String> {
        self.known_managers
            .managers()
            .into_iter()
            .chain(self.managers.iter().cloned())
            .collect()
    }
}
