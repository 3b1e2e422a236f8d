//! Finds a manager that accepts a session of this node. [`Sessions`] calls it whenever the node has no session.
//!
//! Several managers are tried at the same time, until the first one accepts. [`Candidates`] decides which manager is
//! tried when. A manager that has accepted a connection gets one greeting at a time, because the newer of two sessions
//! of a node closes the older one. While a manager is being greeted, the managers that have named it as the leader are
//! not tried again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use muster_types::lock::MutexExt;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tracing::{debug, warn};

use super::{
    Sessions,
    candidates::Candidates,
    open::{self, ErrorOrigin, OpenSession, SessionError},
};

/// Maximum number of concurrent attempts. An attempt times out after a few seconds, so more than a handful means that
/// managers redirect this node in circles.
const ATTEMPTS_MAX: usize = 16;
/// Minimum time between two calls from a leader that this node reacts to. The leader calls once a second.
const CALL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Maximum number of managers whose last rejection is remembered.
const LOGGED_MANAGERS_MAX: usize = 64;

/// The result of one attempt to open a session.
enum AttemptOutcome {
    Opened(Box<OpenSession>),
    Rejected(SessionError),
    TimedOut,
    /// Another attempt already waits for a response from the same manager.
    Superseded,
}

/// The last rejection that was logged for each manager. A repeated rejection gets no further warning
/// so that a manager that is away for an hour does not fill the log.
#[derive(Debug)]
pub(super) struct RejectionLog {
    logged: BTreeMap<String, SessionError>,
    /// Publishes the most relevant rejection, which commands on this host show.
    session_problem: watch::Sender<Option<String>>,
}

impl RejectionLog {
    pub(super) fn new(session_problem: watch::Sender<Option<String>>) -> Self {
        Self {
            logged: BTreeMap::new(),
            session_problem,
        }
    }

    pub(super) fn record(&mut self, manager: &str, rejection: &SessionError) {
        let why = &rejection.why;
        if self
            .logged
            .get(manager)
            .is_some_and(|logged| logged.why == *why)
        {
            debug!(%manager, reason = why, "still no session");
        } else {
            if self.logged.len() >= LOGGED_MANAGERS_MAX {
                self.logged.clear();
            }
            self.logged.insert(manager.to_owned(), rejection.clone());
            warn!(%manager, reason = why, "no session; trying again, and containers keep running");
        }
        self.session_problem.send_replace(self.most_relevant());
    }

    /// Prefers a reason that a manager gave, because it most likely applies to the other managers
    /// too. The absence of a manager concerns only that manager.
    fn most_relevant(&self) -> Option<String> {
        let relevant = self
            .logged
            .iter()
            .find(|(_, rejection)| rejection.by == ErrorOrigin::Manager)
            .or_else(|| self.logged.iter().next());
        relevant.map(|(manager, rejection)| format!("no session with {manager}: {}", rejection.why))
    }

    /// Clears the reported problem, because there is a session.
    pub(super) fn clear_error(&self) {
        self.session_problem.send_replace(None);
    }

    pub(super) fn forget(&mut self) {
        self.logged.clear();
    }
}

/// Managers that are being greeted.
#[derive(Debug, Default)]
struct PendingGreetings(Mutex<BTreeSet<String>>);

/// The right to greet a manager. It is returned when this value is dropped.
struct GreetingPermit<'a>(&'a PendingGreetings, &'a str);

impl PendingGreetings {
    fn locked(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.locked()
    }

    fn contains(&self, manager: &str) -> bool {
        self.locked().contains(manager)
    }

    /// Returns `None` if another attempt holds the permit.
    fn acquire<'a>(&'a self, manager: &'a str) -> Option<GreetingPermit<'a>> {
        let is_first = self.locked().insert(manager.to_owned());
        // The permit must be created lazily, because dropping it removes the manager from the set.
        is_first.then(|| GreetingPermit(self, manager))
    }
}

impl Drop for GreetingPermit<'_> {
    fn drop(&mut self) {
        self.0.locked().remove(self.1);
    }
}

