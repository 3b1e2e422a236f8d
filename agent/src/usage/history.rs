//! The use of this host and of each service on it, for the last hour and day. It is only in memory.
//!
//! Samples are taken at multiples of the step on the wall clock, so the points of several nodes can be added.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Mutex,
    time::{Duration, SystemTime},
};

use muster_proto::{
    usage::{self, UsageValues, step_and_span},
    v1::{self, node_usage_server::NodeUsage},
};
use muster_types::{
    id::{NodeId, ServiceId},
    lock::MutexExt,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use super::{Usage, host};
use crate::Handle;

const STEP: Duration = step_and_span(false).0;
/// A younger point is held back, because other nodes may not have theirs yet.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Maximum number of services. A day of one takes 50 kB.
const SERIES_MAX: usize = 2_000;

/// The hour and the day. Each point has its time in seconds since 1970.
#[derive(Debug, Default)]
struct UsageSeries([VecDeque<(u32, UsageValues)>; 2]);

#[derive(Debug)]
pub struct UsageRecorder {
    agent: Handle,
    node: NodeId,
    /// The host's is under `None`.
    series: Mutex<BTreeMap<Option<ServiceId>, UsageSeries>>,
}

/// The counters of the host, of each container and of each route.
type Counters = BTreeMap<(Option<ServiceId>, String), [u64; 6]>;

fn now() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

fn seconds(time: Duration) -> u32 {
    time.as_secs().try_into().unwrap_or(u32::MAX)
}

impl UsageSeries {
    fn push(&mut self, at: u32, values: UsageValues) {
        let minute = at - at % seconds(step_and_span(true).0);
        put(&mut self.0[0], at, values);
        let of_minute = self.0[0].iter().rev().take_while(|(at, _)| *at >= minute);
        let mean = std::array::from_fn(|series| {
            of_minute
                .clone()
                .map(|(_, values)| values[series])
                .sum::<f32>()
                / of_minute.clone().count() as f32
        });
        put(&mut self.0[1], minute, mean);
    }

    /// Returns whether a point is left.
    fn expire(&mut self, now: u32) -> bool {
        for (ring, is_day) in self.0.iter_mut().zip([false, true]) {
            ring.drain(
                ..ring.partition_point(|(at, _)| {
                    now.saturating_sub(*at) >= seconds(step_and_span(is_day).1)
                }),
            );
        }
        !self.0[1].is_empty()
    }

    fn points(&self, is_day: bool) -> impl DoubleEndedIterator<Item = v1::UsagePoint> {
        let settled = seconds(now().saturating_sub(SETTLE_TIME));
        self.0[usize::from(is_day)]
            .iter()
            .filter(move |(at, _)| *at <= settled)
            .map(|(at, values)| v1::UsagePoint::new(u64::from(*at) * 1_000, *values))
    }
}

/// Replaces the points from `at` on. There are several if the clock was set back.
fn put(ring: &mut VecDeque<(u32, UsageValues)>, at: u32, values: UsageValues) {
    ring.truncate(ring.partition_point(|(earlier, _)| *earlier < at));
    ring.push_back((at, values));
}

/// A counter that is new or was reset adds no rate.
fn rates(
    before: &Counters,
    after: &Counters,
    elapsed: Duration,
) -> BTreeMap<Option<ServiceId>, UsageValues> {
    let mut sums = BTreeMap::<_, UsageValues>::new();
    for (key, now) in after {
        let rate = |series: usize| {
            now[series].saturating_sub(before.get(key).unwrap_or(now)[series]) as f32
                / elapsed.as_secs_f32()
        };
        let values = [
            rate(0) / 1e9,
            now[1] as f32,
            rate(2),
            rate(3),
            rate(4),
            rate(5),
        ];
        sums.entry(key.0)
            .or_default()
            .iter_mut()
            .zip(values)
            .for_each(|(sum, value)| *sum += value);
    }
    sums
}

impl UsageRecorder {
    #[must_use]
    pub fn new(agent: Handle, node: NodeId) -> Self {
        Self {
            agent,
            node,
            series: Mutex::default(),
        }
    }

    pub async fn run(&self) {
        let (mut before, mut read_at) = (
            Counters::from([((None, String::new()), of(host::usage()))]),
            Instant::now(),
        );
        loop {
            let at = (seconds(now() + SETTLE_TIME) / seconds(STEP) + 1) * seconds(STEP);
            sleep(Duration::from_secs(at.into()).saturating_sub(now())).await;
            let (elapsed, after) = (read_at.elapsed(), self.counters().await);
            let mut series = self.series.locked();
            for (key, values) in rates(&before, &after, elapsed) {
                if series.len() < SERIES_MAX || series.contains_key(&key) {
                    series.entry(key).or_default().push(at, values);
                }
            }
            series.retain(|_, one| one.expire(at));
            (before, read_at) = (after, read_at + elapsed);
        }
    }

    async fn counters(&self) -> Counters {
        let mut counters = Counters::from([((None, String::new()), of(host::usage()))]);
        let (report, table) = (
            self.agent.ingress.route_report(),
            self.agent.ingress.routes(),
        );
        for (id, service) in &table.services {
            for name in service.rules.iter().map(|rule| rule.name()) {
                if let Some(counts) = report.routes.get(&name) {
                    counters.extend([None, Some(*id)].map(|of| {
                        (
                            (of, name.clone()),
                            [0, 0, 0, 0, counts.requests(), counts.errors],
                        )
                    }));
                }
            }
        }
        // An engine that hangs leaves a gap only in the series of services.
        let containers = timeout(STEP / 2, self.agent.containers.usage_of_all())
            .await
            .unwrap_or_default();
        counters.extend(
            containers
                .into_iter()
                .map(|(service, container, usage)| ((Some(service), container.0), of(usage))),
        );
        counters
    }
}

fn of(usage: Usage) -> [u64; 6] {
    [
        usage.cpu_nanos,
        usage.memory_bytes,
        usage.received_bytes + usage.sent_bytes,
        usage.read_bytes + usage.written_bytes,
        0,
        0,
    ]
}

#[tonic::async_trait]
impl NodeUsage for UsageRecorder {
    async fn get_usage(
        &self,
        request: Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageHistory>, Status> {
        self.agent.containers.manager(&request)?;
        let (request, disk_share) = (request.into_inner(), host::disk_share(&self.agent.dir));
        let (series, mut history) = (self.series.locked(), v1::UsageHistory::default());
        let wanted = request
            .service_ids
            .iter()
            .filter_map(|id| id.parse().ok())
            .map(Some)
            .chain(request.service_ids.is_empty().then_some(None));
        history.points = usage::sum(
            wanted
                .filter_map(|key| series.get(&key))
                .flat_map(|one| one.points(request.is_day)),
        );
        let newest = series
            .get(&None)
            .and_then(|host| host.points(false).next_back())
            .map(|point| point.at);
        for (key, one) in &*series {
            match (
                key,
                one.points(false)
                    .next_back()
                    .filter(|point| Some(point.at) == newest),
            ) {
                (Some(service), Some(point)) => {
                    _ = history.services.insert(service.to_string(), point)
                }
                (None, Some(point)) => {
                    _ = history.nodes.insert(
                        self.node.to_string(),
                        v1::UsagePoint {
                            disk_share,
                            ..point
                        },
                    )
                }
                (_, None) => {}
            }
        }
        Ok(Response::new(history))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_keeps_an_hour_and_the_means_of_a_day() {
        let mut series = UsageSeries::default();
        for at in (0..2 * 86_400).step_by(10) {
            series.push(at, [(at % 60) as f32; 6]);
            assert!(series.expire(at));
        }
        assert_eq!(series.0.each_ref().map(VecDeque::len), [360, 1_440]);
        assert!(series.points(true).all(|point| point.cpus == 25.0));
        series.push(600, [1.0; 6]);
        assert_eq!(
            series.0.each_ref().map(VecDeque::len),
            [1, 1],
            "the clock was set back"
        );
        assert!(!series.expire(600 + 86_400));
    }

    #[test]
    fn new_and_reset_counters_cause_no_spike() {
        let counters = |all: &[(&str, u64)]| {
            all.iter()
                .map(|(name, count)| ((None, (*name).to_owned()), [0, 1, *count, 0, 0, 0]))
                .collect()
        };
        let (before, after) = (
            counters(&[("kept", 100), ("reset", 900)]),
            counters(&[("kept", 150), ("reset", 7), ("new", 9_000)]),
        );
        assert_eq!(
            rates(&before, &after, STEP)[&None],
            [0.0, 3.0, 5.0, 0.0, 0.0, 0.0]
        );
    }
}
