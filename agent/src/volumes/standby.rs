//! This node's part in standby copies (ADR 45).
//!
//! The leader repeatedly sends the complete set of orders to [`Standbys::follow`], and gets a report in return. The
//! node [stores](orders) the orders, so rounds go on without a leader, also after a restart of the daemon. It runs a
//! [`sender`] for each standby of which it is the primary, and a [`receiver`] for each of its [`copies`].
//!
//! Only orders from a leader delete a copy. Nothing here promotes one: the managers name the copy in a claim, and that
//! claim puts it in place. The leases of the primary belong to the [fence](crate::fence).

mod copies;
mod orders;
mod pacing;
mod receiver;
mod sender;

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use muster_proto::v1::{self, volume_job::Action};
use muster_types::{
    id::{NodeId, StandbyId},
    lock::MutexExt,
    standby::{StandbyFailure, StandbyOrder, StandbyOrders, StandbyReport, StandbyStep},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(super) use self::copies::StandbyCopies;
use self::{orders::OrderStore, receiver::ReceiverStatus, sender::SenderStatus};
use super::Volumes;
use crate::{
    cleanup::ImageCleanup,
    clock::{Clock, SystemClock},
    dial::Dial,
    executor::{ExecutorError, Result},
    fence::Fence,
};

/// What all senders and receivers share.
#[derive(Clone, Debug)]
pub(crate) struct StandbyHost {
    pub(crate) node: NodeId,
    pub(crate) volumes: Volumes,
    pub(crate) images: ImageCleanup,
    pub(crate) fence: Fence,
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) agent_dir: PathBuf,
}

/// The senders and receivers of this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Standbys {
    host: StandbyHost,
    /// The lock is held while orders are stored and applied, so they take effect in their order.
    store: Arc<tokio::sync::Mutex<OrderStore>>,
    workers: Arc<Mutex<Workers>>,
    /// The current session has not brought orders yet.
    awaits_first_orders: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct Workers {
    senders: BTreeMap<StandbyId, Worker<SenderStatus>>,
    receivers: BTreeMap<StandbyId, Worker<ReceiverStatus>>,
}

/// A running sender or receiver. It exits when this is dropped.
#[derive(Debug)]
struct Worker<S> {
    order: watch::Sender<StandbyOrder>,
    status: watch::Receiver<S>,
}

/// The moment of a committed round. It is kept on the boot clock, so the age also grows while the host sleeps.
#[derive(Clone, Copy, Debug)]
struct RoundMoment {
    reported_at: Duration,
    age_when_reported: Duration,
}

impl RoundMoment {
    fn of(round: &v1::RoundReport) -> Self {
        let now = SystemClock.since_boot();
        Self {
            reported_at: now,
            // A round without an age is from before the boot of this host.
            age_when_reported: round.age_ms.map_or(now, Duration::from_millis),
        }
    }

    fn age(self) -> Duration {
        let elapsed = SystemClock.since_boot().saturating_sub(self.reported_at);
        self.age_when_reported.saturating_add(elapsed)
    }
}

impl Standbys {
    /// Reads the stored orders, and finds the copies on this node's disk. Blocks.
    pub(crate) fn open(host: StandbyHost) -> Self {
        host.volumes.copies.scan();
        let store = OrderStore::open(&host.agent_dir);
        Self {
            host,
            store: Arc::new(tokio::sync::Mutex::new(store)),
            workers: Arc::default(),
            awaits_first_orders: Arc::default(),
        }
    }

    /// Makes the next orders count even if they are older than the last ones. A session begins with the leader's
    /// current state, so such orders show that this state has gone back.
    pub(crate) fn begin_session(&self) {
        self.awaits_first_orders.store(true, Ordering::Relaxed);
    }

