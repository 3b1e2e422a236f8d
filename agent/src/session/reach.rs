//! Finds a manager that serves this node. Several managers are asked at the same time, until the
//! first one serves.
//!
//! [`Candidates`] decides which manager is asked when. A manager that has accepted a connection
//! gets one greeting at a time, because the newer of two sessions of a node ends the older one. A
//! manager that named it as the leader is not asked again in the meantime.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tracing::{debug, warn};

use super::{
    Sessions,
    candidates::Candidates,
    open::{self, By, Opened, SessionError},
};

/// Maximum number of tries at the same time. Tries end after a few seconds, so more than a handful
/// means that managers send this node in circles.
const TRIES_MAX: usize = 16;
/// Minimum time between two calls that this node considers. The leader calls once a second.
const CALLS_APART: Duration = Duration::from_millis(500);
/// Maximum number of managers whose last refusal is remembered.
const WORDS_MAX: usize = 64;

/// Result of a try.
enum Outcome {
    Opened(Box<Opened>),
    Refused(SessionError),
    Silent,
    /// Another try already waits for an answer from the same manager.
    Superseded,
}

/// The last refusal that was logged for each manager. A repeated refusal gets no further warning,
/// so that a manager that is away for an hour does not fill the log.
#[derive(Debug)]
pub(super) struct Words {
    told: BTreeMap<String, SessionError>,
    /// The refusal that says most, for queries on this host.
    trouble: watch::Sender<Option<String>>,
}

impl Words {
    pub(super) fn new(trouble: watch::Sender<Option<String>>) -> Self {
        Self {
            told: BTreeMap::new(),
            trouble,
        }
    }

    pub(super) fn tell(&mut self, manager: &str, refusal: &SessionError) {
        let why = &refusal.why;
        if self.told.get(manager).is_some_and(|told| told.why == *why) {
            debug!(%manager, reason = why, "still no session");
        } else {
            if self.told.len() >= WORDS_MAX {
                self.told.clear();
            }
            self.told.insert(manager.to_owned(), refusal.clone());
            warn!(%manager, reason = why, "no session; trying again, and containers keep running");
        }
        self.trouble.send_replace(self.most_telling());
    }

    /// Prefers a reason that a manager gave, because it most likely applies to the other managers
    /// too. The absence of a manager concerns only that manager.
    fn most_telling(&self) -> Option<String> {
        let said = self
            .told
            .iter()
            .find(|(_, refusal)| refusal.by == By::Manager)
            .or_else(|| self.told.iter().next());
        said.map(|(manager, refusal)| format!("no session with {manager}: {}", refusal.why))
    }

    /// Clears the reported trouble, because there is a session.
    pub(super) fn hush(&self) {
        self.trouble.send_replace(None);
    }

    pub(super) fn forget(&mut self) {
        self.told.clear();
    }
}

/// Managers that are being greeted.
#[derive(Debug, Default)]
struct Greeted(Mutex<BTreeSet<String>>);

/// The right to greet a manager. It is returned when this value is dropped.
struct Turn<'a>(&'a Greeted, &'a str);

