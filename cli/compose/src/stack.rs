//! A stack as plain values: the specs of its objects, and everything else that a deployment needs.
//!
//! [`Project::stack`](crate::Project::stack) builds it from the Compose files, and the commands send it to the
//! managers. An object has two names here. Its *key* is the name in the Compose file, such as `web`, and the maps use
//! that. Its spec has the name in the cluster, such as `shop_web`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use muster_types::{
    file::FileSpec, network::NetworkSpec, runs::UnsetRolloutKeys, service::ServiceSpec,
};

use crate::{Dialect, finding::Location};

/// Label of all objects of a stack, as `docker stack` sets it.
pub const NAMESPACE_LABEL: &str = muster_types::service::STACK_LABEL;
/// Label of a service with the image as the file has it.
pub const IMAGE_LABEL: &str = muster_types::service::IMAGE_LABEL;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    pub dialect: Dialect,
    /// Services by their key in the file.
    pub services: BTreeMap<String, StackService>,
    /// Networks that a service uses, by their key in the file.
    pub networks: BTreeMap<String, StackNetwork>,
    /// Named volumes that a service uses. Engines create them on the nodes of the tasks.
    pub volumes: BTreeMap<String, StackVolume>,
    /// Secrets and configs, including unused ones, but without the secrets that only builds use.
    pub files: Vec<StackFile>,
    /// A failed deployment pauses, and the services that it has updated are not rolled back.
    pub pauses_on_failure: bool,
    /// The only context through which the stack may be deployed.
    pub context: Option<String>,
    /// The secrets that builds use, by their keys. Those whose variable is not set are missing.
    pub build_secrets: BTreeMap<String, ContentSource>,
    /// The bind mounts of the project's own files. It is empty in the dialect of Swarm.
    pub project_mounts: Vec<ProjectMount>,
    /// Keys of the services whose tags each deployment looks up again.
    pub always_pulled: BTreeSet<String>,
    /// The active services that are not deployed this time, by their keys. Their specs may be incomplete.
    pub unselected: BTreeMap<String, StackService>,
}

/// A bind mount of a file or a directory that belongs to the project, and not to the nodes. The service's spec has the
/// mount with its path on the caller's machine, until the caller has decided where that data lives in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectMount {
    pub at: Location,
    /// Key of the service, which may belong to another profile.
    pub service: String,
    pub target: String,
    /// The path as the project has it, such as `./data`. See [`muster_types::project`].
    pub source: String,
    /// The absolute path on the caller's machine.
    pub path: PathBuf,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StackService {
    pub at: Location,
    /// The spec, in which the names of the service, its networks and its volumes have the stack's prefix.
    pub spec: ServiceSpec,
    pub depends_on: Vec<Dependency>,
    /// The file names the number of replicas. Otherwise, a deployment keeps the service's scale.
    pub has_replicas: bool,
    /// The settings of updates and rollbacks that the file leaves out.
    pub unset: UnsetRolloutKeys,
    pub build: Option<crate::build::Build>,
    /// The image must not come from a registry.
    pub never_pulls: bool,
}

/// Returns the name of a service in the cluster.
///
/// Dots become hyphens, because a dot separates the service from the slot in the name of a task. A key that is too long
/// is shortened and gets a checksum. The service's network alias is still the whole key.
#[must_use]
pub fn service_name(stack: &str, key: &str) -> String {
    let key_bytes_max = muster_types::validate::NAME_BYTES_MAX.saturating_sub(stack.len() + 1);
    if key.len() > key_bytes_max {
        return format!(
            "{stack}_{}",
            muster_types::project::word(key, key_bytes_max)
        );
    }
    format!("{stack}_{}", key.replace('.', "-"))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// Key of the service.
    pub service: String,
    pub condition: DependencyCondition,
}

/// State of a service that another one waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyCondition {
    Started,
    Healthy,
    Completed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StackNetwork {
    /// A network that must exist already, under this name.
    External(String),
    /// A network that the deployment creates.
    Own(Box<NetworkSpec>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackVolume {
    pub name: String,
    pub is_external: bool,
}

/// A secret or a config at the top level of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackFile {
    pub at: Location,
    pub spec: FileSpec,
    pub content: ContentSource,
}

/// Where the content of a secret or a config comes from.
#[derive(Clone, PartialEq, Eq)]
pub enum ContentSource {
    /// The secret or config must exist already.
    External,
    /// The file is missing, so the secret keeps the content that it has in the cluster.
    Deployed,
    /// The file that has the content. [`Stack::read_files`] replaces it with the content.
    Path(PathBuf),
    Bytes(Vec<u8>),
}

/// Shows no content, because it may be a password.
impl std::fmt::Debug for ContentSource {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ContentSource::External => out.write_str("External"),
            ContentSource::Deployed => out.write_str("Deployed"),
            ContentSource::Path(path) => out.debug_tuple("Path").field(path).finish(),
            ContentSource::Bytes(bytes) => write!(out, "Bytes({})", bytes.len()),
        }
    }
}

impl Stack {
    /// Returns the service with this key, whether it is selected or not.
    #[must_use]
    pub fn active_service(&self, key: &str) -> Option<&StackService> {
        self.services.get(key).or_else(|| self.unselected.get(key))
    }

    /// Returns the services in waves. Each wave depends only on those before it. A cycle, which is
    /// an error of the file, goes into the last wave.
    #[must_use]
    pub fn waves(&self) -> Vec<Vec<&str>> {
        let mut waves: Vec<Vec<&str>> = Vec::new();
        // For each service that is in no wave yet, the number of its dependencies that are in none either.
        let mut waiting: BTreeMap<&str, usize> = BTreeMap::new();
        let mut dependents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, service) in &self.services {
            let mut count = 0;
            for dependency in &service.depends_on {
                if self.services.contains_key(&dependency.service) {
                    count += 1;
                    dependents
                        .entry(&dependency.service)
                        .or_default()
                        .push(name);
                }
            }
            waiting.insert(name, count);
        }
        let mut wave: Vec<&str> = waiting
            .iter()
            .filter(|(_, count)| **count == 0)
            .map(|(name, _)| *name)
            .collect();
        while !wave.is_empty() {
            let mut next_wave = Vec::new();
            for name in &wave {
                waiting.remove(name);
                for dependent in dependents.get(name).into_iter().flatten() {
                    if let Some(count) = waiting.get_mut(dependent) {
                        *count -= 1;
                        if *count == 0 {
                            next_wave.push(*dependent);
                        }
                    }
                }
            }
            next_wave.sort_unstable();
            waves.push(wave);
            wave = next_wave;
        }
        if !waiting.is_empty() {
            waves.push(waiting.into_keys().collect());
        }
        waves
    }
}
