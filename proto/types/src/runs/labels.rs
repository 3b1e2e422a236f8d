//! Run settings and roles as labels: their form in gRPC, in Docker's API, in output and in stored data.
//!
//! [`ServiceSpec::read_labels`] converts at each of these edges, so no other code interprets them. Labels that do not
//! parse stay among the ordinary ones, where the validation of a new spec rejects them.

use std::{borrow::Cow, collections::BTreeMap, mem, time::Duration};

use super::{BeforeUpdate, JobSchedule, OverlapPolicy, RunKind, RunSettings, ServiceRole};
use crate::{
    parse::{self, ParseError},
    rollout::UpdateConfig,
    schedule::{Schedule, TIME_ZONE_DEFAULT},
    service::ServiceSpec,
};

pub const SCHEDULE: &str = "muster.schedule.";
pub const SCHEDULE_KEYS: [&str; 5] = ["cron", "time_zone", "overlap", "timeout", "catch_up"];
pub const CRON: &str = "muster.schedule.cron";
pub const HOOK: &str = "muster.before_update.";
pub const HOOK_COMMAND: &str = "muster.before_update.command";
pub const HOOK_TIMEOUT: &str = "muster.before_update.timeout";
pub const HELD: &str = "muster.import.held";
/// A [`super::SwarmOrigin`] in JSON.
pub const ORIGIN: &str = "muster.import.origin";
/// The label of an imported secret or config, with its id in Swarm.
pub const FILE_ORIGIN: &str = "muster.import.id";
/// The id of the service that a single run belongs to.
pub const RUN_OF: &str = "muster.run.of";
/// Set for the kinds of run that released versions do not have.
const RUN_KIND: &str = "muster.run.kind";

type Labels = BTreeMap<String, String>;

impl ServiceSpec {
    /// Returns the labels as users see them, with those of the run settings and the role.
    #[must_use]
    pub fn all_labels(&self) -> Cow<'_, Labels> {
        if self.runs.written.is_empty() && self.role == ServiceRole::Ordinary {
            return Cow::Borrowed(&self.labels);
        }
        let mut all = self.labels.clone();
        all.extend(self.runs.written.clone());
        write_role(self.role, &mut all);
        Cow::Owned(all)
    }

    /// Lets `edit` change all labels, and takes the run settings and the role from the result.
    pub fn edit_labels<T>(&mut self, edit: impl FnOnce(&mut Labels) -> T) -> T {
        let mut all = mem::take(&mut self.labels);
        all.append(&mut self.runs.written);
        write_role(self.role, &mut all);
        let result = edit(&mut all);
        self.role = take_role(&mut all);
        self.runs = RunSettings::default();
        if let Ok(schedule @ Some(_)) = schedule(&all) {
            self.runs.schedule = schedule;
            let own = all.extract_if(.., |key, _| key.starts_with(SCHEDULE));
            self.runs.written.extend(own);
        }
        if let Ok(hook @ Some(_)) = before_update(&all) {
            self.runs.before_update = hook;
            let own = all.extract_if(.., |key, _| key.starts_with(HOOK));
            self.runs.written.extend(own);
        }
        if let Some(Ok(origin)) = all.get(ORIGIN).map(|json| serde_json::from_str(json)) {
            self.runs.origin = Some(origin);
            self.runs.written.extend(all.remove_entry(ORIGIN));
        }
        self.labels = all;
        result
    }

    /// Takes the run settings and the role from the labels.
    #[must_use]
    pub fn read_labels(mut self) -> Self {
        self.edit_labels(|_| ());
        self
    }
}

impl RunSettings {
    /// Released versions count another wording of `before_update` as a change, and `apply` must agree with them.
    #[must_use]
    pub fn hook_as_written(&self) -> [Option<&String>; 2] {
        [HOOK_COMMAND, HOOK_TIMEOUT].map(|key| self.written.get(key))
    }
}

