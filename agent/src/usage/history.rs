//! The use of this host and of each service on it, for the last hour and day. It is only in memory.
//!
//! Samples are taken at multiples of the step on the wall clock, so the points of several nodes can be added.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use muster_proto::{
    usage::{self, UsageSeries, UsageValues, seconds, step_and_span},
    v1::{self, node_usage_server::NodeUsage},
};
use muster_types::{
    id::{NodeId, ServiceId},
    lock::MutexExt,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use super::{Usage, host, log_tails::LogTails};
use crate::Handle;

const STEP: Duration = step_and_span(false).0;
/// A younger point is held back, because other nodes may not have theirs yet.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Maximum number of services. A day of one takes 50 kB.
const SERIES_MAX: usize = 2_000;

#[derive(Debug)]
pub struct UsageRecorder {
    agent: Handle,
    node: NodeId,
    tails: LogTails,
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

fn settled(
    series: &UsageSeries,
    is_day: bool,
    now: Duration,
) -> impl DoubleEndedIterator<Item = v1::UsagePoint> {
    series
        .points(is_day)
        .filter(move |point| Duration::from_millis(point.at) + SETTLE_TIME <= now)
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
            tails: LogTails::default(),
        }
    }

    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.record_forever())
    }

    async fn record_forever(&self) {
        let mut before = Counters::from([((None, String::new()), of(host::usage()))]);
        let mut read_at = Instant::now();
        loop {
            let at = (seconds(now() + SETTLE_TIME) / seconds(STEP) + 1) * seconds(STEP);
            sleep(Duration::from_secs(at.into()).saturating_sub(now())).await;
            let elapsed = read_at.elapsed();
            let after = self.counters().await;
            let mut series = self.series.locked();
            for (key, values) in rates(&before, &after, elapsed) {
                if series.len() < SERIES_MAX || series.contains_key(&key) {
                    series.entry(key).or_default().push(at, values);
                }
            }
            series.retain(|_, one| one.expire(at));
            before = after;
            read_at += elapsed;
        }
    }

    async fn counters(&self) -> Counters {
        let mut counters = Counters::from([((None, String::new()), of(host::usage()))]);
        let report = self.agent.ingress.route_report();
        let table = self.agent.ingress.routes();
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
    async fn get_recent(
        &self,
        request: Request<v1::RecentRequest>,
    ) -> Result<Response<v1::RecentActivity>, Status> {
        self.agent.containers.manager(&request)?;
        let known = request.into_inner();
        let now = now();
        let logs = self
            .tails
            .changed(&self.agent.containers, &known, now)
            .await;
        // The clock may have been set back.
        let until = Some(known.usage_until).filter(|until| Duration::from_millis(*until) <= now);
        let series = self.series.locked();
        let new = series
            .iter()
            .map(|(service, one)| v1::recent_activity::Series {
                service_id: service.map(|id| id.to_string()).unwrap_or_default(),
                points: settled(one, false, now)
                    .filter(|point| Some(point.at) > until)
                    .collect(),
            });
        let usage = new
            .filter(|one| !one.points.is_empty())
            .take(usage::COPIED_SERIES_MAX)
            .collect();
        Ok(Response::new(v1::RecentActivity { usage, logs }))
    }

    async fn get_usage(
        &self,
        request: Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageHistory>, Status> {
        self.agent.containers.manager(&request)?;
        let request = request.into_inner();
        let disk_share = host::disk_share(&self.agent.dir);
        let series = self.series.locked();
        let now = now();
        let points = usage::sum(
            request
                .series()
                .filter_map(|key| series.get(&key))
                .flat_map(|one| settled(one, request.is_day, now)),
        );
        let mut history = v1::UsageHistory {
            points,
            ..v1::UsageHistory::default()
        };
        let newest = series
            .get(&None)
            .and_then(|host| settled(host, false, now).next_back())
            .map(|point| point.at);
        for (key, one) in &*series {
            match (
                key,
                settled(one, false, now)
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
    fn new_and_reset_counters_cause_no_spike() {
        let counters = |all: &[(&str, u64)]| {
            all.iter()
                .map(|(name, count)| ((None, (*name).to_owned()), [0, 1, *count, 0, 0, 0]))
                .collect()
        };
        let before = counters(&[("kept", 100), ("reset", 900)]);
        let after = counters(&[("kept", 150), ("reset", 7), ("new", 9_000)]);
        assert_eq!(
            rates(&before, &after, STEP)[&None],
            [0.0, 3.0, 5.0, 0.0, 0.0, 0.0]
        );
    }
}
