//! Differences between two specs, field by field, with the names that `inspect` shows.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    endpoint::{PortConfig, PublishMode},
    pin,
    service::ServiceSpec,
    show,
};
use serde_json::{Number, Value};

use crate::{format::text, view};

/// Maximum length of a value in a line.
const VALUE_CHARS_MAX: usize = 60;

#[must_use]
pub fn services(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut lines = differences(&leaves(before), &leaves(after));
    // Another name says enough, and a dry run may not know its digest.
    let old = &before.task.container;
    let new = &after.task.container;
    if old.image == new.image && old.pin != new.pin {
        let [old, new] = [old, new].map(|container| {
            let digest = pin::digest_of(container);
            digest.map(|digest| pin::short_digest(&digest).to_owned())
        });
        lines.push(line("Digest", old.as_ref(), new.as_ref()));
    }
    lines
}

fn differences(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<String> {
    let mut names: Vec<&String> = before.keys().chain(after.keys()).collect();
    names.sort();
    names.dedup();
    let differing = names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name));
    differing
        .map(|name| line(name, before.get(name), after.get(name)))
        .collect()
}

/// Suffix of the name of a volume's options.
const OPTIONS: &str = " options";
/// Prefix of the name of a project's files. The secrets that carry them mean nothing to the user.
const FILES: &str = "Files at";

/// Returns whether the values of a field often hold passwords.
fn is_secret(name: &str) -> bool {
    name.starts_with("Env ")
        || name.starts_with("Labels.")
        || name.starts_with("LogDriver.Options")
        || name.starts_with("Mount ") && name.ends_with(OPTIONS)
        || matches!(name, "Args" | "Command" | "Healthcheck.Test")
}

fn line(name: &str, before: Option<&String>, after: Option<&String>) -> String {
    if is_secret(name) || name.starts_with(FILES) {
        return match (before, after) {
            (None, _) => format!("{name}: added"),
            (_, None) => format!("{name}: removed"),
            (Some(_), Some(_)) => format!("{name}: changed"),
        };
    }
    let shown = |value: Option<&String>| {
        value.map_or("none".to_owned(), |value| text::cut(value, VALUE_CHARS_MAX))
    };
    format!("{name}: {} -> {}", shown(before), shown(after))
}

/// Returns every value with its path. Variables have their own paths.
fn leaves(spec: &ServiceSpec) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    walk(&view::spec::spec(spec), "", &mut found);
    found.extend(
        spec.endpoint
            .routes
            .iter()
            .map(|route| (format!("Route {}", route.name()), route.to_string())),
    );
    // The short form does not include the mode.
    for (name, mode) in [
        ("Ports", PublishMode::Ingress),
        ("Host ports", PublishMode::Host),
    ] {
        let ports = spec.endpoint.ports.iter().filter(|port| port.mode == mode);
        let ports: Vec<PortConfig> = ports.cloned().collect();
        if !ports.is_empty() {
            found.insert(name.to_owned(), show::ports(&ports));
        }
    }
    found
}

/// Formats a number in its usual unit.
fn number(name: &str, number: &Number) -> String {
    match (name, number.as_u64()) {
        ("MemoryBytes" | "SizeBytes", Some(bytes)) => show::bytes(bytes),
        ("Mode", Some(mode)) => format!("{mode:o}"),
        ("NanoCPUs", Some(cpus)) => show::cpus(cpus),
        (
            "Interval" | "Timeout" | "StartPeriod" | "StopGracePeriod" | "Delay" | "Window"
            | "Monitor" | "ProgressDeadline" | "Duration",
            Some(nanos),
        ) => show::duration(Duration::from_nanos(nanos)),
        _ => number.to_string(),
    }
}

/// Formats an option of a mount, unless it is unset.
fn option((name, value): (&String, &Value)) -> Option<String> {
    match value {
        Value::Null | Value::Bool(false) => None,
        Value::Bool(true) => Some(format!(", {name}")),
        Value::Number(value) => Some(format!(", {name} {}", number(name, value))),
        Value::String(text) => (!text.is_empty()).then(|| format!(", {name} {text}")),
        Value::Array(_) | Value::Object(_) => Some(format!(", {name} {value}")),
    }
}

