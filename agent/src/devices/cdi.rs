//! Reads the files of the Container Device Interface. Their edits become ordinary settings, so both engines apply them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use muster_compose::{
    Findings,
    yaml::{self, Node},
};
use muster_types::{
    container::ContainerSpec,
    mount::{Mount, MountSource},
    parse,
    privileges::{self, Device},
};

/// The later one wins.
const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct CdiDevice {
    /// `vendor/class=name`.
    pub(super) name: String,
    pub(super) class: String,
    own: ContainerEdits,
    /// Those of its file.
    common: ContainerEdits,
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

pub(super) fn read_all() -> Vec<CdiDevice> {
    let mut devices = BTreeMap::new();
    for directory in DIRECTORIES {
        let paths: BTreeSet<_> = fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect();
        for path in paths.iter().filter(|path| {
            path.extension()
                .is_some_and(|end| end == "json" || end == "yaml")
        }) {
            let bytes = path
                .metadata()
                .ok()
                .filter(|file| file.is_file() && file.len() <= FILE_BYTES_MAX)
                .and_then(|_| fs::read(path).ok());
            match bytes.and_then(|bytes| read(&parse::decode(&bytes).ok()?)) {
                Some(found) => devices.extend(
                    found
                        .into_iter()
                        .map(|device| (device.name.clone(), device)),
                ),
                None => {
                    tracing::warn!(path = %path.display(), "this is not a valid CDI file; repair or remove it")
                }
            }
        }
    }
    devices.into_values().collect()
}

fn list<'a>(node: Option<&'a Node>, key: &str) -> impl Iterator<Item = &'a Node> + use<'a> {
    node.and_then(|node| node.get(key)?.as_list())
        .into_iter()
        .flatten()
}

fn read(text: &str) -> Option<Vec<CdiDevice>> {
    let mut findings = Findings::default();
    let root = yaml::compose(text, 0, &mut findings, &mut Default::default())
        .pop()
        .filter(|_| !findings.has_errors())?;
    let kind = root.text_of("kind")?;
    let common = edits(&root)?;
    list(Some(&root), "devices")
        .map(|device| {
            Some(CdiDevice {
                name: format!("{kind}={}", device.text_of("name")?),
                class: privileges::class(kind),
                own: edits(device)?,
                common: common.clone(),
            })
        })
        .collect()
}

fn edits(owner: &Node) -> Option<ContainerEdits> {
    let all = owner.get("containerEdits");
    let strings = |node, key| {
        list(node, key)
            .filter_map(Node::as_text)
            .map(str::to_owned)
            .collect()
    };
    let device = |node: &Node| {
        let target = node.text_of("path")?;
        Some(Device {
            source: node.text_of("hostPath").unwrap_or(target).to_owned(),
            target: target.to_owned(),
            permissions: node.text_of("permissions").unwrap_or("rwm").to_owned(),
        })
    };
    let mount = |node: &Node| {
        let source = node.text_of("hostPath")?;
        Some((
            source.to_owned(),
            Mount {
                source: MountSource::bind(source),
                target: node.text_of("containerPath")?.to_owned(),
                read_only: list(Some(node), "options").any(|option| option.as_text() == Some("ro")),
            },
        ))
    };
    Some(ContainerEdits {
        env: strings(all, "env"),
        hooks: list(all, "hooks")
            .map(|hook| strings(Some(hook), "args"))
            .collect(),
        groups: strings(all, "additionalGids"),
        devices: list(all, "deviceNodes")
            .map(device)
            .collect::<Option<_>>()?,
        mounts: list(all, "mounts").map(mount).collect::<Option<_>>()?,
    })
}

/// Returns each physical device once. NVIDIA lists one by its index, by its UUID, and in `all`.
pub(super) fn allocatable(all: &[CdiDevice]) -> Vec<&CdiDevice> {
    let mut distinct: Vec<&CdiDevice> = Vec::new();
    for device in all.iter().filter(|device| !device.name.ends_with("=all")) {
        if device.own.devices.is_empty()
            || distinct
                .iter()
                .all(|known| known.own.devices != device.own.devices)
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
        } in [&self.common, &self.own]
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
