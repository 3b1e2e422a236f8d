//! The names and labels by which `muster up` finds the stack and the data of a Compose project again.
//!
//! A source is a path as the project has it, such as `./data` or `~/.config/app`. It is the same on every machine
//! that deploys the project. The source of a volume without a name is its service and its target, such as `db:/data`.

pub mod created;
pub mod stopped;

use std::collections::BTreeMap;

use crate::{
    mount::{Mount, MountSource, VolumeOptions, plain_path},
    runs::ServiceRole,
    service::ServiceSpec,
    stack::owner,
    volume::{SCOPE_CLUSTER, SCOPE_LABEL},
};

/// Label with the source of a volume, or of a secret that has an archive of the source's files.
pub const SOURCE_LABEL: &str = "muster.source";
/// Label of a volume that began with files of the project, and gets their changes. Its value is `file` or `directory`.
pub const FILES_LABEL: &str = "muster.takes_files";

/// Label of the jobs of a project. Nothing else shows that `muster up` has deployed them.
pub const PROJECT_LABEL: &str = "muster.project";

/// Label of a service that says what becomes of the data in its volumes without a name, including those that its image
/// declares. Its value is [`KEEP`] or [`SCRATCH`].
pub const IMAGE_VOLUMES_LABEL: &str = "muster.image_volumes";
/// Each slot gets a pinned volume. That is the default for one replica.
pub const KEEP: &str = "keep";
/// The data is deleted with its task.
pub const SCRATCH: &str = "scratch";

/// Label of a kept volume that has taken the place of a mount without a name. A kept volume without this label stands
/// for a `VOLUME` of the image.
const REPLACES_MOUNT_LABEL: &str = "muster.replaces_mount";

/// Label of a service with `volumes_from`. It lists the services whose volumes without a name the service mounts too,
/// as in `shop_data:ro,shop_app`. If several of them have one target, the first counts.
pub const VOLUMES_FROM_LABEL: &str = "muster.volumes_from";

/// Label of a service with its external volumes whose names have the stack's prefix, separated by commas. Nothing else
/// distinguishes them from the project's own volumes. An empty value says that it has none, and no label says nothing.
pub const EXTERNAL_VOLUMES_LABEL: &str = "muster.external_volumes";

/// An entry of [`VOLUMES_FROM_LABEL`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSource {
    /// The name in the cluster.
    pub service: String,
    pub read_only: bool,
}

/// Maximum number of characters of a source in a name.
pub const WORD_MAX: usize = 40;

/// The rejection of `stack deploy` for a stack of `muster up`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "nothing was changed: stack {0} comes from `muster up`, and `muster stack deploy` gives its files another \
     meaning; run `muster up -p {0}` in the project's directory, with -f in place of -c"
)]
pub struct StackOfProject(pub String);

/// Fails if one of the cluster's `services` belongs to the stack and comes from `muster up`. `stack deploy` would
/// neither build the project's images nor send its files, and would start its services without their data.
pub fn check_is_no_project<'a>(
    stack: &str,
    mut services: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<(), StackOfProject> {
    if services.any(|spec| spec.is_of_project() && owner(&spec.labels) == Some(stack)) {
        return Err(StackOfProject(stack.to_owned()));
    }
    Ok(())
}

/// Returns the label of a service with the source of a bind mount, which has no labels of its own.
#[must_use]
pub fn source_label(path: &str) -> String {
    let path = plain_path(path).replace(char::is_whitespace, "");
    format!("{SOURCE_LABEL}.{path}")
}

/// Returns the relative path of a source that is below the project's directory.
#[must_use]
pub fn inside_project(source: &str) -> Option<&str> {
    let below = source.strip_prefix("./")?;
    below
        .split('/')
        .all(|part| !["", ".."].contains(&part))
        .then_some(below)
}

