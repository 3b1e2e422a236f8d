//! Checks whether a history is possible. Every acknowledged write must be present, a rejected write
//! must have had no effect, and a write whose response was lost must have happened completely or not
//! at all.
//!
//! Each service has one writer, so its history is a sequence. The checker carries the set of states
//! that the service may be in. A response or an observation narrows the set, a lost response widens
//! it, and an empty set is a violation. A lost write may still take effect after later writes. The
//! next observation must find it decided, because observations are made when every process runs and
//! every client has its responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{
    history::{DaemonPhase, Event, Progress},
    model::{Service, Write, WriteError},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckReport {
    pub acknowledged: u32,
    pub rejected: u32,
    pub unknown: u32,
    pub kills: u32,
    pub kills_while_starting: u32,
    /// Faults of any kind on one of several managers.
    pub strikes: u32,
    /// Number of times that the managers' states were compared.
    pub comparisons: u32,
    pub observations: u32,
    /// Number of services in the last observation.
    pub services: u32,
    pub violations: Vec<Violation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The daemon's response fits none of the states that the service may have been in.
    Response {
        call: u64,
        service: String,
        response: String,
        possible: BTreeSet<Service>,
    },
    Observation {
        service: String,
        seen: Service,
        possible: BTreeSet<Service>,
    },
    /// Managers with the same applied index have different states.
    Diverged { managers: Vec<Progress> },
    /// The history has a response to a call that it does not contain.
    UnknownCall { call: u64 },
}

/// A possible state of a service. `lost` holds the writes without a response that have not taken
/// effect on the way to this state and still may.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PossibleState {
    service: Service,
    lost: Vec<Write>,
}

#[derive(Debug, Default)]
struct Checker {
    possible: BTreeMap<String, BTreeSet<PossibleState>>,
    calls: BTreeMap<u64, (String, Write)>,
    verdict: CheckReport,
}

pub(crate) fn check(history: &[Event]) -> CheckReport {
    let mut checker = Checker::default();
    for event in history {
        checker.step(event);
    }
    // Calls without a response at the end of the history count as unknown. No observation follows
    // them.
    checker.verdict.unknown += u32::try_from(checker.calls.len()).unwrap_or(u32::MAX);
    checker.verdict
}

impl Checker {
    fn step(&mut self, event: &Event) {
        match event {
            Event::Invoke {
                call,
                service,
                write,
            } => {
                self.calls.insert(*call, (service.clone(), write.clone()));
            }
            Event::Ok { call } => {
                self.verdict.acknowledged += 1;
                self.apply_response(*call, "acknowledged", |write, before| {
                    write.on(before).into_iter().collect()
                });
            }
            Event::Rejected {
                call,
                rejection,
                text: _,
            } => {
                self.verdict.rejected += 1;
                self.apply_response(*call, "rejected", |write, before| {
                    rejected(write, before, *rejection)
                });
            }
            Event::Unknown { call, text: _ } => {
                self.verdict.unknown += 1;
                self.lose(*call);
            }
            Event::Killed { round: _, moment } => {
                self.verdict.kills += 1;
                match moment {
                    DaemonPhase::Starting => self.verdict.kills_while_starting += 1,
                    DaemonPhase::Serving => {}
                }
            }
            Event::Struck {
                round: _,
                manager: _,
                fault: _,
            } => self.verdict.strikes += 1,
            Event::Compared { managers } => self.compare(managers),
            Event::Observed { services } => self.observe(services),
        }
    }

    fn lose(&mut self, call: u64) {
        let Some((service, write)) = self.calls.remove(&call) else {
            self.verdict
                .violations
                .push(Violation::UnknownCall { call });
            return;
        };
        let possible = self.possible.entry(service).or_insert_with(absent);
        let with_it = |may: &PossibleState| PossibleState {
            lost: [&may.lost[..], std::slice::from_ref(&write)].concat(),
            ..may.clone()
        };
        *possible = possible.iter().map(with_it).collect();
    }

    fn compare(&mut self, managers: &[Progress]) {
        self.verdict.comparisons += 1;
        let first = |other: &Progress| managers.iter().find(|copy| copy.applied == other.applied);
        if managers
            .iter()
            .any(|copy| first(copy).is_some_and(|first| first.digest != copy.digest))
        {
            self.verdict.violations.push(Violation::Diverged {
                managers: managers.to_vec(),
            });
        }
    }

