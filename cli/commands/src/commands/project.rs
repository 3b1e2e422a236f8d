//! `muster up` and `muster down`: a project with the conventions of Docker Compose. They are a front to
//! [`stack`](super::stack).

mod addresses;
mod archives;
pub mod down;
mod homes;
mod included_names;
mod mounts;
mod takeover;
#[cfg(test)]
mod tests;
pub mod up;

use std::path::{Path, PathBuf};

use muster_compose::{Dialect, Findings, LoadRequest, Project};
use muster_proto::v1::{self, find_project_response::PinnedVolume};
use muster_types::{project::SOURCE_LABEL, service::ServiceSpec};

use super::stack::{deploy::check_name, files::ComposeEnvironment};
use crate::{environment::CommandEnvironment, error::Error};

#[derive(clap::Args, Clone, Debug, Default)]
pub struct ProjectFlags {
    /// Compose file, or - for standard input; later files are merged over earlier ones
    ///
    /// Without this flag, the files are those of COMPOSE_FILE, or else compose.yaml or docker-compose.yml with its
    /// override file, in this directory or above it.
    #[arg(short, long, value_name = "PATH")]
    pub file: Vec<PathBuf>,
    /// Name of the stack (default: COMPOSE_PROJECT_NAME, name: in the file, or the directory's name)
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Read variables for the Compose files from this file instead of .env
    #[arg(long, value_name = "PATH")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile; '*' stands for all
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

impl ProjectFlags {
    fn load(
        &self,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Result<Project, Error> {
        self.project_name
            .iter()
            .try_for_each(|name| check_name(name))?;
        let request = LoadRequest {
            dialect: Dialect::Compose,
            files: self.file.clone(),
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            name: self.project_name.clone(),
        };
        let project = Project::load(&request, &ComposeEnvironment(environment), findings);
        if project.compose_name.is_empty() && !findings.has_errors() {
            return Err(Error::Usage(
                "the directory's name is no name for a stack; choose one with -p".to_owned(),
            ));
        }
        if !findings.has_errors() {
            check_name(&project.compose_name)?;
        }
        Ok(project)
    }
}

/// What the cluster has of a project before a deployment.
#[derive(Clone, Debug, Default)]
struct ClusterView {
    found: v1::FindProjectResponse,
    /// The stack's services.
    services: Vec<ServiceSpec>,
    /// Names of pinned volumes without a stack, such as imported and restored ones. They are listed only if the stack
    /// is not deployed, or Docker Compose has had it.
    ownerless: Vec<String>,
}

impl ClusterView {
    /// Returns whether the cluster has neither a service nor a volume of the stack.
    fn is_first_deployment(&self) -> bool {
        self.services.is_empty() && self.found.volumes.is_empty()
    }

    fn service(&self, name: &str) -> Option<&ServiceSpec> {
        self.services.iter().find(|spec| spec.name == name)
    }

    fn volume(&self, name: &str) -> Option<&PinnedVolume> {
        self.found.volumes.iter().find(|volume| volume.name == name)
    }

    fn volume_of(&self, source: &str) -> Option<&PinnedVolume> {
        let mut volumes = self.found.volumes.iter();
        volumes.find(|volume| {
            volume
                .labels
                .get(SOURCE_LABEL)
                .is_some_and(|own| own == source)
        })
    }

    fn is_pinned(&self, name: &str) -> bool {
        self.volume(name).is_some() || self.ownerless.iter().any(|other| other == name)
    }

    /// Returns whether this command runs on the node that has the data at the path, or will have it.
    fn is_with(&self, path: &Path) -> bool {
        let node = self
            .volume(&path.to_string_lossy())
            .map(|volume| &volume.node_name)
            .filter(|name| !name.is_empty());
        let mut own = self
            .found
            .nodes
            .iter()
            .filter(|(_, project)| project.has_directory);
        own.any(|(name, _)| node.is_none_or(|node| node == name))
    }

    /// Returns whether this command runs on a node.
    fn is_on_node(&self) -> bool {
        self.found
            .nodes
            .values()
            .any(|project| project.has_directory)
    }
}
