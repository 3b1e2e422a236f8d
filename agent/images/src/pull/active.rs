//! The list of pulls in progress, through which callers share a pull.
//!
//! Callers join and pulls leave under the same lock, so a pull is never abandoned while it has a caller.

use std::sync::{Arc, Mutex, Weak};

use muster_types::lock::MutexExt;
use tokio::sync::watch;

use crate::{error::PullError, name::Name, registry::Credentials, store::Image};

/// State of a pull, for everybody who waits for it.
#[derive(Debug)]
pub(super) enum PullState {
    Running { percent: u64 },
    Finished(Box<Result<Image, PullError>>),
}

impl PullState {
    /// Raises the progress of a running pull. Returns whether it has changed.
    pub(super) fn advance_to(&mut self, new_percent: u64) -> bool {
        match self {
            Self::Running { percent } if *percent < new_percent => {
                *percent = new_percent;
                true
            }
            Self::Running { .. } | Self::Finished(_) => false,
        }
    }
}

/// Pulls in progress.
#[derive(Debug, Default)]
pub(crate) struct ActivePulls(Mutex<Vec<ActivePull>>);

#[derive(Debug)]
struct ActivePull {
    name: Name,
    credentials: Option<Credentials>,
    state: Weak<watch::Sender<PullState>>,
}

impl ActivePulls {
    /// Joins the pull of this image, or registers a new one and calls `start`, which must not block.
    pub(super) fn join_or_start(
        &self,
        name: &Name,
        credentials: Option<&Credentials>,
        start: impl FnOnce(Arc<watch::Sender<PullState>>),
    ) -> watch::Receiver<PullState> {
        let mut active_pulls = self.0.locked();
        for active_pull in active_pulls.iter() {
            if active_pull.name == *name
                && active_pull.credentials.as_ref() == credentials
                && let Some(state) = active_pull.state.upgrade()
            {
                return state.subscribe();
            }
        }
        // A pull that panicked has left its entry behind.
        active_pulls.retain(|active_pull| active_pull.state.strong_count() > 0);
        let (state, receiver) = watch::channel(PullState::Running { percent: 0 });
        let state = Arc::new(state);
        active_pulls.push(ActivePull {
            name: name.clone(),
            credentials: credentials.cloned(),
            state: Arc::downgrade(&state),
        });
        start(state);
        receiver
    }

    /// Waits until the pull has no callers left, and removes it from the list of active pulls.
    pub(super) async fn wait_until_abandoned(&self, state: &Arc<watch::Sender<PullState>>) {
        loop {
            state.closed().await;
            // A new caller may have joined since the last one left.
            if self.unregister(state, false) {
                return;
            }
        }
    }

    /// Removes a pull from the list of active pulls, so no caller can join it any more. An unfinished pull that still
    /// has a caller stays in the list. Returns whether the pull was removed.
    pub(super) fn unregister(
        &self,
        state: &Arc<watch::Sender<PullState>>,
        is_finished: bool,
    ) -> bool {
        let mut active_pulls = self.0.locked();
        if !is_finished && state.receiver_count() > 0 {
            return false;
        }
        active_pulls
            .retain(|active_pull| !std::ptr::eq(active_pull.state.as_ptr(), Arc::as_ptr(state)));
        true
    }
}