    /// `after` returns the states that are possible after the response, given a state before it.
    fn apply_response(
        &mut self,
        call: u64,
        response: &str,
        after: impl Fn(&Write, &Service) -> Vec<Service>,
    ) {
        let Some((service, write)) = self.calls.remove(&call) else {
            self.verdict
                .violations
                .push(Violation::UnknownCall { call });
            return;
        };
        let possible = self.possible.entry(service.clone()).or_insert_with(absent);
        let before = with_late_writes(possible);
        let after = |may: &PossibleState| {
            let after = after(&write, &may.service).into_iter();
            after
                .map(|service| PossibleState {
                    service,
                    lost: may.lost.clone(),
                })
                .collect::<Vec<_>>()
        };
        let next: BTreeSet<PossibleState> = before.iter().flat_map(after).collect();
        if next.is_empty() {
            let response = format!("{} was {response}", describe(&write));
            self.verdict.violations.push(Violation::Response {
                call,
                service,
                response,
                possible: states(before),
            });
            // The daemon's claim is the best guess for the following events, so one fault is
            // reported as one violation.
            *possible = believed(&write);
        } else {
            *possible = next;
        }
    }

    fn observe(&mut self, services: &BTreeMap<String, crate::model::Env>) {
        self.verdict.observations += 1;
        self.verdict.services = u32::try_from(services.len()).unwrap_or(u32::MAX);
        let names: BTreeSet<String> = self
            .possible
            .keys()
            .chain(services.keys())
            .cloned()
            .collect();
        for name in names {
            let seen = services.get(&name).cloned();
            let known = self.possible.entry(name.clone()).or_insert_with(absent);
            let possible = states(with_late_writes(known));
            *known = BTreeSet::from([certainly(seen.clone())]);
            if !possible.contains(&seen) {
                self.verdict.violations.push(Violation::Observation {
                    service: name,
                    seen,
                    possible,
                });
            }
        }
    }
}

fn certainly(service: Service) -> PossibleState {
    PossibleState {
        service,
        lost: Vec::new(),
    }
}

fn absent() -> BTreeSet<PossibleState> {
    BTreeSet::from([certainly(None)])
}

fn states(possible: BTreeSet<PossibleState>) -> BTreeSet<Service> {
    possible.into_iter().map(|may| may.service).collect()
}

/// Adds the states that result if lost writes take effect now, any of them and in any order.
fn with_late_writes(possible: &BTreeSet<PossibleState>) -> BTreeSet<PossibleState> {
    let mut found = possible.clone();
    let mut unvisited: Vec<PossibleState> = possible.iter().cloned().collect();
    while let Some(may) = unvisited.pop() {
        for (at, write) in may.lost.iter().enumerate() {
            // A write that would be rejected now may still take effect later.
            let Ok(service) = write.on(&may.service) else {
                continue;
            };
            let mut lost = may.lost.clone();
            lost.remove(at);
            let later = PossibleState { service, lost };
            if found.insert(later.clone()) {
                unvisited.push(later);
            }
        }
    }
    found
}

/// Returns the state after a rejection, or nothing if the rejection is impossible. A rejection that says
/// that the service exists or is missing must be right about it.
fn rejected(write: &Write, before: &Service, rejection: WriteError) -> Vec<Service> {
    let may_be = match rejection {
        WriteError::Exists | WriteError::Missing => write.on(before) == Err(rejection),
        WriteError::Other => true,
    };
    may_be.then(|| before.clone()).into_iter().collect()
}

fn believed(write: &Write) -> BTreeSet<PossibleState> {
    match write {
        Write::Create | Write::SetEnv { .. } => [None, Some(BTreeMap::new())].map(certainly).into(),
        Write::Remove => absent(),
    }
}

fn describe(write: &Write) -> String {
    match write {
        Write::Create => "create".to_owned(),
        Write::SetEnv { key, value } => format!("update --env-add {key}={value}"),
        Write::Remove => "rm".to_owned(),
    }
}

fn show(service: &Service) -> String {
    match service {
        None => "absent".to_owned(),
        Some(env) if env.is_empty() => "present".to_owned(),
        Some(env) => {
            let pairs: Vec<String> = env
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            format!("present with {}", pairs.join(" "))
        }
    }
}

fn show_all(services: &BTreeSet<Service>) -> String {
    services.iter().map(show).collect::<Vec<_>>().join(", or ")
}

