//! Schedules of jobs, and single runs of services.
//!
//! The settings are labels of the service, as those of backups are. They replace no container, are part of a stack's
//! revision, and pass through Docker's API and older clients.

mod robfig;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    access::named_enum,
    parse::{self, ParseError},
    restart::RestartCondition,
    rollout::UpdateConfig,
    schedule::{Schedule, ScheduleCursor, TIME_ZONE_DEFAULT},
    service::{Mode, ServiceSpec},
    time::Timestamp,
    version::TemplateVersion,
};

pub const SCHEDULE: &str = "muster.schedule.";
pub const SCHEDULE_KEYS: [&str; 5] = ["cron", "time_zone", "overlap", "timeout", "catch_up"];
pub const CRON: &str = "muster.schedule.cron";
pub const HOOK: &str = "muster.before_update.";
pub const HOOK_COMMAND: &str = "muster.before_update.command";
pub const HOOK_TIMEOUT: &str = "muster.before_update.timeout";
/// Marks a single run, with the id of its service. Only managers set it.
pub const RUN_OF: &str = "muster.run.of";
/// Marks a service that has no tasks, because Docker Swarm still runs it.
pub const HELD: &str = "muster.import.held";
/// The first process of `service run`, which only waits. The agent mounts it.
pub const IDLE_PATH: &str = "/dev/.muster-idle";

/// The number of runs whose results and tasks are kept.
pub const RUNS_KEPT: usize = 10;
/// Time after the last sign of its client at which a single run is removed. It covers an election.
pub const RUN_LEASE: Duration = Duration::from_secs(30);

type Labels = BTreeMap<String, String>;

named_enum! {
    /// What a due time does while the last run has not finished.
    OverlapPolicy, "overlap policy" { Skip = "skip", Queue = "queue", Replace = "replace", }
}

named_enum! {
    RunResult, "result" {
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed out",
        Replaced = "replaced",
        Skipped = "skipped",
        Missed = "missed",
        Stopped = "stopped",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobSchedule {
    pub schedule: Schedule,
    pub overlap: OverlapPolicy,
    pub timeout: Option<Duration>,
    /// Maximum delay of a start.
    pub catch_up: Duration,
}

/// The progress of a job's schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleState {
    /// The leader computes it, because the time zones of two versions can differ.
    pub cursor: Option<ScheduleCursor>,
    /// The leader's clock when the cursor last moved.
    pub moved_at: Timestamp,
    pub is_paused: bool,
    /// Oldest first.
    pub records: Vec<RunRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    pub number: u64,
    /// `None` for a start by hand.
    pub due: Option<Timestamp>,
    /// The first template of its tasks. `None` if it did not start.
    pub since: Option<TemplateVersion>,
    pub started_at: Timestamp,
    pub finished_at: Option<Timestamp>,
    pub result: RunResult,
    pub detail: String,
}

impl ScheduleState {
    #[must_use]
    pub fn running(&self) -> Option<&RunRecord> {
        self.records
            .iter()
            .rfind(|record| record.result == RunResult::Running)
    }
}

/// The `before_update` command of a rollout, until it has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookState {
    Pending,
    Failed(String),
}

fn duration(labels: &Labels, key: &str) -> Result<Option<Duration>, ParseError> {
    labels
        .get(key)
        .map(|text| parse::duration(text))
        .transpose()
}

impl JobSchedule {
    /// Does not parse the expression, so it is cheap.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, ParseError> {
        let Some(cron) = labels.get(CRON) else {
            return Ok(None);
        };
        let zone = labels
            .get("muster.schedule.time_zone")
            .map_or(TIME_ZONE_DEFAULT, String::as_str);
        Ok(Some(Self {
            schedule: Schedule {
                cron: cron.clone(),
                time_zone: zone.to_owned(),
            },
            overlap: labels
                .get("muster.schedule.overlap")
                .map_or(Ok(OverlapPolicy::Skip), |text| text.parse())?,
            timeout: duration(labels, "muster.schedule.timeout")?.filter(|limit| !limit.is_zero()),
            // An election must not cost a run.
            catch_up: duration(labels, "muster.schedule.catch_up")?
                .unwrap_or(Duration::from_hours(1))
                .max(Duration::from_secs(60)),
        }))
    }
}

