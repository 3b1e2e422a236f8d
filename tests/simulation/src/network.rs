//! The network between the managers. It delays and loses messages, sometimes delivers one twice,
//! and can be cut in one direction or both. Messages can overtake each other.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_manager::Platform;
use muster_raft::{
    consensus::{
        inbox::{Inbox, InboxError},
        promise::{self, Promise},
    },
    platform::transport::{Call, Chunks, Target, Transport, TransportError},
};
use muster_types::lock::MutexExt;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{chance::SeededRng, gate::Process, invariants::Invariants, trace::Trace};

/// Time without a response after which a connection is given up.
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    chance: SeededRng,
    trace: Trace,
    hosts: BTreeMap<u64, HostEndpoint>,
    /// Pairs of sender and receiver. Messages in this direction are lost.
    cut: BTreeSet<(u64, u64)>,
    conditions: NetworkConditions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkConditions {
    pub loss_permille: u64,
    pub twice_permille: u64,
    pub delay_ms_max: u64,
}

impl NetworkConditions {
    pub const FAIR: Self = Self {
        loss_permille: 0,
        twice_permille: 0,
        delay_ms_max: 3,
    };
}

/// The receiving end of a host.
#[derive(Clone, Debug)]
pub struct HostEndpoint {
    pub raft_id: u64,
    pub life: u64,
    pub inbox: Inbox,
    pub platform: Platform,
    pub process: Arc<Process>,
    pub invariants: Invariants,
}

/// The fate of a message.
enum Delivery {
    Arrives {
        after: Duration,
        again: Option<Duration>,
    },
    Lost,
}

type CallResult = Result<Vec<u8>, TransportError>;

impl Network {
    #[must_use]
    pub fn new(chance: SeededRng, trace: Trace) -> Self {
        let inner = Inner {
            chance,
            trace,
            hosts: BTreeMap::new(),
            cut: BTreeSet::new(),
            conditions: NetworkConditions::FAIR,
        };
        Self(Arc::new(Mutex::new(inner)))
    }

    pub fn attach(&self, port: HostEndpoint) {
        self.inner().hosts.insert(port.raft_id, port);
    }

