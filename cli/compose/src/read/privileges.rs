//! Devices, generic resources and privileges. A right that Muster lacks is a warning in the dialect of Swarm, so files
//! that Swarm takes deploy. It is an error in that of Compose, and a restriction that Muster lacks always is one.

use muster_types::{
    parse::{self, ParseError},
    privileges::{self, Device, GPU, Privileges},
    writer::PRIVATE_IPC_LABEL,
};

use super::{
    fields::{FieldReader, unenforced},
    ignored,
};
use crate::{Dialect, Findings, yaml::Node};

fn items<'a>(node: Option<&'a Node>, key: &str) -> impl Iterator<Item = &'a Node> + use<'a> {
    node.and_then(|node| node.get(key)?.as_list())
        .into_iter()
        .flatten()
}

/// `ipc: private` keeps a writer out of the IPC namespace of its stack.
pub(super) fn private_ipc_label(fields: &FieldReader<'_>) -> Option<(String, String)> {
    let is_private = fields.get("ipc")?.as_text()? == "private";
    is_private.then(|| (PRIVATE_IPC_LABEL.to_owned(), "true".to_owned()))
}

pub(super) fn read(
    fields: &FieldReader<'_>,
    dialect: Dialect,
    findings: &mut Findings,
) -> Privileges {
    let mut all = Privileges {
        is_privileged: fields.truth("privileged", findings).unwrap_or_default(),
        ..Privileges::default()
    };
    let devices = fields.list("devices", findings);
    let mut check = |key: &str, node: &Node, result: Result<(), ParseError>| {
        let Err(error) = result else {
            return;
        };
        let path = fields.path(key);
        let text = node.as_text().unwrap_or_default();
        if key == "ipc" && text == "none" {
            findings.unsupported(node.at, &path, unenforced("each container has /dev/shm"));
        } else if key == "security_opt" && text.starts_with("seccomp") && !text.ends_with("builtin")
        {
            let instead = "the engine's own seccomp profile applies";
            findings.unsupported(node.at, &path, unenforced(instead));
        } else if text.ends_with("builtin") {
            findings.warning(node.at, &path, format!("this has no effect: {error}"));
        } else {
            ignored::report(node.at, &path, &error.to_string(), dialect, findings);
        }
    };
    for node in devices {
        let long = || {
            ["source", "target", "permissions"]
                .iter()
                .filter_map(|key| node.text_of(key))
                .collect::<Vec<_>>()
                .join(":")
        };
        check(
            "devices",
            node,
            Device::parse(&node.as_text().map_or_else(long, str::to_owned))
                .map(|device| all.devices.push(device)),
        );
    }
    for (key, is_shared) in [("pid", &mut all.host_pid), ("ipc", &mut all.host_ipc)] {
        if let Some(node) = fields.get(key) {
            check(
                key,
                node,
                privileges::is_host(node.as_text().unwrap_or_default())
                    .map(|is_host| *is_shared = is_host),
            );
        }
    }
    for node in fields
        .get("security_opt")
        .and_then(Node::as_list)
        .into_iter()
        .flatten()
    {
        if let Some(text) = node
            .as_text()
            .filter(|text| !text.starts_with(parse::NO_NEW_PRIVILEGES))
            .filter(|text| !is_default_label(text))
        {
            check(
                "security_opt",
                node,
                privileges::security_option(text)
                    .map(|option| _ = all.security_options.insert(option)),
            );
        }
    }
    let reserved = fields
        .get("deploy")
        .and_then(|deploy| deploy.get("resources")?.get("reservations"));
    for node in items(reserved, "generic_resources") {
        let [kind, value] = ["kind", "value"].map(|key| {
            node.get("discrete_resource_spec")
                .and_then(|spec| spec.text_of(key))
                .unwrap_or_default()
        });
        check(
            "deploy.resources.reservations.generic_resources",
            node,
            privileges::resource(&format!("{kind}={value}"))
                .map(|resource| all.resources.extend([resource])),
        );
    }
    let gpus = fields
        .get("gpus")
        .map(|node| node.as_list().unwrap_or(std::slice::from_ref(node)));
    for node in gpus.into_iter().flatten().chain(items(reserved, "devices")) {
        if let Err(error) = request(node, &mut all) {
            findings.error(node.at, &fields.path, error.to_string());
        }
    }
    all.resources.retain(|_, count| *count > 0);
    all
}

/// Returns whether the option names the SELinux type that a container has anyway. It grants and restricts nothing.
fn is_default_label(option: &str) -> bool {
    ["label=type:container_t", "label:type:container_t"].contains(&option)
}

/// Reads an entry of `gpus` or of `reservations.devices`.
fn request(node: &Node, all: &mut Privileges) -> Result<(), ParseError> {
    let ids: Vec<_> = items(Some(node), "device_ids")
        .filter_map(Node::as_text)
        .collect();
    let class = if items(Some(node), "capabilities")
        .any(|capability| capability.as_text() == Some("tpu"))
    {
        "tpu"
    } else {
        GPU
    };
    for id in &ids {
        let vendor = node.text_of("driver").unwrap_or("nvidia");
        all.devices.push(Device::parse(&if id.contains('=') {
            (*id).to_owned()
        } else {
            format!("{vendor}.com/{class}={id}")
        })?);
    }
    if ids.is_empty() {
        all.resources.insert(
            class.to_owned(),
            privileges::count(
                node.as_text()
                    .or(node.text_of("count"))
                    .filter(|count| *count != "-1")
                    .unwrap_or("all"),
            )?,
        );
    }
    Ok(())
}
