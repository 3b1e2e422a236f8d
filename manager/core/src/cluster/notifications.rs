//! Decides which problems a webhook has to be notified of.
//!
//! An incident is announced when one of its problems has held for the webhook's delay, and again when it ends. The
//! announced problems are in the replicated state, so a new leader repeats none. The times of the others are only in
//! the leader's memory.
//!
//! A problem that comes and goes is one episode. It is announced once, and ends only after it has stayed away.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    access::{AnnouncedProblem, Webhook, WebhookFormat},
    problem::{Incident, Problem, ProblemCause, SubjectKind},
    time::Timestamp,
};

use crate::state::State;

/// A problem that returns within this time has held throughout. A new leader needs as long to learn of all problems.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// A problem that returns within this time continues its episode.
const EPISODE_GAP_MAX: Duration = Duration::from_mins(5);
/// A webhook gets the end of a problem that has been gone for so many of its delays, within the two times above.
const QUIET_DELAYS: u32 = 5;
/// Time for which the end of a problem waits for the rest of its incident, such as the tasks of a host that is back.
const RECOVERY_TIME: Duration = Duration::from_mins(1);
/// Maximum number of problems that begin, and that end, in one log entry.
pub const BATCH_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 500;

/// The problems that this leader has seen lately, by their ids.
#[derive(Clone, Debug, Default)]
pub struct ProblemTracker {
    seen: BTreeMap<String, TrackedProblem>,
    /// The time since which the leader knows the state of every node.
    informed_at: Option<Timestamp>,
    /// The time of the first observation.
    began_at: Option<Timestamp>,
    now: Timestamp,
}

#[derive(Clone, Debug)]
struct TrackedProblem {
    problem: Problem,
    /// The id of its last known cause, or its own.
    incident: String,
    since: Timestamp,
    /// The start of its present outage, if it began without one.
    worsened_at: Option<Timestamp>,
    seen_at: Timestamp,
    episode: Episode,
}

/// The appearances of one problem that have followed each other closely.
#[derive(Clone, Copy, Debug)]
struct Episode {
    began_at: Timestamp,
    /// The time for which the problem has held before its present appearance.
    held_before: Duration,
}

impl TrackedProblem {
    /// Returns whether the problem has held for the delay: without a break, or in sum while it keeps returning.
    fn has_held(&self, delay: Duration) -> bool {
        let held = self.seen_at.since(self.since);
        let keeps_returning = self.seen_at.since(self.episode.began_at) >= EPISODE_GAP_MAX;
        held >= delay || keeps_returning && held + self.episode.held_before >= delay
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notification {
    /// In the order of their incidents. Each has the time at which the leader first saw it.
    pub begun: Vec<Problem>,
    /// Their causes that were announced before.
    pub known: Vec<Problem>,
    pub ended: BTreeMap<String, AnnouncedProblem>,
}

impl Notification {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.ended.is_empty()
    }

    #[must_use]
    pub fn incidents(&self) -> Vec<Incident<'_>> {
        Incident::group(self.known.iter().chain(&self.begun))
    }

    /// Keeps so many problems of each sort. The others stay due.
    pub fn truncate(&mut self, count: usize) {
        self.begun.truncate(count);
        self.known.retain(|cause| {
            self.begun
                .iter()
                .any(|one| one.caused_by == Some(cause.id()))
        });
        self.ended = std::mem::take(&mut self.ended)
            .into_iter()
            .take(count)
            .collect();
    }
}

/// Returns the id and the row of a problem that has begun.
#[must_use]
pub fn announcement(problem: &Problem) -> (String, AnnouncedProblem) {
    let [reason, next_step] = <[String; 2]>::from(problem.reason_and_next_step())
        .map(|text| text.chars().take(TEXT_CHARS_MAX).collect());
    let announced = AnnouncedProblem {
        kind: problem.cause.kind().to_owned(),
        subject: problem.subject.to_string(),
        stack: problem.stack.clone(),
        since: problem.since.unwrap_or_default(),
        reason,
        next_step,
    };
    (problem.id(), announced)
}

