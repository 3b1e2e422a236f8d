//! Pulls images from registries into the store.
//!
//! Callers that want the same name with the same credentials share one pull. The pull runs in a task of its own, and
//! stops when the last of its callers has dropped its future. A pull leaves the list of active pulls before it
//! publishes its result, so a later caller starts a new pull and never receives an old result.

mod download;
mod image;

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::sync::watch;

use crate::{
    error::{ContentError, PullError, RegistryError},
    name::Name,
    registry::{self, Credentials, Sources, Timeouts},
    store::{Image, Store},
};

/// Timeouts and delays of requests to registries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryPolicy {
    pub(crate) timeouts: Timeouts,
    /// Delay before the second attempt to read a layer. It doubles with each attempt.
    pub(crate) delay: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            timeouts: Timeouts {
                connect: Duration::from_secs(10),
                read: Duration::from_secs(20),
            },
            delay: Duration::from_millis(250),
        }
    }
}

/// State of a pull, for everybody who waits for it.
#[derive(Debug)]
enum PullState {
    Running { percent: u64 },
    Finished(Box<Result<Image, PullError>>),
}

impl PullState {
    /// Raises the progress of a running pull. Returns whether it has changed.
    fn advance_to(&mut self, new_percent: u64) -> bool {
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

impl Store {
    /// Returns the digest of the manifest or index that a tag stands for now.
    ///
    /// # Errors
    /// If the registry does not provide the digest.
    pub async fn resolve(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let name =
            Name::parse(reference).map_err(|error| RegistryError::Missing(error.to_string()))?;
        let version = &name.version;
        let sources = Sources::of(self, &name, credentials);
        sources
            .first_success(|repository| async move { repository.digest(version).await })
            .await
    }

    /// Checks whether a registry, `host[:port]`, accepts the credentials.
    ///
    /// # Errors
    /// [`RegistryError::Denied`] if it rejects the credentials. Others if the result is unknown.
    pub async fn check_credentials(
        &self,
        registry: &str,
        credentials: &Credentials,
    ) -> Result<(), RegistryError> {
        registry::check_credentials(registry, credentials, self.shared.retry_policy.timeouts).await
    }

    /// Pulls `name[:tag]` or `name@digest`. `progress` gets messages such as `pulling web:1 (35 %)`. Needs
    /// Tokio's runtime.
    ///
    /// # Errors
    /// If the registry does not give the image, or this host cannot use or store it.
    pub async fn pull(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Image, PullError> {
        let name = Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let mut state = self.join_or_start(&name, credentials);
        let mut reported_percent = None;
        loop {
            match &*state.borrow_and_update() {
                PullState::Finished(result) => return Result::clone(result),
                PullState::Running { percent } if reported_percent != Some(*percent) => {
                    reported_percent = Some(*percent);
                    progress(match percent {
                        0 => format!("pulling {reference}"),
                        _ => format!("pulling {reference} ({percent} %)"),
                    });
                }
                PullState::Running { .. } => {}
            }
            if state.changed().await.is_err() {
                let interrupted = ContentError::Host("the pull was interrupted".to_owned());
                return Err(interrupted.into());
            }
        }
    }

    /// Joins the pull of this image, or begins it.
    fn join_or_start(
        &self,
        name: &Name,
        credentials: Option<&Credentials>,
    ) -> watch::Receiver<PullState> {
        let mut active_pulls = self.shared.active_pulls.0.locked();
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
        tokio::spawn(
            self.clone()
                .run_pull(name.clone(), credentials.cloned(), state),
        );
        receiver
    }

    async fn run_pull(
        self,
        name: Name,
        credentials: Option<Credentials>,
        state: Arc<watch::Sender<PullState>>,
    ) {
        let progress = |percent| {
            state.send_if_modified(|state| state.advance_to(percent));
        };
        tokio::select! {
            result = image::pull(&self, &name, credentials.as_ref(), &progress) => {
                self.unregister(&state, true);
                state.send_replace(PullState::Finished(Box::new(result)));
            }
            () = self.wait_until_abandoned(&state) => {}
        }
    }

    /// Waits until the pull has no callers left, and removes it from the list of active pulls.
    async fn wait_until_abandoned(&self, state: &Arc<watch::Sender<PullState>>) {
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
    fn unregister(&self, state: &Arc<watch::Sender<PullState>>, is_finished: bool) -> bool {
        let mut active_pulls = self.shared.active_pulls.0.locked();
        if !is_finished && state.receiver_count() > 0 {
            return false;
        }
        active_pulls
            .retain(|active_pull| !std::ptr::eq(active_pull.state.as_ptr(), Arc::as_ptr(state)));
        true
    }
}
