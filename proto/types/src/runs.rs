//! Schedules of jobs, `before_update`, and single runs of services.

pub mod labels;
mod origin;
mod robfig;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use self::origin::{SwarmOrigin, UnsetRolloutKeys};
use crate::{
    id::ServiceId,
    named_enum::named_enum,
    parse::{self, ParseError},
    restart::RestartCondition,
    schedule::{Schedule, ScheduleCursor},
    service::{Mode, ServiceSpec},
    task::Slot,
    time::Timestamp,
    version::TemplateVersion,
};

/// The first process of `service run`, which only waits. The agent mounts it.
pub const IDLE_PATH: &str = "/dev/.muster-idle";

/// The number of runs whose results and tasks are kept.
pub const RUNS_KEPT: usize = 10;
/// Time after the last sign of its client at which a single run is removed. It covers an election.
pub const RUN_LEASE: Duration = Duration::from_secs(30);

/// What runs besides a service's tasks, or in their place. A change replaces no container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunSettings {
    schedule: Option<JobSchedule>,
    before_update: Option<BeforeUpdate>,
    origin: Option<Box<SwarmOrigin>>,
    /// The same settings as the user wrote them. Output and stored data repeat this wording.
    written: BTreeMap<String, String>,
}

impl RunSettings {
    #[must_use]
    pub fn schedule(&self) -> Option<&JobSchedule> {
        self.schedule.as_ref()
    }

    #[must_use]
    pub fn before_update(&self) -> Option<&BeforeUpdate> {
        self.before_update.as_ref()
    }

    /// Set for a service that was switched from Docker Swarm.
    #[must_use]
    pub fn origin(&self) -> Option<&SwarmOrigin> {
        self.origin.as_deref()
    }
}

/// A command that must succeed before the tasks of a new version start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeforeUpdate {
    pub command: Vec<String>,
    pub timeout: Duration,
}

/// Why a service exists. Users do not set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceRole {
    #[default]
    Ordinary,
    /// It has no tasks, because Docker Swarm still runs it.
    Held,
    /// A job that runs one command with the settings of another service.
    Run { of: ServiceId, kind: RunKind },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// `service run`. Its task waits for the client's command, and is removed when the client is gone.
    Attached,
    /// `service run --detach`. It stays until it is removed.
    Detached,
    BeforeUpdate {
        timeout: Duration,
    },
    /// `volume verify`.
    Verification,
}

impl ServiceRole {
    #[must_use]
    pub fn run_kind(self) -> Option<RunKind> {
        match self {
            ServiceRole::Run { kind, .. } => Some(kind),
            ServiceRole::Ordinary | ServiceRole::Held => None,
        }
    }
}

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
    /// The slots of the last run whose tasks have reported, but no success. The rows of those tasks may be gone.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unfinished: BTreeSet<Slot>,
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

impl ServiceSpec {
    /// Returns the spec of a service that waits for its switch from Swarm. Swarm has the ports meanwhile.
    #[must_use]
    pub fn held(mut self) -> Self {
        self.role = ServiceRole::Held;
        self.labels.remove("traefik.enable");
        self.endpoint.ports.clear();
        self.endpoint.routes.clear();
        self.update.analysis = None;
        self
    }
}

pub(crate) fn check(spec: &ServiceSpec) -> Result<(), String> {
    labels::check_rest(&spec.labels)?;
    if let Some(JobSchedule { schedule, .. }) = spec.runs.schedule() {
        Schedule::new(&schedule.cron, &schedule.time_zone).map_err(|error| error.to_string())?;
        if matches!(spec.mode, Mode::ReplicatedJob { completions: 0, .. }) {
            return Err(
                "a schedule with 0 replicas would run nothing; give it a replica, and use \
                 `muster job pause SERVICE` or `muster job stop SERVICE` to keep it from running"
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
    if spec.runs.before_update().is_some() && spec.mode.is_job() {
        return Err("a job has no rollouts; remove before_update".to_owned());
    }
    Ok(())
}

/// Turns a service with the labels of swarm-cronjob into a job with a schedule. That program then ignores it.
pub fn adopt_swarm_cronjob(spec: &mut ServiceSpec) -> Result<bool, ParseError> {
    let label = |key: &str| spec.labels.get(&format!("swarm.cronjob.{key}")).cloned();
    let is_on = |key| label(key).is_some_and(|value| parse::truth(&value) == Ok(true));
    let Some(written) =
        label("schedule").filter(|_| is_on("enable") && spec.runs.schedule().is_none())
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
    spec.edit_labels(|all| {
        all.remove("swarm.cronjob.enable");
        let keys = labels::SCHEDULE_KEYS.map(|key| format!("{}{key}", labels::SCHEDULE));
        let values = [schedule.cron, schedule.time_zone, overlap.to_string()];
        all.extend(keys.into_iter().zip(values));
    });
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
