//! Metrics about standby copies. Only the leader reports them.

use std::time::Duration;

use muster_core::{
    cluster::liveness::ClusterView,
    volumes::{node_name, operations::standbys::copy, standbys},
};

use super::exposition::Exposition;

/// Maximum number of standbys with time series. Those that are behind come first.
const STANDBYS_MAX: usize = 1_000;

/// The values for the volumes that one stack has on one node.
struct StandbyMetrics {
    stack: String,
    hostname: String,
    age: Option<Duration>,
    is_behind: bool,
    pause: Option<Duration>,
}

impl StandbyMetrics {
    fn labels(&self) -> [(&'static str, &str); 2] {
        [("stack", &self.stack), ("hostname", &self.hostname)]
    }
}

pub(super) fn write(out: &mut Exposition, view: ClusterView<'_>) {
    let mut all = Vec::new();
    for group in standbys::groups(view.state) {
        let row = group.standby(view.state);
        let age = row.and_then(|row| copy(view, row)).map(|copy| copy.age);
        let sender = row.and_then(|row| view.liveness.sender_report(row));
        all.push(StandbyMetrics {
            hostname: node_name(view.state, group.primary),
            age,
            is_behind: age.is_none_or(|age| age > group.settings.age_max()),
            pause: sender.map(|(report, _)| report.pause),
            stack: group.stack,
        });
    }
    all.sort_by_key(|standby| !standby.is_behind);
    all.truncate(STANDBYS_MAX);
    let mut age = out.gauge(
        "muster_standby_age_seconds",
        "Time since the moment of the standby copy.",
    );
    for standby in &all {
        if let Some(value) = standby.age {
            age.add(&standby.labels(), value);
        }
    }
    let mut behind = out.gauge(
        "muster_standby_behind",
        "Whether the standby copy is missing, or older than its settings allow.",
    );
    for standby in &all {
        behind.add(&standby.labels(), standby.is_behind);
    }
    let mut pause = out.gauge(
        "muster_standby_pause_seconds",
        "Time for which the latest round has frozen the tasks.",
    );
    for standby in &all {
        if let Some(value) = standby.pause {
            pause.add(&standby.labels(), value);
        }
    }
}