impl ProblemTracker {
    pub fn observe(&mut self, problems: &[Problem], knows_all_nodes: bool, now: Timestamp) {
        if now < self.now {
            self.set_back(now);
        }
        self.informed_at = self.informed_at.or(Some(now)).filter(|_| knows_all_nodes);
        self.began_at = self.began_at.filter(|at| *at <= now).or(Some(now));
        for (id, problem) in problems
            .iter()
            .map(|problem| (problem.id(), problem))
            .collect::<BTreeMap<_, _>>()
        {
            let known = self.seen.get(&id).filter(|known| self.holds(known));
            let tracked = TrackedProblem {
                incident: problem
                    .caused_by
                    .as_ref()
                    .or(known.map(|known| &known.incident))
                    .unwrap_or(&id)
                    .clone(),
                since: known.map_or(now, |known| known.since),
                worsened_at: known
                    .filter(|_| !problem.offline.is_empty())
                    .and_then(|known| {
                        known
                            .worsened_at
                            .or(known.problem.offline.is_empty().then_some(now))
                    }),
                problem: problem.clone(),
                seen_at: now,
                episode: self.episode_of(&id, now),
            };
            self.seen.insert(id, tracked);
        }
        self.now = now;
        self.seen.retain(|_, one| {
            one.seen_at <= now && now.since(one.seen_at) < EPISODE_GAP_MAX + RECOVERY_TIME
        });
    }

    /// Lets no delay count from a time after `now`.
    fn set_back(&mut self, now: Timestamp) {
        self.informed_at = self.informed_at.map(|at| at.min(now));
        for tracked in self.seen.values_mut() {
            tracked.since = tracked.since.min(now);
            tracked.worsened_at = tracked.worsened_at.map(|at| at.min(now));
            tracked.episode.began_at = tracked.episode.began_at.min(now);
        }
    }

    fn episode_of(&self, id: &str, now: Timestamp) -> Episode {
        match self.seen.get(id) {
            Some(known) if self.holds(known) => known.episode,
            Some(known) if now.since(known.seen_at) < EPISODE_GAP_MAX => Episode {
                began_at: known.episode.began_at,
                held_before: known.episode.held_before + known.seen_at.since(known.since),
            },
            Some(_) | None => Episode {
                began_at: now,
                held_before: Duration::ZERO,
            },
        }
    }

    fn holds(&self, problem: &TrackedProblem) -> bool {
        self.now.since(problem.seen_at) < SETTLE_TIME
    }

    #[must_use]
    pub fn due(&self, name: &str, webhook: &Webhook) -> Notification {
        let mut due = Notification::default();
        if webhook.muted_until.is_some_and(|end| self.now < end) {
            return due;
        }
        let own_failure = failure_of(name, "").id();
        let present = self
            .seen
            .iter()
            .filter(|(id, one)| one.seen_at == self.now && **id != own_failure);
        let concerns = |problem: &Problem| {
            webhook.stacks.is_empty()
                || problem
                    .stack
                    .as_ref()
                    .is_some_and(|stack| webhook.stacks.contains(stack))
        };
        // An outage is announced with its own start, so only the first one of a problem is.
        let is_new = |problem: &&Problem| {
            let tracked = &self.seen[&problem.id()];
            let has_worsened = tracked
                .worsened_at
                .is_some_and(|at| self.now.since(at) >= webhook.delay);
            webhook
                .announced
                .get(&problem.id())
                .is_none_or(|announced| has_worsened && announced.since <= tracked.since)
        };
        for incident in Incident::group(present.map(|(_, one)| &one.problem)) {
            let own = incident.problems().filter(|problem| concerns(problem));
            // People who know that a volume is unavailable expect no backups of it.
            let is_news = |problem: &Problem| {
                is_new(&incident.root)
                    || webhook.format == WebhookFormat::Json
                    || !matches!(
                        problem.cause,
                        ProblemCause::BackupOverdue { .. } | ProblemCause::BackupFailed { .. }
                    )
            };
            if !own
                .clone()
                .filter(is_new)
                .any(|problem| is_news(problem) && self.has_lasted(problem, webhook.delay))
            {
                continue;
            }
            let shared_root =
                Some(incident.root).filter(|root| !concerns(root) && root.stack.is_none());
            due.known
                .extend((!is_new(&incident.root)).then(|| incident.root.clone()));
            due.begun.extend(
                shared_root
                    .into_iter()
                    .chain(own)
                    .filter(is_new)
                    .map(|problem| Problem {
                        since: self
                            .seen
                            .get(&problem.id())
                            .map(|one| one.worsened_at.unwrap_or(one.since)),
                        ..problem.clone()
                    }),
            );
        }
        if self
            .informed_at
            .is_some_and(|at| self.now.since(at) >= SETTLE_TIME)
        {
            due.ended = self.ended(webhook);
        }
        due
    }

