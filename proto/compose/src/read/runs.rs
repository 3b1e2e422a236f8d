//! `x-muster.schedule` and `x-muster.before_update`, which become labels.

use muster_types::{
    backup::BackupMethod,
    restart::RestartCondition,
    runs::{CRON, HOOK_COMMAND, HOOK_TIMEOUT, SCHEDULE, SCHEDULE_KEYS},
    service::ServiceSpec,
};

use super::{deploy, fields::FieldReader, keys};
use crate::{Findings, words, yaml::Node};

pub(super) fn read(
    service: &FieldReader<'_>,
    own: &FieldReader<'_>,
    spec: &mut ServiceSpec,
    findings: &mut Findings,
) {
    if let Some(cron) = own.get("schedule").and_then(Node::as_text) {
        spec.labels.insert(CRON.to_owned(), cron.to_owned());
    } else if let Some(schedule) = own.below("schedule", keys::SCHEDULE, findings) {
        spec.labels.insert(CRON.to_owned(), String::new());
        for key in SCHEDULE_KEYS {
            spec.labels.extend(
                schedule
                    .text(key, findings)
                    .map(|value| (format!("{SCHEDULE}{key}"), value.to_owned())),
            );
        }
    }
    if spec.labels.contains_key(CRON) {
        deploy::become_job(spec);
        // The next due time is the next attempt.
        if service
            .get("restart")
            .or_else(|| service.get("deploy")?.get("restart_policy"))
            .is_none()
        {
            spec.task.restart.condition = RestartCondition::None;
        }
    }
    if let Some(hook) = own.below("before_update", keys::BEFORE_UPDATE, findings) {
        let command = match hook
            .get("command")
            .and_then(Node::as_text)
            .map(words::split)
        {
            Some(Ok(words)) => words,
            Some(Err(why)) => return findings.error(hook.at, &hook.path("command"), why),
            None => hook.words("command", findings),
        };
        spec.labels
            .insert(HOOK_COMMAND.to_owned(), BackupMethod::command_of(&command));
        spec.labels.extend(
            hook.text("timeout", findings)
                .map(|limit| (HOOK_TIMEOUT.to_owned(), limit.to_owned())),
        );
    }
}
