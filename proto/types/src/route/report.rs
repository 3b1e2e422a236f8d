//! What a node reports about its routes. It travels as JSON, like the table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{id::ServiceId, time::Timestamp, timings::TimingCounts};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteReport {
    /// By the name of the route, since the proxy started. Routes without requests are left out.
    pub routes: BTreeMap<String, RequestCounts>,
    pub splits: Vec<SplitCounts>,
    /// Key authorizations of the challenges that the node serves.
    pub challenges: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// Responses with a status from 1xx to 5xx.
    pub statuses: [u64; 5],
    /// Responses with a status of 5xx, with a gRPC status that blames the server, or with a broken body.
    pub errors: u64,
    /// Times from the head of a request to the head of its response.
    pub waits: TimingCounts,
}

/// The requests that each version has served during a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitCounts {
    pub service: ServiceId,
    pub rollout: Timestamp,
    pub stable: RequestCounts,
    pub canary: RequestCounts,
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
            .chain([&mut self.errors]);
        for (sum, count) in own.zip(
            other
                .statuses
                .iter()
                .chain(&other.waits.classes)
                .chain([&other.errors]),
        ) {
            *sum = sum.saturating_add(*count);
        }
        self.waits.sum = self.waits.sum.saturating_add(other.waits.sum);
    }
}
