//! `volumes_from`, by which a service mounts what its *sources* mount. Only the dialect of Compose has it.
//!
//! This module copies the named volumes, the paths and the project mounts. It leaves the volumes without a name to the
//! managers, which also know those of the images, and lists the sources for them in a label.

use muster_types::{
    mount::{Mount, MountSource},
    parse::QuotedInput,
    project::VolumeSource,
    service::ServiceSpec,
    standby,
    volume::scope_label,
};

use super::fields::FieldReader;
use crate::{
    Dialect, Findings, Project,
    finding::Location,
    stack::{ProjectMount, Stack},
    yaml::Node,
};

const KEY: &str = "volumes_from";

/// One entry of `volumes_from`.
struct SourceEntry<'a> {
    at: Location,
    /// Key of the service.
    service: &'a str,
    read_only: bool,
}

/// Parses `SERVICE[:ro|:rw]`.
fn parse(text: &str, at: Location) -> Result<SourceEntry<'_>, String> {
    let (service, mode) = text.split_once(':').unwrap_or((text, "rw"));
    match (service, mode) {
        (_, "ro" | "rw") => Ok(SourceEntry {
            at,
            service,
            read_only: mode == "ro",
        }),
        ("container", _) => Err(
            "the volumes of a container cannot be found on all nodes; name its service, or mount its volumes by \
             their names"
                .to_owned(),
        ),
        (_, _) => Err(format!(
            "{} cannot be read; write it like data or data:ro",
            QuotedInput(text)
        )),
    }
}

/// Returns the keys of the service's sources, which have to start before it, and reports entries that are invalid.
pub(super) fn sources<'a>(
    service: &FieldReader<'a>,
    dialect: Dialect,
    findings: &mut Findings,
) -> Vec<&'a str> {
    let path = service.path(KEY);
    let mut keys = Vec::new();
    for (text, at) in service.strings(KEY, findings) {
        match (dialect, parse(text, at)) {
            (Dialect::Swarm, _) => {
                let text =
                    "only `muster up` has this key; name the volumes in both services instead";
                findings.unsupported(at, &path, text);
            }
            (Dialect::Compose, Ok(entry)) => keys.push(entry.service),
            (Dialect::Compose, Err(text)) => findings.unsupported(at, &path, text),
        }
    }
    keys
}

impl Project {
    /// Gives each service the mounts of its sources. Its own mounts win, and then those of the last source.
    pub(super) fn follow_volumes_from(&self, stack: &mut Stack, findings: &mut Findings) {
        // A source comes before its users, so it has the mounts of its own sources by then.
        let keys: Vec<String> = stack
            .waves()
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .collect();
        for key in &keys {
            let list = self.service(key).and_then(|node| node.get(KEY));
            for node in list.and_then(Node::as_list).into_iter().flatten().rev() {
                if let Some(text) = node.as_text()
                    && let Ok(entry) = parse(text, node.at)
                {
                    inherit(stack, key, &entry, findings);
                }
            }
        }
    }
}

/// Adds the mounts of one source to the service `key`.
fn inherit(stack: &mut Stack, key: &str, entry: &SourceEntry<'_>, findings: &mut Findings) {
    let Some(source) = stack.services.get(entry.service) else {
        return;
    };
    let source = source.spec.clone();
    if source.mode.is_job() || source.mode.is_global() {
        let text = format!(
            "{} is a job or a global service, which has no volumes without a name that others could share; name \
             the volumes in both services instead",
            entry.service
        );
        findings.unsupported(entry.at, &format!("services.{key}.{KEY}"), text);
        return;
    }
    let Some(service) = stack.services.get_mut(key) else {
        return;
    };
    let spec = &mut service.spec;
    add_source(spec, &source, entry.read_only);
    for mount in &source.task.container.mounts {
        if !can_be_copied(&source, mount) || spec.task.container.has_target(&mount.target) {
            continue;
        }
        let read_only = mount.read_only || entry.read_only;
        spec.task.container.mounts.push(Mount {
            read_only,
            ..mount.clone()
        });
        if let Some(label) = mount.bind_source().map(scope_label)
            && let Some(scope) = source.labels.get(&label)
        {
            spec.labels.entry(label).or_insert_with(|| scope.clone());
        }
        if let Some(label) = mount.data_source().map(standby::volume_label)
            && let Some(value) = source.labels.get(&label)
        {
            spec.labels.entry(label).or_insert_with(|| value.clone());
        }
        let mut project_mounts = stack.project_mounts.iter();
        let original = project_mounts
            .find(|original| original.service == entry.service && original.target == mount.target);
        if let Some(original) = original.cloned() {
            stack.project_mounts.push(ProjectMount {
                at: entry.at,
                service: key.to_owned(),
                read_only,
                ..original
            });
        }
    }
}

fn can_be_copied(source: &ServiceSpec, mount: &Mount) -> bool {
    match &mount.source {
        MountSource::Volume { name, .. } => !name.is_empty() && !source.keeps(mount),
        MountSource::Bind { .. } => true,
        // Docker does not share these either.
        MountSource::Tmpfs { .. } => false,
    }
}

/// Lists the source for the managers. Its own sources come before it, because their volumes take the place of its own.
fn add_source(spec: &mut ServiceSpec, source: &ServiceSpec, read_only: bool) {
    let mut added = source.volume_sources();
    added.push(VolumeSource {
        service: source.name.clone(),
        read_only,
    });
    let mut listed = spec.volume_sources();
    for mut entry in added {
        entry.read_only |= read_only;
        if listed.iter().all(|known| known.service != entry.service) {
            listed.push(entry);
        }
    }
    spec.set_volume_sources(&listed);
}
