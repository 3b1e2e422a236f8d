//! Finds the nodes in a copy of the state that still run as managers. They know more than the copy,
//! and a cluster that goes on from the copy would stop them. A node that is a worker in the copy may
//! be one of them.
//!
//! A host without power is not a manager, and costs no more than the time limit. If a host accepts
//! connections but does not identify itself, no guess is made.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream};
use muster_core::{cluster::recovery, state::State};
use muster_proto::{
    metadata::NO_MANAGER_METADATA,
    v1::{self, raft_client::RaftClient},
};
use muster_types::{id::ClusterId, time::Timestamp};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::{
    consensus::{
        Peer, Vote,
        network::NOBODY,
        wire::{self, Ballot, Candidacy, Envelope, RaftVoteRequest, WireError},
    },
    platform::{
        Network,
        connect::{self, Connect},
    },
};

/// Maximum time for all attempts with one node together. A lost packet costs one second.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts. A daemon that has just started is not ready yet.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of nodes that are queried at once.
const AT_ONCE: usize = 128;

/// Nodes that were found, by their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeReport {
    pub running: Vec<String>,
    /// Hosts that can be reached, but may or may not be managers.
    pub unclear: Vec<(String, ProbeError)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("it accepts connections but does not respond")]
    Silent,
    #[error(
        "it accepts connections but does not prove that it is the node that the backup lists there"
    )]
    Unproven,
    #[error("it says: {0}")]
    Said(String),
}

/// Current knowledge about one node.
enum ProbeResult {
    Nobody,
    Manager,
    Unclear(ProbeError),
}

/// `connect` must present the identity of the manager that would go on at `now`. The query stops
/// no manager, because it looks like that of a manager without a state.
pub fn managers(
    state: &State,
    now: Timestamp,
    connect: Arc<dyn Connect>,
    network: Arc<dyn Network>,
) -> BoxFuture<'_, ProbeReport> {
    Box::pin(probe_all(state, now, connect, network))
}

async fn probe_all(
    state: &State,
    now: Timestamp,
    connect: Arc<dyn Connect>,
    network: Arc<dyn Network>,
) -> ProbeReport {
    let Some(cluster) = state.cluster() else {
        return ProbeReport::default();
    };
    let from = recovery::next_raft_id(cluster, now).0;
    let probes = state.nodes().map(|node| {
        let peer = Peer {
            node_id: node.id,
            address: node.address.clone(),
        };
        let question = question(
            cluster.id,
            from,
            node.raft_id.map_or(NOBODY, |raft_id| raft_id.0),
        );
        let connect = connect.clone();
        let network = network.clone();
        async move {
            let sight = match question {
                Ok(question) => probe(&peer, &question, &*connect, &*network).await,
                Err(why) => ProbeResult::Unclear(ProbeError::Said(why.to_string())),
            };
            (peer.address, sight)
        }
    });
    let mut found = ProbeReport::default();
    let mut probes = stream::iter(probes.collect::<Vec<_>>()).buffered(AT_ONCE);
    while let Some((address, sight)) = probes.next().await {
        match sight {
            ProbeResult::Nobody => {}
            ProbeResult::Manager => found.running.push(address),
            ProbeResult::Unclear(why) => found.unclear.push((address, why)),
        }
    }
    found
}

fn question(cluster: ClusterId, from: u64, to: u64) -> Result<Vec<u8>, WireError> {
    let vote_request = RaftVoteRequest {
        vote: Vote::default(),
        last_log_id: None,
    };
    let body = Ballot {
        vote_request,
        why: Candidacy::PreVote,
    };
    wire::encode(&Envelope {
        cluster,
        incarnation: 0,
        from,
        to,
        body,
    })
}

async fn probe(
    peer: &Peer,
    question: &[u8],
    connect: &dyn Connect,
    network: &dyn Network,
) -> ProbeResult {
    let mut sight = ProbeResult::Nobody;
    let probing = async {
        loop {
            if network.connect(&peer.address).await.is_ok() {
                if let ProbeResult::Nobody = sight {
                    sight = ProbeResult::Unclear(ProbeError::Silent);
                }
                match query(peer, question, connect).await {
                    Ok(seen) => return seen,
                    Err(why) => sight = ProbeResult::Unclear(why),
                }
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(RESPONSE_TIMEOUT, probing).await.unwrap_or(sight)
}

/// Any response comes from a manager, even a rejection. Workers and dismissed managers do not know the
/// call.
async fn query(
    peer: &Peer,
    question: &[u8],
    connect: &dyn Connect,
) -> Result<ProbeResult, ProbeError> {
    let stream = connect.connect(peer).await.map_err(|why| {
        tracing::warn!(%peer, %why, "cannot determine whether a manager runs there");
        ProbeError::Unproven
    })?;
    let mut client = RaftClient::new(connect::channel_over(stream));
    match client
        .vote(v1::RaftRequest {
            body: question.to_owned(),
        })
        .await
    {
        Ok(_) => Ok(ProbeResult::Manager),
        Err(status) if is_no_manager(&status) => Ok(ProbeResult::Nobody),
        Err(status) => Err(ProbeError::Said(status.message().to_owned())),
    }
}

fn is_no_manager(status: &Status) -> bool {
    status.code() == Code::Unimplemented || status.metadata().contains_key(NO_MANAGER_METADATA)
}

#[cfg(test)]
mod tests;
