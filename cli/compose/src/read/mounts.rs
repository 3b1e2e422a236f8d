//! Named volumes, and the mounts of a service.

use std::collections::BTreeMap;

use muster_types::{
    mount::{
        BindOptions, Mount, MountSource, TMPFS_OPTIONS, VolumeOptions, is_tmpfs_option, plain_path,
    },
    parse,
    volume::{SCOPE_LABEL, SCOPES, scope_label},
};

use super::{DeclaredObjects, backups::VolumeBackup, fields::FieldReader, files, keys, standby};
use crate::{
    Dialect,
    finding::{Findings, Location},
    similar::nearest,
    stack::StackVolume,
    yaml::Node,
};

/// A volume at the top level, as mounts name it.
#[derive(Clone, Debug, Default)]
pub(super) struct VolumeDefinition {
    /// Name on the nodes.
    name: String,
    options: VolumeOptions,
    /// The label by which a service that mounts the volume leaves it out of the standby copy.
    standby_label: Option<(String, String)>,
}

/// Reads the volumes at the top level.
pub(super) fn volumes(
    root: &FieldReader<'_>,
    known: &mut DeclaredObjects,
    findings: &mut Findings,
) -> BTreeMap<String, StackVolume> {
    let mut volumes = BTreeMap::new();
    for (key, node) in root.entries("volumes", findings) {
        let path = format!("volumes.{key}");
        let fields = FieldReader::open(node, path, keys::VOLUME, findings);
        let fields = fields.as_ref();
        let named = fields.and_then(|fields| fields.text("name", findings));
        let is_external =
            fields.and_then(|fields| fields.truth("external", findings)) == Some(true);
        let name = match (named, is_external) {
            (Some(name), _) => name.to_owned(),
            (None, true) => key.to_owned(),
            (None, false) => known.scoped(key),
        };
        let mut options = match (fields, is_external) {
            (Some(fields), true) => {
                no_options(fields, findings);
                VolumeOptions::default()
            }
            (Some(fields), false) => options(fields, findings),
            (None, _) => VolumeOptions::default(),
        };
        let extension =
            fields.and_then(|fields| fields.below("x-muster", keys::VOLUME_MUSTER, findings));
        known.backups.extend(
            extension
                .as_ref()
                .and_then(|extension| super::backups::read(extension, &name, findings)),
        );
        let standby_label = extension
            .as_ref()
            .and_then(|extension| standby::volume_label(extension, &name, known, findings));
        let scope = extension.and_then(|extension| scope(&extension, findings));
        options
            .labels
            .extend(scope.map(|scope| (SCOPE_LABEL.to_owned(), scope.to_owned())));
        let volume = VolumeDefinition {
            name: name.clone(),
            options,
            standby_label,
        };
        known.volumes.insert(key.to_owned(), volume);
        volumes.insert(key.to_owned(), StackVolume { name, is_external });
    }
    volumes
}

/// Reads how the engines create a volume. It does not get the stack's label: engines ignore new labels
/// of an existing volume, but the label would replace every task that has one.
fn options(fields: &FieldReader<'_>, findings: &mut Findings) -> VolumeOptions {
    let driver = fields.text("driver", findings).unwrap_or_default();
    VolumeOptions {
        driver: match driver {
            "default" => String::new(),
            driver => driver.to_owned(),
        },
        driver_options: fields.pairs("driver_opts", findings),
        labels: fields.pairs("labels", findings),
        ..VolumeOptions::default()
    }
}

fn scope<'a>(extension: &FieldReader<'a>, findings: &mut Findings) -> Option<&'a str> {
    let scope = extension.text("scope", findings)?;
    if SCOPES.contains(&scope) {
        return Some(scope);
    }
    let text = format!(
        "{} is not a scope; write cluster for one pinned volume, node for one on each node, or \
         shared for storage of all nodes",
        parse::QuotedInput(scope)
    );
    findings.error(extension.get("scope")?.at, &extension.path("scope"), text);
    None
}

