//! Pulls images. Callers that want the same image with the same credentials share one pull, which stops when
//! the last of them loses interest.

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

/// Time that pulls give a registry.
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

/// Pulls in progress.
#[derive(Debug, Default)]
pub(crate) struct ActivePulls(Mutex<Vec<ActivePull>>);

#[derive(Debug)]
struct ActivePull {
    name: Name,
    access: Option<Credentials>,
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
        access: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let name =
            Name::parse(reference).map_err(|error| RegistryError::Missing(error.to_string()))?;
        let version = &name.version;
        let sources = Sources::of(self, &name, access);
        sources
            .first(|repository| async move { repository.digest(version).await })
            .await
    }

    /// Checks whether a registry, `host[:port]`, accepts the credentials.
    ///
    /// # Errors
    /// [`RegistryError::Denied`] if it rejects the credentials. Others if the result is unknown.
    pub async fn check_credentials(
        &self,
        registry: &str,
        access: &Credentials,
    ) -> Result<(), RegistryError> {
        registry::check_credentials(registry, access, self.shared.retry_policy.timeouts).await
    }

    /// Pulls `name[:tag]` or `name@digest`. `progress` gets messages such as `pulling web:1 (35 %)`. Needs
    /// Tokio's runtime.
    ///
    /// # Errors
    /// If the registry does not give the image, or this host cannot use or store it.
    pub async fn pull(
        &self,
        reference: &str,
        access: Option<&Credentials>,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Image, PullError> {
        let name = Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let mut state = self.board(&name, access);
        let mut shown = None;
        loop {
            match &*state.borrow_and_update() {
                PullState::Finished(result) => return Result::clone(result),
                PullState::Running { percent } if shown != Some(*percent) => {
                    shown = Some(*percent);
                    progress(match percent {
                        0 => format!("pulling {reference}"),
                        _ => format!("pulling {reference} ({percent} %)"),
                    });
                }
                PullState::Running { .. } => {}
            }
            if state.changed().await.is_err() {
                let stopped = ContentError::Host("the pull was interrupted".to_owned());
                return Err(stopped.into());
            }
        }
    }

    /// Joins the pull of this image, or begins it.
    fn board(&self, name: &Name, access: Option<&Credentials>) -> watch::Receiver<PullState> {
        let mut active_pulls = self.shared.active_pulls.0.locked();
        let same = |active_pull: &&ActivePull| {
            active_pull.name == *name && active_pull.access.as_ref() == access
        };
        let found = active_pulls.iter().filter(same);
        if let Some(state) = found
            .filter_map(|active_pull| active_pull.state.upgrade())
            .next()
        {
            return state.subscribe();
        }
        // Entries of pulls that panicked.
        active_pulls.retain(|active_pull| active_pull.state.strong_count() > 0);
        let (state, receiver) = watch::channel(PullState::Running { percent: 0 });
        let state = Arc::new(state);
        active_pulls.push(ActivePull {
            name: name.clone(),
            access: access.cloned(),
            state: Arc::downgrade(&state),
        });
        tokio::spawn(self.clone().fly(name.clone(), access.cloned(), state));
        receiver
    }

    async fn fly(
        self,
        name: Name,
        access: Option<Credentials>,
        state: Arc<watch::Sender<PullState>>,
    ) {
        let progress = |percent| {
            state.send_if_modified(|state| match state {
                PullState::Running { percent: old } if *old < percent => {
                    *old = percent;
                    true
                }
                PullState::Running { .. } | PullState::Finished(_) => false,
            });
        };
        tokio::select! {
            result = image::pull(&self, &name, access.as_ref(), &progress) => {
                self.land(&state, true);
                state.send_replace(PullState::Finished(Box::new(result)));
            }
            () = self.abandoned(&state) => {}
        }
    }

    /// Waits until nobody waits for the pull.
    async fn abandoned(&self, state: &Arc<watch::Sender<PullState>>) {
        loop {
            state.closed().await;
            if self.land(state, false) {
                return;
            }
        }
    }

    /// Takes a pull off the list so that nobody can join it any more. Keeps one that somebody waits
    /// for, unless it has finished.
    fn land(&self, state: &Arc<watch::Sender<PullState>>, is_finished: bool) -> bool {
        let mut active_pulls = self.shared.active_pulls.0.locked();
        if !is_finished && state.receiver_count() > 0 {
            return false;
        }
        active_pulls
            .retain(|active_pull| !std::ptr::eq(active_pull.state.as_ptr(), Arc::as_ptr(state)));
        true
    }
}
