//! Pulls images. Callers that want the same image with the same login share one pull, which ends when
//! the last of them loses interest.

mod download;
mod image;

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use tokio::sync::watch;

use crate::{
    error::{ContentError, PullError, RegistryError},
    name::Name,
    registry::{self, Credentials, Sources, Timeouts},
    store::{Image, Store, locked},
};

/// Time that pulls give a registry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    pub(crate) timeouts: Timeouts,
    /// Pause before the second attempt to read a layer. It doubles with each attempt.
    pub(crate) pause: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            timeouts: Timeouts {
                connect: Duration::from_secs(10),
                read: Duration::from_secs(20),
            },
            pause: Duration::from_millis(250),
        }
    }
}

/// State of a pull, for everybody who waits for it.
#[derive(Debug)]
enum State {
    Running { percent: u64 },
    Ended(Box<Result<Image, PullError>>),
}

/// Pulls in progress.
#[derive(Debug, Default)]
pub(crate) struct Flights(Mutex<Vec<Flight>>);

#[derive(Debug)]
struct Flight {
    name: Name,
    access: Option<Credentials>,
    state: Weak<watch::Sender<State>>,
}

impl Store {
    /// Returns the digest of the manifest or index that a tag stands for now.
    ///
    /// # Errors
    /// If the registry does not tell.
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

    /// Asks a registry, `host[:port]`, whether it accepts a login.
    ///
    /// # Errors
    /// [`RegistryError::Denied`] if it refuses the login. Others if it does not answer the question.
    pub async fn check_login(
        &self,
        registry: &str,
        access: &Credentials,
    ) -> Result<(), RegistryError> {
        registry::check_login(registry, access, self.shared.patience.timeouts).await
    }

    /// Pulls `name[:tag]` or `name@digest`. `progress` gets texts such as `pulling web:1 (35 %)`. Needs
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
                State::Ended(result) => return Result::clone(result),
                State::Running { percent } if shown != Some(*percent) => {
                    shown = Some(*percent);
                    progress(match percent {
                        0 => format!("pulling {reference}"),
                        _ => format!("pulling {reference} ({percent} %)"),
                    });
                }
                State::Running { .. } => {}
            }
            if state.changed().await.is_err() {
                let stopped = ContentError::Host("the pull was interrupted".to_owned());
                return Err(stopped.into());
            }
        }
    }

    /// Joins the pull of this image, or begins it.
    fn board(&self, name: &Name, access: Option<&Credentials>) -> watch::Receiver<State> {
        let mut flights = locked(&self.shared.flights.0);
        let same = |flight: &&Flight| flight.name == *name && flight.access.as_ref() == access;
        let found = flights.iter().filter(same);
        if let Some(state) = found.filter_map(|flight| flight.state.upgrade()).next() {
            return state.subscribe();
        }
        // Entries of pulls that panicked.
        flights.retain(|flight| flight.state.strong_count() > 0);
        let (state, receiver) = watch::channel(State::Running { percent: 0 });
        let state = Arc::new(state);
        flights.push(Flight {
            name: name.clone(),
            access: access.cloned(),
            state: Arc::downgrade(&state),
        });
        tokio::spawn(self.clone().fly(name.clone(), access.cloned(), state));
        receiver
    }

    async fn fly(self, name: Name, access: Option<Credentials>, state: Arc<watch::Sender<State>>) {
        let progress = |percent| {
            state.send_if_modified(|state| match state {
                State::Running { percent: old } if *old < percent => {
                    *old = percent;
                    true
                }
                State::Running { .. } | State::Ended(_) => false,
            });
        };
        tokio::select! {
            result = image::pull(&self, &name, access.as_ref(), &progress) => {
                self.land(&state, true);
                state.send_replace(State::Ended(Box::new(result)));
            }
            () = self.abandoned(&state) => {}
        }
    }

    /// Waits until nobody waits for the pull.
    async fn abandoned(&self, state: &Arc<watch::Sender<State>>) {
        loop {
            state.closed().await;
            if self.land(state, false) {
                return;
            }
        }
    }

    /// Takes a pull off the list, so that nobody can join it any more. Keeps one that somebody waits
    /// for, unless it has ended.
    fn land(&self, state: &Arc<watch::Sender<State>>, has_ended: bool) -> bool {
        let mut flights = locked(&self.shared.flights.0);
        if !has_ended && state.receiver_count() > 0 {
            return false;
        }
        flights.retain(|flight| !std::ptr::eq(flight.state.as_ptr(), Arc::as_ptr(state)));
        true
    }
}
