//! Chooses the volumes that `muster down --volumes` removes. Pure.
//!
//! They are those that Compose would remove: the named volumes that the files define, and the volumes without a name.
//! A volume that stands for a directory of the project is a bind mount to Compose, so it stays. External volumes have
//! the stack's label too. So without the files, a named volume goes only if it has the stack's prefix, and each service
//! that mounts it has a list of external volumes without it.

use muster_compose::Stack;
use muster_proto::v1;
use muster_types::{
    mount::Mount,
    project::{EXTERNAL_VOLUMES_LABEL, SOURCE_LABEL},
    service::ServiceSpec,
    stack::owner,
};

use super::ClusterView;

/// Gives [`EXTERNAL_VOLUMES_LABEL`] to the services that mount a volume with the stack's prefix.
pub(super) fn mark_external_volumes(stack: &mut Stack, cluster: &ClusterView) {
    let prefix = format!("{}_", stack.name);
    for service in stack.services.values_mut() {
        let mounted = volumes_with_prefix(&service.spec, &prefix);
        if mounted.is_empty() {
            continue;
        }
        let names: Vec<&str> = stack
            .volumes
            .values()
            .filter(|volume| volume.is_external)
            .map(|volume| volume.name.as_str())
            .filter(|name| mounted.contains(name))
            .collect();
        // An empty label would change a service that version 0.3 has deployed, and so run its jobs again.
        let is_unmarked = cluster.service(&service.spec.name).is_some_and(|deployed| {
            !deployed.labels.contains_key(EXTERNAL_VOLUMES_LABEL)
                && !volumes_with_prefix(deployed, &prefix).is_empty()
        });
        if names.is_empty() && is_unmarked {
            continue;
        }
        let labels = &mut service.spec.labels;
        labels.insert(EXTERNAL_VOLUMES_LABEL.to_owned(), names.join(","));
    }
}

fn volumes_with_prefix<'a>(spec: &'a ServiceSpec, prefix: &str) -> Vec<&'a str> {
    let mounts = spec.task.container.mounts.iter();
    mounts
        .filter_map(Mount::data_source)
        .filter(|name| name.starts_with(prefix))
        .collect()
}

/// Returns whether the service shows that the volume is not external. A service without the label shows nothing.
fn mounts_as_own(spec: &ServiceSpec, volume: &str) -> bool {
    let Some(external) = spec.labels.get(EXTERNAL_VOLUMES_LABEL) else {
        return false;
    };
    spec.is_of_project()
        && !external.split(',').any(|name| match name.split_once("{{") {
            Some((start, _)) => volume.starts_with(start),
            None => volume == name,
        })
}

/// What a `muster down` removes besides volumes.
#[derive(Debug)]
pub(super) struct ServiceRemoval<'a> {
    pub(super) stack: &'a str,
    /// `None` if the project has no files here.
    pub(super) declared: Option<&'a Stack>,
    /// The removed services.
    pub(super) services: Vec<&'a ServiceSpec>,
    pub(super) is_whole_project: bool,
}

impl ServiceRemoval<'_> {
    /// Returns whether the volume goes with the services.
    pub(super) fn includes(&self, volume: &v1::Volume) -> bool {
        self.is_candidate(volume) && !self.is_in_doubt(volume)
    }

    /// Returns whether the volume stays only because it may be external.
    pub(super) fn is_in_doubt(&self, volume: &v1::Volume) -> bool {
        if self.declared.is_some() || volume.labels.contains_key(SOURCE_LABEL) {
            return false;
        }
        let is_own = !volume.services.is_empty()
            && self
                .services
                .iter()
                .filter(|spec| volume.services.contains(&spec.name))
                .all(|spec| mounts_as_own(spec, &volume.name));
        !is_own && self.is_candidate(volume)
    }

    fn is_candidate(&self, volume: &v1::Volume) -> bool {
        let is_mounted_by_others = volume
            .services
            .iter()
            .any(|name| self.services.iter().all(|spec| spec.name != *name));
        let is_concerned = self.is_whole_project || !volume.services.is_empty();
        is_concerned && !is_mounted_by_others && self.is_volume_of_project(volume)
    }

    fn is_volume_of_project(&self, volume: &v1::Volume) -> bool {
        let volume_owner = owner(&volume.labels);
        if !volume.host_path.is_empty() || volume_owner.is_some_and(|stack| stack != self.stack) {
            return false;
        }
        let prefix = format!("{}_", self.stack);
        if let Some(source) = volume.labels.get(SOURCE_LABEL) {
            // The source of a volume without a name is its service and its target.
            return source.starts_with(&prefix) && source.contains(":/");
        }
        let Some(declared) = self.declared else {
            return volume_owner.is_some() && volume.name.starts_with(&prefix);
        };
        let definitions: Vec<_> = declared
            .volumes
            .values()
            .filter(|definition| match definition.name.split_once("{{") {
                Some((start, _)) => volume_owner.is_some() && volume.name.starts_with(start),
                None => definition.name == volume.name,
            })
            .collect();
        !definitions.is_empty() && definitions.iter().all(|definition| !definition.is_external)
    }
}

