//! A service's spec as JSON: Docker's form from `muster-docker`, with the differences of `inspect`.
//!
//! The differences are Muster's own fields, and the places in which the released output is not Docker's.
//! A new field of Docker's form appears in the output without a change here.

use muster_docker::{self as docker, ObjectIds, nanos};
use muster_types::{
    container::ContainerSpec,
    endpoint::{EndpointSpec, PortConfig},
    file::{FileKind, FileMount},
    health::{HealthPolicy, HealthTiming, Probe},
    mount::{MountSource, VolumePart},
    pin::ImagePin,
    resources::Limits,
    rollout::UpdateConfig,
    service::ServiceSpec,
    task::TaskSpec,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::format::object::value;

const ROLLOUT_FIELDS: &str =
    "Parallelism Delay FailureAction Monitor MaxFailureRatio Order ProgressDeadline Canary";

/// The released order of the fields of each object, by the name of the field that has the object. These
/// fields are null while they are unset, so templates accept them. Other fields follow them.
const RELEASED_FIELDS: &[(&str, &str)] = &[
    (
        "Spec",
        "Name Labels TaskTemplate Mode UpdateConfig RollbackConfig EndpointSpec",
    ),
    (
        "TaskTemplate",
        "ContainerSpec Resources RestartPolicy Placement ForceUpdate OnIsolation LogDriver \
         Networks",
    ),
    (
        "ContainerSpec",
        "Image ImageDigest ImageID Labels Command Args Hostname Env Dir User ReadOnly Init \
         Privileges StopSignal StopGracePeriod Mounts Healthcheck Hosts DNSConfig Secrets \
         Configs CapabilityAdd CapabilityDrop TTY OpenStdin Groups Sysctls OomScoreAdj Ulimits",
    ),
    ("Mounts", "Type Source Target ReadOnly"),
    ("BindOptions", "Propagation CreateMountpoint"),
    ("TmpfsOptions", "SizeBytes Mode"),
    ("VolumeOptions", "NoCopy Labels DriverConfig"),
    ("DriverConfig", "Name Options"),
    ("DNSConfig", "Nameservers Search Options"),
    ("Secrets", "SecretID SecretName Revision File"),
    ("Configs", "ConfigID ConfigName Revision File"),
    ("Ulimits", "Name Soft Hard"),
    ("Limits", "NanoCPUs MemoryBytes Pids"),
    ("Reservations", "NanoCPUs MemoryBytes"),
    ("RestartPolicy", "Condition Delay MaxAttempts Window"),
    ("Placement", "Constraints Preferences MaxReplicas Platforms"),
    ("LogDriver", "Name Options"),
    ("UpdateConfig", ROLLOUT_FIELDS),
    ("RollbackConfig", ROLLOUT_FIELDS),
    ("Ports", "Protocol TargetPort PublishedPort PublishMode"),
];

/// Refers to networks by name, and to secrets and configs by the id in their pin.
struct IdsInSpec;

impl ObjectIds for IdsInSpec {
    fn network(&self, name: &str) -> String {
        name.to_owned()
    }

    fn file(&self, mount: &FileMount) -> String {
        let id = mount.pin.map(|pin| pin.file_id.to_string());
        id.unwrap_or_default()
    }
}

#[must_use]
pub fn spec(spec: &ServiceSpec) -> Value {
    let mut shown = value(&docker::service::write(spec, &IdsInSpec));
    add_unset_fields::<docker::service::ServiceSpec>(&mut shown, "Networks");
    adapt_task(&mut shown["TaskTemplate"], &spec.task);
    // Docker's form leaves these two out for jobs.
    shown["UpdateConfig"] = rollout(&spec.update);
    shown["RollbackConfig"] = rollout(&spec.rollback);
    shown["EndpointSpec"] = endpoint(&spec.endpoint);
    arranged("Spec", shown)
}

/// Returns `None` for zero and empty values, which mean "not set" for limits and strings.
pub(super) fn set<T: PartialEq + Default>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Applies [`RELEASED_FIELDS`] to the value of the field `name`, and to everything in it.
fn arranged(name: &str, value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(|item| arranged(name, item)).collect(),
        Value::Object(fields) => {
            let released = RELEASED_FIELDS.iter().filter(|(of, _)| *of == name);
            let mut ordered: Map<String, Value> = released
                .flat_map(|(_, names)| names.split(' '))
                .map(|name| (name.to_owned(), Value::Null))
                .collect();
            for (name, value) in fields {
                let value = arranged(&name, value);
                ordered.insert(name, value);
            }
            Value::Object(ordered)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// Adds the fields that Docker's `T` leaves out as null, and removes the one that `inspect` does not have.
fn add_unset_fields<T: DeserializeOwned>(shown: &mut Value, docker_only: &str) {
    if let Value::Object(fields) = shown {
        for name in docker::field_names::<T>() {
            fields.entry(*name).or_insert(Value::Null);
        }
        fields.shift_remove(docker_only);
    }
}

/// Returns the items of a list. An unset list has none.
fn items(list: &mut Value) -> impl Iterator<Item = &mut Value> {
    list.as_array_mut().into_iter().flatten()
}

fn adapt_task(shown: &mut Value, task: &TaskSpec) {
    add_unset_fields::<docker::task::TaskTemplate>(shown, "Runtime");
    adapt_container(&mut shown["ContainerSpec"], &task.container);
    shown["OnIsolation"] = json!(task.on_isolation.to_string());
    if task.container.options.no_network {
        shown["Networks"] = json!([{"Target": "none"}]);
    }
    if let Some(owner) = &task.container.options.network_of {
        shown["Networks"] = json!([{"Target": format!("service:{owner}")}]);
    }
    if task.has_compose_semantics {
        shown["Lenient"] = json!(true);
    }
    let platforms = task.placement.platforms.iter();
    let platforms = platforms.map(|one| json!({"OS": one.os, "Architecture": one.architecture}));
    shown["Placement"]["Platforms"] = json!(set(platforms.collect::<Vec<_>>()));
    // The network of the host has no attachment, and so no field for aliases.
    for (shown, attachment) in items(&mut shown["Networks"]).zip(&task.networks) {
        shown["Aliases"] = json!(set(attachment.aliases.clone()));
    }
}

fn adapt_container(shown: &mut Value, container: &ContainerSpec) {
    add_unset_fields::<docker::container::ContainerSpec>(shown, "Isolation");
    match &container.pin {
        Some(ImagePin::Digest(digest) | ImagePin::Cluster(digest)) => {
            shown["ImageDigest"] = json!(digest)
        }
        Some(ImagePin::LocalId(id)) => shown["ImageID"] = json!(id),
        None => {}
    }
    if !container.options.privileges.is_empty() {
        shown["HostAccess"] = container
            .options
            .privileges
            .list()
            .into_iter()
            .map(|(_, text)| text)
            .collect();
    }
    // Docker's form leaves empty labels out, and keeps an empty `DNSConfig`.
    shown["Labels"] = json!(container.labels);
    if container.dns.is_empty() {
        shown["DNSConfig"] = Value::Null;
    }
    // Every tmpfs has its options, and a mode of zero differs from none.
    for (shown, mount) in items(&mut shown["Mounts"]).zip(&container.mounts) {
        if let MountSource::Tmpfs { mode, .. } = &mount.source {
            shown["TmpfsOptions"]["Mode"] = json!(mode);
        }
        match mount.volume_part() {
            Some(VolumePart::File) => shown["VolumeOptions"]["Subpath"] = json!(VolumePart::FILE),
            Some(VolumePart::Below(path)) => shown["VolumeOptions"]["Subpath"] = json!(path),
            None => {}
        }
    }
    for (name, kind) in [("Secrets", FileKind::Secret), ("Configs", FileKind::Config)] {
        let files = container.files.iter().filter(|file| file.kind == kind);
        for (shown, file) in items(&mut shown[name]).zip(files) {
            shown["Revision"] = json!(file.pin.map(|pin| pin.revision.0));
            if !file.layout.is_file() {
                shown["Layout"] = json!(file.layout);
            }
        }
    }
    adapt_health(&mut shown["Healthcheck"], container);
    for (name, check) in [
        ("ReadyCheck", &container.checks.ready),
        ("PrimaryCheck", &container.checks.primary),
    ] {
        let Some(check) = check else { continue };
        shown[name] = json!({
            "Test": test(&check.probe),
            "Interval": nanos(check.interval),
            "Timeout": nanos(check.timeout),
            "Retries": check.retries,
        });
    }
}

fn test(probe: &Probe) -> Value {
    match probe {
        Probe::Command { argv, shell } => {
            let kind = if *shell { "CMD-SHELL" } else { "CMD" };
            [kind]
                .into_iter()
                .chain(argv.iter().map(String::as_str))
                .collect()
        }
        Probe::Http { port, path } => json!(["HTTP", format!("{port}{path}")]),
        Probe::Tcp { port } => json!(["TCP", port.to_string()]),
    }
}

/// Writes the probes of the agent as flags accept them, and a timing in which zero differs from unset.
fn adapt_health(shown: &mut Value, container: &ContainerSpec) {
    let timing = match &container.health {
        HealthPolicy::Disabled => return,
        HealthPolicy::FromImage => container.health_timing,
        HealthPolicy::Check(check) => {
            shown["Test"] = test(&check.probe);
            HealthTiming {
                interval: Some(check.interval),
                timeout: Some(check.timeout),
                retries: Some(check.retries),
                start_period: Some(check.start_period),
            }
        }
    };
    let Value::Object(fields) = shown else { return };
    for (name, value) in [
        ("Interval", json!(timing.interval.map(nanos))),
        ("Timeout", json!(timing.timeout.map(nanos))),
        ("Retries", json!(timing.retries)),
        ("StartPeriod", json!(timing.start_period.map(nanos))),
    ] {
        // Moves the field to the end, which gives the released order.
        fields.shift_remove(name);
        fields.insert(name.to_owned(), value);
    }
}

fn rollout(config: &UpdateConfig) -> Value {
    let written = docker::service::write_update_config(config);
    let mut shown = value(&written);
    // Docker's form leaves these two out if they are zero.
    shown["Delay"] = json!(written.delay);
    shown["Monitor"] = json!(written.monitor);
    shown["ProgressDeadline"] = json!(nanos(config.progress_deadline));
    shown["Canary"] = json!(set(config.canary));
    if let Some(max) = config.max_unavailable {
        shown["MaxUnavailable"] = json!(max);
    }
    if let Some(analysis) = config.analysis {
        shown["CanaryAnalysis"] = json!({
            "Weight": analysis.weight.to_string(),
            "MaxErrors": analysis.max_errors.to_string(),
            "MaxSlowdown": analysis.max_slowdown.to_string(),
            "Duration": nanos(analysis.duration),
        });
    }
    shown
}

pub(super) fn endpoint(endpoint: &EndpointSpec) -> Value {
    let mut shown = value(&docker::service::write_endpoint(endpoint));
    shown["Ports"] = ports(&endpoint.ports);
    if !endpoint.routes.is_empty() {
        shown["Routes"] = endpoint.routes.iter().map(ToString::to_string).collect();
    }
    shown
}

pub(super) fn ports(ports: &[PortConfig]) -> Value {
    let shown = ports.iter().map(|port| {
        let mut shown = value(&docker::service::write_port(port));
        if let Some(ip) = port.host_ip {
            shown["HostIP"] = json!(ip.to_string());
        }
        shown
    });
    arranged("Ports", shown.collect())
}

pub(super) fn limits(limits: &Limits) -> Value {
    arranged("Limits", value(&docker::task::write_limits(limits)))
}

#[cfg(test)]
mod tests;