impl Greeted {
    fn locked(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn contains(&self, manager: &str) -> bool {
        self.locked().contains(manager)
    }

    /// Returns `None` if another try has the right.
    fn turn<'a>(&'a self, manager: &'a str) -> Option<Turn<'a>> {
        let is_first = self.locked().insert(manager.to_owned());
        // The value is created only together with the right, because dropping it takes the manager
        // off the list.
        is_first.then(|| Turn(self, manager))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.locked().remove(self.1);
    }
}

impl Sessions {
    /// Asks managers until one serves, then gives up the other tries.
    pub(super) async fn reach(&self, candidates: &mut Candidates, words: &mut Words) -> Opened {
        let greeted = Greeted::default();
        // Managers that named a leader, with that leader.
        let mut named = BTreeMap::<String, String>::new();
        let mut tries = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut calls = self.known_managers.calls.begin();
        let mut heeds_from = Instant::now();
        loop {
            let (manager, outcome) = tokio::select! {
                Some(ended) = tries.next() => ended,
                Ok(()) = calls.changed(), if Instant::now() >= heeds_from => {
                    calls.mark_unchanged();
                    heeds_from = Instant::now() + CALLS_APART;
                    if candidates.called(self.candidates()) {
                        next_at = Instant::now();
                    }
                    continue;
                }
                () = sleep_until(next_at), if tries.len() < TRIES_MAX => {
                    let is_busy = |manager: &str| {
                        greeted.contains(manager) || named.get(manager).is_some_and(|leader| greeted.contains(leader))
                    };
                    if let Some(manager) = candidates.next(|manager| !is_busy(manager)) {
                        named.remove(&manager);
                        tries.push(self.attempt(manager, &greeted));
                    }
                    next_at = Instant::now() + candidates.beside();
                    continue;
                }
            };
            candidates.learn(self.candidates());
            let pause = match outcome {
                Outcome::Opened(opened) => {
                    self.known_managers.calls.end();
                    return *opened;
                }
                Outcome::Superseded => continue,
                Outcome::Silent => {
                    words.tell(&manager, &"no answer in time".into());
                    continue;
                }
                Outcome::Refused(SessionError {
                    leader: Some(leader),
                    ..
                }) => {
                    debug!(%manager, %leader, "redirected to the leader");
                    // A manager that itself names a leader is known not to lead.
                    let is_circle = leader == manager || named.contains_key(&leader);
                    named.insert(manager, leader.clone());
                    if is_circle {
                        candidates.refused(rand::random())
                    } else {
                        candidates.redirected(leader, rand::random())
                    }
                }
                Outcome::Refused(refusal) => {
                    words.tell(&manager, &refusal);
                    candidates.refused(rand::random())
                }
            };
            next_at = Instant::now() + pause;
        }
    }

    async fn attempt(&self, manager: String, greeted: &Greeted) -> (String, Outcome) {
        let outcome = self.outcome(&manager, greeted).await;
        (manager, outcome)
    }

    async fn outcome(&self, manager: &str, greeted: &Greeted) -> Outcome {
        let channel = match open::connect(self, manager).await {
            Some(Ok(channel)) => channel,
            Some(Err(refusal)) => return Outcome::Refused(refusal),
            None => return Outcome::Silent,
        };
        let Some(_turn) = greeted.turn(manager) else {
            return Outcome::Superseded;
        };
        match open::greet(self, manager, channel).await {
            Some(Ok(opened)) => Outcome::Opened(Box::new(opened)),
            Some(Err(refusal)) => Outcome::Refused(refusal),
            None => Outcome::Silent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_manager_is_shown_rather_than_a_failed_connection() {
        let (trouble, told) = watch::channel(None);
        let mut words = Words::new(trouble);
        words.tell("a", &"no answer in time".into());
        assert_eq!(
            told.borrow().as_deref(),
            Some("no session with a: no answer in time")
        );
        let removed = tonic::Status::permission_denied("this node was removed");
        words.tell("b", &removed.into());
        words.tell("a", &"no connection".into());
        assert_eq!(
            told.borrow().as_deref(),
            Some("no session with b: this node was removed")
        );
        words.hush();
        assert_eq!(*told.borrow(), None);
        words.tell("b", &"no answer in time".into());
        assert_eq!(
            told.borrow().as_deref(),
            Some("no session with a: no connection")
        );
    }

    #[test]
    fn a_manager_is_greeted_once_at_a_time() {
        let greeted = Greeted::default();
        let first = greeted.turn("a").expect("nobody greets it");
        assert!(greeted.turn("a").is_none() && greeted.turn("a").is_none());
        assert!(greeted.contains("a") && greeted.turn("b").is_some());
        drop(first);
        assert!(!greeted.contains("a") && greeted.turn("a").is_some());
    }
}
