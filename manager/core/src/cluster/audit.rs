//! Describes what a user's command has changed, for its audit record.
//!
//! The state machine takes [`AuditedRows`] before it applies the command, and compares them with the state after it.
//! The record thus says what has happened, whatever the form of the request was. The specs of services and stacks are
//! compared at their admission instead, because a deployment changes them later.
//!
//! Invariant: a record has the value of a setting only if `objects` declares that it is no secret.

mod objects;

use std::collections::BTreeSet;

use self::objects::{AuditScope, AuditedObjects, Setting, Settings};
use crate::{command::Command, state::State};

/// The objects that one command may change, as they were before it.
#[derive(Debug)]
pub struct AuditedRows {
    scope: AuditScope,
    objects: AuditedObjects,
}

impl AuditedRows {
    /// Returns `None` if the command changes nothing that is compared here.
    #[must_use]
    pub fn before(state: &State, command: &Command) -> Option<Self> {
        let scope = AuditScope::of(command)?;
        let objects = scope.objects(state);
        Some(Self { scope, objects })
    }

    /// Returns one sentence for each object that differs in `state`. That about `subject`, which the record names
    /// already, has no name.
    #[must_use]
    pub fn changes(&self, state: &State, subject: &str) -> Vec<String> {
        let after = self.scope.objects(state);
        let keys: BTreeSet<_> = self.objects.keys().chain(after.keys()).collect();
        let mut changes = Vec::new();
        for key in keys {
            let change = match (self.objects.get(key), after.get(key)) {
                (Some(old), Some(new)) => differences(old, new),
                (None, Some(new)) => creation(new),
                (_, None) => "removed".to_owned(),
            };
            let (kind, name) = key;
            if change.is_empty() {
                continue;
            }
            if name.is_empty() || name == subject {
                changes.push(change);
            } else {
                changes.push(format!("{kind} {name}: {change}"));
            }
        }
        changes
    }
}

fn creation(settings: &Settings) -> String {
    let parts: Vec<String> = settings
        .iter()
        .map(|(name, setting)| match setting {
            Setting::Shown(value) => format!("{name} {value}"),
            Setting::Hidden(_) => name.clone(),
        })
        .collect();
    if parts.is_empty() {
        "created".to_owned()
    } else {
        format!("created with {}", parts.join(", "))
    }
}

fn differences(before: &Settings, after: &Settings) -> String {
    let names: BTreeSet<&String> = before.names().chain(after.names()).collect();
    let mut parts = Vec::new();
    for name in names {
        let old = before.get(name);
        let new = after.get(name);
        if old == new {
            continue;
        }
        parts.push(match (old, new) {
            (Some(Setting::Shown(old)), Some(Setting::Shown(new))) => {
                format!("{name} {old} -> {new}")
            }
            (None, Some(Setting::Shown(new))) => format!("{name} none -> {new}"),
            (Some(Setting::Shown(old)), None) => format!("{name} {old} -> none"),
            (None, _) => format!("{name} added"),
            (_, None) => format!("{name} removed"),
            (Some(_), Some(_)) => format!("{name} changed"),
        });
    }
    parts.join(", ")
}