#[cfg(test)]
mod tests {
    use muster_compose::stack::{NAMESPACE_LABEL, StackVolume};

    use super::*;

    fn volume(name: &str, stack: &str, source: Option<&str>, services: &[&str]) -> v1::Volume {
        let mut volume = v1::Volume {
            name: name.to_owned(),
            services: services.iter().map(|name| (*name).to_owned()).collect(),
            ..v1::Volume::default()
        };
        volume
            .labels
            .insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
        if let Some(source) = source {
            volume
                .labels
                .insert(SOURCE_LABEL.to_owned(), source.to_owned());
        }
        volume
    }

    fn removed(removal: &ServiceRemoval<'_>) -> Vec<String> {
        let on_host = v1::Volume {
            host_path: "/srv/media".to_owned(),
            ..volume("shop_media", "shop", None, &[])
        };
        let volumes = [
            volume("shop_db", "shop", None, &["shop_db"]),
            volume("shop_unused", "shop", None, &[]),
            volume(
                "shop_db.1.store",
                "shop",
                Some("shop_db:/store"),
                &["shop_db"],
            ),
            volume("shop_project.data", "shop", Some("./data"), &["shop_db"]),
            volume("shop_shared", "shop", None, &["shop_db", "blog_web"]),
            volume("legacy", "shop", None, &["shop_db"]),
            volume("shop_legacy", "shop", None, &["shop_db"]),
            volume("shop_old_db", "shop_old", None, &[]),
            on_host,
        ];
        let removed = volumes
            .into_iter()
            .filter(|volume| removal.includes(volume));
        removed.map(|volume| volume.name).collect()
    }

    #[test]
    fn only_what_compose_would_remove_goes() {
        let mut declared = Stack::default();
        for name in [
            "shop_db",
            "shop_unused",
            "shop_shared",
            "shop_media",
            "shop_old_db",
            "legacy",
            "shop_legacy",
        ] {
            let definition = StackVolume {
                name: name.to_owned(),
                is_external: name.ends_with("legacy"),
            };
            declared.volumes.insert(name.to_owned(), definition);
        }
        let mut db = ServiceSpec::new("shop_db", "app:1");
        db.task.has_compose_semantics = true;
        db.labels
            .insert(EXTERNAL_VOLUMES_LABEL.to_owned(), "shop_legacy".to_owned());
        for declared in [Some(&declared), None] {
            let mut removal = ServiceRemoval {
                stack: "shop",
                declared,
                services: vec![&db],
                is_whole_project: true,
            };
            let mut expected = vec!["shop_db", "shop_unused", "shop_db.1.store"];
            if declared.is_none() {
                expected.retain(|name| *name != "shop_unused");
            }
            assert_eq!(removed(&removal), expected);
            removal.is_whole_project = false;
            assert_eq!(removed(&removal), ["shop_db", "shop_db.1.store"]);
        }
    }

    #[test]
    fn without_the_files_the_named_volumes_of_version_0_3_stay() {
        let mut db = ServiceSpec::new("shop_db", "app:1");
        db.task.has_compose_semantics = true;
        let removal = ServiceRemoval {
            stack: "shop",
            declared: None,
            services: vec![&db],
            is_whole_project: true,
        };
        assert_eq!(removed(&removal), ["shop_db.1.store"]);
    }
}