    pub fn detach(&self, raft_id: u64) {
        self.inner().hosts.remove(&raft_id);
    }

    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.inner().conditions = conditions;
    }

    pub fn cut(&self, from: u64, to: u64) {
        self.inner().cut.insert((from, to));
    }

    pub fn mend(&self) {
        self.inner().cut.clear();
    }

    #[must_use]
    pub fn transport(&self, from: u64) -> Arc<dyn Transport> {
        Arc::new(SimTransport {
            network: self.clone(),
            from,
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.locked()
    }

    fn trace(&self) -> Trace {
        self.inner().trace.clone()
    }

    fn fate(&self) -> Delivery {
        let Inner {
            chance, conditions, ..
        } = &*self.inner();
        if chance.permille(conditions.loss_permille) {
            return Delivery::Lost;
        }
        let late =
            || Duration::from_micros(chance.within(200..1_000 * conditions.delay_ms_max.max(1)));
        let again = chance
            .permille(conditions.twice_permille)
            .then(|| late() + late());
        Delivery::Arrives {
            after: late(),
            again,
        }
    }

    /// Returns the receiver as it is when the message arrives. `None` means that the message is
    /// lost on the way.
    fn reach(
        &self,
        from: u64,
        to: u64,
        what: &str,
    ) -> Option<Result<HostEndpoint, TransportError>> {
        let inner = self.inner();
        if inner.cut.contains(&(from, to)) {
            inner
                .trace
                .detail(format_args!("{from} > {to} {what}: cut"));
            return None;
        }
        let port = inner.hosts.get(&to).cloned();
        inner.trace.detail(format_args!(
            "{from} > {to} {what}{}",
            if port.is_none() { ": nobody" } else { "" }
        ));
        Some(port.ok_or_else(|| TransportError::Unreachable("connection refused".into())))
    }
}

#[derive(Debug)]
struct SimTransport {
    network: Network,
    from: u64,
}

fn rejected(why: &InboxError) -> TransportError {
    match why {
        InboxError::Stopped => TransportError::Unreachable(why.to_string()),
        InboxError::Unreadable(_)
        | InboxError::Rejected(_)
        | InboxError::NotLeader
        | InboxError::OutdatedManager(_)
        | InboxError::Damaged(_)
        | InboxError::DiskFull
        | InboxError::Disk(_) => TransportError::Rejected(why.to_string()),
    }
}

impl HostEndpoint {
    /// Handles the message at the receiver, even if the sender stops waiting for the response.
    async fn take(self, call: Call, message: Vec<u8>, trace: Trace) -> CallResult {
        let (response_tx, response_rx) = oneshot::channel();
        let Self {
            raft_id,
            inbox,
            process,
            invariants,
            ..
        } = self;
        tokio::spawn(self.platform.run(async move {
            let response = inbox.take(call, &message, None).await;
            let promise = response
                .as_ref()
                .ok()
                .and_then(|response| promise::given(call, &message, response));
            promise
                .into_iter()
                .for_each(|promise| invariants.promises(raft_id, promise));
            if let Some(Promise::Vote(term)) = promise
                && process.voted()
            {
                trace.event(format_args!(
                    "{raft_id}: killed after its vote in term {term}"
                ));
            }
            // The sender may have given up.
            let _ = response_tx.send(response);
        }));
        match response_rx.await {
            Ok(response) => response.map_err(|why| rejected(&why)),
            Err(_dropped) => Err(TransportError::Broken("connection reset".into())),
        }
    }
}

impl SimTransport {
    async fn carry(&self, to: u64, call: Call, message: Vec<u8>) -> CallResult {
        let what = format!("{call:?} {}", message.len());
        let (after, again) = match self.network.fate() {
            Delivery::Arrives { after, again } => (after, again),
            Delivery::Lost => pending().await,
        };
        if let Some(after) = again {
            let network = self.network.clone();
            let from = self.from;
            let message = message.clone();
            let what = what.clone();
            tokio::spawn(async move {
                sleep(after).await;
                if let Some(Ok(port)) = network.reach(from, to, &what) {
                    // The sender has the response to the first copy.
                    drop(port.take(call, message, network.trace()).await);
                }
            });
        }
        sleep(after).await;
        let port = match self.network.reach(self.from, to, &what) {
            Some(port) => port?,
            None => pending().await,
        };
        let response = port.take(call, message, self.network.trace()).await?;
        self.back(to, "response").await;
        Ok(response)
    }

    /// Carries a response back.
    async fn back(&self, to: u64, what: &str) {
        match self.network.fate() {
            Delivery::Arrives { after, .. } => sleep(after).await,
            Delivery::Lost => pending().await,
        }
        if self.network.reach(to, self.from, what).is_none() {
            pending::<()>().await;
        }
    }

    async fn carry_snapshot(&self, to: u64, offer: Vec<u8>, mut chunks: Chunks) -> CallResult {
        let broken = |why: std::io::Error| TransportError::Broken(why.to_string());
        let port = self
            .hop(to, None, &format!("Snapshot {}", offer.len()))
            .await?;
        let life = Some(port.life);
        let mut receiving = port
            .inbox
            .receive_snapshot(&offer, None)
            .map_err(|why| rejected(&why))?;
        while let Some(chunk) = chunks.next().await.map_err(broken)? {
            let port = self
                .hop(to, life, &format!("Chunk {}", chunk.len()))
                .await?;
            port.platform
                .run(receiving.write(chunk))
                .await
                .map_err(|why| rejected(&why))?;
        }
        let port = self.hop(to, life, "End").await?;
        let response = port
            .platform
            .run(receiving.finish())
            .await
            .map_err(|why| rejected(&why))?;
        self.back(to, "response").await;
        Ok(response)
    }

    /// Carries one message of a longer connection. The connection breaks when the process that it
    /// was made to, `life`, has exited.
    async fn hop(
        &self,
        to: u64,
        life: Option<u64>,
        what: &str,
    ) -> Result<HostEndpoint, TransportError> {
        match self.network.fate() {
            Delivery::Arrives { after, .. } => sleep(after).await,
            Delivery::Lost => pending().await,
        }
        let port = match self.network.reach(self.from, to, what) {
            Some(port) => port?,
            None => pending().await,
        };
        match life {
            Some(life) if life != port.life => {
                Err(TransportError::Broken("connection reset".into()))
            }
            Some(_) | None => Ok(port),
        }
    }
}

fn silent(_elapsed: tokio::time::error::Elapsed) -> TransportError {
    TransportError::Broken("nothing came back".into())
}

impl Transport for SimTransport {
    fn call<'a>(
        &'a self,
        target: &'a Target,
        call: Call,
        message: Vec<u8>,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            timeout(SILENCE_MAX, self.carry(target.raft_id, call, message))
                .await
                .map_err(silent)
                .flatten()
        })
    }

    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        offer: Vec<u8>,
        chunks: Chunks,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            timeout(
                SILENCE_MAX,
                self.carry_snapshot(target.raft_id, offer, chunks),
            )
            .await
            .map_err(silent)
            .flatten()
        })
    }
}
