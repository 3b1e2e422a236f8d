//! An event of the cluster in Docker's form.

use std::{borrow::Cow, collections::BTreeMap};

use muster_proto::v1;
use muster_types::event::TaskEventReason;
use serde::Serialize;

use crate::filters::Filters;

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Message<'a> {
    r#type: &'a str,
    action: &'a str,
    actor: Actor<'a>,
    #[serde(rename = "scope")]
    scope: &'static str,
    #[serde(rename = "time")]
    time: u64,
    #[serde(rename = "timeNano")]
    time_nano: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Actor<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    #[serde(rename = "Attributes")]
    attributes: BTreeMap<&'a str, Cow<'a, str>>,
}

/// Filters for the id or the name of the object that an event is about. An event has to pass all of them,
/// whatever its own type is.
pub(super) const OF_OBJECTS: [&str; 10] = [
    "config",
    "container",
    "daemon",
    "image",
    "network",
    "node",
    "plugin",
    "secret",
    "service",
    "volume",
];

/// Attributes with the id and the name of a task's service, and of its node.
const SERVICE: [&str; 2] = ["service.id", "service.name"];
const NODE: [&str; 2] = ["node.id", "node.name"];

impl<'a> Message<'a> {
    /// Clients get the types that Docker does not have only if they name them in a filter: tasks, rollouts
    /// and the cluster itself. Otherwise, a step of a rollout is an update of its service, as in Docker.
    pub(super) fn of(event: &'a v1::Event, filters: &Filters) -> Option<Self> {
        let is_named = filters.values("type").contains(&event.r#type);
        let (kind, action, is_own) = match (event.r#type.as_str(), event.action.as_str()) {
            ("node", "up" | "down" | "lead") => ("node", "update", false),
            (kind @ ("service" | "node" | "secret" | "config" | "network"), action) => {
                (kind, action, false)
            }
            (kind, action) if is_named => (kind, action, true),
            ("rollout", _) => ("service", "update", false),
            _ => return None,
        };
        let facts = event.attributes.iter().filter(|(name, _)| {
            is_own || name.ends_with(".old") || name.ends_with(".new") || *name == "container"
        });
        let facts = facts.map(|(name, value)| (name.as_str(), value.into()));
        let reason = TaskEventReason::try_from(event.reason()).map(|reason| reason.to_string());
        let context = [
            ("reason", Cow::from(reason.unwrap_or_default())),
            ("details", Cow::from(&event.details)),
            (SERVICE[0], Cow::from(&event.service_id)),
            (SERVICE[1], Cow::from(&event.service_name)),
            (NODE[0], Cow::from(&event.node_id)),
            (NODE[1], Cow::from(&event.node_name)),
        ];
        let context = context.into_iter().filter(|(_, value)| !value.is_empty());
        let name = ("name", Cow::from(&event.name));
        Some(Self {
            r#type: kind,
            action,
            actor: Actor {
                id: &event.id,
                attributes: facts.chain(context).chain([name]).collect(),
            },
            scope: "swarm",
            time: event.at / 1_000,
            time_nano: event.at.saturating_mul(1_000_000),
        })
    }

    /// `labels` are those of the object.
    pub(super) fn passes(&self, filters: &Filters, labels: &BTreeMap<String, String>) -> bool {
        // Missing events may have been about anything.
        if (self.r#type, self.action) == ("cluster", "gap") {
            return true;
        }
        let begins = |key: &str, wanted: &str| {
            let related: &[&str] = match key {
                "service" => &SERVICE,
                "node" => &NODE,
                _ => &[],
            };
            let attributes = related.iter().chain(&["name"]);
            let mut names = attributes.filter_map(|name| self.actor.attributes.get(name));
            self.actor.id.starts_with(wanted) || names.any(|name| name.starts_with(wanted))
        };
        filters.passes("type", |wanted| wanted == self.r#type)
            && filters.passes("event", |wanted| wanted == self.action)
            && OF_OBJECTS
                .iter()
                .all(|key| filters.passes(key, |wanted| begins(key, wanted)))
            && filters.passes_labels("label", labels)
    }
}