impl fmt::Display for CheckReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "writes    {} acknowledged, {} rejected, {} unknown\n\
             kills     {}, of them {} while the daemon was starting\n\
             faults    {} on one of several managers, whose states were compared {} times\n\
             observed  {} times, {} services at the end\n\
             verdict   {} violations",
            self.acknowledged,
            self.rejected,
            self.unknown,
            self.kills,
            self.kills_while_starting,
            self.strikes,
            self.comparisons,
            self.observations,
            self.services,
            self.violations.len(),
        )?;
        self.violations
            .iter()
            .try_for_each(|violation| write!(out, "\nviolation {violation}"))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Response {
                call,
                service,
                response,
                possible,
            } => {
                write!(
                    out,
                    "{service}: {response} (call {call}), but it must have been {}",
                    show_all(possible)
                )
            }
            Violation::Observation {
                service,
                seen,
                possible,
            } => {
                write!(
                    out,
                    "{service}: seen {}, but it must be {}",
                    show(seen),
                    show_all(possible)
                )
            }
            Violation::Diverged { managers } => {
                let copies = managers
                    .iter()
                    .map(|copy| format!("{} at {}", copy.digest, copy.applied));
                write!(
                    out,
                    "managers have different states: {}",
                    copies.collect::<Vec<_>>().join(", ")
                )
            }
            Violation::UnknownCall { call } => {
                write!(
                    out,
                    "the history has a response to call {call}, which nobody made"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    /// Parses a history such as `create w1 ok`, `set w1 K=1 unknown`, `rm w1 missing`,
    /// `see w1:K=1 w2`, `kill`, one event a line.
    fn history(text: &str) -> Vec<Event> {
        let mut events = Vec::new();
        for (call, line) in
            (1u64..).zip(text.lines().map(str::trim).filter(|line| !line.is_empty()))
        {
            let words: Vec<&str> = line.split(' ').collect();
            let (write, response) = match words[..] {
                ["kill"] => {
                    events.push(Event::Killed {
                        round: 1,
                        moment: DaemonPhase::Serving,
                    });
                    continue;
                }
                ["see", ..] => {
                    events.push(Event::Observed {
                        services: words[1..].iter().map(|word| seen(word)).collect(),
                    });
                    continue;
                }
                ["create", _, response] => (Write::Create, response),
                ["set", _, pair, response] => {
                    let (key, value) = pair.split_once('=').expect("K=V");
                    (
                        Write::SetEnv {
                            key: key.into(),
                            value: value.into(),
                        },
                        response,
                    )
                }
                ["rm", _, response] => (Write::Remove, response),
                _ => panic!("not a line of a history: {line}"),
            };
            events.push(Event::Invoke {
                call,
                service: words[1].into(),
                write,
            });
            let rejected = |rejection| Event::Rejected {
                call,
                rejection,
                text: String::new(),
            };
            events.push(match response {
                "ok" => Event::Ok { call },
                "exists" => rejected(WriteError::Exists),
                "missing" => rejected(WriteError::Missing),
                "rejected" => rejected(WriteError::Other),
                "unknown" => Event::Unknown {
                    call,
                    text: String::new(),
                },
                other => panic!("not a response: {other}"),
            });
        }
        events
    }

    fn seen(word: &str) -> (String, crate::model::Env) {
        let (name, env) = word.split_once(':').unwrap_or((word, ""));
        let pairs = env.split(',').filter_map(|pair| pair.split_once('='));
        (
            name.into(),
            pairs
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
        )
    }

    fn violations(text: &str, expected: Expect) {
        let found: Vec<String> = check(&history(text))
            .violations
            .iter()
            .map(ToString::to_string)
            .collect();
        expected.assert_eq(&found.join("\n"));
    }

    #[test]
    fn a_possible_history_passes_and_is_counted() {
        let verdict = check(&history(
            "create w1 ok
             create w1 exists
             set w1 A=1 ok
             set w1 B=1 rejected
             create w2 unknown
             set w3 A=1 missing
             kill
             see w1:A=1 w2
             rm w2 ok
             rm w1 unknown
             create w1 ok
             see w1",
        ));
        let expected = CheckReport {
            acknowledged: 4,
            rejected: 3,
            unknown: 2,
            kills: 1,
            kills_while_starting: 0,
            strikes: 0,
            comparisons: 0,
            observations: 2,
            services: 1,
            violations: Vec::new(),
        };
        assert_eq!(verdict, expected);
    }

    #[test]
    fn an_unknown_write_may_have_happened_until_an_observation_decides() {
        violations("create w1 unknown\nsee\nsee", expect![""]);
        violations("create w1 unknown\nsee w1\nsee w1", expect![""]);
        violations(
            "create w1 unknown\nsee\nsee w1",
            expect!["w1: seen present, but it must be absent"],
        );
        violations(
            "create w1 ok\nset w1 A=1 unknown\nset w1 A=2 ok\nsee w1:A=2",
            expect![""],
        );
    }

    #[test]
    fn an_unknown_write_may_come_after_later_ones_but_not_after_an_observation() {
        violations(
            "create w1 ok\nset w1 A=1 unknown\nset w1 B=1 ok\nsee w1:A=1,B=1",
            expect![""],
        );
        violations(
            "create w1 ok\nrm w1 unknown\nset w1 B=1 ok\nsee",
            expect![""],
        );
        violations(
            "create w1 ok\nrm w1 unknown\nsee w1\nset w1 B=1 ok\nsee",
            expect!["w1: seen absent, but it must be present with B=1"],
        );
    }

    #[test]
    fn planted_managers_that_differ() {
        let copy = |applied, digest: &str| Progress {
            applied,
            digest: digest.into(),
        };
        let verdict =
            |managers: Vec<Progress>| check(&[Event::Compared { managers }]).violations.len();
        assert_eq!(verdict(vec![copy(7, "a"), copy(7, "a"), copy(6, "b")]), 0);
        assert_eq!(verdict(vec![copy(7, "a"), copy(7, "a"), copy(7, "b")]), 1);
    }

    #[test]
    fn planted_a_lost_create() {
        violations(
            "create w1 ok\nkill\nsee",
            expect!["w1: seen absent, but it must be present"],
        );
        violations(
            "create w1 ok\nkill\nset w1 A=1 missing",
            expect![
                "w1: update --env-add A=1 was rejected (call 3), but it must have been present"
            ],
        );
    }

    #[test]
    fn planted_a_lost_update() {
        violations(
            "create w1 ok\nset w1 A=1 ok\nkill\nsee w1",
            expect!["w1: seen present, but it must be present with A=1"],
        );
    }

    #[test]
    fn planted_an_update_undone_by_a_later_one() {
        violations(
            "create w1 ok\nset w1 A=1 ok\nset w1 B=1 ok\nsee w1:B=1",
            expect!["w1: seen present with B=1, but it must be present with A=1 B=1"],
        );
    }

    #[test]
    fn planted_a_removed_service_that_came_back() {
        violations(
            "create w1 ok\nrm w1 ok\nkill\nsee w1",
            expect!["w1: seen present, but it must be absent"],
        );
        violations(
            "create w1 ok\nrm w1 ok\ncreate w1 exists",
            expect!["w1: create was rejected (call 3), but it must have been absent"],
        );
    }

    #[test]
    fn planted_a_rejected_write_that_took_effect() {
        violations(
            "create w1 ok\nset w1 A=1 rejected\nsee w1:A=1",
            expect!["w1: seen present with A=1, but it must be present"],
        );
    }

    #[test]
    fn planted_a_write_done_twice() {
        violations(
            "create w1 ok\ncreate w1 ok",
            expect!["w1: create was acknowledged (call 2), but it must have been present"],
        );
    }

    #[test]
    fn planted_a_service_that_nobody_made() {
        violations(
            "see w9:A=1",
            expect!["w9: seen present with A=1, but it must be absent"],
        );
    }

    #[test]
    fn planted_half_a_write() {
        violations(
            "create w1 ok\nset w1 A=1 unknown\nkill\nsee w1:A=",
            expect!["w1: seen present with A=, but it must be present, or present with A=1"],
        );
    }

    #[test]
    fn planted_a_response_without_a_call() {
        let verdict = check(&[Event::Ok { call: 7 }]);
        assert_eq!(verdict.violations, [Violation::UnknownCall { call: 7 }]);
    }

    #[test]
    fn a_final_call_without_a_response_counts_as_unknown() {
        let invoke = Event::Invoke {
            call: 1,
            service: "w1".into(),
            write: Write::Create,
        };
        assert_eq!(check(&[invoke]).unknown, 1);
    }
}