    /// A problem whose cause has just ended gets time to end too.
    fn has_lasted(&self, problem: &Problem, delay: Duration) -> bool {
        let tracked = &self.seen[&problem.id()];
        let cause = self.seen.get(&tracked.incident);
        tracked.has_held(delay)
            && cause.is_none_or(|cause| {
                cause.seen_at == self.now || self.now.since(cause.seen_at) >= RECOVERY_TIME
            })
    }

    fn ended(&self, webhook: &Webhook) -> BTreeMap<String, AnnouncedProblem> {
        let holding = self.seen.iter().filter(|(_, one)| self.holds(one));
        // A problem that has become another one ends when that is announced.
        let young = holding.filter(|(id, one)| {
            !webhook.announced.contains_key(*id) && self.now.since(one.since) < webhook.delay
        });
        let young: BTreeSet<_> = young
            .map(|(_, one)| one.problem.subject.to_string())
            .collect();
        let quiet = webhook
            .delay
            .saturating_mul(QUIET_DELAYS)
            .clamp(SETTLE_TIME, EPISODE_GAP_MAX);
        let recent = self
            .seen
            .values()
            .filter(|one| self.now.since(one.seen_at) < quiet);
        let open: BTreeSet<_> = recent.map(|one| &one.incident).collect();
        let is_over = |id: &str| match self.seen.get(id) {
            Some(one) => {
                !open.contains(&one.incident)
                    || self.now.since(one.seen_at) + SETTLE_TIME >= quiet + RECOVERY_TIME
            }
            // The leader before may have seen it last.
            None => self.began_at.is_some_and(|at| self.now.since(at) >= quiet),
        };
        let ended = webhook
            .announced
            .iter()
            .filter(|(id, problem)| is_over(id.as_str()) && !young.contains(&problem.subject));
        ended
            .map(|(id, problem)| (id.clone(), problem.clone()))
            .collect()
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
    use std::ops::Range;

    use super::*;

    fn webhook(format: WebhookFormat) -> Webhook {
        Webhook {
            format,
            url_secret: String::new(),
            delay: Duration::from_secs(60),
            announced: BTreeMap::new(),
            failure: None,
            stacks: BTreeSet::new(),
            muted_until: None,
        }
    }

    /// A manager's host is down from 10 s to 300 s. Returns each message as its second, with the numbers of problems.
    fn messages_of_loss(mut webhook: Webhook, overdue: Range<u64>) -> Vec<(u64, usize, usize)> {
        let down = Problem::new(SubjectKind::Node, "host2", ProblemCause::NodeDown);
        let of_blog = |kind, cause| Problem {
            stack: Some("blog".to_owned()),
            ..Problem::new(kind, "db", cause)
        };
        let unplaced = ProblemCause::TasksUnplaced {
            tasks: Vec::new(),
            detail: String::new(),
        };
        let effects = [
            (
                0..295,
                Problem::new(
                    SubjectKind::Cluster,
                    "",
                    ProblemCause::QuorumAtRisk {
                        working: 2,
                        managers: 3,
                    },
                ),
            ),
            (20..320, of_blog(SubjectKind::Service, unplaced)),
            (
                overdue,
                of_blog(
                    SubjectKind::Volume,
                    ProblemCause::BackupOverdue {
                        store: String::new(),
                    },
                ),
            ),
        ];
        let mut tracker = ProblemTracker::default();
        let message = |second: u64| {
            let root = (10..300).contains(&second).then(|| down.clone());
            let present = effects.iter().filter(|(times, _)| times.contains(&second));
            let present = present.map(|(_, one)| Problem {
                caused_by: root.as_ref().map(Problem::id),
                ..one.clone()
            });
            tracker.observe(
                &present.chain(root.clone()).collect::<Vec<_>>(),
                true,
                Timestamp::from_millis(second * 1_000),
            );
            let due = tracker.due("ops", &webhook);
            webhook
                .announced
                .retain(|id, _| !due.ended.contains_key(id));
            webhook.announced.extend(due.begun.iter().map(announcement));
            (!due.is_empty()).then_some((second, due.begun.len(), due.ended.len()))
        };
        (0..900).filter_map(message).collect()
    }

    #[test]
    fn a_problem_is_announced_after_the_clock_was_set_back() {
        let down = [Problem::new(
            SubjectKind::Node,
            "host2",
            ProblemCause::NodeDown,
        )];
        let webhook = webhook(WebhookFormat::Json);
        let mut tracker = ProblemTracker::default();
        tracker.observe(
            &down,
            true,
            Timestamp::EPOCH + Duration::from_hours(70 * 24),
        );
        for second in 0..300 {
            tracker.observe(&down, true, Timestamp::from_millis(second * 1_000));
        }
        assert_eq!(tracker.due("ops", &webhook).begun.len(), 1);
    }

    #[test]
    fn an_incident_is_one_message_and_its_end_another() {
        let slack = || webhook(WebhookFormat::Slack);
        assert_eq!(
            messages_of_loss(slack(), 100..310),
            [(60, 3, 0), (619, 0, 3)]
        );
        assert_eq!(
            messages_of_loss(webhook(WebhookFormat::Json), 100..310),
            [(60, 3, 0), (160, 1, 0), (619, 0, 4)]
        );
        assert!(
            messages_of_loss(slack(), 100..500).contains(&(359, 1, 0)),
            "an effect outlasts its cause"
        );
        assert!(
            messages_of_loss(slack(), 100..900).contains(&(644, 0, 1)),
            "the end of the cause does not wait for it"
        );
    }

    #[test]
    fn a_webhook_gets_only_its_stacks_and_nothing_while_it_is_muted() {
        let of = |stack: &str| Webhook {
            stacks: [stack.to_owned()].into(),
            ..webhook(WebhookFormat::Slack)
        };
        assert_eq!(
            messages_of_loss(of("blog"), 0..0),
            [(80, 2, 0), (619, 0, 2)]
        );
        assert_eq!(messages_of_loss(of("shop"), 0..0), []);
        let muted = |end: u64| Webhook {
            muted_until: Some(Timestamp::from_millis(end * 1_000)),
            ..of("blog")
        };
        assert_eq!(
            messages_of_loss(muted(200), 0..0),
            [(200, 2, 0), (619, 0, 2)]
        );
        assert_eq!(messages_of_loss(muted(400), 0..0), []);
    }

    #[test]
    fn the_first_outage_of_a_known_problem_is_announced() {
        let mut webhook = webhook(WebhookFormat::Slack);
        let mut tracker = ProblemTracker::default();
        let is_sent = |second: &u64| {
            let mut problem = Problem::new(SubjectKind::Service, "web", ProblemCause::NoPrimary);
            problem
                .offline
                .extend((second % 200 >= 100).then(|| "a.test".to_owned()));
            tracker.observe(&[problem], true, Timestamp::from_millis(second * 1_000));
            let due = tracker.due("ops", &webhook);
            webhook.announced.extend(due.begun.iter().map(announcement));
            !due.is_empty()
        };
        assert_eq!((0..600).filter(is_sent).collect::<Vec<_>>(), [60, 160]);
    }

    /// Returns the seconds of the messages about one problem. A new leader knows nothing for 30 s, and so does
    /// one that regains its majority at 200 s.
    fn messages(holds: impl Fn(u64) -> bool, election_at: u64) -> Vec<u64> {
        let mut webhook = webhook(WebhookFormat::Json);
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
                    if *second < 1_400 {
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
            webhook.announced.extend(due.begun.iter().map(announcement));
            !due.is_empty()
        };
        (0..1_800).filter(is_sent).collect()
    }

    #[test]
    fn a_problem_is_announced_once_after_a_minute_and_once_at_its_end() {
        assert_eq!(messages(|second| second < 59, 9_999), [0; 0]);
        assert_eq!(messages(|second| second <= 300, 9_999), [60, 600]);
        assert_eq!(
            messages(|second| second <= 300 && second % 10 < 3, 9_999),
            [60, 600],
            "it flaps"
        );
        assert_eq!(
            messages(|second| second <= 300, 100),
            [60, 600],
            "the leader changes"
        );
        assert_eq!(
            messages(|second| second <= 110, 100),
            [60, 400],
            "it ends during the change"
        );
    }

    #[test]
    fn a_problem_that_comes_and_goes_is_one_message() {
        let long_visits = |second: u64| second < 1_000 && second % 240 < 90;
        assert_eq!(messages(long_visits, 9_999), [60, 1_299]);
        assert_eq!(
            messages(long_visits, 100),
            [60, 1_299],
            "the leader changes"
        );
        let short_visits = |second: u64| second < 1_000 && second % 80 < 20;
        assert_eq!(
            messages(short_visits, 9_999),
            [320, 1_279],
            "no visit lasts for the delay"
        );
        let twice = |second: u64| second < 180 && second % 90 < 40;
        assert_eq!(messages(twice, 9_999), [0; 0], "two hosts reboot");
    }

    #[test]
    fn a_problem_that_changes_its_kind_is_not_resolved_in_between() {
        assert_eq!(messages(|_| true, 9_999), [60, 1_460, 1_699]);
    }
}
