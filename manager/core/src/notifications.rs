//! Decides which problems a webhook has to be notified of.
//!
//! A problem is announced when it has held for the webhook's delay, and again when it ends. The announced ones are in
//! the replicated state, so a new leader repeats none. The times of the others are only in the leader's memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    access::{AnnouncedProblem, Webhook},
    problem::{Problem, ProblemCause, SubjectKind},
    time::Timestamp,
};

use crate::state::State;

/// A problem that returns within this time has not ended. A new leader needs as long to learn of all problems.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// Maximum number of problems that begin, and that end, in one message. Together they bound a log entry.
const BATCH_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 500;

/// The problems that this leader has seen lately, with the time at which it last saw each.
#[derive(Clone, Debug, Default)]
pub struct ProblemTracker {
    seen: BTreeMap<String, (AnnouncedProblem, Timestamp)>,
    /// The time since which the leader knows the state of every node.
    informed_at: Option<Timestamp>,
    now: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notification {
    pub begun: BTreeMap<String, AnnouncedProblem>,
    pub ended: BTreeMap<String, AnnouncedProblem>,
}

impl Notification {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.ended.is_empty()
    }
}

/// Identifies a problem while its details change.
fn key(problem: &Problem) -> String {
    use ProblemCause::{
        AcmeNotConfigured, BackupFailed, BackupOverdue, OrderFailed, OwnCertificateExpires,
        RouteClosed, StoreInherited, WebhookFailed, WildcardNotCertified,
    };
    // Failing tasks pass through several kinds.
    let is_of_tasks = matches!(
        problem.cause,
        ProblemCause::TasksUnplaced { .. }
            | ProblemCause::CrashLoop { .. }
            | ProblemCause::TasksUnhealthy { .. }
            | ProblemCause::TasksGivenUp { .. }
            | ProblemCause::TasksUnready { .. }
            | ProblemCause::ReplicasMissing { .. }
    );
    let key = format!(
        "{}/{}/{}",
        if is_of_tasks {
            "tasks"
        } else {
            problem.cause.kind()
        },
        problem.subject.kind.as_str(),
        problem.subject.name
    );
    if let AcmeNotConfigured { route: part }
    | WildcardNotCertified { route: part }
    | OrderFailed { route: part, .. }
    | OwnCertificateExpires { route: part, .. }
    | RouteClosed { route: part, .. }
    | BackupFailed { store: part, .. }
    | BackupOverdue { store: part }
    | StoreInherited { store: part }
    | WebhookFailed { webhook: part, .. } = &problem.cause
    {
        return format!("{key}/{part}");
    }
    key
}

impl ProblemTracker {
    pub fn observe(&mut self, problems: &[Problem], knows_all_nodes: bool, now: Timestamp) {
        self.now = now;
        self.informed_at = self.informed_at.or(Some(now)).filter(|_| knows_all_nodes);
        for problem in problems {
            let (key, (reason, next_step)) = (key(problem), problem.reason_and_next_step());
            let [reason, next_step] =
                [reason, next_step].map(|text| text.chars().take(TEXT_CHARS_MAX).collect());
            let announced = AnnouncedProblem {
                kind: problem.cause.kind().to_owned(),
                subject: problem.subject.to_string(),
                stack: problem.stack.clone(),
                since: self.seen.get(&key).map_or(now, |(known, _)| known.since),
                reason,
                next_step,
            };
            self.seen.insert(key, (announced, now));
        }
        self.seen
            .retain(|_, (_, seen_at)| now.since(*seen_at) < SETTLE_TIME);
    }

    #[must_use]
    pub fn due(&self, name: &str, webhook: &Webhook) -> Notification {
        let own_failure = key(&failure_of(name, ""));
        let held = self.seen.iter().filter(|(_, (problem, seen_at))| {
            *seen_at == self.now && self.now.since(problem.since) >= webhook.delay
        });
        let begun =
            held.filter(|(key, _)| **key != own_failure && !webhook.announced.contains_key(*key));
        let is_settled = self
            .informed_at
            .is_some_and(|at| self.now.since(at) >= SETTLE_TIME);
        // A problem that has become another one ends when that is announced.
        let young: BTreeSet<_> = self
            .seen
            .iter()
            .filter(|(key, (problem, _))| {
                !webhook.announced.contains_key(*key)
                    && self.now.since(problem.since) < webhook.delay
            })
            .map(|(_, (problem, _))| &problem.subject)
            .collect();
        let ended = webhook.announced.iter().filter(|(key, problem)| {
            is_settled && !self.seen.contains_key(*key) && !young.contains(&problem.subject)
        });
        Notification {
            begun: begun
                .take(BATCH_MAX)
                .map(|(key, (problem, _))| (key.clone(), problem.clone()))
                .collect(),
            ended: ended
                .take(BATCH_MAX)
                .map(|(key, problem)| (key.clone(), problem.clone()))
                .collect(),
        }
    }
}

fn failure_of(webhook: &str, detail: &str) -> Problem {
    Problem::new(
        SubjectKind::Cluster,
        "",
        ProblemCause::WebhookFailed {
            webhook: webhook.to_owned(),
            detail: detail.to_owned(),
        },
    )
}

pub(crate) fn problems(state: &State) -> impl Iterator<Item = Problem> {
    state
        .access()
        .webhooks
        .iter()
        .filter_map(|(name, webhook)| Some(failure_of(name, webhook.failure.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use muster_types::access::WebhookFormat;

    use super::*;

    /// Returns the seconds of the messages about one problem. A new leader knows nothing for 30 s, and so does
    /// one that regains its majority at 200 s.
    fn messages(holds: impl Fn(u64) -> bool, election_at: u64) -> Vec<u64> {
        let mut webhook = Webhook {
            format: WebhookFormat::Json,
            url_secret: String::new(),
            delay: Duration::from_secs(60),
            announced: BTreeMap::new(),
            failure: None,
        };
        let mut tracker = ProblemTracker::default();
        let is_sent = |second: &u64| {
            if *second == election_at {
                tracker = ProblemTracker::default();
            }
            let knows = [election_at, 200]
                .into_iter()
                .all(|at| !(at..at + 30).contains(second));
            let problem = (knows && holds(*second)).then(|| {
                Problem::new(
                    SubjectKind::Node,
                    "host2",
                    if *second < 400 {
                        ProblemCause::NodeDown
                    } else {
                        ProblemCause::ManagerUnreachable
                    },
                )
            });
            tracker.observe(
                problem.as_slice(),
                knows,
                Timestamp::from_millis(second * 1_000),
            );
            let due = tracker.due("ops", &webhook);
            webhook
                .announced
                .retain(|key, _| !due.ended.contains_key(key));
            webhook.announced.extend(due.begun.clone());
            !due.is_empty()
        };
        (0..500).filter(is_sent).collect()
    }

    #[test]
    fn a_problem_is_announced_once_after_a_minute_and_once_at_its_end() {
        assert_eq!(messages(|second| second < 59, 999), [0; 0]);
        assert_eq!(messages(|second| second <= 300, 999), [60, 315]);
        assert_eq!(
            messages(|second| second <= 300 && second % 10 < 3, 999),
            [60, 315],
            "it flaps"
        );
        assert_eq!(
            messages(|second| second <= 300, 100),
            [60, 315],
            "the leader changes"
        );
        assert_eq!(
            messages(|second| second <= 110, 100),
            [60, 145],
            "it ends during the change"
        );
    }

    #[test]
    fn a_problem_that_changes_its_kind_is_not_resolved_in_between() {
        assert_eq!(messages(|_| true, 999), [60, 460]);
    }
}