/// Returns the arguments of `before_update`, whose label is a JSON array.
#[must_use]
pub fn hook_command(labels: &Labels) -> Option<Vec<String>> {
    serde_json::from_str(labels.get(HOOK_COMMAND)?)
        .ok()
        .filter(|words: &Vec<_>| !words.is_empty())
}

#[must_use]
pub fn hook_timeout(labels: &Labels) -> Duration {
    duration(labels, HOOK_TIMEOUT)
        .ok()
        .flatten()
        .unwrap_or(UpdateConfig::PROGRESS_DEADLINE)
}

pub(crate) fn are_in(labels: &Labels) -> bool {
    [CRON, HOOK_COMMAND, RUN_OF, HELD]
        .iter()
        .any(|key| labels.contains_key(*key))
}

pub(crate) fn check(spec: &ServiceSpec) -> Result<(), String> {
    let labels = &spec.labels;
    for (prefix, keys) in [
        (SCHEDULE, &SCHEDULE_KEYS[..]),
        (HOOK, &["command", "timeout"]),
    ] {
        for key in labels.keys().filter_map(|key| key.strip_prefix(prefix)) {
            if !keys.contains(&key) {
                return Err(format!(
                    "{prefix}{} is unknown; write one of {}",
                    key.escape_debug(),
                    keys.join(", ")
                ));
            }
            if !labels.contains_key(&format!("{prefix}{}", keys[0])) {
                return Err(format!(
                    "{prefix}{key} is set without a {}; add that, or remove the setting",
                    if prefix == HOOK {
                        "command"
                    } else {
                        "schedule"
                    }
                ));
            }
        }
    }
    if let Some(JobSchedule { schedule, .. }) =
        JobSchedule::from_labels(labels).map_err(|error| error.to_string())?
    {
        Schedule::new(&schedule.cron, &schedule.time_zone).map_err(|error| error.to_string())?;
        if matches!(spec.mode, Mode::ReplicatedJob { completions: 0, .. }) {
            return Err(
                "a schedule with 0 replicas would run nothing; give it a replica, and use \
                        `muster job pause` or `muster job stop` to keep it from running"
                    .to_owned(),
            );
        }
        if !spec.mode.is_job() {
            return Err(
                "only a job has a schedule; remove the service, and create it again with the \
                 schedule"
                    .to_owned(),
            );
        }
    }
    if duration(labels, HOOK_TIMEOUT).map_err(|error| error.to_string())? == Some(Duration::ZERO) {
        return Err("before_update has no time to run; give it a timeout like 5m".to_owned());
    }
    match (labels.contains_key(HOOK_COMMAND), hook_command(labels)) {
        (true, None) => Err("before_update has no command; write one like [\"rails\", \
                             \"db:migrate\"]"
            .to_owned()),
        (true, Some(_)) if spec.mode.is_job() => {
            Err("a job has no rollouts; remove before_update".to_owned())
        }
        (_, _) => Ok(()),
    }
}

/// Turns a service with the labels of swarm-cronjob into a job with a schedule. That program then ignores it.
pub fn adopt_swarm_cronjob(spec: &mut ServiceSpec) -> Result<bool, ParseError> {
    let label = |key: &str| spec.labels.get(&format!("swarm.cronjob.{key}")).cloned();
    let is_on = |key| label(key).is_some_and(|value| parse::truth(&value) == Ok(true));
    let Some(written) =
        label("schedule").filter(|_| is_on("enable") && !spec.labels.contains_key(CRON))
    else {
        return Ok(false);
    };
    let schedule = robfig::schedule(&written)?;
    let completions = label("replicas")
        .map_or(Ok(1), |count| parse::replicas(&count))?
        .max(1);
    let overlap = if is_on("skip-running") {
        OverlapPolicy::Skip
    } else {
        OverlapPolicy::Replace
    };
    spec.labels.remove("swarm.cronjob.enable");
    spec.labels.extend(
        SCHEDULE_KEYS
            .map(|key| format!("{SCHEDULE}{key}"))
            .into_iter()
            .zip([schedule.cron, schedule.time_zone, overlap.to_string()]),
    );
    spec.mode = if spec.mode.is_global() {
        Mode::GlobalJob
    } else {
        Mode::ReplicatedJob {
            completions,
            max_concurrent: None,
        }
    };
    (spec.update, spec.rollback) = Default::default();
    if spec.task.restart.condition == RestartCondition::Any {
        spec.task.restart.condition = RestartCondition::None;
    }
    Ok(true)
}
