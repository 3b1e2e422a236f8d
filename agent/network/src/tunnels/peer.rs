//! Keeps one link to a peer. The node with the smaller id dials, and the other one accepts.

use std::{io, sync::Arc, time::Duration};

use muster_types::id::NodeId;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    LinkConnector,
    link::{self, LinkError},
    problems::{ProblemSource, Problems},
    queue::Queue,
    switch::Switch,
};
use crate::secured::TlsLink;

/// Wait after the first failed attempt. It doubles with each further one.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);
/// Maximum wait between two attempts. A peer that comes back is reached within this time.
const BACK_OFF_MAX: Duration = Duration::from_secs(2);
/// Maximum time for one connection with its TLS handshake. A busy host needs less than a second.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);
/// Time without a link after which it is a problem. Two nodes learn of each other, and forget each other, at
/// slightly different times.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// Number of accepted connections that may wait to replace the current one.
const ACCEPTED_MAX: usize = 1;

/// The parts that the links of all peers share.
#[derive(Clone, Debug)]
pub(super) struct Links {
    pub(super) connect: Arc<dyn LinkConnector>,
    pub(super) switch: Arc<Switch>,
    pub(super) problems: Arc<Problems>,
}

/// The link closes when this value is dropped.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) queue: Arc<Queue>,
    /// Takes connections from the peer. `None` if this node dials.
    pub(super) accept: Option<mpsc::Sender<TlsLink>>,
    _link: AbortOnDropHandle<()>,
}

impl Peer {
    pub(super) fn dial(links: Links, id: NodeId, address: String) -> Self {
        let queue = Arc::<Queue>::default();
        let task = links.dial(id, address.clone(), Arc::clone(&queue));
        Self {
            address,
            queue,
            accept: None,
            _link: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }

    pub(super) fn accept(links: Links, id: NodeId, address: String) -> Self {
        let queue = Arc::<Queue>::default();
        let (accept, accepted) = mpsc::channel(ACCEPTED_MAX);
        let task = links.accept(id, accepted, Arc::clone(&queue));
        Self {
            address,
            queue,
            accept: Some(accept),
            _link: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }
}

impl Links {
    async fn dial(self, id: NodeId, address: String, queue: Arc<Queue>) {
        let mut back_off = BACK_OFF_MIN;
        let mut failing_since = None;
        loop {
            let begun = Instant::now();
            let connected = timeout(CONNECTED_WITHIN, self.connect.connect(id, &address)).await;
            let was_open = matches!(connected, Ok(Ok(_)));
            let reason = match connected {
                Ok(Ok(stream)) => self.carry(id, stream, &queue).await,
                Ok(Err(error)) => error.into(),
                Err(_) => io::Error::from(io::ErrorKind::TimedOut).into(),
            };
            if begun.elapsed() > BACK_OFF_MAX {
                back_off = BACK_OFF_MIN;
            }
            if was_open && begun.elapsed() > BACK_OFF_MAX {
                failing_since = None;
            }
            let since = *failing_since.get_or_insert(if was_open { Instant::now() } else { begun });
            if matches!(reason, LinkError::Version(_)) || since.elapsed() >= REPORTED_AFTER {
                self.report(id, &format!(" at {address}"), &reason);
            }
            sleep(back_off).await;
            back_off = (back_off * 2).min(BACK_OFF_MAX);
        }
    }

    async fn accept(self, id: NodeId, mut accepted: mpsc::Receiver<TlsLink>, queue: Arc<Queue>) {
        let mut next = accepted.recv().await;
        while let Some(stream) = next {
            next = tokio::select! {
                newer = accepted.recv() => newer,
                reason = self.carry(id, stream, &queue) => {
                    // The peer dials again, and reports it if that fails.
                    if let LinkError::Version(_) = reason {
                        self.report(id, "", &reason);
                    }
                    accepted.recv().await
                }
            };
        }
    }

    /// Returns the reason why the link closed.
    async fn carry(&self, id: NodeId, mut secured: TlsLink, queue: &Queue) -> LinkError {
        if let Err(reason) = link::greet(&mut secured).await {
            return reason;
        }
        tracing::info!(peer = %id, "tunnel is open");
        self.problems.solve(ProblemSource::Peer(id));
        let deliver = |network, frame: super::frames::Frame<'_>| {
            self.switch.deliver(id, network, frame);
        };
        let reason = link::carry(secured, queue, deliver).await;
        tracing::info!(peer = %id, %reason, "tunnel has closed");
        reason.into()
    }

    fn report(&self, id: NodeId, place: &str, reason: &LinkError) {
        let sentence = match reason {
            LinkError::Version(_) => format!(
                "node {id} runs another version of muster, so encrypted networks do not reach it: \
                 {reason}. Install the same version on both nodes."
            ),
            LinkError::Broken(error) => format!(
                "encrypted networks do not reach node {id}{place}: {error}. Check that muster runs \
                 there and that firewalls let this node connect to it."
            ),
        };
        self.problems.report(ProblemSource::Peer(id), sentence);
    }
}
