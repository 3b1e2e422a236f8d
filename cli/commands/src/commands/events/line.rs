//! An event as a line for people.

use std::collections::BTreeMap;

use muster_proto::v1;
use muster_types::{
    event::{Action, TaskEventReason},
    time::Timestamp,
};

use crate::format::text::{Truncate, one_line};

pub(super) fn time(event: &v1::Event) -> String {
    Timestamp::from_millis(event.at).to_string()
}

/// Returns why the task had to stop, or why another one had to take its place.
pub(super) fn reason(event: &v1::Event) -> Option<String> {
    TaskEventReason::try_from(event.reason())
        .ok()
        .map(|reason| reason.to_string())
}

/// Returns a line such as `2026-… task stop web.1 (7mzo4ftgsb3q) on host1: its node is drained`.
pub(super) fn of(event: &v1::Event) -> String {
    let mut line = format!("{} {} {}", time(event), event.r#type, event.action);
    let id = Truncate::Short.id(&event.id);
    match (event.name.is_empty(), id.is_empty()) {
        (false, _) => line.push_str(&format!(" {} ({id})", event.name)),
        (true, false) => line.push_str(&format!(" {id}")),
        (true, true) => {}
    }
    one_line(&(line + &details(event)))
}

/// Returns what follows the name of the object.
pub fn details(event: &v1::Event) -> String {
    let mut line = String::new();
    match (&event.node_name, &event.node_id) {
        (name, _) if !name.is_empty() => line.push_str(&format!(" on {name}")),
        (_, id) if !id.is_empty() => line.push_str(&format!(" on {}", Truncate::Short.id(id))),
        _ => {}
    }
    for fact in facts(&event.attributes) {
        line.push_str(&format!(", {fact}"));
    }
    let because = reason(event).map(|reason| match event.attributes.get("replaces") {
        Some(replaced) => format!(
            "replaces {}, because {reason}",
            Truncate::Short.id(replaced)
        ),
        None => reason,
    });
    let is_gap = event.action == Action::Gap.as_str();
    let gap = is_gap.then(|| "this manager does not know all events before this one".to_owned());
    let details = Some(event.details.clone()).filter(|details| !details.is_empty());
    let late = event
        .from_snapshot
        .then(|| "this manager learned of it later, and the time is not exact".to_owned());
    for text in [because, gap, details, late].into_iter().flatten() {
        line.push_str(&format!(": {text}"));
    }
    line
}

/// Returns `image=app:1` for a single value, and `image=app:1->app:2` for a changed one.
fn facts(attributes: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    attributes.iter().filter_map(|(name, value)| {
        if name == "replaces" || name.ends_with(".old") {
            return None;
        }
        let Some(setting) = name.strip_suffix(".new") else {
            return Some(format!("{name}={value}"));
        };
        let old = attributes.get(&format!("{setting}.old"));
        match old.filter(|old| !old.is_empty()) {
            Some(old) => Some(format!("{setting}={old}->{value}")),
            None => Some(format!("{setting}={value}")),
        }
    })
}
