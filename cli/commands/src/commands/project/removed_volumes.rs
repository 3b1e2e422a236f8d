//! Chooses the volumes that `muster down --volumes` removes. Pure.
//!
//! They are those that Compose would remove: the named volumes that the files define, and the volumes without a name.
//! A volume that stands for a directory of the project is a bind mount to Compose, so it stays. External volumes have
//! the stack's label too, so without the files only the stack's prefix shows that a volume is the project's.

use muster_compose::Stack;
use muster_proto::v1;
use muster_types::{project::SOURCE_LABEL, stack::owner};

/// What a `muster down` removes besides volumes.
#[derive(Debug)]
pub(super) struct ServiceRemoval<'a> {
    pub(super) stack: &'a str,
    /// `None` if the project has no files here.
    pub(super) declared: Option<&'a Stack>,
    /// Full names of the removed services.
    pub(super) services: Vec<&'a str>,
    pub(super) is_whole_project: bool,
}

impl ServiceRemoval<'_> {
    /// Returns whether the volume goes with the services.
    pub(super) fn includes(&self, volume: &v1::Volume) -> bool {
        let is_mounted_by_others = volume
            .services
            .iter()
            .any(|service| !self.services.contains(&service.as_str()));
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
        ] {
            let definition = StackVolume {
                name: name.to_owned(),
                is_external: name == "legacy",
            };
            declared.volumes.insert(name.to_owned(), definition);
        }
        for declared in [Some(&declared), None] {
            let mut removal = ServiceRemoval {
                stack: "shop",
                declared,
                services: vec!["shop_db"],
                is_whole_project: true,
            };
            assert_eq!(
                removed(&removal),
                ["shop_db", "shop_unused", "shop_db.1.store"]
            );
            removal.is_whole_project = false;
            assert_eq!(removed(&removal), ["shop_db", "shop_db.1.store"]);
        }
    }
}
