//! Checks this host's clock by itself. [`super::nodes`] compares it with those of other nodes.

use std::{path::Path, process::Stdio};

use muster_proto::v1::{Finding, HostCheck, Severity};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::time::Timestamp;
use tokio::process::Command;

use super::finding;

pub(super) const REMEDY: &str = "run `timedatectl set-ntp true`";

pub(super) async fn check() -> Vec<Finding> {
    let is_synchronized = is_synchronized().await;
    vec![judge(WallClock.now(), is_synchronized)]
}

/// Returns `None` without systemd. The daemon's unit may forbid `adjtimex`, which has the same information.
async fn is_synchronized() -> Option<bool> {
    if !Path::new("/run/systemd/system").exists() {
        return None;
    }
    let output = Command::new("timedatectl")
        .args(["show", "--property=NTPSynchronized", "--value"])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    match output.await.ok()?.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

fn judge(now: Timestamp, is_synchronized: Option<bool>) -> Finding {
    let (severity, message) = match is_synchronized {
        _ if now < Timestamp::EARLIEST_PLAUSIBLE => (
            Severity::Problem,
            format!("the clock shows {now}, so certificates are not valid yet; {REMEDY}"),
        ),
        Some(false) => (
            Severity::Warning,
            format!(
                "the clock is not synchronized, so it drifts from those of other nodes; {REMEDY}"
            ),
        ),
        Some(true) => (Severity::Ok, "synchronized by NTP".to_owned()),
        None => (Severity::Ok, format!("{now}, synchronization unknown")),
    };
    finding(HostCheck::Clock, severity, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLIEST_MILLIS: u64 = Timestamp::EARLIEST_PLAUSIBLE.millis();

    #[test]
    fn a_date_before_the_release_is_a_problem_and_a_free_running_clock_a_warning() {
        let judged = |millis, ntp| judge(Timestamp::from_millis(millis), ntp).severity();
        assert_eq!(judged(0, Some(false)), Severity::Problem);
        assert_eq!(judged(EARLIEST_MILLIS, Some(false)), Severity::Warning);
        assert_eq!(judged(EARLIEST_MILLIS, Some(true)), Severity::Ok);
        assert_eq!(judged(EARLIEST_MILLIS, None), Severity::Ok);
    }
}
