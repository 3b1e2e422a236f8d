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
    } else if before.mode != after.mode {
        found.push("max_concurrent".to_owned());
    }
    // The image has a label in a stack.
    let labels = |spec: &ServiceSpec| {
        let mut labels = spec.labels.clone();
        labels.remove("com.docker.stack.image");
        labels
    };
    if labels(before) != labels(after) {
        found.push("deploy.labels".to_owned());
    }
    if before.runs.schedule() != after.runs.schedule() {
        found.push("schedule".to_owned());
    }
    if before.runs.before_update() != after.runs.before_update() {
        found.push("before_update".to_owned());
    }
    macro_rules! compare {
        ($($name:literal: $($($field:ident).+)|+,)*) => {$(
            if $(before.$($field).+ != after.$($field).+)||+ {
                found.push($name.to_owned());
            }
        )*};
    }
    compare! {
        "entrypoint": task.container.entrypoint,
        "command": task.container.args,
        "environment": task.container.env,
        "labels": task.container.labels,
        "working_dir": task.container.workdir,
        "user": task.container.user,
        "hostname": task.container.hostname,
        "volumes": task.container.mounts,
        "secrets or configs": task.container.files,
        "read_only": task.container.read_only,
        "init": task.container.init,
        "cap_add": task.container.cap_add,
        "cap_drop": task.container.cap_drop,
        "ulimits": task.container.ulimits,
        "dns": task.container.dns,
        "extra_hosts": task.container.hosts,
        "stop_signal": task.container.stop_signal,
        "stop_grace_period": task.container.stop_grace_period,
        "healthcheck": task.container.health | task.container.health_timing | task.container.checks,
        "privileges": task.container.options.privileges | task.container.no_new_privileges,
        "sysctls": task.container.options.sysctls,
        "logging": task.container.options.log,
        "oom_score_adj": task.container.options.oom_score_adj,
        "network_mode": task.container.options.host_network
            | task.container.options.no_network
            | task.container.options.network_of,
        "tty": task.container.options.tty | task.container.options.stdin_open,
        "group_add": task.container.options.groups,
        "networks": task.networks,
        "resources": task.resources,
        "restart_policy": task.restart | task.is_lenient,
        "placement": task.placement,
        "on_isolation": task.on_isolation,
        "forced restart": task.force_update,
        "update_config": update,
        "rollback_config": rollback,
        "ports": endpoint.ports,
        "routes": endpoint.routes,
        "endpoint_mode": endpoint.mode,
        "held for Swarm": role,
        "registry credentials": credentials,
    }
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
}
