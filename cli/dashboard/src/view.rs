//! The data that a page is rendered from. This module knows no page.
//!
//! A page is a plain function of a [`View`]. It names the further data that it needs, which is then loaded in the
//! background for as long as the page keeps naming it. Each arrival renders the page again.

use std::{
    any::Any,
    cell::RefCell,
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use maud::{Markup, html};
use muster_cli::{connect::Daemon, error::Error};
use muster_proto::{rights::Rpc, v1};
use muster_types::{access::AccessRole, lock::MutexExt, problem::Problem, time::Timestamp};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    feed::FeedState, location::Location, outbox::Outbox, parts::sentence, sessions::Session,
};

/// Ages on the page are refreshed at this interval.
pub(crate) const RENDER_INTERVAL: Duration = Duration::from_secs(10);
/// For data that is loaded again with each change of the cluster.
pub(crate) const ON_CHANGE: Range<Duration> = Duration::from_millis(200)..Duration::from_secs(10);
/// The same for the lists of all routes and of all volumes, which most pages need.
pub(crate) const ON_CHANGE_OF_LISTS: Range<Duration> = Duration::from_secs(1)..ON_CHANGE.end;

type AnyResult = Result<Arc<dyn Any + Send + Sync>, String>;

/// Where a background job leaves its newest result.
#[derive(Clone)]
pub(crate) struct ResultSlot {
    result: Arc<Mutex<Option<AnyResult>>>,
    arrived: Arc<Notify>,
}

/// `None` while it loads.
pub(crate) struct Loaded<T>(Option<Result<Arc<T>, String>>);

/// Background jobs by their keys. A job stops when it is dropped.
pub(crate) type Jobs = BTreeMap<String, (ResultSlot, AbortOnDropHandle<()>)>;

pub(crate) struct View<'a> {
    pub(crate) cluster: &'a v1::ClusterOverview,
    pub(crate) access: &'a v1::GetAccessResponse,
    pub(crate) problems: Vec<Problem>,
    pub(crate) location: &'a Location,
    pub(crate) session: &'a Session,
    pub(crate) outbox: &'a Outbox,
    pub(crate) now: Timestamp,
    /// Signals each change of the cluster.
    pub(crate) feed_state: &'a watch::Receiver<FeedState>,
    /// Notified when a job has a new result.
    pub(crate) arrived: &'a Arc<Notify>,
    /// The jobs of the last rendering, and those that this one has named.
    pub(crate) jobs: RefCell<(Jobs, Jobs)>,
}

impl ResultSlot {
    /// Keeps the last value during an outage, which the page reports anyway.
    pub(crate) fn set<T: Any + Send + Sync>(&self, result: Result<T, Error>) {
        let mut kept = self.result.locked();
        if kept.is_none() || !result.as_ref().is_err_and(Error::is_passing) {
            *kept = Some(
                result
                    .map(|value| Arc::new(value) as _)
                    .map_err(|error| error.to_string()),
            );
            self.arrived.notify_one();
        }
    }
}

impl View<'_> {
    pub(crate) fn may(&self, rpc: Rpc) -> bool {
        AccessRole::try_from(self.access.role()).is_ok_and(|role| rpc.allows(role))
    }

    /// Returns the newest result of the job with this key, and starts the job unless it runs.
    pub(crate) fn job<T: Any + Send + Sync>(
        &self,
        key: String,
        start: impl FnOnce(Daemon, ResultSlot) -> BoxFuture<'static, ()>,
    ) -> Loaded<T> {
        let (earlier, named) = &mut *self.jobs.borrow_mut();
        let running = earlier.remove(&key);
        let (slot, _) = named.entry(key).or_insert_with(|| {
            running.unwrap_or_else(|| {
                let slot = ResultSlot {
                    result: Arc::default(),
                    arrived: Arc::clone(self.arrived),
                };
                (
                    slot.clone(),
                    AbortOnDropHandle::new(tokio::spawn(start(self.session.daemon.clone(), slot))),
                )
            })
        });
        let result = slot.result.locked().clone();
        Loaded(result.and_then(|result| result.map(|value| value.downcast().ok()).transpose()))
    }

    /// Repeats a call when the cluster has changed, but at an interval within this range.
    pub(crate) fn load<R, T, F>(
        &self,
        request: R,
        interval: Range<Duration>,
        call: fn(Daemon, R) -> F,
    ) -> Loaded<T>
    where
        R: Clone + std::fmt::Debug + Send + 'static,
        T: Any + Send + Sync,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let mut changes = self.feed_state.clone();
        self.job(
            format!("{} {request:?}", std::any::type_name::<T>()),
            |daemon, slot| {
                async move {
                    loop {
                        changes.mark_unchanged();
                        let result = call(daemon.clone(), request.clone()).await;
                        let interval = if result.is_ok() {
                            interval.clone()
                        } else {
                            interval.start.min(RENDER_INTERVAL)..RENDER_INTERVAL
                        };
                        slot.set(result);
                        sleep(interval.start).await;
                        drop(timeout(interval.end - interval.start, changes.changed()).await);
                    }
                }
                .boxed()
            },
        )
    }
}

impl<T> Loaded<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        self.0.as_ref()?.as_deref().ok()
    }

    pub(crate) fn show(&self, render: impl FnOnce(&T) -> Markup) -> Markup {
        match &self.0 {
            Some(Ok(value)) => render(value),
            Some(Err(error)) => html! { p.empty { (sentence(error)) } },
            None => html! { p.empty.loading { "Loading…" } },
        }
    }
}
