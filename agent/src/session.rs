//! The agent's side of the single stream to the managers. It opens the stream, keeps it and opens
//! it again.
//!
//! [`reach`] asks managers until one serves ([`open`]). [`link`] is one session, a loop over all
//! events that can happen to it. Assignments go to the roster, reports come from the outbox
//! ([`reports`]), and log streams are read separately ([`logs`]). Losing a session changes nothing
//! on this host.

mod candidates;
pub(crate) mod delta;
pub(crate) mod known_managers;
mod link;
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
    files::Files,
    isolation::Isolation,
    shutdown::{ShutdownState, Successors},
    task::Directory,
};
use candidates::Candidates;
use delta::Delta;
use link::{Ended, Link};
use reach::Words;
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
    pub(crate) directory: Arc<Directory>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) closed_ports: watch::Receiver<Vec<ClosedPort>>,
    pub(crate) deltas: mpsc::Sender<Delta>,
    pub(crate) known_managers: KnownManagers,
    /// Reason why there is no session. `None` while there is one.
    pub(crate) trouble: watch::Sender<Option<String>>,
    pub(crate) isolation: Isolation,
    pub(crate) files: Files,
    pub(crate) volumes: Volumes,
    pub(crate) shutdown: Arc<ShutdownState>,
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
        let mut words = Words::new(self.trouble.clone());
        loop {
            let opened = self.reach(&mut candidates, &mut words).await;
            words.hush();
            let manager = opened.manager.clone();
            info!(%manager, "session begins");
            self.files.ask(Some(opened.channel.clone()));
            let successors = &self.shutdown.successors;
            successors.send_replace(match opened.welcome.handles_shutdown {
                true => Successors::Awaited,
                false => Successors::Settled,
            });
            let Ended { why, was_stable } = Link::serve(self, opened).await;
            self.files.ask(None);
            successors.send_replace(Successors::NoSession);
            candidates.learn(self.candidates());
            if was_stable {
                words.forget();
            }
            words.tell(&manager, &why);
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
