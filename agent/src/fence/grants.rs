//! Leases from the standby's node, on both sides of their connection.
//!
//! The primary opens a connection for volumes, and sends [`LEASE_GREETING`] and the id of the standby. Each further
//! byte is a request, and gets one byte as its response. The rounds have another connection, so a slow copy delays no
//! lease. No manager takes part, so a lost quorum freezes nothing.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_types::{
    id::{NodeId, StandbyId},
    lock::MutexExt,
    standby::StandbySettings,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep, timeout},
};
use tracing::debug;

use super::{Fence, leases::FenceTerms};
use crate::dial::{Dial, Stream};

/// Takes the place of the id with which a connection for volumes begins.
pub(crate) const LEASE_GREETING: u128 = u128::MAX;

const REQUEST: u8 = 1;
const GRANTED: u8 = 1;
const DENIED: u8 = 0;

/// Interval between two requests, and between two attempts to connect.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait for a connection or a response. After a cut, a new connection is faster than the kernel's backoff.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The standby's node closes a connection that brings no request for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The leases that this node grants for the copies that it keeps. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Grants {
    /// All grants of earlier daemons are older.
    began: Instant,
    state: Arc<Mutex<GrantState>>,
}

#[derive(Debug, Default)]
struct GrantState {
    /// The primary and the id of each standby whose requests are granted.
    offered: Vec<(NodeId, StandbyId)>,
    granted_at: BTreeMap<StandbyId, Instant>,
}

impl Default for Grants {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            state: Arc::default(),
        }
    }
}

impl Grants {
    /// Sets the standbys whose leases this node grants, each with its primary. No other one is granted afterwards.
    pub(crate) fn offer(&self, offered: Vec<(NodeId, StandbyId)>) {
        let mut state = self.state.locked();
        state.offered = offered;
        // No fence is longer.
        state
            .granted_at
            .retain(|_, at| at.elapsed() <= StandbySettings::DURATION_MAX);
    }

    /// Returns a time for which this node has certainly not granted the lease.
    pub(crate) fn silence(&self, id: StandbyId) -> Duration {
        let granted_at = self.state.locked().granted_at.get(&id).copied();
        let silence = granted_at.unwrap_or(self.began).elapsed();
        silence.min(StandbySettings::DURATION_MAX)
    }

    fn grant(&self, primary: NodeId, id: StandbyId) -> bool {
        let mut state = self.state.locked();
        let is_offered = state.offered.contains(&(primary, id));
        if is_offered {
            state.granted_at.insert(id, Instant::now());
        }
        is_offered
    }

    /// Responds to the requests of a node that has sent the greeting, until the connection fails.
    pub(crate) async fn serve(&self, primary: NodeId, connection: Stream) {
        let Err(error) = self.respond(primary, connection).await;
        debug!(node = %primary, %error, "a connection for standby leases is closed");
    }

    async fn respond(&self, primary: NodeId, mut connection: Stream) -> io::Result<Infallible> {
        let id = StandbyId::from_bits(timeout(IDLE_TIMEOUT, connection.read_u128()).await??);
        loop {
            timeout(IDLE_TIMEOUT, connection.read_u8()).await??;
            let response = if self.grant(primary, id) {
                GRANTED
            } else {
                DENIED
            };
            connection.write_u8(response).await?;
            connection.flush().await?;
        }
    }
}

/// Keeps requesting the lease from the standby's node.
pub(super) async fn request_leases(
    fence: Fence,
    dial: Arc<dyn Dial>,
    id: StandbyId,
    terms: FenceTerms,
) {
    loop {
        let connecting = dial.volume(terms.standby, &terms.standby_address);
        if let Ok(Ok(connection)) = timeout(RESPONSE_TIMEOUT, connecting).await {
            let Err(error) = request_over(&fence, id, connection).await;
            debug!(node = %terms.standby, %error, "the standby's node does not respond");
        }
        sleep(REQUEST_INTERVAL).await;
    }
}

async fn request_over(
    fence: &Fence,
    id: StandbyId,
    mut connection: Stream,
) -> io::Result<Infallible> {
    connection.write_u128(LEASE_GREETING).await?;
    connection.write_u128(id.bits()).await?;
    loop {
        let sent_at = fence.clock.since_boot();
        let exchange = async {
            connection.write_u8(REQUEST).await?;
            connection.flush().await?;
            connection.read_u8().await
        };
        if timeout(RESPONSE_TIMEOUT, exchange).await?? == GRANTED {
            fence.renew(id, sent_at);
        }
        sleep(REQUEST_INTERVAL).await;
    }
}
