//! Reads the files of the Container Device Interface (CDI), in which a driver describes its devices.
//!
//! The edits in these files become ordinary settings of a container, so both engines apply them. The
//! agent reads the files when it describes its node, and when a task claims a device. An invalid file
//! is skipped as a whole, with a warning.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use muster_types::{
    container::ContainerSpec,
    mount::{Mount, MountSource},
    parse,
    privileges::{self, Device},
};
use serde::{Deserialize, Deserializer};

/// If two directories describe the same device, the later one wins.
const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct CdiDevice {
    /// `vendor/class=name`.
    pub(super) name: String,
    pub(super) class: String,
    device_edits: ContainerEdits,
    /// The edits that all devices of the file share.
    shared_edits: ContainerEdits,
}

#[derive(Clone, Debug, PartialEq)]
struct ContainerEdits {
    env: Vec<String>,
    devices: Vec<Device>,
    /// Each with its path on the host.
    mounts: Vec<(String, Mount)>,
    /// The arguments of each.
    hooks: Vec<Vec<String>>,
    groups: Vec<String>,
}

/// A CDI file. This type and the following ones have only the keys that Muster uses.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecFile {
    /// `vendor/class`.
    kind: String,
    #[serde(default)]
    devices: Vec<DeviceEntry>,
    container_edits: Option<EditsEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceEntry {
    name: String,
    container_edits: Option<EditsEntry>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EditsEntry {
    #[serde(default, deserialize_with = "list_or_null")]
    env: Vec<String>,
    #[serde(default, deserialize_with = "list_or_null")]
    device_nodes: Vec<DeviceNodeEntry>,
    #[serde(default, deserialize_with = "list_or_null")]
    mounts: Vec<MountEntry>,
    #[serde(default, deserialize_with = "list_or_null")]
    hooks: Vec<HookEntry>,
    #[serde(default, deserialize_with = "list_or_null")]
    additional_gids: Vec<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNodeEntry {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MountEntry {
    host_path: String,
    container_path: String,
    #[serde(default, deserialize_with = "list_or_null")]
    options: Vec<String>,
}

#[derive(Deserialize)]
struct HookEntry {
    #[serde(default, deserialize_with = "list_or_null")]
    args: Vec<String>,
}

/// Programs in Go write an empty list as `null`.
fn list_or_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl From<EditsEntry> for ContainerEdits {
    fn from(entry: EditsEntry) -> Self {
        let devices = entry
            .device_nodes
            .into_iter()
            .map(DeviceNodeEntry::into_device);
        let mounts = entry.mounts.into_iter().map(MountEntry::into_mount);
        Self {
            env: entry.env,
            devices: devices.collect(),
            mounts: mounts.collect(),
            hooks: entry.hooks.into_iter().map(|hook| hook.args).collect(),
            groups: entry.additional_gids.iter().map(u32::to_string).collect(),
        }
    }
}

impl DeviceNodeEntry {
    fn into_device(self) -> Device {
        Device {
            source: self.host_path.unwrap_or_else(|| self.path.clone()),
            target: self.path,
            permissions: self.permissions.unwrap_or_else(|| "rwm".to_owned()),
        }
    }
}

impl MountEntry {
    /// Returns the path on the host, and the mount.
    fn into_mount(self) -> (String, Mount) {
        let mount = Mount {
            source: MountSource::bind(self.host_path.as_str()),
            target: self.container_path,
            read_only: self.options.iter().any(|option| option == "ro"),
        };
        (self.host_path, mount)
    }
}

/// Returns the devices of all CDI files of this host, sorted by name.
pub(super) fn read_all() -> Vec<CdiDevice> {
    let mut devices = BTreeMap::new();
    for directory in DIRECTORIES {
        let Ok(entries) = fs::read_dir(directory) else {
            continue;
        };
        let paths: BTreeSet<_> = entries.flatten().map(|entry| entry.path()).collect();
        for path in paths.iter().filter(|path| has_cdi_extension(path)) {
            let Some(described) = read_file(path) else {
                tracing::warn!(path = %path.display(), "this is not a valid CDI file; repair or remove it");
                continue;
            };
            for device in described {
                devices.insert(device.name.clone(), device);
            }
        }
    }
    devices.into_values().collect()
}

fn has_cdi_extension(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "json" || extension == "yaml")
}

fn read_file(path: &Path) -> Option<Vec<CdiDevice>> {
    let metadata = path.metadata().ok()?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return None;
    }
    let bytes = fs::read(path).ok()?;
    parse_spec(&parse::decode(&bytes).ok()?)
}

/// Parses YAML, and so also JSON.
fn parse_spec(text: &str) -> Option<Vec<CdiDevice>> {
    let file: SpecFile = serde_saphyr::from_str(text).ok()?;
    let shared_edits = ContainerEdits::from(file.container_edits.unwrap_or_default());
    let devices = file.devices.into_iter().map(|device| CdiDevice {
        name: format!("{}={}", file.kind, device.name),
        class: privileges::class(&file.kind),
        device_edits: device.container_edits.unwrap_or_default().into(),
        shared_edits: shared_edits.clone(),
    });
    Some(devices.collect())
}

/// Returns each physical device once. NVIDIA lists one by its index, by its UUID, and in `all`.
pub(super) fn allocatable(all: &[CdiDevice]) -> Vec<&CdiDevice> {
    let mut distinct: Vec<&CdiDevice> = Vec::new();
    for device in all.iter().filter(|device| !device.name.ends_with("=all")) {
        if device.device_edits.devices.is_empty()
            || distinct
                .iter()
                .all(|known| known.device_edits.devices != device.device_edits.devices)
        {
            distinct.push(device);
        }
    }
    distinct
}

impl CdiDevice {
    pub(super) fn apply(&self, spec: &mut ContainerSpec) {
        fn merge<T: Clone>(all: &mut Vec<T>, new: &[T], key: fn(&T) -> &str) {
            all.retain(|old| new.iter().all(|new| key(new) != key(old)));
            all.extend_from_slice(new);
        }
        for ContainerEdits {
            env,
            devices,
            mounts,
            hooks,
            groups,
        } in [&self.shared_edits, &self.device_edits]
        {
            merge(&mut spec.env, env, |entry| {
                entry.split('=').next().unwrap_or(entry)
            });
            merge(&mut spec.options.privileges.devices, devices, |device| {
                &device.target
            });
            let links = super::hooks::as_mounts(hooks, mounts);
            let mounts: Vec<_> = mounts
                .iter()
                .map(|(_, mount)| mount.clone())
                .chain(links)
                .collect();
            merge(&mut spec.mounts, &mounts, |mount| &mount.target);
            merge(&mut spec.options.groups, groups, |group| group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YAML: &str = "---
cdiVersion: 0.7.0
kind: example.com/gpu
containerEdits:
  env:
  additionalGids: [44]
  mounts:
  - {hostPath: /opt/lib.so, containerPath: /lib.so, options: [ro, bind]}
  hooks:
  - {hookName: createContainer, path: /bin/hook, args: [hook, update-ldcache]}
devices:
- name: 0
  containerEdits:
    env: [CARD=0]
    deviceNodes:
    - {path: /dev/card0, major: 195}
    - {path: /dev/card1, hostPath: /dev/zero, permissions: r}
";

    #[test]
    fn a_device_has_its_edits_and_those_of_its_file() {
        let devices = parse_spec(YAML).expect("a valid file");
        let [device] = devices.as_slice() else {
            panic!("{devices:?}");
        };
        assert_eq!(device.name, "example.com/gpu=0");
        assert_eq!(device.device_edits.env, ["CARD=0"]);
        let nodes = device.device_edits.devices.iter();
        let nodes: Vec<String> = nodes
            .map(|node| format!("{}:{}:{}", node.source, node.target, node.permissions))
            .collect();
        assert_eq!(
            nodes,
            ["/dev/card0:/dev/card0:rwm", "/dev/zero:/dev/card1:r"]
        );

        let shared = &device.shared_edits;
        assert_eq!(shared.groups, ["44"]);
        assert_eq!(shared.hooks, [["hook", "update-ldcache"]]);
        let (source, mount) = &shared.mounts[0];
        assert_eq!(source, "/opt/lib.so");
        assert!(mount.read_only && mount.target == "/lib.so", "{mount:?}");
    }

    #[test]
    fn json_is_read_too() {
        let text =
            r#"{"kind":"example.com/gpu","devices":[{"name":"a","containerEdits":{"env":null}}]}"#;
        assert_eq!(parse_spec(text).expect(text)[0].name, "example.com/gpu=a");
    }

    #[test]
    fn a_file_with_a_mistake_gives_no_device() {
        for text in [
            "",
            "kind: [",
            "devices: [{name: a}]",
            "kind: a/b\ndevices: [{name: a}, {}]",
            "kind: a/b\ncontainerEdits: {mounts: [{hostPath: /a}]}",
        ] {
            assert!(parse_spec(text).is_none(), "{text}");
        }
    }
}
