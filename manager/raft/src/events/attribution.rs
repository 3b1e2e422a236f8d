//! Adds the caller of an applied command to its events, and writes the call to the audit log.

use std::collections::BTreeMap;

use muster_core::{
    cluster::audit::AuditedRows,
    command::{Command, CommandEntry, StackCommand},
    state::{CommandOutcome, State},
};
use muster_types::{
    audit::{AuditRecord, AuditResult},
    event::{Action, Event, EventSubject},
    service::STACK_LABEL,
};

use crate::storage::audit::AuditLog;

#[derive(Debug, Default)]
pub(crate) struct Attribution {
    pub(crate) log: AuditLog,
    /// The callers of the deployments in progress, by stack. The leader proposes their steps.
    deployers: BTreeMap<String, String>,
}

impl Attribution {
    /// `audited` has the rows of a user's command, as they were before it.
    pub(crate) fn note(
        &mut self,
        state: &State,
        entry: &CommandEntry,
        audited: Option<AuditedRows>,
        outcome: &CommandOutcome,
        events: &mut Vec<Event>,
    ) {
        let mut by = entry.call.as_ref().map(|call| call.by.clone());
        if let Command::Stack(StackCommand::Step { stack, .. }) = &entry.command {
            by = self.deployers.get(stack).cloned();
        }
        if let (Some(call), Some(cluster)) = (&entry.call, state.cluster()) {
            let mut call = (**call).clone();
            if matches!(outcome, CommandOutcome::Rejected(_)) {
                call.result = AuditResult::Failed;
            } else if let Command::Stack(StackCommand::Begin(begin)) = &entry.command {
                self.deployers
                    .retain(|stack, _| state.stack(stack).is_some());
                self.deployers.insert(begin.stack.clone(), call.by.clone());
            }
            if let Some(rows) = audited {
                let mut parts = rows.changes(state, &call.object);
                if !call.detail.is_empty() {
                    parts.insert(0, call.detail);
                }
                call.detail = parts.join("; ");
            }
            let action = match call.result {
                AuditResult::Denied => Some(Action::Deny),
                // A command in a container gets its own event when it has started.
                AuditResult::Ok
                    if call.action != "exec"
                        && (events.is_empty() || matches!(entry.command, Command::Stack(_))) =>
                {
                    Some(Action::Call)
                }
                AuditResult::Ok | AuditResult::Failed => None,
            };
            if let Some(action) = action {
                let mut event = Event::new(EventSubject::Cluster(cluster.id), action, &call.object)
                    .with("command", &call.action);
                event.labels.extend(
                    (!call.stack.is_empty()).then(|| (STACK_LABEL.to_owned(), call.stack.clone())),
                );
                events.insert(0, event);
            }
            self.log.append(AuditRecord {
                at: state.stamped(),
                index: state.applied().index,
                call: call.bounded(),
            });
        }
        for event in events {
            event.attributes.extend(by.clone().map(|by| ("by", by)));
        }
    }
}
