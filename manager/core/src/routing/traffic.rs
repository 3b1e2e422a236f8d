//! Decides whether most of a route's recent responses are errors.
//!
//! Each node reports counters that only grow. The leader adds their differences to [`RouteTraffic`], which is only in
//! its memory. A new leader begins with none.
//!
//! One client that probes a site must not make it look broken. Yet a site may have only one client, and behind a CDN
//! all clients have one address. So errors count in full while nobody else is served. Once another client is served,
//! errors that nearly all go to one client do not count.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use muster_types::{route::report::RequestCounts, time::Timestamp};

/// A verdict rests on the latest responses that span this time and have this number. Neither a restart nor a few
/// requests to a quiet site decide it.
const SPAN_MIN: Duration = Duration::from_secs(30);
const RESPONSES_MIN: u64 = 10;
/// Time for which a response counts.
const AGE_MAX: Duration = Duration::from_mins(5);
/// A route without an error for this time does not fail, even if it has had no request since.
const QUIET_MIN: Duration = Duration::from_mins(1);
/// The errors of one client form a run on each node that it uses. The rare errors of others split those runs, so one
/// more run is allowed for so many responses that others are served.
const RUNS_OF_ONE_CLIENT: u64 = 4;
const SERVED_PER_RUN: u64 = 10;
/// Time whose responses share a sample.
const SAMPLE_TIME: Duration = Duration::from_secs(5);

/// The recent responses of each route by its name, summed over all nodes.
#[derive(Clone, Debug, Default)]
pub struct RouteTraffic {
    /// Oldest first.
    samples: BTreeMap<String, VecDeque<(Timestamp, ResponseTally)>>,
    pruned_at: Timestamp,
}

/// [`RequestCounts`] explains the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseTally {
    /// Without the redirects and denials of the proxy itself.
    pub responses: u64,
    pub errors: u64,
    error_runs: u64,
    served_others: u64,
}

impl ResponseTally {
    /// Returns `None` if a counter has fallen, because a proxy has restarted.
    fn between(before: &RequestCounts, after: &RequestCounts) -> Option<Self> {
        let requests = after.requests().checked_sub(before.requests())?;
        let unforwarded = after.unforwarded.checked_sub(before.unforwarded)?;
        Some(Self {
            responses: requests.saturating_sub(unforwarded),
            errors: after.errors.checked_sub(before.errors)?,
            error_runs: after.error_runs.checked_sub(before.error_runs)?,
            served_others: after.served_others.checked_sub(before.served_others)?,
        })
    }

    fn add(&mut self, other: Self) {
        self.responses = self.responses.saturating_add(other.responses);
        self.errors = self.errors.saturating_add(other.errors);
        self.error_runs = self.error_runs.saturating_add(other.error_runs);
        self.served_others = self.served_others.saturating_add(other.served_others);
    }

    fn is_mostly_errors(self) -> bool {
        let runs_max = self
            .served_others
            .min(RUNS_OF_ONE_CLIENT + self.served_others / SERVED_PER_RUN);
        let is_one_client = self.served_others > 0 && self.error_runs <= runs_max;
        self.errors > self.responses / 2 && !is_one_client
    }
}

impl RouteTraffic {
    /// Adds the responses between two reports of one node.
    pub fn record(
        &mut self,
        before: &BTreeMap<String, RequestCounts>,
        after: &BTreeMap<String, RequestCounts>,
        now: Timestamp,
    ) {
        self.prune(now);
        let unused = RequestCounts::default();
        for (route, counts) in after {
            let tally = ResponseTally::between(before.get(route).unwrap_or(&unused), counts);
            let Some(tally) = tally.filter(|tally| *tally != ResponseTally::default()) else {
                continue;
            };
            let samples = self.samples.entry(route.clone()).or_default();
            if let Some((at, sum)) = samples.back_mut()
                && now.since(*at) < SAMPLE_TIME
            {
                sum.add(tally);
            } else {
                samples.push_back((now, tally));
            }
        }
    }

    fn prune(&mut self, now: Timestamp) {
        if self.pruned_at <= now && now.since(self.pruned_at) < SAMPLE_TIME {
            return;
        }
        self.pruned_at = now;
        self.samples.retain(|_, samples| {
            samples.retain(|(at, _)| is_recent(*at, now));
            !samples.is_empty()
        });
    }

    /// Returns a copy with only the routes that may fail.
    #[must_use]
    pub fn with_errors(&self) -> Self {
        let routes = self
            .samples
            .iter()
            .filter(|(_, samples)| samples.iter().any(|(_, tally)| tally.errors > 0));
        Self {
            samples: routes
                .map(|(route, samples)| (route.clone(), samples.clone()))
                .collect(),
            pruned_at: self.pruned_at,
        }
    }

    #[must_use]
    pub fn has(&self, route: &str) -> bool {
        self.samples.contains_key(route)
    }

    /// Returns the latest responses of the route if most of them are errors. Those before `from` do not count.
    #[must_use]
    pub fn failure(&self, route: &str, from: Timestamp, now: Timestamp) -> Option<ResponseTally> {
        let newest_first = self.samples.get(route)?.iter().rev();
        let samples: Vec<_> = newest_first
            .filter(|(at, _)| from <= *at && is_recent(*at, now))
            .collect();
        let (failed_at, _) = samples.iter().find(|(_, tally)| tally.errors > 0)?;
        if now.since(*failed_at) >= QUIET_MIN {
            return None;
        }
        let (newest_at, _) = samples.first()?;
        let mut sum = ResponseTally::default();
        for (at, tally) in &samples {
            sum.add(*tally);
            if newest_at.since(*at) >= SPAN_MIN && sum.responses >= RESPONSES_MIN {
                return sum.is_mostly_errors().then_some(sum);
            }
        }
        None
    }
}

