//! Differences between two specs, setting by setting, with the keys of a Compose file.

mod settings;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt};

use muster_types::{container::ContainerSpec, pin, service::ServiceSpec};

use self::settings::{FORCED_RESTARTS_KEY, Setting, Settings};
use crate::format::text;

/// Maximum length of a value in a line.
const VALUE_CHARS_MAX: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    Added,
    Removed,
    Changed,
}

impl DifferenceKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Changed => "changed",
        }
    }
}

/// One setting that differs. It has neither value if values of its key often hold passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub key: String,
    pub kind: DifferenceKind,
    pub before: Option<String>,
    pub after: Option<String>,
}

impl Difference {
    fn new(key: &str, before: Option<&Setting>, after: Option<&Setting>) -> Self {
        let kind = match (before, after) {
            (None, _) => DifferenceKind::Added,
            (_, None) => DifferenceKind::Removed,
            (Some(_), Some(_)) => DifferenceKind::Changed,
        };
        Self {
            key: key.to_owned(),
            kind,
            before: visible_value(before),
            after: visible_value(after),
        }
    }
}

fn visible_value(setting: Option<&Setting>) -> Option<String> {
    let visible = setting.filter(|setting| !setting.is_hidden)?;
    Some(visible.value.clone())
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        if key == FORCED_RESTARTS_KEY {
            return out.write_str("the tasks are recreated on request");
        }
        if self.before.is_none() && self.after.is_none() {
            return write!(out, "{key}: {}", self.kind.name());
        }
        let before = text::cut(self.before.as_deref().unwrap_or("none"), VALUE_CHARS_MAX);
        let after = text::cut(self.after.as_deref().unwrap_or("none"), VALUE_CHARS_MAX);
        write!(out, "{key}: {before} -> {after}")
    }
}

/// Returns a line for each of the [`differences`].
#[must_use]
pub fn services(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let differences = differences(before, after);
    differences.iter().map(ToString::to_string).collect()
}

/// Returns the settings that differ, in the order of their keys.
#[must_use]
pub fn differences(before: &ServiceSpec, after: &ServiceSpec) -> Vec<Difference> {
    let Settings(mut old) = Settings::of(before);
    let Settings(mut new) = Settings::of(after);
    // Another name says enough, and a dry run may not know its digest.
    if before.task.container.image == after.task.container.image {
        old.extend(digest(&before.task.container));
        new.extend(digest(&after.task.container));
    }
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    keys.into_iter()
        .filter(|key| old.get(*key) != new.get(*key))
        .map(|key| Difference::new(key, old.get(key), new.get(key)))
        .collect()
}

fn digest(container: &ContainerSpec) -> Option<(String, Setting)> {
    let digest = pin::digest_of(container)?;
    let setting = Setting {
        value: pin::short_digest(&digest).to_owned(),
        is_hidden: false,
    };
    Some(("image digest".to_owned(), setting))
}
