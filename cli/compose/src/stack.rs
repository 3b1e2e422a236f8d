//! A stack as values: the specs of its objects, and everything else that a deployment needs.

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
pub const IMAGE_LABEL: &str = "com.docker.stack.image";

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
    /// Only the dialect of Compose has any.
    pub project_mounts: Vec<ProjectMount>,
    /// Keys of the services whose tags each deployment looks up again.
    pub always_pulled: BTreeSet<String>,
}

/// A bind mount of a file or a directory that belongs to the project, and not to the nodes. The spec has it with its
/// path on the caller's machine, until the caller has decided where it is in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectMount {
    pub at: Location,
    /// Key of the service, which may belong to another profile.
    pub service: String,
    pub target: String,
    /// See [`muster_types::project`].
    pub source: String,
    pub path: PathBuf,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StackService {
    pub at: Location,
    /// Its name has the stack's prefix, and so have its networks and volumes.
    pub spec: ServiceSpec,
    pub depends_on: Vec<Dependency>,
    /// The file names the number of replicas. Otherwise, a deployment keeps the service's scale.
    pub has_replicas: bool,
    pub unset: UnsetRolloutKeys,
    pub build: Option<crate::build::Build>,
    /// The image must not come from a registry.
    pub never_pulls: bool,
}

/// Returns the name of a service in the cluster. It has no dots, because one separates it from the slot of a task.
/// A key that does not fit is shortened and gets a checksum. Its alias stays whole.
#[must_use]
pub fn service_name(stack: &str, key: &str) -> String {
    let room = muster_types::validate::NAME_BYTES_MAX.saturating_sub(stack.len() + 1);
    if key.len() > room {
        return format!("{stack}_{}", muster_types::project::word(key, room));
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
    /// Exists already, under this name.
    External(String),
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

#[derive(Clone, PartialEq, Eq)]
pub enum ContentSource {
    /// Exists already.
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
    /// Returns the services in waves. Each wave depends only on those before it. A cycle, which is
    /// an error of the file, goes into the last wave.
    #[must_use]
    pub fn waves(&self) -> Vec<Vec<&str>> {
        let mut waves: Vec<Vec<&str>> = Vec::new();
        let mut left: BTreeMap<&str, usize> = BTreeMap::new();
        let mut dependents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, service) in &self.services {
            let known = service
                .depends_on
                .iter()
                .filter(|on| self.services.contains_key(&on.service));
            left.insert(name, known.clone().count());
            for on in known {
                dependents.entry(&on.service).or_default().push(name);
            }
        }
        let mut wave: Vec<&str> = left
            .iter()
            .filter(|(_, count)| **count == 0)
            .map(|(name, _)| *name)
            .collect();
        while !wave.is_empty() {
            let mut next = Vec::new();
            for name in &wave {
                left.remove(name);
                for dependent in dependents.get(name).into_iter().flatten() {
                    if let Some(count) = left.get_mut(dependent) {
                        *count -= 1;
                        if *count == 0 {
                            next.push(*dependent);
                        }
                    }
                }
            }
            next.sort_unstable();
            waves.push(std::mem::replace(&mut wave, next));
        }
        if !left.is_empty() {
            waves.push(left.into_keys().collect());
        }
        waves
    }
}