/// A sample is in the future after the clock was set back.
fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    at <= now && now.since(at) < AGE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTE: &str = "shop.test";
    const CUSTOMER: u8 = 1;
    const PROBER: u8 = 2;
    /// The proxy itself responds with this status.
    const REDIRECT: usize = 308;

    /// `responses` returns the clients and statuses of each second. Returns the first and the last second in which the
    /// route fails, within ten minutes.
    fn failing(responses: impl Fn(u64) -> Vec<(u8, usize)>) -> Option<(u64, u64)> {
        let mut traffic = RouteTraffic::default();
        let mut counts = RequestCounts::default();
        let mut failed_client = 0;
        let mut seconds = Vec::new();
        for second in 0..600 {
            let before = BTreeMap::from([(ROUTE.to_owned(), counts.clone())]);
            for (client, status) in responses(second) {
                counts.statuses[status / 100 - 1] += 1;
                if status >= 500 {
                    counts.errors += 1;
                    counts.error_runs += u64::from(client != failed_client);
                    failed_client = client;
                } else if status == REDIRECT {
                    counts.unforwarded += 1;
                } else if status < 400 {
                    counts.served_others += u64::from(client != failed_client);
                }
            }
            let now = Timestamp::from_millis(second * 1_000);
            traffic.record(&before, &[(ROUTE.to_owned(), counts.clone())].into(), now);
            if traffic
                .with_errors()
                .failure(ROUTE, Timestamp::EPOCH, now)
                .is_some()
            {
                seconds.push(second);
            }
        }
        Some((*seconds.first()?, *seconds.last()?))
    }

    #[test]
    fn the_only_client_of_a_site_counts() {
        assert_eq!(failing(|_| vec![(CUSTOMER, 500); 2]), Some((30, 599)));
        let after_redirect = vec![(CUSTOMER, REDIRECT), (CUSTOMER, 500)];
        assert_eq!(failing(|_| after_redirect.clone()), Some((30, 599)));
        let behind_proxy = vec![(CUSTOMER, 500), (CUSTOMER, 200), (CUSTOMER, 500)];
        assert_eq!(failing(|_| behind_proxy.clone()), Some((30, 599)));
        let every_20_seconds =
            |second: u64| vec![(CUSTOMER, 500); usize::from(second.is_multiple_of(20))];
        assert_eq!(failing(every_20_seconds), Some((180, 599)));
    }

    #[test]
    fn a_failure_ends_when_the_errors_stop() {
        let repaired = |second| vec![(CUSTOMER, if second < 100 { 500 } else { 200 })];
        assert_eq!(failing(repaired), Some((30, 114)));
        let abandoned = |second| vec![(CUSTOMER, 500); usize::from(second < 100)];
        assert_eq!(failing(abandoned), Some((30, 154)));
    }

    #[test]
    fn rare_errors_and_a_short_outage_are_no_failure() {
        assert_eq!(
            failing(|_| vec![(CUSTOMER, 500), (CUSTOMER, 200), (CUSTOMER, 200)]),
            None
        );
        let restart = |second| {
            vec![(
                CUSTOMER,
                if (100..110).contains(&second) {
                    503
                } else {
                    200
                },
            )]
        };
        assert_eq!(failing(restart), None);
        assert_eq!(
            failing(|second| vec![(CUSTOMER, 500); if second < 10 { 100 } else { 0 }]),
            None
        );
    }

    #[test]
    fn a_client_that_probes_a_working_site_is_no_failure() {
        assert_eq!(
            failing(|_| vec![(PROBER, 404), (PROBER, 404), (PROBER, 500)]),
            None
        );
        let flood = |second: u64| {
            let mut responses = vec![(PROBER, 500); 50];
            responses.extend(second.is_multiple_of(20).then_some((CUSTOMER, 200)));
            responses
        };
        assert_eq!(failing(flood), None);
    }

    #[test]
    fn a_monitor_that_is_served_does_not_hide_the_errors_of_several_clients() {
        assert_eq!(
            failing(|_| vec![(3, 500), (4, 500), (CUSTOMER, 200)]),
            Some((30, 599))
        );
    }

    #[test]
    fn clients_that_fail_in_turn_are_not_one_client() {
        let in_turn = |second: u64| {
            let client = u8::try_from(second / 3 % 10).unwrap() + 10;
            vec![(client, 500), (client, 500), (client, 500), (CUSTOMER, 200)]
        };
        assert_eq!(failing(in_turn), Some((30, 599)));
    }

    #[test]
    fn neither_a_restarted_proxy_nor_a_wrong_clock_leaves_errors() {
        let errors = |errors| {
            let counts = RequestCounts {
                statuses: [0, 0, 0, 0, errors],
                errors,
                ..RequestCounts::default()
            };
            BTreeMap::from([(ROUTE.to_owned(), counts)])
        };
        let mut traffic = RouteTraffic::default();
        traffic.record(&errors(900), &errors(20), Timestamp::EPOCH);
        assert!(traffic.samples.is_empty());
        traffic.record(
            &errors(20),
            &errors(40),
            Timestamp::EPOCH + Duration::from_hours(999),
        );
        traffic.record(&errors(40), &errors(40), Timestamp::EPOCH);
        assert!(traffic.samples.is_empty());
    }
}
