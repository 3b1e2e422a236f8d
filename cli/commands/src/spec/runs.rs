//! The flags for schedules and for `before_update`. They are merged with the labels that say the same.

use std::collections::BTreeMap;

use muster_types::{
    backup::BackupMethod,
    parse::{self, ParseError},
    runs::labels::{HOOK, HOOK_COMMAND, HOOK_TIMEOUT, SCHEDULE, SCHEDULE_KEYS},
};

use crate::error::Error;

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Runs")]
pub struct RunFlags {
    /// Run as a job at these times, such as "30 2 * * *" or @daily; none removes the schedule
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,

    /// Time zone of the schedule (default UTC)
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,

    /// If the last run has not finished: skip (default), queue or replace
    #[arg(long, value_name = "POLICY")]
    pub schedule_overlap: Option<String>,

    /// Stop a run after this time (default never)
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub schedule_timeout: Option<String>,

    /// Start a run that is at most this late (default 1h)
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub schedule_catch_up: Option<String>,

    /// Command that must succeed before the tasks of a new version start; none removes it
    #[arg(long, value_name = "COMMAND")]
    pub before_update: Option<String>,

    /// Time after which that command has failed (default 10m)
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub before_update_timeout: Option<String>,
}

impl RunFlags {
    #[must_use]
    pub fn has_schedule(&self) -> bool {
        self.schedule.as_ref().is_some_and(|cron| cron != "none")
    }

    /// The validation of the spec checks the values.
    pub(super) fn apply(&self, labels: &mut BTreeMap<String, String>) -> Result<(), Error> {
        let values = [
            &self.schedule,
            &self.time_zone,
            &self.schedule_overlap,
            &self.schedule_timeout,
            &self.schedule_catch_up,
        ];
        labels.extend(
            SCHEDULE_KEYS
                .iter()
                .zip(values)
                .filter_map(|(key, value)| Some((format!("{SCHEDULE}{key}"), value.clone()?))),
        );
        if let Some(line) = &self.before_update {
            let words = muster_compose::words::split(line)
                .map_err(|why| Error::Usage(format!("--before-update: {why}")))?;
            labels.insert(HOOK_COMMAND.to_owned(), BackupMethod::command_of(&words));
        }
        labels.extend(
            self.before_update_timeout
                .clone()
                .map(|limit| (HOOK_TIMEOUT.to_owned(), limit)),
        );
        for (flag, prefix) in [(&self.schedule, SCHEDULE), (&self.before_update, HOOK)] {
            labels.retain(|key, _| flag.as_deref() != Some("none") || !key.starts_with(prefix));
        }
        Ok(())
    }
}

/// Checks a duration and keeps its text, for a label.
fn duration(text: &str) -> Result<String, ParseError> {
    parse::duration(text).map(|_| text.to_owned())
}
