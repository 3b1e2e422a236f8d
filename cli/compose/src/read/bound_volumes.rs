//! *Bound volumes*: named volumes that stand for a directory of the project, as with
//! `driver_opts: {type: none, o: bind, device: ./data}`.
//!
//! The path exists only on the caller's machine, so `muster up` treats the mounts of such a volume like `./data`.

use std::path::Path;

use muster_types::{
    backup,
    mount::{BindOptions, MountSource, VolumeOptions},
    standby,
    volume::{SCOPE_LABEL, SCOPE_SHARED, scope_label},
};

use crate::{
    Project,
    canonical::SourceForm,
    stack::{ProjectMount, Stack, StackService},
    yaml::Node,
};

struct BoundVolume<'a> {
    name: &'a str,
    /// The absolute path on the caller's machine.
    path: &'a str,
    /// The path as the project has it.
    source: String,
}

impl Project {
    /// Turns the mounts of bound volumes into project mounts, and returns whether there were any. A volume stays as it
    /// is if `is_in_use` returns true for its name, because its data is on a node then.
    pub fn mount_bound_volumes(&self, stack: &mut Stack, is_in_use: impl Fn(&str) -> bool) -> bool {
        let mounts_before = stack.project_mounts.len();
        for (key, volume) in &stack.volumes {
            let node = self.root.get("volumes").and_then(|all| all.get(key));
            let Some(bound) = node.and_then(|node| self.bound_volume(&volume.name, node)) else {
                continue;
            };
            if volume.is_external || is_in_use(bound.name) {
                continue;
            }
            for (service_key, service) in &mut stack.services {
                let mut mounts = replace_mounts(service_key, service, &bound);
                stack.project_mounts.append(&mut mounts);
            }
        }
        stack.project_mounts.len() > mounts_before
    }

    /// Returns `None` unless the volume binds a path of the project, without any option that a bind mount would lose.
    fn bound_volume<'a>(&self, name: &'a str, node: &'a Node) -> Option<BoundVolume<'a>> {
        let options = node.get("driver_opts")?;
        let flags: Vec<&str> = options.text_of("o")?.split(',').collect();
        let is_bind = |flag: &&str| matches!(*flag, "bind" | "rbind");
        let is_plain_bind = flags.iter().any(is_bind)
            && flags
                .iter()
                .all(|flag| is_bind(flag) || matches!(*flag, "rw" | "defaults"));
        let driver = node.text_of("driver").unwrap_or(VolumeOptions::LOCAL);
        let path = options.text_of("device")?;
        if !is_plain_bind
            || driver != VolumeOptions::LOCAL
            || !path.starts_with('/')
            || path.contains("{{")
        {
            return None;
        }
        let source = self.project_source(SourceForm::of(node)?, Path::new(path))?;
        Some(BoundVolume { name, path, source })
    }
}

/// Turns the service's mounts of the volume into bind mounts, and returns them.
fn replace_mounts(
    key: &str,
    service: &mut StackService,
    volume: &BoundVolume<'_>,
) -> Vec<ProjectMount> {
    let mut project_mounts = Vec::new();
    let spec = &mut service.spec;
    for mount in &mut spec.task.container.mounts {
        let MountSource::Volume { name, options } = &mount.source else {
            continue;
        };
        let scope = options.labels.get(SCOPE_LABEL).cloned();
        // With the scope `shared`, the path is one that all nodes have.
        if name != volume.name || scope.as_deref() == Some(SCOPE_SHARED) {
            continue;
        }
        if let Some(scope) = scope {
            spec.labels.insert(scope_label(volume.path), scope);
        }
        for setting in backup::LABEL_KEYS {
            if let Some(value) = spec.labels.remove(&backup::label(volume.name, setting)) {
                spec.labels
                    .insert(backup::label(volume.path, setting), value);
            }
        }
        if let Some(value) = spec.labels.remove(&standby::volume_label(volume.name)) {
            spec.labels
                .insert(standby::volume_label(volume.path), value);
        }
        mount.source = MountSource::Bind {
            path: volume.path.to_owned(),
            options: BindOptions {
                propagation: None,
                create_source: true,
            },
        };
        project_mounts.push(ProjectMount {
            at: service.at,
            service: key.to_owned(),
            target: mount.target.clone(),
            source: volume.source.clone(),
            path: volume.path.into(),
            read_only: mount.read_only,
        });
    }
    project_mounts
}
