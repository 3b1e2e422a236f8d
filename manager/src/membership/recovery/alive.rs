//! Finds the nodes in a copy of the state that still run as managers. They know more than the copy,
//! and a cluster that goes on from the copy would end them. A node that is a worker in the copy may
//! be one of them.
//!
//! A host without power is not a manager, and costs no more than the time limit. If a host accepts
//! connections but does not tell what it is, no guess is made.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use muster_core::{recovery, state::State};
use muster_proto::{
    metadata::NO_MANAGER_METADATA,
    v1::{self, raft_client::RaftClient},
};
use muster_types::{id::ClusterId, time::Timestamp};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::{
    platform::{
        Network,
        connect::{self, Connect},
    },
    raft::{
        Peer, Vote,
        network::NOBODY,
        wire::{self, Ballot, Candidacy, Envelope, VoteAsked, WireError},
    },
};

/// Maximum time for all attempts with one node together. A lost packet costs one second.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Pause between two attempts. A daemon that has just started is not ready yet.
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of nodes that are asked at once.
const AT_ONCE: usize = 128;

/// Nodes that were found, by their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub running: Vec<String>,
    /// Hosts that can be reached, but may or may not be managers.
    pub unclear: Vec<(String, Unclear)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unclear {
    #[error("it accepts connections but does not answer")]
    Silent,
    #[error(
        "it accepts connections but does not prove that it is the node that the backup lists there"
    )]
    Unproven,
    #[error("it says: {0}")]
    Said(String),
}

/// Current knowledge about one node.
enum Sight {
    Nobody,
    Manager,
    Unclear(Unclear),
}

/// `connect` must present the identity of the manager that would go on at `now`. The question ends
/// no manager, because it looks like that of a manager without a state.
pub async fn managers(
    state: &State,
    now: Timestamp,
    connect: Arc<dyn Connect>,
    network: Arc<dyn Network>,
) -> Found {
    let Some(cluster) = state.cluster() else {
        return Found::default();
    };
    let from = recovery::next_raft_id(cluster, now).0;
    let looks = state.nodes().map(|node| {
        let peer = Peer {
            node_id: node.id,
            address: node.address.clone(),
        };
        let question = question(
            cluster.id,
            from,
            node.raft_id.map_or(NOBODY, |raft_id| raft_id.0),
        );
        let (connect, network) = (connect.clone(), network.clone());
        async move {
            let sight = match question {
                Ok(question) => look(&peer, &question, &*connect, &*network).await,
                Err(why) => Sight::Unclear(Unclear::Said(why.to_string())),
            };
            (peer.address, sight)
        }
    });
    let mut found = Found::default();
    let mut looks = stream::iter(looks.collect::<Vec<_>>()).buffered(AT_ONCE);
    while let Some((address, sight)) = looks.next().await {
        match sight {
            Sight::Nobody => {}
            Sight::Manager => found.running.push(address),
            Sight::Unclear(why) => found.unclear.push((address, why)),
        }
    }
    found
}

fn question(cluster: ClusterId, from: u64, to: u64) -> Result<Vec<u8>, WireError> {
    let asked = VoteAsked {
        vote: Vote::default(),
        last_log_id: None,
    };
    let body = Ballot {
        asked,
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

async fn look(peer: &Peer, question: &[u8], connect: &dyn Connect, network: &dyn Network) -> Sight {
    let mut sight = Sight::Nobody;
    let looked = async {
        loop {
            if network.connect(&peer.address).await.is_ok() {
                if let Sight::Nobody = sight {
                    sight = Sight::Unclear(Unclear::Silent);
                }
                match ask(peer, question, connect).await {
                    Ok(seen) => return seen,
                    Err(why) => sight = Sight::Unclear(why),
                }
            }
            sleep(PAUSE).await;
        }
    };
    timeout(ANSWER_MAX, looked).await.unwrap_or(sight)
}

/// Any answer comes from a manager, even a refusal. Workers and dismissed managers do not know the
/// call.
async fn ask(peer: &Peer, question: &[u8], connect: &dyn Connect) -> Result<Sight, Unclear> {
    let stream = connect.connect(peer).await.map_err(|why| {
        tracing::warn!(%peer, %why, "cannot tell whether a manager runs there");
        Unclear::Unproven
    })?;
    let mut client = RaftClient::new(connect::channel_over(stream));
    match client
        .vote(v1::RaftRequest {
            body: question.to_owned(),
        })
        .await
    {
        Ok(_) => Ok(Sight::Manager),
        Err(status) if is_no_manager(&status) => Ok(Sight::Nobody),
        Err(status) => Err(Unclear::Said(status.message().to_owned())),
    }
}

fn is_no_manager(status: &Status) -> bool {
    status.code() == Code::Unimplemented || status.metadata().contains_key(NO_MANAGER_METADATA)
}

#[cfg(test)]
mod tests;
