//! `muster up`, `down`, `ps`, `logs` and the other commands for a project, by the conventions of Docker Compose.
//!
//! A project becomes an ordinary stack, so the commands end in [`stack`](super::stack) and [`service`](super::service).
//! `current` finds the project, and `names` its services. For `up`, this module adds what Compose takes for granted on
//! a single host. `homes` decides where the data of each bind mount lives in the cluster,
//! `mounts` rewrites the specs for that, and `archives` packs the files that travel with the stack. `takeover` finds
//! the data of a project that Docker Compose itself has run on a node.
//!
//! These modules speak of *sources*. A source is the path of a bind mount as the Compose file writes it, such as
//! `./data`. It is the same on every machine, although the absolute path that it stands for is not.

mod addresses;
mod archives;
mod bound_volumes;
pub(crate) mod current;
pub mod down;
pub mod exec;
mod first_nodes;
mod homes;
mod included_names;
pub mod logs;
mod mounts;
pub(in crate::commands) mod names;
mod networks;
mod one_off;
pub mod ps;
mod removed_volumes;
pub mod restart;
pub mod run;
mod selection;
pub mod start;
pub mod stop;
mod takeover;
#[cfg(test)]
mod tests;
pub mod up;

use std::path::{Path, PathBuf};

use muster_compose::{
    Dialect, Findings, LoadRequest, Project, project::selection::ServiceSelection,
};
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
    /// Directory for relative paths, .env and the default name (default: that of the first file)
    #[arg(long, value_name = "PATH")]
    pub project_directory: Option<PathBuf>,
    /// Read variables for the Compose files from this file instead of .env
    #[arg(long, value_name = "PATH")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile; '*' stands for all
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

impl ProjectFlags {
    /// Adds the flags that were typed before the command's name. They count as the earlier ones.
    pub(crate) fn add_leading(&mut self, leading: Self) {
        self.file.splice(..0, leading.file);
        self.project_name = self.project_name.take().or(leading.project_name);
        self.project_directory = self.project_directory.take().or(leading.project_directory);
        self.env_file.splice(..0, leading.env_file);
        self.profile.splice(..0, leading.profile);
    }

    /// Returns whether no flag is given.
    pub(crate) fn is_empty(&self) -> bool {
        !self.chooses_project() && self.env_file.is_empty() && self.profile.is_empty()
    }

    /// Returns the flags as a user types them.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
        for file in &self.file {
            add("-f", file.display().to_string());
        }
        if let Some(name) = &self.project_name {
            add("-p", name.clone());
        }
        if let Some(directory) = &self.project_directory {
            add("--project-directory", directory.display().to_string());
        }
        for file in &self.env_file {
            add("--env-file", file.display().to_string());
        }
        for profile in &self.profile {
            add("--profile", profile.clone());
        }
        words
    }

    /// Returns whether the flags name a project, in place of that of the working directory.
    fn chooses_project(&self) -> bool {
        self.project_name.is_some() || self.project_directory.is_some() || !self.file.is_empty()
    }

    /// Loads the project's files. Errors in the files go to `findings`; only an unusable flag or name fails it.
    fn load(
        &self,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Result<Project, Error> {
        self.load_selected(ServiceSelection::default(), environment, findings)
    }

    /// Like [`Self::load`], for a part of the project.
    fn load_selected(
        &self,
        selection: ServiceSelection,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Result<Project, Error> {
        if let Some(name) = &self.project_name {
            check_name(name)?;
        }
        // The search for the files would continue above a mistyped directory, and find another project.
        if let Some(directory) = &self.project_directory
            && !environment.dir()?.join(directory).is_dir()
        {
            return Err(Error::Usage(format!(
                "{} is no directory; check the path of --project-directory",
                directory.display()
            )));
        }
        let request = LoadRequest {
            dialect: Dialect::Compose,
            files: self.file.clone(),
            env_files: self.env_file.clone(),
            selection,
            profiles: self.profile.clone(),
            name: self.project_name.clone(),
            project_dir: self.project_directory.clone(),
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
    /// The project's pinned volumes, and what each node has of it under Docker Compose.
    project: v1::FindProjectResponse,
    /// The specs of the stack's deployed services.
    services: Vec<ServiceSpec>,
    /// The names of pinned volumes without a stack, such as imported and restored ones. They are listed only if the
    /// stack is not deployed, or if a node knows containers that Docker Compose has run for it.
    ownerless_volumes: Vec<String>,
}

impl ClusterView {
    /// Returns whether the cluster has neither a service nor a volume of the stack.
    fn is_first_deployment(&self) -> bool {
        self.services.is_empty() && self.project.volumes.is_empty()
    }

    fn service(&self, name: &str) -> Option<&ServiceSpec> {
        self.services.iter().find(|spec| spec.name == name)
    }

    /// Returns the project's pinned volume with this name. The name of data in a bind mount is its path on the node.
    fn volume(&self, name: &str) -> Option<&PinnedVolume> {
        self.project
            .volumes
            .iter()
            .find(|volume| volume.name == name)
    }

    /// Returns the pinned volume whose label says that it has the data of this source.
    fn volume_of_source(&self, source: &str) -> Option<&PinnedVolume> {
        let mut volumes = self.project.volumes.iter();
        volumes.find(|volume| {
            volume
                .labels
                .get(SOURCE_LABEL)
                .is_some_and(|label| label == source)
        })
    }

    /// Returns whether a volume of this name is pinned, either for the project or without a stack.
    fn is_pinned(&self, name: &str) -> bool {
        self.volume(name).is_some() || self.ownerless_volumes.iter().any(|volume| volume == name)
    }

    /// Returns whether this command runs on the node that has the data at `path`. If that data has no node yet, any
    /// node counts.
    fn is_on_node_of(&self, path: &Path) -> bool {
        match self.volume(&path.to_string_lossy()) {
            Some(volume) if !volume.node_name.is_empty() => {
                let node = self.project.nodes.get(&volume.node_name);
                node.is_some_and(|node| node.has_directory)
            }
            Some(_) | None => self.is_on_node(),
        }
    }

    /// Returns whether this command runs on a node, which shows in that a node sees the project's directory.
    fn is_on_node(&self) -> bool {
        self.project.nodes.values().any(|node| node.has_directory)
    }
}
