//! Keeps the page of a visible tab up to date.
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
use muster_cli::{
    connect::Daemon,
    environment::{CommandEnvironment, ProcessEnvironment},
    error::Error,
};
use muster_proto::{rights::Rpc, v1};
use muster_types::{access::AccessRole, lock::MutexExt, problem::Problem, time::Timestamp};
use serde_json::{Value, json};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    feed::{Feed, FeedState},
    frame,
    location::Location,
    pages,
    parts::sentence,
    sessions::Session,
    tab::Outbox,
};

/// Ages on the page are refreshed at this interval.
const RENDER_INTERVAL: Duration = Duration::from_secs(10);
/// After a change of the cluster, the page waits so long for the data that is loaded again, and is rendered once.
const RENDER_DELAY: Duration = Duration::from_millis(80);
/// Time without a leader after which a browser is sent to find another manager.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// For data that is loaded again with each change of the cluster.
pub(crate) const ON_CHANGE: Range<Duration> = Duration::from_millis(200)..Duration::from_secs(10);

type AnyResult = Result<Arc<dyn Any + Send + Sync>, String>;

/// Where a background job leaves its newest result.
#[derive(Clone)]
pub(crate) struct ResultSlot {
    result: Arc<Mutex<Option<AnyResult>>>,
    arrived: Arc<Notify>,
}

/// `None` while it loads.
pub(crate) struct Loaded<T>(Option<Result<Arc<T>, String>>);

type Jobs = BTreeMap<String, (ResultSlot, AbortOnDropHandle<()>)>;

pub(crate) struct LiveView {
    session: Session,
    _feed: Arc<Feed>,
    state: watch::Receiver<FeedState>,
    outbox: Outbox,
    location: Location,
    jobs: Jobs,
    arrived: Arc<Notify>,
    /// The HTML and the error.
    sent: Option<(Option<String>, Option<String>)>,
    rendered_at: Instant,
    changed_at: Option<Instant>,
    failing_since: Option<Instant>,
}

pub(crate) struct View<'a> {
    pub(crate) cluster: &'a v1::ClusterOverview,
    pub(crate) access: &'a v1::GetAccessResponse,
    pub(crate) problems: Vec<Problem>,
    pub(crate) location: &'a Location,
    pub(crate) session: &'a Session,
    pub(crate) outbox: &'a Outbox,
    pub(crate) now: Timestamp,
    live: &'a LiveView,
    /// The jobs of the last rendering, and those that this one has named.
    jobs: RefCell<(Jobs, Jobs)>,
}

impl LiveView {
    pub(crate) fn new(session: Session, feed: Arc<Feed>, outbox: Outbox) -> Self {
        Self {
            session,
            state: feed.state.clone(),
            _feed: feed,
            outbox,
            location: Location::parse("/"),
            jobs: Jobs::new(),
            arrived: Arc::default(),
            sent: None,
            rendered_at: Instant::now(),
            changed_at: None,
            failing_since: None,
        }
    }

    pub(crate) fn go_to(&mut self, location: Location) {
        self.location = location;
        self.sent = None;
        self.arrived.notify_one();
    }

    /// Cancel safe.
    async fn wait_for_change(&mut self) -> Option<()> {
        if self.changed_at.is_none() {
            tokio::select! {
                changed = self.state.changed() => {
                    changed.ok()?;
                    self.changed_at = (!self.jobs.is_empty()).then(Instant::now);
                }
                () = self.arrived.notified() => {}
                () = sleep_until(self.rendered_at + RENDER_INTERVAL) => {}
            }
        }
        if let Some(at) = self.changed_at {
            sleep_until(at + RENDER_DELAY).await;
            self.arrived.notified().now_or_never();
            self.changed_at = None;
        }
        Some(())
    }

    /// Returns the page when it has changed, or `None` if the connection has to close.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            self.wait_for_change().await?;
            let state = self.state.borrow_and_update().clone();
            self.rendered_at = Instant::now();
            self.failing_since = state
                .error
                .as_ref()
                .map(|_| self.failing_since.unwrap_or(self.rendered_at));
            if state.is_signed_out
                || self.session.is_hosted
                    && self
                        .failing_since
                        .is_some_and(|since| since.elapsed() > OUTAGE_MAX)
            {
                return None;
            }
            let html = state
                .overview
                .as_ref()
                .map(|cluster| self.render(cluster, &state.access).0);
            let shown = (html, state.error.map(|error| sentence(&error).0));
            if self.sent.as_ref() != Some(&shown) {
                let (html, error) = self.sent.insert(shown);
                let page =
                    json!({"type": "page", "url": self.location.url, "html": html, "error": error});
                return Some(page);
            }
        }
    }

    fn render(&mut self, cluster: &v1::ClusterOverview, access: &v1::GetAccessResponse) -> Markup {
        let jobs = RefCell::new((std::mem::take(&mut self.jobs), Jobs::new()));
        let problems = cluster
            .problems
            .iter()
            .filter_map(|problem| problem.clone().try_into().ok())
            .collect();
        let view = View {
            cluster,
            access,
            problems,
            location: &self.location,
            session: &self.session,
            outbox: &self.outbox,
            now: ProcessEnvironment.now(),
            live: self,
            jobs,
        };
        let page = frame::around(&view, &pages::render(&view));
        self.jobs = view.jobs.into_inner().1;
        page
    }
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
                    arrived: Arc::clone(&self.live.arrived),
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
        let mut changes = self.live.state.clone();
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