impl Sessions {
    /// Contacts managers until one accepts a session, and then cancels the other attempts.
    pub(super) async fn reach(
        &self,
        candidates: &mut Candidates,
        rejections: &mut RejectionLog,
    ) -> OpenSession {
        let greeted = PendingGreetings::default();
        // Managers that named a leader, with that leader.
        let mut named_leaders = BTreeMap::<String, String>::new();
        let mut attempts = FuturesUnordered::new();
        let mut next_attempt_at = Instant::now();
        let mut calls = self.known_managers.calls.begin();
        let mut ignores_calls_until = Instant::now();
        loop {
            let (manager, outcome) = tokio::select! {
                Some(finished) = attempts.next() => finished,
                Ok(()) = calls.changed(), if Instant::now() >= ignores_calls_until => {
                    calls.mark_unchanged();
                    ignores_calls_until = Instant::now() + CALL_INTERVAL_MIN;
                    if candidates.called(self.candidates()) {
                        next_attempt_at = Instant::now();
                    }
                    continue;
                }
                () = sleep_until(next_attempt_at), if attempts.len() < ATTEMPTS_MAX => {
                    let is_busy = |manager: &str| {
                        let leader = named_leaders.get(manager);
                        greeted.contains(manager) || leader.is_some_and(|leader| greeted.contains(leader))
                    };
                    if let Some(manager) = candidates.next(|manager| !is_busy(manager)) {
                        named_leaders.remove(&manager);
                        attempts.push(self.attempt(manager, &greeted));
                    }
                    next_attempt_at = Instant::now() + candidates.beside();
                    continue;
                }
            };
            candidates.learn(self.candidates());
            let delay = match outcome {
                AttemptOutcome::Opened(opened) => {
                    self.known_managers.calls.close();
                    return *opened;
                }
                AttemptOutcome::Superseded => continue,
                AttemptOutcome::TimedOut => {
                    rejections.record(&manager, &"no response in time".into());
                    continue;
                }
                AttemptOutcome::Rejected(SessionError {
                    original: Some(original),
                    ..
                }) => {
                    // A later attempt would succeed while the original is off. The daemon stops this agent.
                    self.known_managers.original.send_replace(Some(original));
                    return std::future::pending().await;
                }
                AttemptOutcome::Rejected(SessionError {
                    leader: Some(leader),
                    ..
                }) => {
                    debug!(%manager, %leader, "redirected to the leader");
                    // A manager that itself names a leader is known not to lead.
                    let is_circle = leader == manager || named_leaders.contains_key(&leader);
                    named_leaders.insert(manager, leader.clone());
                    if is_circle {
                        candidates.rejected(rand::random())
                    } else {
                        candidates.redirected(leader, rand::random())
                    }
                }
                AttemptOutcome::Rejected(rejection) => {
                    rejections.record(&manager, &rejection);
                    candidates.rejected(rand::random())
                }
            };
            next_attempt_at = Instant::now() + delay;
        }
    }

    async fn attempt(
        &self,
        manager: String,
        greeted: &PendingGreetings,
    ) -> (String, AttemptOutcome) {
        let outcome = self.outcome(&manager, greeted).await;
        (manager, outcome)
    }

    async fn outcome(&self, manager: &str, greeted: &PendingGreetings) -> AttemptOutcome {
        let channel = match open::connect(self, manager).await {
            Some(Ok(channel)) => channel,
            Some(Err(rejection)) => return AttemptOutcome::Rejected(rejection),
            None => return AttemptOutcome::TimedOut,
        };
        let Some(_permit) = greeted.acquire(manager) else {
            return AttemptOutcome::Superseded;
        };
        match open::greet(self, manager, channel).await {
            Some(Ok(opened)) => AttemptOutcome::Opened(Box::new(opened)),
            Some(Err(rejection)) => AttemptOutcome::Rejected(rejection),
            None => AttemptOutcome::TimedOut,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_manager_is_shown_rather_than_a_failed_connection() {
        let (session_problem, logged) = watch::channel(None);
        let mut rejections = RejectionLog::new(session_problem);
        rejections.record("a", &"no response in time".into());
        assert_eq!(
            logged.borrow().as_deref(),
            Some("no session with a: no response in time")
        );
        let removed = tonic::Status::permission_denied("this node was removed");
        rejections.record("b", &removed.into());
        rejections.record("a", &"no connection".into());
        assert_eq!(
            logged.borrow().as_deref(),
            Some("no session with b: this node was removed")
        );
        rejections.clear_error();
        assert_eq!(*logged.borrow(), None);
        rejections.record("b", &"no response in time".into());
        assert_eq!(
            logged.borrow().as_deref(),
            Some("no session with a: no connection")
        );
    }

    #[test]
    fn a_manager_is_greeted_once_at_a_time() {
        let greeted = PendingGreetings::default();
        let first = greeted.acquire("a").expect("nobody greets it");
        assert!(greeted.acquire("a").is_none() && greeted.acquire("a").is_none());
        assert!(greeted.contains("a") && greeted.acquire("b").is_some());
        drop(first);
        assert!(!greeted.contains("a") && greeted.acquire("a").is_some());
    }
}