impl ServiceSpec {
    /// Returns a label that only Muster sets, if the spec has gained it.
    #[must_use]
    pub fn reserved_label(&self, before: Option<&Self>) -> Option<&'static str> {
        let has_new_role = before.is_none_or(|before| before.role != self.role);
        match self.role {
            ServiceRole::Held if has_new_role => Some(HELD),
            ServiceRole::Run { .. } if has_new_role => Some(RUN_OF),
            ServiceRole::Ordinary | ServiceRole::Held | ServiceRole::Run { .. } => {
                let had_origin = before.is_some_and(|before| before.runs.origin.is_some());
                (self.runs.origin.is_some() && !had_origin).then_some(ORIGIN)
            }
        }
    }
}

/// Returns the error for a user who sets a reserved label.
#[must_use]
pub fn reserved(key: &str) -> String {
    let instead = match key {
        HELD => ", and use `muster service scale SERVICE=0` to stop a service",
        RUN_OF | RUN_KIND => ", and use `muster service run SERVICE COMMAND` for a single run",
        _ => "",
    };
    format!("only Muster sets the label {key}; remove it{instead}")
}

/// Checks the labels that [`ServiceSpec::read_labels`] has left.
pub(super) fn check_rest(labels: &Labels) -> Result<(), String> {
    let mut own = [RUN_OF, RUN_KIND, ORIGIN].into_iter();
    if let Some(key) = own.find(|key| labels.contains_key(*key)) {
        return Err(reserved(key));
    }
    schedule(labels)?;
    before_update(labels).map(drop)
}

fn write_role(role: ServiceRole, labels: &mut Labels) {
    let mut set = |key: &str, value: String| labels.insert(key.to_owned(), value);
    match role {
        ServiceRole::Ordinary => None,
        ServiceRole::Held => set(HELD, "true".to_owned()),
        ServiceRole::Run { of, kind } => {
            set(RUN_OF, of.to_string());
            match kind {
                RunKind::Attached => None,
                RunKind::Detached => set(RUN_KIND, "detached".to_owned()),
                RunKind::Verification => set(RUN_KIND, "verification".to_owned()),
                RunKind::BeforeUpdate { timeout } => {
                    set(HOOK_TIMEOUT, format!("{}ms", timeout.as_millis()))
                }
            }
        }
    };
}

fn take_role(labels: &mut Labels) -> ServiceRole {
    if labels.remove(HELD).is_some() {
        return ServiceRole::Held;
    }
    let Some(of) = labels.get(RUN_OF).and_then(|id| id.parse().ok()) else {
        return ServiceRole::Ordinary;
    };
    let timeout = duration(labels, HOOK_TIMEOUT).ok().flatten();
    let kind = match (labels.remove(RUN_KIND).as_deref(), timeout) {
        (Some("detached"), _) => RunKind::Detached,
        (Some("verification"), _) => RunKind::Verification,
        (_, Some(timeout)) => RunKind::BeforeUpdate { timeout },
        (_, None) => RunKind::Attached,
    };
    labels.retain(|key, _| key != RUN_OF && key != HOOK_TIMEOUT);
    ServiceRole::Run { of, kind }
}

fn duration(labels: &Labels, key: &str) -> Result<Option<Duration>, String> {
    let parsed = labels.get(key).map(|text| parse::duration(text));
    parsed.transpose().map_err(|error| error.to_string())
}

/// Returns the value of the first key, which the others need. `what` names it in an error.
fn main_value<'a>(
    labels: &'a Labels,
    prefix: &str,
    keys: &[&str],
    what: &str,
) -> Result<Option<&'a String>, String> {
    let mut main = None;
    for key in labels.keys().filter_map(|key| key.strip_prefix(prefix)) {
        if !keys.contains(&key) {
            let key = key.escape_debug();
            let known = keys.join(", ");
            return Err(format!("{prefix}{key} is unknown; write one of {known}"));
        }
        main = labels.get(&format!("{prefix}{}", keys[0]));
        if main.is_none() {
            return Err(format!(
                "{prefix}{key} is set without a {what}; add that, or remove the setting"
            ));
        }
    }
    Ok(main)
}

