//! A change in one line, for the audit log. It has the names of fields, and no values but images and replicas.

use muster_types::{pin, service::ServiceSpec};

use super::{Change, ObjectKind, Operation, PlannedChange};

impl Change {
    #[must_use]
    pub fn summary(&self) -> String {
        let changed = self.objects.iter().filter(|one| !one.is_kept());
        let is_single = self.stack.is_none() && self.objects.len() == 1;
        let parts = changed.map(|one| match one.kind {
            _ if is_single => describe(one),
            ObjectKind::Service => format!("{}: {}", one.name, describe(one)),
            ObjectKind::Network => format!("network {}: {}", one.name, describe(one)),
            ObjectKind::File(kind) => format!("{kind} {}: {}", one.name, describe(one)),
        });
        parts.into_iter().collect::<Vec<_>>().join("; ")
    }
}

fn describe(change: &PlannedChange) -> String {
    match (change.before.as_deref(), change.after.as_deref()) {
        (Some(before), Some(after)) => match fields(before, after).as_slice() {
            [] if change.operation == Operation::Restart => "restarted".to_owned(),
            [] => "no field changed".to_owned(),
            fields => fields.join(", "),
        },
        (None, Some(after)) => format!("created with image {}", image(after)),
        (_, None) => match change.operation {
            Operation::Create => "created",
            Operation::NewContent => "content",
            Operation::Update => "labels",
            Operation::Vacate | Operation::Remove => "removed",
            Operation::Restart => "restarted",
            Operation::Restore | Operation::Keep | Operation::KeepUnsettled => "kept",
        }
        .to_owned(),
    }
}

fn image(spec: &ServiceSpec) -> String {
    let container = &spec.task.container;
    let (name, _) = container
        .image
        .split_once('@')
        .unwrap_or((&container.image, ""));
    match pin::digest_of(container) {
        Some(digest) => format!("{name}@{}", pin::short_digest(&digest)),
        None => name.to_owned(),
    }
}

/// Returns the fields that differ, by their keys in a Compose file.
fn fields(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut found = Vec::new();
    let old = image(before);
    let new = image(after);
    if old != new {
        found.push(format!("image {old} -> {new}"));
    }
    let [old, new] = [before.mode, after.mode].map(|mode| mode.replicas().unwrap_or(0));
    if old != new {
        found.push(format!("replicas {old} -> {new}"));
    }
    found.extend(before.changed_keys(after).into_iter().map(str::to_owned));
    found
}

#[cfg(test)]
mod tests {
    use muster_types::{pin::ImagePin, service::Mode};

    use super::*;

    #[test]
    fn a_summary_names_fields_and_no_values_but_images_and_replicas() {
        let before = ServiceSpec::new("web", "app:1");
        let mut after = ServiceSpec::new("web", "app:2");
        after.mode = Mode::Replicated { replicas: 4 };
        after.task.container.env.push("PASSWORD=hunter2".to_owned());
        let digest = format!("sha256:{}", "ab".repeat(32));
        after.task.container.pin = Some(ImagePin::Cluster(digest));
        assert_eq!(
            Change::of_service(Some(&before), &after).summary(),
            "image app:1 -> app:2@abababababab, replicas 1 -> 4, environment"
        );
    }

    #[test]
    fn a_key_of_several_fields_is_named_once() {
        let before = ServiceSpec::new("web", "app:1");
        let mut after = before.clone();
        after.task.container.no_new_privileges = Some(false);
        after.task.container.options.privileges.host_pid = true;
        after.task.container.options.stdin_open = true;
        after.task.force_update = 1;
        assert_eq!(
            Change::of_service(Some(&before), &after).summary(),
            "privileges, tty, forced restart"
        );
    }
}
