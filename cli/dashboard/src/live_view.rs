//! Keeps the page of a visible tab up to date.
//!
//! The page is rendered again when the cluster changes, when data arrives, and at a fixed interval. It is sent only if
//! it differs from the last one.

use std::{cell::RefCell, sync::Arc, time::Duration};

use futures_util::FutureExt;
use maud::Markup;
use muster_cli::environment::{CommandEnvironment, ProcessEnvironment};
use muster_proto::v1;
use serde_json::{Value, json};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};

use crate::{
    feed::{Feed, FeedState},
    frame,
    location::Location,
    outbox::Outbox,
    pages,
    parts::sentence,
    sessions::Session,
    view::{Jobs, RENDER_INTERVAL, View},
};

/// After a change of the cluster, the page waits so long for the data that is loaded again, and is rendered once.
const RENDER_DELAY: Duration = Duration::from_millis(80);
/// Time without a leader after which a browser is sent to find another manager.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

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
            feed_state: &self.state,
            arrived: &self.arrived,
            jobs,
        };
        let page = frame::around(&view, &pages::render(&view));
        self.jobs = view.jobs.into_inner().1;
        page
    }
}
