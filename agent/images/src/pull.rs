//! Pulls images from registries into the store.
//!
//! Callers that want the same name with the same credentials share one pull. The pull runs in a task of its own, and
//! stops when the last of its callers has dropped its future. A pull leaves the list of active pulls before it
//! publishes its result, so a later caller starts a new pull and never receives an old result.

mod active;
mod download;
mod image;

use std::sync::Arc;

use tokio::sync::watch;

pub(crate) use self::active::ActivePulls;
use self::active::PullState;
use crate::{
    error::{ContentError, PullError, RegistryError},
    name::Name,
    registry::{self, Credentials, Sources},
    store::{Image, Store},
};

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
        let active_pulls = &self.shared.active_pulls;
        let mut state = active_pulls.join_or_start(&name, credentials, |sender| {
            let store = self.clone();
            tokio::spawn(store.run_pull(name.clone(), credentials.cloned(), sender));
        });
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

    async fn run_pull(
        self,
        name: Name,
        credentials: Option<Credentials>,
        state: Arc<watch::Sender<PullState>>,
    ) {
        let progress = |percent| {
            state.send_if_modified(|state| state.advance_to(percent));
        };
        let active_pulls = &self.shared.active_pulls;
        tokio::select! {
            result = image::pull(&self, &name, credentials.as_ref(), &progress) => {
                active_pulls.unregister(&state, true);
                state.send_replace(PullState::Finished(Box::new(result)));
            }
            () = active_pulls.wait_until_abandoned(&state) => {}
        }
    }
}