    /// Continues with the stored orders, and stops all senders and receivers at `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        {
            let store = self.store.lock().await;
            if !store.has_received() {
                self.apply(store.stored());
            }
        }
        shutdown.cancelled().await;
        *self.workers.locked() = Workers::default();
    }

    /// Returns whether the node has something that only further orders remove.
    pub(super) async fn is_in_use(&self) -> bool {
        let has_stored_orders = !self.store.lock().await.is_empty();
        let workers = self.workers.locked();
        has_stored_orders
            || !workers.senders.is_empty()
            || !workers.receivers.is_empty()
            || !self.host.volumes.copies.ids().is_empty()
    }

    /// Carries out the leader's orders, and returns the report. Both are JSON. A leader that has no orders yet sends
    /// nothing, and gets only the report.
    pub(super) async fn follow(&self, json: &[u8]) -> Result<Vec<u8>> {
        if json.is_empty() {
            let store = self.store.lock().await;
            let report = self.report(store.stored(), None);
            return serde_json::to_vec(&report)
                .map_err(|error| ExecutorError::Failed(error.to_string()));
        }
        let orders: StandbyOrders = serde_json::from_slice(json).map_err(|_unknown| {
            ExecutorError::Rejected("its muster is too old for this; upgrade it".to_owned())
        })?;
        // The end of the session must not interrupt this between the storing and the applying.
        let report = tokio::spawn(self.clone().store_and_apply(orders))
            .await
            .map_err(|error| ExecutorError::Failed(error.to_string()))?;
        serde_json::to_vec(&report).map_err(|error| ExecutorError::Failed(error.to_string()))
    }

    async fn store_and_apply(self, orders: StandbyOrders) -> StandbyReport {
        let mut store = self.store.lock().await;
        let mut store_failure = None;
        let is_behind = store.is_ahead_of(&orders);
        let has_same_history = store.incarnation() == orders.incarnation && !is_behind;
        let is_first = self.awaits_first_orders.swap(false, Ordering::Relaxed);
        if is_first || !is_behind {
            store.accept(&orders);
            // The orders apply even if they cannot be stored, because they may make room on a full disk.
            store_failure = store.save(&orders).await.err().map(disk_failure);
            self.apply(&orders);
            let volumes = &self.host.volumes;
            for id in volumes.copies.ids() {
                if !orders::needs_copy(&orders, id) {
                    volumes.discard_copy(id, has_same_history, orders.replaced.clone());
                }
            }
        }
        self.report(store.stored(), store_failure)
    }

    /// Starts, updates and stops the senders and receivers, and the leases that this node grants.
    fn apply(&self, orders: &StandbyOrders) {
        let host = &self.host;
        host.fence.grants.offer(orders::grants(orders));
        let mut workers = self.workers.locked();
        update_workers(&mut workers.senders, &orders.sends, |order, status| {
            tokio::spawn(sender::run(host.clone(), order, status));
        });
        update_workers(&mut workers.receivers, &orders.receives, |order, status| {
            tokio::spawn(receiver::run(host.clone(), order, status));
        });
    }

    fn report(
        &self,
        stored: &StandbyOrders,
        store_failure: Option<StandbyFailure>,
    ) -> StandbyReport {
        let workers = self.workers.locked();
        let mut report = StandbyReport::default();
        for (id, worker) in &workers.senders {
            report.sends.insert(*id, worker.status.borrow().report());
        }
        for (id, worker) in &workers.receivers {
            let mut copy = worker.status.borrow().report(&worker.order.borrow());
            copy.silence = self.host.fence.grants.silence(*id);
            // After a restart, the node would grant leases again under a seal that is not on its disk.
            copy.sealed = copy
                .sealed
                .filter(|version| orders::has_step(stored, *id, StandbyStep::Seal(*version)));
            copy.failure = copy.failure.or_else(|| store_failure.clone());
            report.copies.insert(*id, copy);
        }
        report
    }
}

/// Passes each order to its worker, calls `start` for those that have none, and stops all other workers.
fn update_workers<S: Default>(
    workers: &mut BTreeMap<StandbyId, Worker<S>>,
    orders: &[StandbyOrder],
    start: impl Fn(watch::Receiver<StandbyOrder>, watch::Sender<S>),
) {
    workers.retain(|id, _| orders.iter().any(|order| order.id == *id));
    for order in orders {
        let worker = workers.entry(order.id).or_insert_with(|| {
            let (order_sender, order_receiver) = watch::channel(order.clone());
            let (status_sender, status) = watch::channel(S::default());
            start(order_receiver, status_sender);
            Worker {
                order: order_sender,
                status,
            }
        });
        if *worker.order.borrow() != *order {
            worker.order.send_replace(order.clone());
        }
    }
}

/// Resolves once the worker with this order has to exit.
async fn withdrawn(mut order: watch::Receiver<StandbyOrder>) {
    while order.changed().await.is_ok() {}
}

/// Resolves once the order has another step than this one. Pending if the order is withdrawn first.
async fn step_changed(mut order: watch::Receiver<StandbyOrder>, step: StandbyStep) {
    let is_withdrawn = order.wait_for(|order| order.step != step).await.is_err();
    if is_withdrawn {
        std::future::pending::<()>().await;
    }
}

/// Returns the job for a volume process, without its paths.
fn job(id: StandbyId, action: Action, volumes: Vec<String>) -> v1::VolumeJob {
    v1::VolumeJob {
        id: id.to_string(),
        action: action.into(),
        volumes,
        ..v1::VolumeJob::default()
    }
}

fn other_failure(error: impl ToString) -> StandbyFailure {
    StandbyFailure::Other(error.to_string())
}

/// Classifies an error of the disk that has a copy.
fn disk_failure(error: io::Error) -> StandbyFailure {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StandbyFailure::DiskFull,
        _ => other_failure(super::disk_error(&error)),
    }
}
