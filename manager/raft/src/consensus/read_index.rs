//! Read index, which other systems call read indexes: a majority confirms that this manager leads
//! and that it has applied everything acknowledged so far.
//!
//! One question to the majority serves all readers that wait when it is sent. A reader that arrives
//! while a query is under way waits for the next one, because the response may be older than the
//! changes that the reader must see. Sixty-four clients therefore cost as much as one, instead of
//! sixty-four rounds.
//!
//! Called through [`crate::replica::Replica::barrier`]. This module does not know what is read
//! afterwards.

use openraft::error::{CheckIsLeaderError, RaftError};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{
        Raft,
        leadership::{Leadership, elsewhere},
        propose_error::{DEADLINE, ProposeError},
        proposer,
    },
    failure::Failure,
};

/// Maximum readers that wait. Further readers are held back.
pub(crate) const WAITING_MAX: usize = 1_024;

pub(crate) type Waiting = oneshot::Sender<Result<(), ProposeError>>;

pub(crate) struct ReadIndex {
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) failure: Failure,
    pub(crate) queue: mpsc::Receiver<Waiting>,
}

impl ReadIndex {
    /// Runs until shutdown, or until the last [`crate::replica::Replica`] is gone. Closing
    /// their channels then notifies waiting readers that the manager stops.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.serve() => {}
        }
    }

    async fn serve(&mut self) {
        let mut waiting = Vec::new();
        while self.queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
            let found = self.query(Instant::now() + DEADLINE).await;
            for reader in waiting.drain(..) {
                // A reader that gave up has dropped its receiver.
                let _ = reader.send(found.clone());
            }
        }
    }

    async fn query(&self, deadline: Instant) -> Result<(), ProposeError> {
        loop {
            let rejected = match timeout_at(deadline, self.raft.ensure_linearizable()).await {
                Ok(Ok(_applied)) => return Ok(()),
                Ok(Err(rejected)) => rejected,
                Err(_elapsed) => return Err(ProposeError::NoLeader),
            };
            match rejected {
                RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward)) => {
                    elsewhere(&mut self.leadership.clone(), forward.leader_node, deadline).await?;
                }
                RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => {
                    return Err(ProposeError::NoLeader);
                }
                RaftError::Fatal(fatal) => return Err(proposer::stopped(&fatal, &self.failure)),
            }
        }
    }
}
