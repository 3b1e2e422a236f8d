//! This manager's copies of the usage and the last log lines of the other nodes, for the time when one is lost.
//!
//! Every manager keeps its own in memory, because the lost host may be the leader's.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use muster_proto::{
    usage::{self, COPIED_LINES_MAX, COPIED_SERIES_MAX, UsageSeries},
    v1::{self, node_usage_client::NodeUsageClient, recent_request::KnownLog},
};
use muster_raft::{
    platform::{
        Peer,
        connect::{self, Connect, SHORT_PING_MAX},
    },
    replica::Replica,
};
use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    lock::MutexExt,
};
use tokio::time::{sleep, timeout};
use tonic::Code;

const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum interval while a node rejects the call. The node logs each rejection.
const INTERVAL_REJECTED_MAX: Duration = Duration::from_mins(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Each one costs a connection, and up to 20 MB.
const NODES_MAX: usize = 50;
/// The tasks of a node share it evenly.
const LOG_BYTES_MAX: usize = 4 << 20;
/// The memory of a line apart from its strings.
const LINE_OVERHEAD: usize = 96;

#[derive(Debug, Default)]
pub(crate) struct NodeCopies(Mutex<BTreeMap<NodeId, NodeCopy>>);

#[derive(Debug, Default)]
struct NodeCopy {
    /// The host's is under `None`.
    usage: BTreeMap<Option<ServiceId>, UsageSeries>,
    usage_until: u64,
    /// Each with its revision.
    logs: BTreeMap<TaskId, (u64, VecDeque<v1::LogEntry>)>,
}

impl NodeCopy {
    fn request(&self) -> v1::RecentRequest {
        let logs = self.logs.iter().map(|(task, (revision, lines))| {
            let last_timestamp = lines
                .back()
                .map(|line| line.timestamp.clone())
                .unwrap_or_default();
            (
                task.to_string(),
                KnownLog {
                    revision: *revision,
                    last_timestamp,
                },
            )
        });
        v1::RecentRequest {
            usage_until: self.usage_until,
            logs: logs.collect(),
        }
    }

    fn add_usage(&mut self, all: Vec<v1::recent_activity::Series>) {
        let seconds = |millis| usage::seconds(Duration::from_millis(millis));
        for series in all {
            let key = series.service_id.parse().ok();
            if self.usage.len() < COPIED_SERIES_MAX || self.usage.contains_key(&key) {
                let own = self.usage.entry(key).or_default();
                for point in series.points {
                    own.push(seconds(point.at), point.values());
                    own.expire(seconds(point.at));
                    if key.is_none() {
                        self.usage_until = point.at;
                    }
                }
            }
        }
        self.usage
            .retain(|_, series| series.expire(seconds(self.usage_until)));
    }

    fn add_logs(
        &mut self,
        tails: Vec<v1::recent_activity::LogTail>,
        is_own: impl Fn(TaskId) -> bool,
    ) {
        for tail in tails {
            let Ok(task) = tail.task_id.parse() else {
                continue;
            };
            let (revision, lines) = self.logs.entry(task).or_default();
            if let Some(first) = tail.lines.first()
                && let Some(repeated) = lines
                    .iter()
                    .position(|line| line.timestamp >= first.timestamp)
            {
                lines.truncate(repeated);
            }
            *revision = tail.revision;
            lines.extend(tail.lines);
        }
        self.logs.retain(|task, _| is_own(*task));
        let share = LOG_BYTES_MAX / self.logs.len().max(1);
        for (_, lines) in self.logs.values_mut() {
            let mut bytes = 0;
            let kept = lines
                .iter()
                .rev()
                .take(COPIED_LINES_MAX.into())
                .take_while(|line| {
                    bytes += line.text.len() + line.timestamp.len() + LINE_OVERHEAD;
                    bytes <= share
                });
            let excess = lines.len() - kept.count();
            lines.drain(..excess);
            lines.shrink_to_fit();
        }
    }
}

impl NodeCopies {
    pub(crate) fn lines(&self, node: NodeId, task: TaskId) -> Vec<v1::LogEntry> {
        let copies = self.0.locked();
        let log = copies.get(&node).and_then(|copy| copy.logs.get(&task));
        log.map(|(_, lines)| lines.clone().into())
            .unwrap_or_default()
    }

    pub(crate) fn points(&self, node: NodeId, request: &v1::UsageRequest) -> Vec<v1::UsagePoint> {
        let copies = self.0.locked();
        let series = request
            .series()
            .filter_map(|key| copies.get(&node)?.usage.get(&key));
        usage::sum(series.flat_map(|one| one.points(request.is_day)))
    }

    pub(crate) async fn keep(
        &self,
        replica: &Replica,
        own: NodeId,
        connect: Arc<dyn Connect>,
    ) -> Infallible {
        loop {
            let peers = peers_of(replica, own);
            self.0.locked().retain(|node, _| peers.contains_key(node));
            let mut followers = Vec::new();
            for (node_id, address) in peers.clone() {
                followers.push(self.follow(replica, &connect, Peer { node_id, address }));
            }
            let changed = async {
                while peers_of(replica, own) == peers {
                    sleep(INTERVAL).await;
                }
            };
            tokio::select! {
                _ = join_all(followers), if !peers.is_empty() => {}
                () = changed => {}
            }
        }
    }

    async fn follow(&self, replica: &Replica, connect: &Arc<dyn Connect>, peer: Peer) {
        let mut client = NodeUsageClient::new(connect::channel(connect, &peer, SHORT_PING_MAX));
        let node = peer.node_id;
        let mut interval = INTERVAL;
        loop {
            sleep(interval).await;
            let request = self.0.locked().entry(node).or_default().request();
            match timeout(CALL_TIMEOUT, client.get_recent(request)).await {
                Ok(Ok(response)) => {
                    let recent = response.into_inner();
                    let mut copies = self.0.locked();
                    let copy = copies.entry(node).or_default();
                    copy.add_usage(recent.usage);
                    copy.add_logs(recent.logs, |task| {
                        replica.read(|state| {
                            state
                                .task(task)
                                .is_some_and(|task| task.node_id == Some(node))
                        })
                    });
                    interval = INTERVAL;
                }
                Ok(Err(status)) if status.code() == Code::PermissionDenied => {
                    interval = (interval * 2).min(INTERVAL_REJECTED_MAX);
                }
                Ok(Err(_)) | Err(_) => interval = INTERVAL,
            }
        }
    }
}

fn peers_of(replica: &Replica, own: NodeId) -> BTreeMap<NodeId, String> {
    replica.read(|state| {
        let real = state.nodes().filter(|node| {
            node.id != own
                && node
                    .description
                    .as_ref()
                    .is_some_and(|host| !host.is_simulated())
        });
        real.take(NODES_MAX)
            .map(|node| (node.id, node.address.clone()))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(task: TaskId, times: impl IntoIterator<Item = u32>) -> v1::recent_activity::LogTail {
        let line = |time| v1::LogEntry {
            stderr: false,
            text: vec![b'x'; 1_000],
            timestamp: format!("{time:04}"),
        };
        v1::recent_activity::LogTail {
            task_id: task.to_string(),
            revision: 1,
            lines: times.into_iter().map(line).collect(),
        }
    }

    #[test]
    fn repeated_lines_are_kept_once() {
        let mut copy = NodeCopy::default();
        let task = TaskId::from_bits(1);
        for times in [&[1, 2, 2][..], &[2, 2, 2, 3], &[], &[3]] {
            copy.add_logs(vec![tail(task, times.iter().copied())], |_| true);
        }
        assert_eq!(copy.logs[&task].1, tail(task, [1, 2, 2, 2, 3]).lines);
        copy.add_logs(vec![tail(task, 500..700)], |_| true);
        assert_eq!(copy.logs[&task].1, tail(task, 500..700).lines);
    }

    #[test]
    fn the_tasks_of_a_node_share_its_limit() {
        let mut copy = NodeCopy::default();
        let foreign = TaskId::from_bits(1);
        let tails = (1..=101).map(|task| tail(TaskId::from_bits(task), 0..200));
        copy.add_logs(tails.collect(), |task| task != foreign);
        assert_eq!(copy.logs.len(), 100);
        assert!(
            copy.logs
                .values()
                .all(|(_, lines)| *lines == tail(foreign, 162..200).lines)
        );
    }
}
