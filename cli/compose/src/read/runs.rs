//! `x-muster.schedule` and `x-muster.before_update`. They are merged with the labels that say the same.

use muster_types::{
    backup::BackupMethod,
    restart::RestartCondition,
    runs::labels::{CRON, HOOK_COMMAND, HOOK_TIMEOUT, SCHEDULE, SCHEDULE_KEYS},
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
        restart(service, spec, findings);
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

/// The next due time is the next attempt. `restart: always` is meant for servers, and often comes from a shared anchor.
fn restart(service: &FieldReader<'_>, spec: &mut ServiceSpec, findings: &mut Findings) {
    let deploy = service.get("deploy");
    if deploy.is_some_and(|deploy| deploy.get("restart_policy").is_some()) {
        return;
    }
    if let Some(node) = service.get("restart") {
        if !matches!(node.as_text(), Some("always" | "unless-stopped")) {
            return;
        }
        let text = "this has no effect on a schedule; write on-failure to repeat a run that fails";
        findings.warning(node.at, &service.path("restart"), text);
    }
    spec.task.restart.condition = RestartCondition::None;
}
