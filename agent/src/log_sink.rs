//! Sends the logs of this node's containers to the cluster's sink.
//!
//! Readers follow the engine's logs into a buffer on disk, and a sender empties it. Neither a container nor a reader
//! ever waits for the sink. A position is saved only after its lines, so a crash repeats lines and loses none.

mod buffer;
mod full_disk;
mod http;
mod reader;
mod record;
mod removal;
mod sender;
mod syslog;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use muster_types::{
    id::TaskId,
    log_sink::{LogLosses, LogSinkReport},
    observation::MonitorOrders,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::removal::SinkReaders;
use self::{
    buffer::{DiskBuffer, SEGMENT_BYTES},
    reader::{ReadLines, ReadProgress, TaskLogReader},
};
use crate::{
    clock::Clock,
    executor::Executor,
    monitor::MonitorLink,
    store::kept::{PersistedValue, ValueWriter},
    task::ContainerDirectory,
};

/// Time between two searches for new containers, and the longest that lines wait in memory.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Each save syncs the disk. A crash repeats the lines of this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a loss is reported.
const LOSSES_KEPT: Duration = Duration::from_hours(1);
/// Time after which the directory has all containers of an earlier daemon.
const ADOPTION_MAX: Duration = Duration::from_mins(1);
const QUEUE_MAX: usize = 16;

/// What outlasts the daemon. It lacks the URL, which may be a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SinkProgress {
    /// Earlier lines are not sent. `None` without a sink.
    since: Option<Timestamp>,
    /// By container.
    logs: BTreeMap<String, ReadProgress>,
    losses: LogLosses,
    lost_at: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub(crate) struct SinkContext {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) directory: Arc<ContainerDirectory>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) host: String,
}

#[derive(Debug)]
pub(crate) struct LogShipper {
    pub(crate) link: Arc<MonitorLink>,
    pub(crate) context: SinkContext,
    pub(crate) buffer_dir: PathBuf,
    pub(crate) stored: PersistedValue<SinkProgress>,
}

impl LogShipper {
    pub(crate) async fn run(self, writer: ValueWriter<SinkProgress>, stop: CancellationToken) {
        // The writer stops after the last position is set.
        let stopped = CancellationToken::new();
        let shipping = async {
            while let Some(since) = stop.run_until_cancelled(self.turned_on()).await {
                self.ship(since, &stop).await;
            }
            stopped.cancel();
        };
        tokio::join!(shipping, writer.run(stopped.clone()));
    }

    /// Waits until the orders yield a value.
    async fn ordered<T>(&self, find: impl Fn(&MonitorOrders) -> Option<T>) -> T {
        let mut orders = self.link.orders.subscribe();
        loop {
            let found = find(&orders.borrow_and_update());
            match found {
                Some(found) => return found,
                None => _ = orders.changed().await,
            }
        }
    }

    async fn turned_on(&self) -> Timestamp {
        let stored = self.stored.get().since;
        self.ordered(|orders| stored.or(orders.log_sink.as_ref().map(|sink| sink.since)))
            .await
    }

    /// Returns when the agent stops, or the sink is turned off.
    async fn ship(&self, since: Timestamp, stop: &CancellationToken) {
        let progress = SinkProgress {
            since: Some(since),
            ..self.stored.get()
        };
        self.report(|report| report.losses = progress.losses);
        self.stored.set(progress.clone());
        let readers = &self.context.directory.sink_readers;
        readers.note_complete(BTreeSet::new());
        let buffer = DiskBuffer::open(self.buffer_dir.clone(), buffer::BYTES_MAX).await;
        let mut collector = LineCollector {
            shipper: self,
            buffer: &buffer,
            progress,
            unwritten: Vec::new(),
        };
        // The orders are empty until a leader has sent some.
        let turned_off = self.ordered(|orders| {
            (orders
                .log_sink
                .as_ref()
                .is_none_or(|sink| sink.since != since)
                && *orders != MonitorOrders::default())
            .then_some(())
        });
        tokio::select! {
            () = collector.run(since, stop) => return,
            never = self.send_all(&buffer) => match never {},
            () = turned_off => {}
        }
        readers.note_setting(self.link.orders.borrow().log_sink.is_some());
        buffer.discard().await;
        self.stored.set(SinkProgress::default());
        self.report(|report| *report = LogSinkReport::default());
    }

    fn report(&self, change: impl FnOnce(&mut LogSinkReport)) {
        self.link.observation.send_if_modified(|all| {
            let before = all.log_sink.clone();
            change(&mut all.log_sink);
            all.log_sink != before
        });
    }
}