/// Turns a source into a word for the name of an object. The word has at most `max` bytes if that leaves room for a
/// checksum, which is appended unless the source is such a word already.
#[must_use]
pub fn word(source: &str, max: usize) -> String {
    let plain = source.trim_start_matches("./").trim_start_matches('/');
    let parts = plain.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut word = parts
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    let max = max.min(WORD_MAX);
    if word == plain && !word.is_empty() && !word.contains('-') && word.len() <= max {
        return word;
    }
    // FNV-1a. Names of volumes depend on it, so it must never change.
    let sum = source.bytes().fold(0x811c_9dc5_u32, |sum, byte| {
        (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    word.truncate(max.saturating_sub(9));
    format!("{word}-{sum:08x}")
        .trim_start_matches('-')
        .to_owned()
}

/// Returns the source of the volume without a name that the service has at this target.
#[must_use]
pub fn unnamed_source(service: &str, target: &str) -> String {
    format!("{service}:{}", plain_path(target))
}

impl Mount {
    /// Returns the source in the label of the mount's volume.
    #[must_use]
    pub fn project_source(&self) -> Option<&String> {
        self.volume_options()?.labels.get(SOURCE_LABEL)
    }
}

impl ServiceSpec {
    /// Returns whether `muster up` has deployed the service. Version 0.3 marked a job only if its project had no
    /// other services.
    #[must_use]
    pub fn is_of_project(&self) -> bool {
        self.task.has_compose_semantics || self.labels.contains_key(PROJECT_LABEL)
    }

    /// Returns a mount that keeps the data at the target from one task of a slot to the next, as Compose keeps a volume
    /// without a name.
    #[must_use]
    pub fn kept_volume(&self, target: &str) -> Mount {
        let word = word(&plain_path(target), WORD_MAX);
        self.kept_in(format!("{}.{{{{.Task.Slot}}}}.{word}", self.name), target)
    }

    /// Like [`Self::kept_volume`], for data that is in the volume `name` already.
    #[must_use]
    pub fn kept_in(&self, name: String, target: &str) -> Mount {
        let target = plain_path(target);
        let source = unnamed_source(&self.name, &target);
        let options = VolumeOptions {
            labels: BTreeMap::from([(SOURCE_LABEL.to_owned(), source)]),
            ..VolumeOptions::default()
        };
        Mount {
            source: MountSource::Volume { name, options },
            target,
            read_only: false,
        }
    }

    /// Mounts a [kept volume](Self::kept_volume) in place of the nameless one at its target.
    ///
    /// If the target has no mount, the volume is added, unless it once replaced a mount. That mount has been removed
    /// then, and the volume goes with it.
    pub fn add_kept(&mut self, mut kept: Mount) {
        let container = &mut self.task.container;
        let mut mounts = container.mounts.iter_mut();
        if let Some(nameless) =
            mounts.find(|mount| mount.is_nameless() && mount.is_at(&kept.target))
        {
            if let MountSource::Volume { options, .. } = &mut kept.source {
                let mut wanted = nameless.volume_options().cloned().unwrap_or_default();
                let labels = &mut wanted.labels;
                labels.extend(options.labels.remove_entry(SOURCE_LABEL));
                labels.insert(REPLACES_MOUNT_LABEL.to_owned(), "true".to_owned());
                *options = wanted;
            }
            *nameless = kept;
        } else if !container.has_target(&kept.target) && !replaces_mount(&kept) {
            container.mounts.push(kept);
        }
    }

    /// Returns the entries of [`VOLUMES_FROM_LABEL`].
    #[must_use]
    pub fn volume_sources(&self) -> Vec<VolumeSource> {
        let Some(list) = self.labels.get(VOLUMES_FROM_LABEL) else {
            return Vec::new();
        };
        let mut sources = Vec::new();
        for entry in list.split(',') {
            let read_only_service = entry.strip_suffix(":ro");
            sources.push(VolumeSource {
                service: read_only_service.unwrap_or(entry).to_owned(),
                read_only: read_only_service.is_some(),
            });
        }
        sources
    }

    /// Writes [`VOLUMES_FROM_LABEL`].
    pub fn set_volume_sources(&mut self, sources: &[VolumeSource]) {
        let mut entries = Vec::new();
        for VolumeSource { service, read_only } in sources {
            let suffix = if *read_only { ":ro" } else { "" };
            entries.push(format!("{service}{suffix}"));
        }
        self.labels
            .insert(VOLUMES_FROM_LABEL.to_owned(), entries.join(","));
    }

    /// Mounts the [kept volumes](Self::kept_volume) of the first replica of `source`. They replace this service's own
    /// kept volumes at the same targets, and no other mount.
    pub fn mount_kept_volumes_of(&mut self, source: &Self, read_only: bool) {
        let source_mounts = source.task.container.mounts.iter();
        for kept in source_mounts.filter(|mount| source.keeps(mount)) {
            let mut mounts = std::mem::take(&mut self.task.container.mounts);
            mounts.retain(|mount| !(mount.is_at(&kept.target) && self.keeps(mount)));
            self.task.container.mounts = mounts;
            if self.task.container.has_target(&kept.target) {
                continue;
            }
            let mut shared = kept.clone();
            shared.read_only |= read_only;
            if let MountSource::Volume { name, options } = &mut shared.source {
                *name = name.replace("{{.Task.Slot}}", "1");
                // All replicas of this service then run on the node with the data.
                options
                    .labels
                    .insert(SCOPE_LABEL.to_owned(), SCOPE_CLUSTER.to_owned());
            }
            self.task.container.mounts.push(shared);
        }
    }

    /// The inverse of [`Self::add_kept`], for all kept volumes.
    pub fn remove_kept(&mut self) {
        for mut mount in std::mem::take(&mut self.task.container.mounts) {
            if self.keeps(&mount) {
                if !replaces_mount(&mount) {
                    continue;
                }
                if let MountSource::Volume { name, options } = &mut mount.source {
                    name.clear();
                    options.labels.remove(SOURCE_LABEL);
                    options.labels.remove(REPLACES_MOUNT_LABEL);
                }
            }
            self.task.container.mounts.push(mount);
        }
    }

    /// Returns whether the service's containers can have data in a volume without a name, and nobody has declared that
    /// data to be scratch space.
    #[must_use]
    pub fn may_have_undeclared_data(&self) -> bool {
        !self.mode.is_job()
            && self.mode.replicas() != Some(0)
            && self.role == ServiceRole::Ordinary
            && !self.task.has_compose_semantics
            && !self.has_scratch_volumes()
    }

    /// Returns whether the data in the image's volumes is deleted with its task on purpose.
    #[must_use]
    pub fn has_scratch_volumes(&self) -> bool {
        let choice = self.labels.get(IMAGE_VOLUMES_LABEL);
        choice.is_some_and(|choice| choice == SCRATCH)
    }

    /// Returns whether the mount stands for a volume without a name.
    #[must_use]
    pub fn keeps(&self, mount: &Mount) -> bool {
        mount.project_source() == Some(&unnamed_source(&self.name, &mount.target))
    }
}

fn replaces_mount(kept: &Mount) -> bool {
    let options = kept.volume_options();
    options.is_some_and(|options| options.labels.contains_key(REPLACES_MOUNT_LABEL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_from_replaces_only_the_own_volumes_without_a_name() {
        let mut source = ServiceSpec::new("shop_data", "app:1");
        let kept = ["/a", "/b", "/c"].map(|target| source.kept_volume(target));
        source.task.container.mounts = kept.into();
        let mut spec = ServiceSpec::new("shop_web", "app:1");
        let named = Mount {
            source: MountSource::volume("named"),
            target: "/b".to_owned(),
            read_only: false,
        };
        spec.task.container.mounts = vec![spec.kept_volume("/a"), named];
        spec.mount_kept_volumes_of(&source, true);
        let mounts = spec.task.container.mounts.iter();
        let shown: Vec<_> = mounts
            .map(|mount| (mount.data_source(), mount.read_only))
            .collect();
        assert_eq!(
            shown,
            [
                (Some("named"), false),
                (Some("shop_data.1.a"), true),
                (Some("shop_data.1.c"), true)
            ]
        );
    }

    #[test]
    fn sources_keep_their_words_for_good() {
        let sources = [
            "./data",
            "./data/db",
            "./data-db",
            "../data",
            "~/data",
            ".",
            "./é",
            "/var/lib/app",
        ];
        let words = "data data-db-7fde7e19 data-db-786f7363 data-b0aa5286 data-dfd13c7a 2b0c98f1 38a4abd6 \
                     var-lib-app-38219daf";
        assert_eq!(sources.map(|source| word(source, 40)).join(" "), words);
        assert_eq!(word(&"./long".repeat(50), 20).len(), 20);
    }
}
