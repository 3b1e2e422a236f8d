//! The overview of the cluster. The visible tabs of a session share one stream, which ends with the last of them.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use muster_cli::{connect::Daemon, error::Error};
use muster_proto::v1;
use muster_types::{id::TokenId, lock::MutexExt, trust::Digest};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

use crate::sessions::Session;

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
pub(crate) struct FeedState {
    pub(crate) access: v1::GetAccessResponse,
    /// It stays after an error.
    pub(crate) overview: Option<Arc<v1::ClusterOverview>>,
    pub(crate) error: Option<String>,
    pub(crate) is_signed_out: bool,
}

pub(crate) struct Feed {
    pub(crate) state: watch::Receiver<FeedState>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(crate) struct Feeds(Mutex<BTreeMap<(TokenId, Digest), Weak<Feed>>>);

impl Feeds {
    pub(crate) fn of(&self, session: &Session) -> Arc<Feed> {
        let mut feeds = self.0.locked();
        feeds.retain(|_, feed| feed.strong_count() > 0);
        let known = feeds
            .entry((session.bearer.id, session.bearer.secret.hash()))
            .or_default();
        known.upgrade().unwrap_or_else(|| {
            let (sender, state) = watch::channel(FeedState::default());
            let feed = Arc::new(Feed {
                state,
                _task: AbortOnDropHandle::new(tokio::spawn(run(session.daemon.clone(), sender))),
            });
            *known = Arc::downgrade(&feed);
            feed
        })
    }
}

async fn run(daemon: Daemon, state: watch::Sender<FeedState>) {
    while !state.borrow().is_signed_out {
        let Err(error) = follow(&daemon, &state).await;
        state.send_modify(|state| {
            state.is_signed_out = error.code() == Some(Code::Unauthenticated);
            // The first error is usually a change of leader, and its advice is for a command.
            state.error = Some(if state.error.is_none() && state.overview.is_some() {
                "waiting for the leader".to_owned()
            } else {
                error.to_string()
            });
        });
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn follow(daemon: &Daemon, state: &watch::Sender<FeedState>) -> Result<Infallible, Error> {
    let access = daemon
        .access()
        .get_access(v1::GetAccessRequest {})
        .await?
        .into_inner();
    let mut stream = daemon
        .overview()
        .watch_overview(v1::WatchOverviewRequest {})
        .await?
        .into_inner();
    while let Some(overview) = stream.message().await? {
        state.send_replace(FeedState {
            access: access.clone(),
            overview: Some(Arc::new(overview)),
            ..FeedState::default()
        });
    }
    Err(Error::Failed("the leader has closed the stream".to_owned()))
}