/// Warns about options of a volume that somebody else creates.
fn no_options(fields: &FieldReader<'_>, findings: &mut Findings) {
    for key in ["driver", "driver_opts", "labels"] {
        if let Some(node) = fields.get(key) {
            let text = "this has no effect: the volume exists already, and keeps its options";
            findings.warning(node.key, &fields.path(key), text);
        }
    }
}

/// What `x-muster` of a service's bind mounts says, and the labels that its volumes give it.
#[derive(Debug, Default)]
pub(super) struct BindSettings {
    /// For the service.
    pub(super) labels: BTreeMap<String, String>,
    pub(super) backups: Vec<VolumeBackup>,
}

/// Returns the mounts of a service, with those of `tmpfs` and `shm_size`.
pub(super) fn all(
    service: &FieldReader<'_>,
    known: &DeclaredObjects,
    settings: &mut BindSettings,
    findings: &mut Findings,
) -> Vec<Mount> {
    let path = service.path("volumes");
    let nodes = service.list("volumes", findings).iter();
    let mut mounts: Vec<Mount> = Vec::new();
    for node in nodes.filter(|node| !node.is_null()) {
        mounts.extend(read_mount(node, &path, known, settings, findings));
    }
    for (text, at) in service.strings("tmpfs", findings) {
        mounts.push(tmpfs(text, at, &service.path("tmpfs"), findings));
    }
    if known.dialect == Dialect::Compose {
        for mount in &mut mounts {
            mount.target = absolute_target(&mount.target);
        }
    }
    if let Some(size_bytes) = service.parse("shm_size", parse::memory, findings) {
        mounts.push(Mount {
            source: MountSource::Tmpfs {
                size_bytes,
                mode: Some(0o1777),
                options: Vec::new(),
            },
            target: "/dev/shm".to_owned(),
            read_only: false,
        });
    }
    mounts
}

/// Resolves a relative target from the container's root. A target that cannot be meant that way, such as `~/data` or a
/// path of Windows, stays as it is, and the validation rejects it.
pub(super) fn absolute_target(target: &str) -> String {
    if target.starts_with(['/', '~', '{']) || target.contains([':', '\\']) {
        plain_path(target)
    } else {
        plain_path(&format!("/{target}"))
    }
}

fn read_mount(
    node: &Node,
    path: &str,
    known: &DeclaredObjects,
    settings: &mut BindSettings,
    findings: &mut Findings,
) -> Option<Mount> {
    let fields = FieldReader::open(node, path.to_owned(), keys::MOUNT, findings)?;
    let source = fields.text("source", findings);
    let Some(target) = fields.text("target", findings) else {
        findings.error(
            node.at,
            path,
            "target is missing; name the path in the container",
        );
        return None;
    };
    let mut reject = |text: String| {
        findings.error(node.at, path, text);
        None
    };
    let source = match (fields.get("type").and_then(Node::as_text), source) {
        (Some("bind"), Some(path)) => MountSource::Bind {
            path: path.to_owned(),
            options: bind(&fields, findings),
        },
        (Some("bind"), None) => {
            return reject("source is missing; name the path on the nodes".to_owned());
        }
        (Some("volume"), Some(name)) => match known.volumes.get(name) {
            Some(volume) => {
                settings.labels.extend(volume.standby_label.clone());
                of_volume(volume, &fields, findings)
            }
            None => return reject(unknown(name, known)),
        },
        (Some("volume"), None) => of_volume(&VolumeDefinition::default(), &fields, findings),
        (Some("tmpfs"), _) => in_memory(&fields, findings),
        (Some(other), _) => {
            return reject(format!(
                "mounts of type {other} are not supported; use volume, bind or tmpfs"
            ));
        }
        (None, _) => return reject("type is missing; write volume, bind or tmpfs".to_owned()),
    };
    for (key, fits) in [
        ("volume", matches!(source, MountSource::Volume { .. })),
        ("bind", matches!(source, MountSource::Bind { .. })),
        ("tmpfs", matches!(source, MountSource::Tmpfs { .. })),
    ] {
        if let Some(node) = fields.get(key).filter(|_| !fits) {
            let text = "this has no effect: it belongs to mounts of another type";
            findings.warning(node.key, &fields.path(key), text);
        }
    }
    match (
        fields.below("x-muster", keys::VOLUME_MUSTER, findings),
        &source,
    ) {
        (None, _) => {}
        (Some(extension), MountSource::Bind { path, .. }) => {
            let scope = scope(&extension, findings);
            settings
                .labels
                .extend(scope.map(|scope| (scope_label(path), scope.to_owned())));
            let standby_label = standby::volume_label(&extension, path, known, findings);
            settings.labels.extend(standby_label);
            settings.backups.extend(super::backups::read(
                &extension,
                &plain_path(path),
                findings,
            ));
        }
        (Some(extension), _) => findings.error(
            extension.at,
            &extension.path,
            "only a bind mount has these settings; for a volume, write them below volumes: at the \
             top level",
        ),
    }
    Some(Mount {
        source,
        target: plain_path(target),
        read_only: fields.truth("read_only", findings).unwrap_or_default(),
    })
}

