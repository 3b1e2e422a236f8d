//! Removes the containers of old tasks and the images that no spec needs, periodically and on a manager's request.
//!
//! Each pass begins with a request to the leader, which knows the specs and the tasks. A node without a leader
//! removes nothing. Tasks get their images through [`ImageCleanup::fetch`], which records them in the [`ledger`].

mod ledger;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use muster_proto::v1;
use muster_types::{assignment::Assignment, id::TaskId, pin::ImagePin};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

pub(crate) use self::ledger::ImageLedger;
use self::ledger::RemovalRule;
use crate::provisions::Provisions;
use crate::{
    executor::{
        self, ContainerState, Executor, ExecutorError,
        images::{ImageStore, ImageSummary, Progress, is_nearly_full},
    },
    files::Files,
    store::kept::PersistedValue,
    task::ContainerDirectory,
};

/// Interval between two periodic passes.
const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Time for which old containers and unneeded images are kept. The logs of a Friday are there on Monday.
const RETENTION: Duration = Duration::from_secs(3 * 24 * 60 * 60);
/// The same on a disk that is nearly full.
const SHORT_RETENTION: Duration = Duration::from_secs(60 * 60);
/// Timeout of the request to the leader.
const FETCH_MAX: Duration = Duration::from_secs(10);
/// Time after which a prefetch is given up. The task then continues it, and reports what holds it up.
const PREFETCH_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CleanupError {
    #[error("it has no session with a manager; check its connection, then try again")]
    NoSession,
    #[error("the leader did not list the images in use: {0}")]
    Leader(String),
    #[error(transparent)]
    Engine(#[from] ExecutorError),
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ImageCleanup(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    provisions: Arc<Provisions>,
    executor: Arc<dyn Executor>,
    directory: Arc<ContainerDirectory>,
    /// Has the channel of the present session.
    files: Files,
    /// Held while an image is removed, so a task either prevents the removal or sees its result.
    images: Mutex<CleanupState>,
    /// Held during a pass.
    passing: Mutex<()>,
    /// Held during a prefetch, so the engine's other pulls stay free for tasks.
    prefetching: Mutex<()>,
}

#[derive(Debug)]
struct CleanupState {
    ledger: PersistedValue<ImageLedger>,
    /// Ids that tasks have used since the latest pass began. The leader's response may predate these tasks.
    fresh: BTreeSet<String>,
}

impl ImageCleanup {
    pub(crate) fn provisions(&self) -> &Arc<Provisions> {
        &self.0.provisions
    }

    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        directory: Arc<ContainerDirectory>,
        files: Files,
        ledger: PersistedValue<ImageLedger>,
    ) -> Self {
        let fresh = BTreeSet::new();
        Self(Arc::new(Inner {
            executor,
            directory,
            files,
            images: Mutex::new(CleanupState { ledger, fresh }),
            passing: Mutex::default(),
            prefetching: Mutex::default(),
            provisions: Arc::default(),
        }))
    }

    /// Pulls the image of a task if this host does not have it, and records its use.
    pub(crate) async fn fetch(
        &self,
        assignment: &Assignment,
        progress: Progress<'_>,
    ) -> executor::Result<()> {
        let executor = &self.0.executor;
        let spec = &assignment.template.spec.container;
        let credentials = self.0.files.credentials(assignment.task_id);
        let Some(store) = executor.images() else {
            return executor.fetch(assignment, &credentials, progress).await;
        };
        let mut held = store.held(spec).await?;
        let is_pulled = held.is_none();
        if is_pulled {
            let cluster = self.0.provisions.daemon().map(|daemon| &daemon.images);
            if let Some(ImagePin::Cluster(digest)) = &spec.pin {
                cluster?.load(spec, digest, progress).await?;
            } else if let Err(error) = executor.fetch(assignment, &credentials, progress).await {
                // The cluster copies images that are in no registry for its backups.
                match (cluster, spec.pin.as_ref().map(ToString::to_string)) {
                    (Ok(cluster), Some(pin)) if cluster.has(&pin).await => {
                        cluster.load(spec, &pin, progress).await?;
                    }
                    _ => return Err(error),
                }
            }
            held = store.held(spec).await?;
        }
        if let Some(id) = held {
            let mut images = self.0.images.lock().await;
            let mut ledger = images.ledger.get();
            ledger.record(&id, spec, is_pulled);
            images.ledger.set(ledger);
            images.fresh.insert(id);
        }
        Ok(())
    }

    /// Fetches the images of tasks that this node will probably get. A failure is left to the task, which tries again.
    pub(crate) async fn prefetch(&self, tasks: Vec<v1::Assignment>) {
        let fetches = async {
            let _prefetching = self.0.prefetching.lock().await;
            for task in tasks {
                let Ok(task) = Assignment::try_from(task) else {
                    continue;
                };
                if let Err(error) = self.fetch(&task, &|_| {}).await {
                    debug!(service = %task.service_name, %error, "cannot prefetch an image");
                }
            }
        };
        if timeout(PREFETCH_MAX, fetches).await.is_err() {
            debug!("a prefetch of images has timed out");
        }
    }

    /// Makes the periodic passes until `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let passes = async {
            loop {
                sleep(INTERVAL).await;
                let rule = RemovalRule {
                    unneeded_min: self.retention().await,
                    includes_unpulled: false,
                };
                match self.pass(INTERVAL, rule).await {
                    Ok(removed) => {
                        for error in removed.errors {
                            warn!("{error}");
                        }
                    }
                    Err(error) => debug!(%error, "this node skips a clean-up"),
                }
            }
        };
        shutdown.run_until_cancelled(passes).await;
    }

    /// Makes a pass without any retention.
    pub(crate) async fn now(&self, includes_unpulled: bool) -> Result<v1::CleanedUp, CleanupError> {
        let rule = RemovalRule {
            unneeded_min: Duration::ZERO,
            includes_unpulled,
        };
        self.pass(Duration::ZERO, rule).await
    }

    async fn retention(&self) -> Duration {
        let Some(store) = self.0.executor.images() else {
            return RETENTION;
        };
        let Ok(directories) = store.directories().await else {
            return RETENTION;
        };
        let is_full = move || {
            directories
                .iter()
                .any(|dir| is_nearly_full(dir).unwrap_or(false))
        };
        match tokio::task::spawn_blocking(is_full).await {
            Ok(true) => SHORT_RETENTION,
            Ok(false) | Err(_) => RETENTION,
        }
    }

    async fn pass(
        &self,
        elapsed: Duration,
        rule: RemovalRule,
    ) -> Result<v1::CleanedUp, CleanupError> {
        let _passing = self.0.passing.lock().await;
        self.0.images.lock().await.fresh.clear();
        let orders = self.orders(rule.unneeded_min).await?;
        let mut removed = v1::CleanedUp::default();
        // Containers go first, because Docker Engine keeps the layers of an image for them.
        for task in orders.old_task_ids.iter().filter_map(|id| id.parse().ok()) {
            match self.remove_container(task).await {
                Ok(was_there) => removed.containers += u32::from(was_there),
                Err(error @ ExecutorError::Unavailable(_)) => return Err(error.into()),
                Err(error) => removed
                    .errors
                    .push(format!("the container of task {task} remains: {error}")),
            }
        }
        if let Some(store) = self.0.executor.images() {
            let needed = orders.needed_images.into_iter().collect();
            for image in self.expired(store, needed, elapsed, rule).await? {
                self.remove_image(store, image, &mut removed).await;
            }
        }
        if removed.containers > 0 || !removed.images.is_empty() {
            info!(containers = removed.containers, images = ?removed.images, "removed old containers and images");
        }
        Ok(removed)
    }

    async fn orders(&self, retention: Duration) -> Result<v1::FetchCleanupResponse, CleanupError> {
        let manager = self.0.files.manager().ok_or(CleanupError::NoSession)?;
        let mut manager =
            manager.max_decoding_message_size(muster_types::assignment::MANAGER_MESSAGE_BYTES_MAX);
        let request = v1::FetchCleanupRequest {
            retention_ms: u64::try_from(retention.as_millis()).unwrap_or(u64::MAX),
        };
        match timeout(FETCH_MAX, manager.fetch_cleanup(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(CleanupError::Leader(status.message().to_owned())),
            Err(_elapsed) => Err(CleanupError::NoSession),
        }
    }

    /// Returns whether there was a container to remove.
    async fn remove_container(&self, task: TaskId) -> executor::Result<bool> {
        let Some(container) = self.0.directory.get(task) else {
            return Ok(false);
        };
        let was_there = match self.0.executor.inspect(&container).await {
            // The managers give up tasks of a node that was away. The task's actor stops them in order.
            Ok(ContainerState::Running { .. }) => return Ok(false),
            Ok(ContainerState::Created | ContainerState::Exited(_)) => true,
            Err(ExecutorError::Gone) => false,
            Err(error) => return Err(error),
        };
        self.0
            .directory
            .sink_readers
            .finish(&*self.0.executor, &container)
            .await;
        self.0.executor.remove(&container).await?;
        self.0.directory.note_removal(task);
        Ok(was_there)
    }

    async fn expired(
        &self,
        store: &dyn ImageStore,
        mut needed: BTreeSet<String>,
        elapsed: Duration,
        rule: RemovalRule,
    ) -> executor::Result<Vec<ImageSummary>> {
        if self.0.images.lock().await.ledger.get().is_empty() {
            return Ok(Vec::new());
        }
        let present = store.images().await?;
        let images = self.0.images.lock().await;
        needed.extend(images.fresh.iter().cloned());
        let mut ledger = images.ledger.get();
        let expired = ledger.expire(present, &needed, elapsed, rule);
        images.ledger.set(ledger);
        Ok(expired)
    }

    async fn remove_image(
        &self,
        store: &dyn ImageStore,
        image: ImageSummary,
        removed: &mut v1::CleanedUp,
    ) {
        let images = self.0.images.lock().await;
        if images.fresh.contains(&image.id) {
            return;
        }
        let name = image.tags.first().or(image.digests.first());
        let name = name.unwrap_or(&image.id).clone();
        match store.remove(&image.id).await {
            Ok(_) => {
                removed.images.push(name);
                removed.image_bytes += image.size_bytes;
            }
            Err(ExecutorError::Gone) => {}
            Err(error) => removed
                .errors
                .push(format!("image {name} remains: {error}")),
        }
    }
}