/// Starts a reader for each container, and writes their lines to the buffer.
struct LineCollector<'a> {
    shipper: &'a LogShipper,
    buffer: &'a DiskBuffer,
    /// It includes the unwritten lines.
    progress: SinkProgress,
    unwritten: Vec<u8>,
}

impl LineCollector<'_> {
    async fn run(&mut self, since: Timestamp, stop: &CancellationToken) {
        let shipper = self.shipper;
        let began = Instant::now();
        let directory = &shipper.context.directory;
        let (out, mut queue) = mpsc::channel(QUEUE_MAX);
        let mut readers = JoinSet::new();
        let mut known = BTreeMap::<String, TaskId>::new();
        let mut ticks = interval(FLUSH_INTERVAL);
        let mut saved_at = began;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Their containers may have been removed while no daemon ran.
        let mut unadopted = self.progress.logs.clone();
        unadopted.retain(|_, log| !log.is_complete);
        let disk_filled = Arc::new(Notify::new());
        readers.spawn(full_disk::watch(
            shipper.context.executor.clone(),
            disk_filled.clone(),
        ));
        while !stop.is_cancelled() {
            tokio::select! {
                Some(read) = queue.recv(), if self.unwritten.len() < SEGMENT_BYTES => {
                    if !self.add(read) {
                        continue;
                    }
                }
                _ = ticks.tick() => {}
                () = disk_filled.notified() => self.unwritten.extend(shipper.own_line(full_disk::NOTICE)),
                () = directory.sink_readers.is_awaited.notified() => {}
                () = stop.cancelled() => {}
            }
            while readers.try_join_next().is_some() {}
            known.retain(|_, task| directory.get(*task).is_some());
            for (assignment, container) in directory.all() {
                if known
                    .insert(container.0.clone(), assignment.task_id)
                    .is_none()
                {
                    unadopted.remove(&container.0);
                    let progress = self
                        .progress
                        .logs
                        .get(&container.0)
                        .cloned()
                        .unwrap_or_default();
                    let reader = TaskLogReader::new(
                        &shipper.context,
                        &assignment,
                        container,
                        progress,
                        out.clone(),
                    );
                    readers.spawn(reader.run(since));
                }
            }
            if began.elapsed() > ADOPTION_MAX {
                shipper.report(|report| {
                    report.losses.unread_logs += std::mem::take(&mut unadopted).len()
                });
                self.progress
                    .logs
                    .retain(|container, _| known.contains_key(container));
            }
            let saves = saved_at.elapsed() >= SAVE_INTERVAL;
            let failure = self.flush(saves).await.err();
            if saves && failure.is_none() {
                saved_at = Instant::now();
            }
            shipper.report(|report| {
                report.disk_failure =
                    failure.map(|error| format!("the buffer cannot be written ({error})"))
            });
        }
        // After a failure, the next daemon reads those lines again.
        drop(self.flush(true).await);
    }

    /// Returns whether the lines should be written now.
    fn add(&mut self, read: ReadLines) -> bool {
        let is_complete = read.progress.is_complete;
        self.unwritten.extend(read.records);
        self.progress.logs.insert(read.container.0, read.progress);
        if read.has_new_gap {
            self.shipper.report(|report| report.losses.unread_logs += 1);
        }
        is_complete || self.unwritten.len() >= SEGMENT_BYTES
    }

    async fn flush(&mut self, saves: bool) -> std::io::Result<()> {
        let shipper = self.shipper;
        let progress = &mut self.progress;
        let dropped = self.buffer.append(&self.unwritten).await?;
        self.unwritten.clear();
        let now = shipper.context.clock.now();
        shipper.report(|report| {
            report.losses.overflowed += dropped;
            if report.losses != progress.losses {
                progress.lost_at = Some(now);
            } else if progress
                .lost_at
                .take_if(|at| now.since(*at) > LOSSES_KEPT)
                .is_some()
            {
                report.losses = LogLosses::default();
            }
            progress.losses = report.losses;
        });
        let complete = progress.logs.iter().filter(|(_, log)| log.is_complete);
        let complete = complete.map(|(container, _)| container.clone()).collect();
        let readers = &shipper.context.directory.sink_readers;
        readers.note_complete(complete);
        if saves {
            self.buffer.sync().await?;
            shipper.stored.set(progress.clone());
        }
        Ok(())
    }
}