/// Adds what the mount says about its volume.
fn of_volume(
    volume: &VolumeDefinition,
    mount: &FieldReader<'_>,
    findings: &mut Findings,
) -> MountSource {
    let VolumeDefinition {
        name, mut options, ..
    } = volume.clone();
    if let Some(volume_fields) = mount.below("volume", keys::MOUNT_VOLUME, findings) {
        options.no_copy = volume_fields.truth("nocopy", findings) == Some(true);
        options
            .labels
            .extend(volume_fields.pairs("labels", findings));
    }
    MountSource::Volume { name, options }
}

fn bind(mount: &FieldReader<'_>, findings: &mut Findings) -> BindOptions {
    let Some(bind_fields) = mount.below("bind", keys::MOUNT_BIND, findings) else {
        return BindOptions::default();
    };
    BindOptions {
        propagation: bind_fields.parse("propagation", parse::bind_propagation, findings),
        create_source: bind_fields.truth("create_host_path", findings) == Some(true),
    }
}

fn unknown(name: &str, known: &DeclaredObjects) -> String {
    let advice = match nearest(name, known.volumes.keys().map(String::as_str)) {
        Some(near) => format!("did you mean {near}?"),
        None => "add it below volumes: at the top level, or begin a path with ./ or /".to_owned(),
    };
    format!("there is no volume {name}; {advice}")
}

fn in_memory(mount: &FieldReader<'_>, findings: &mut Findings) -> MountSource {
    let tmpfs = mount.below("tmpfs", keys::MOUNT_TMPFS, findings);
    let size = tmpfs
        .as_ref()
        .and_then(|tmpfs| tmpfs.parse("size", parse::memory, findings));
    let mode = tmpfs.and_then(|tmpfs| files::mode(&tmpfs, 0o7777, findings));
    MountSource::Tmpfs {
        size_bytes: size.unwrap_or_default(),
        mode,
        options: Vec::new(),
    }
}

/// Reads `PATH[:OPTION,…]`.
fn tmpfs(text: &str, at: Location, path: &str, findings: &mut Findings) -> Mount {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let mut size_bytes = 0;
    let mut mode = None;
    let mut read_only = false;
    let mut others = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", size)) => match parse::memory(size) {
                Ok(size) => size_bytes = size,
                Err(error) => findings.error(at, path, error.to_string()),
            },
            Some(("mode", octal)) => match u32::from_str_radix(octal, 8) {
                Ok(octal) => mode = Some(octal),
                Err(_) => findings.error(
                    at,
                    path,
                    format!("{octal} is not a mode; write it like mode=1777"),
                ),
            },
            None if option == "ro" => read_only = true,
            None if option == "rw" => {}
            _ if is_tmpfs_option(option) => others.push(option.to_owned()),
            _ => findings.warning(
                at,
                path,
                format!(
                    "the option {option} has no effect; use size=N, mode=N, ro, {TMPFS_OPTIONS}"
                ),
            ),
        }
    }
    Mount {
        source: MountSource::Tmpfs {
            size_bytes,
            mode,
            options: others,
        },
        target: plain_path(target),
        read_only,
    }
}