/// Does not parse the expression, so it is cheap.
fn schedule(labels: &Labels) -> Result<Option<JobSchedule>, String> {
    let Some(cron) = main_value(labels, SCHEDULE, &SCHEDULE_KEYS, "schedule")? else {
        return Ok(None);
    };
    let zone = labels.get("muster.schedule.time_zone");
    let overlap = labels.get("muster.schedule.overlap");
    Ok(Some(JobSchedule {
        schedule: Schedule {
            cron: cron.clone(),
            time_zone: zone.map_or(TIME_ZONE_DEFAULT, String::as_str).to_owned(),
        },
        overlap: overlap
            .map_or(Ok(OverlapPolicy::Skip), |text| text.parse())
            .map_err(|error: ParseError| error.to_string())?,
        timeout: duration(labels, "muster.schedule.timeout")?.filter(|limit| !limit.is_zero()),
        // An election must not cost a run.
        catch_up: duration(labels, "muster.schedule.catch_up")?
            .unwrap_or(Duration::from_hours(1))
            .max(Duration::from_secs(60)),
    }))
}

/// The label of the command is a JSON array.
fn before_update(labels: &Labels) -> Result<Option<BeforeUpdate>, String> {
    let Some(words) = main_value(labels, HOOK, &["command", "timeout"], "command")? else {
        return Ok(None);
    };
    let timeout = duration(labels, HOOK_TIMEOUT)?.unwrap_or(UpdateConfig::PROGRESS_DEADLINE);
    if timeout.is_zero() {
        return Err("before_update has no time to run; give it a timeout like 5m".to_owned());
    }
    let command: Vec<String> = serde_json::from_str(words).unwrap_or_default();
    if command.is_empty() {
        let example = r#"["rails", "db:migrate"]"#;
        return Err(format!(
            "before_update has no command; write one like {example}"
        ));
    }
    Ok(Some(BeforeUpdate { command, timeout }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ServiceId;

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let pairs = labels.iter();
        ServiceSpec {
            labels: pairs
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            ..ServiceSpec::new("web", "app:1")
        }
    }

    #[test]
    fn settings_become_fields_and_are_stored_as_they_were_written() {
        let written = spec(&[
            (CRON, "@daily"),
            ("muster.schedule.timeout", "90s"),
            (HOOK_COMMAND, r#"[ "true" ]"#),
            ("team", "a"),
        ]);
        let read = written.clone().read_labels();
        assert_eq!(read.labels.keys().collect::<Vec<_>>(), ["team"]);
        let timeout = read.runs.schedule().and_then(|schedule| schedule.timeout);
        assert_eq!(timeout, Some(Duration::from_secs(90)));
        assert_eq!(read.runs.before_update().unwrap().command, ["true"]);
        let stored = serde_json::to_string(&read).unwrap();
        assert_eq!(stored, serde_json::to_string(&written).unwrap());
        assert_eq!(serde_json::from_str::<ServiceSpec>(&stored).unwrap(), read);
    }

    #[test]
    fn every_role_survives_its_labels() {
        let of = ServiceId::from_bits(7);
        let timeout = Duration::from_millis(1_500);
        let kinds = [
            RunKind::Attached,
            RunKind::Detached,
            RunKind::BeforeUpdate { timeout },
            RunKind::Verification,
        ];
        let runs = kinds.map(|kind| ServiceRole::Run { of, kind });
        for role in runs.into_iter().chain([ServiceRole::Held]) {
            let typed = ServiceSpec { role, ..spec(&[]) };
            let labelled = ServiceSpec {
                labels: typed.all_labels().into_owned(),
                ..spec(&[])
            };
            assert_eq!(labelled.read_labels(), typed);
        }
    }

    #[test]
    fn labels_that_do_not_parse_are_kept_and_rejected() {
        for (labels, said) in [
            (&[(RUN_OF, "web")][..], "only Muster sets"),
            (&[("muster.schedule.overlap", "skip")], "without a schedule"),
            (&[(CRON, "@daily"), ("muster.schedule.x", "")], "unknown"),
            (&[(HOOK_COMMAND, "true")], "has no command"),
            (
                &[(HOOK_COMMAND, "[\"a\"]"), (HOOK_TIMEOUT, "0s")],
                "no time",
            ),
        ] {
            let read = spec(labels).read_labels();
            assert_eq!(read, spec(labels));
            let error = check_rest(&read.labels).unwrap_err();
            assert!(error.contains(said), "{error}");
        }
    }
}
