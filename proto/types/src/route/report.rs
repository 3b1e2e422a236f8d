//! What a node reports about its routes and the ports of its tasks. It travels as JSON, like the table.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    id::{ServiceId, TaskId},
    show,
    time::Timestamp,
    timings::TimingCounts,
};

/// Maximum number of ports in a message. The others are counted.
const PORTS_SHOWN_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteReport {
    /// By the name of the route, since the proxy started. Routes without requests are left out.
    pub routes: BTreeMap<String, RequestCounts>,
    pub splits: Vec<SplitCounts>,
    /// Key authorizations of the challenges that the node serves.
    pub challenges: BTreeSet<String>,
    /// Routed ports at which a task of this node has never spoken the route's protocol.
    pub dead_ports: BTreeSet<(TaskId, DeadPort)>,
    /// Those at which it has.
    pub open_ports: BTreeSet<(TaskId, RoutedPort)>,
    /// The tasks with published TCP ports, including those that have stopped a short time ago.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<TaskId, TaskListeners>,
}

/// The TCP ports in its container at which a task listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskListeners {
    /// The ports that are published, or were while the task ran, and have a listener.
    pub open: BTreeSet<u16>,
    /// The published ports that have refused connections for a while.
    pub closed: BTreeSet<u16>,
    /// Some of the addresses at which it listens instead, if no published port is open.
    pub elsewhere: BTreeSet<SocketAddr>,
}

impl TaskListeners {
    /// Describes what the task lacks to serve these ports.
    #[must_use]
    pub fn fault(&self, ports: &BTreeSet<u16>) -> String {
        let numbers: Vec<_> = ports.iter().map(u16::to_string).collect();
        let noun = if numbers.len() == 1 { "port" } else { "ports" };
        let fault = format!(
            "nothing listens at {noun} {}",
            show::listed(&numbers, PORTS_SHOWN_MAX)
        );
        let elsewhere: Vec<_> = self.elsewhere.iter().map(SocketAddr::to_string).collect();
        if elsewhere.is_empty() {
            return fault;
        }
        format!(
            "{fault}, only at {}",
            show::listed(&elsewhere, PORTS_SHOWN_MAX)
        )
    }
}

/// A port of a task that gets requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RoutedPort {
    Plain(u16),
    H2c(u16),
    Tls(u16),
}

impl RoutedPort {
    #[must_use]
    pub fn number(self) -> u16 {
        let (Self::Plain(number) | Self::H2c(number) | Self::Tls(number)) = self;
        number
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeadPort {
    Closed(RoutedPort),
    NeedsTls(RoutedPort),
    OtherProtocol(RoutedPort),
    /// It accepts connections, and does not respond.
    Silent(RoutedPort),
}

impl DeadPort {
    #[must_use]
    pub fn port(self) -> RoutedPort {
        let (Self::Closed(port)
        | Self::NeedsTls(port)
        | Self::OtherProtocol(port)
        | Self::Silent(port)) = self;
        port
    }

    #[must_use]
    pub fn fault(self) -> String {
        let fault = match self {
            Self::Closed(RoutedPort::Tls(_)) | Self::OtherProtocol(RoutedPort::Tls(_)) => {
                "nothing speaks HTTPS"
            }
            Self::Closed(_) => "nothing listens",
            Self::Silent(_) => "the server does not respond",
            Self::NeedsTls(_) => "the server speaks only HTTPS",
            Self::OtherProtocol(RoutedPort::Plain(_)) => "the server does not speak HTTP/1.1",
            Self::OtherProtocol(RoutedPort::H2c(_)) => "the server does not speak h2c",
        };
        format!("{fault} at port {}", self.port().number())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// Responses with a status from 1xx to 5xx.
    pub statuses: [u64; 5],
    /// Responses with a status of 5xx, with a gRPC status that blames the server, or with a broken body.
    pub errors: u64,
    /// Errors whose client is not that of the error before. Zero for the versions of a service.
    pub error_runs: u64,
    /// Responses of tasks with a status below 400, to another client than that of the latest error.
    pub served_others: u64,
    /// Redirects and denials of the proxy itself. They say nothing about the service.
    pub unforwarded: u64,
    /// Times from the head of a request to the head of its response.
    pub waits: TimingCounts,
}

/// The requests that each version has served during a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitCounts {
    pub service: ServiceId,
    pub rollout: Timestamp,
    pub stable: VersionCounts,
    pub canary: VersionCounts,
}

/// Each class of latencies ends at √2 times the end of the one before, from 1 ms on.
pub const LATENCY_CLASSES: usize = 32;

/// The requests to the tasks of one version of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionCounts {
    #[serde(flatten)]
    pub finished: RequestCounts,
    pub latencies: [u64; LATENCY_CLASSES],
    /// Requests that wait for the head of their response.
    pub open: u64,
    /// Requests that have become overdue, and those that their clients have given up.
    pub unanswered: u64,
}

impl VersionCounts {
    #[must_use]
    pub fn latency_class(wait: Duration) -> usize {
        let square = wait.as_millis().saturating_pow(2);
        square
            .checked_ilog2()
            .map_or(0, |class| class as usize + 1)
            .min(LATENCY_CLASSES - 1)
    }

    pub fn add(&mut self, other: &Self) {
        self.finished.add(&other.finished);
        let own = self
            .latencies
            .iter_mut()
            .chain([&mut self.open, &mut self.unanswered]);
        for (sum, count) in own.zip(
            other
                .latencies
                .into_iter()
                .chain([other.open, other.unanswered]),
        ) {
            *sum = sum.saturating_add(count);
        }
    }
}

impl RequestCounts {
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.statuses.into_iter().fold(0, u64::saturating_add)
    }

    pub fn add(&mut self, other: &Self) {
        let own = self
            .statuses
            .iter_mut()
            .chain(&mut self.waits.classes)
            .chain([
                &mut self.errors,
                &mut self.error_runs,
                &mut self.served_others,
                &mut self.unforwarded,
            ]);
        for (sum, count) in own.zip(other.statuses.iter().chain(&other.waits.classes).chain([
            &other.errors,
            &other.error_runs,
            &other.served_others,
            &other.unforwarded,
        ])) {
            *sum = sum.saturating_add(*count);
        }
        self.waits.sum = self.waits.sum.saturating_add(other.waits.sum);
    }
}