fn walk(value: &Value, path: &str, found: &mut BTreeMap<String, String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                // These levels say nothing. The label and the pin repeat the image, and ports are
                // added in a short form.
                let path = match name.as_str() {
                    "TaskTemplate" | "ContainerSpec" if path.is_empty() => String::new(),
                    "ImageDigest" | "ImageID" if path.is_empty() => continue,
                    "Ports" | "Routes" if path == "EndpointSpec" => continue,
                    "Platforms" if path == "Placement" => continue,
                    muster_compose::stack::IMAGE_LABEL => continue,
                    _ if path.is_empty() => name.clone(),
                    _ => format!("{path}.{name}"),
                };
                walk(value, &path, found);
            }
        }
        Value::Array(entries) if path == "Env" => {
            for entry in entries.iter().filter_map(Value::as_str) {
                let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
                found.insert(format!("Env {name}"), value.to_owned());
            }
        }
        Value::Array(files) if matches!(path, "Secrets" | "Configs") => {
            let kind = path.trim_end_matches('s');
            for file in files {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                let name = text(&file[format!("{kind}Name")]);
                let target = &file["File"];
                let revision = file["Revision"]
                    .as_u64()
                    .map(|number| format!(", revision {number}"));
                let kind = if file["Layout"].is_null() {
                    kind
                } else {
                    FILES
                };
                let place = format!("{kind} {}", text(&target["Name"]));
                let access = format!(
                    "{}:{}, mode {:o}",
                    text(&target["UID"]),
                    text(&target["GID"]),
                    target["Mode"].as_u64().unwrap_or_default()
                );
                if access != "0:0, mode 444" {
                    found.insert(format!("{place} owner"), access);
                }
                found.insert(place, format!("{name}{}", revision.unwrap_or_default()));
            }
        }
        Value::Array(mounts) if path == "Mounts" => {
            let text =
                |mount: &Value, name: &str| mount[name].as_str().unwrap_or_default().to_owned();
            for mount in mounts {
                let mode = if mount["ReadOnly"] == true {
                    ", read-only"
                } else {
                    ""
                };
                let options = ["TmpfsOptions", "BindOptions"].map(|name| mount[name].as_object());
                let options: String = options
                    .into_iter()
                    .flatten()
                    .flatten()
                    .filter_map(option)
                    .collect();
                if !mount["VolumeOptions"].is_null() {
                    let name = format!("Mount {}{OPTIONS}", text(mount, "Target"));
                    found.insert(name, mount["VolumeOptions"].to_string());
                }
                let source = format!("{} {}", text(mount, "Type"), text(mount, "Source"));
                let value = format!("{}{options}{mode}", source.trim_end());
                found.insert(format!("Mount {}", text(mount, "Target")), value);
            }
        }
        Value::String(text) => drop(found.insert(path.to_owned(), text.clone())),
        Value::Number(value) => {
            let name = path.rsplit('.').next().unwrap_or_default();
            found.insert(path.to_owned(), number(name, value));
        }
        Value::Array(_) | Value::Bool(_) => drop(found.insert(path.to_owned(), value.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        file::{FileKind, FileLayout, FileMount},
        mount::MountSource,
        parse,
    };

    use super::*;

    fn spec(port: &str, mount: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.endpoint.ports = parse::port(port).expect("a port");
        let mount = parse::mount(mount).expect("a mount");
        assert!(matches!(mount.source, MountSource::Volume { .. }));
        spec.task.container.mounts.push(mount);
        spec
    }

    #[test]
    fn the_mode_of_a_port_is_a_difference() {
        let mount = "source=data,target=/data";
        let before = spec("8000:80", mount);
        let after = spec("published=8000,target=80,mode=host", mount);
        assert_eq!(
            services(&before, &after),
            [
                "Host ports: none -> *:8000->80/tcp",
                "Ports: *:8000->80/tcp -> none"
            ]
        );
    }

    #[test]
    fn values_that_often_hold_passwords_are_not_shown() {
        let before = ServiceSpec::new("web", "app:1");
        let mut after = before.clone();
        let container = &mut after.task.container;
        container.env.push("PASSWORD=geheim".to_owned());
        container.args.push("--password=geheim".to_owned());
        container
            .labels
            .insert("users".to_owned(), "geheim".to_owned());
        assert_eq!(
            services(&before, &after),
            ["Args: added", "Env PASSWORD: added", "Labels.users: added"]
        );
    }

    #[test]
    fn files_of_a_project_and_options_of_mounts_are_shown_in_words() {
        let before = ServiceSpec::new("web", "app:1");
        let mut after = before.clone();
        let container = &mut after.task.container;
        container.files.push(FileMount {
            target: "/conf".to_owned(),
            layout: FileLayout::Tree,
            ..FileMount::new(FileKind::Secret, "shop_files.conf")
        });
        let mounts = [
            "type=bind,src=/a,dst=/a,bind-propagation=rslave",
            "type=tmpfs,dst=/b,tmpfs-size=1m,tmpfs-mode=700",
        ];
        container
            .mounts
            .extend(mounts.map(|text| parse::mount(text).expect("a mount")));
        expect_test::expect![[r#"
            Files at /conf: added
            Mount /a: none -> bind /a, Propagation rslave
            Mount /b: none -> tmpfs, SizeBytes 1MiB, Mode 700"#]]
        .assert_eq(&services(&before, &after).join("\n"));
    }

    #[test]
    fn options_of_a_volume_are_not_shown() {
        let before = spec("80", "source=data,target=/data");
        let after = spec(
            "80",
            "source=data,target=/data,volume-opt=o=password=geheim",
        );
        assert_eq!(services(&before, &after), ["Mount /data options: added"]);
    }
}
