//! Finds the files, the directory and the variables of a project, as Docker Compose does.
//!
//! The files are those of the command line, or else those of `COMPOSE_FILE`, or else the ones with the usual names in
//! the working directory or above it. The project's directory is that of the first file, unless the command line
//! names one. The search then begins there.

use std::{
    io,
    path::{Path, PathBuf},
};

use muster_types::parse::{self, QuotedInput};

use super::{COMMAND_LINE, Dialect, LoadRequest, ProjectLoader, ProjectScope};
use crate::{
    ProjectInputs,
    variables::{NAME_VARIABLE, Variables},
};

pub(super) const ENV_FILES_VARIABLE: &str = "COMPOSE_ENV_FILES";
const DISABLE_VARIABLE: &str = "COMPOSE_DISABLE_ENV_FILE";

/// The names of a project's main file. The first one that exists counts.
const NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// The names of the file that is merged over the main file. The first one that exists counts.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Returns the project name that Docker Compose derives from a name: lower case, and without other characters than
/// letters, digits, `-` and `_`.
pub(super) fn normalized(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'));
    name.trim_start_matches(['-', '_']).to_owned()
}

/// The caller's files and variables without `COMPOSE_ENV_FILES`, which version 0.3 ignored.
pub(super) struct WithoutEnvFiles<'a>(pub(super) &'a dyn ProjectInputs);

impl ProjectInputs for WithoutEnvFiles<'_> {
    fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>> {
        self.0.read(path, max)
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.variable(name).filter(|_| name != ENV_FILES_VARIABLE)
    }

    fn dir(&self) -> io::Result<PathBuf> {
        self.0.dir()
    }
}

impl<'a> ProjectLoader<'a> {
    /// Returns the Compose files, and the directory and the variables with which they are read.
    pub(super) fn discover(
        &mut self,
        request: &LoadRequest,
        working_dir: &Path,
    ) -> (Vec<PathBuf>, ProjectScope<'a>) {
        let mut variables = Variables::new(self.inputs, self.dialect);
        match (self.dialect, &request.name) {
            (Dialect::Swarm, Some(name)) => variables.add(NAME_VARIABLE, name),
            (Dialect::Swarm, None) => {}
            // `sudo` and cron jobs lack this variable.
            (Dialect::Compose, _) => variables.add("PWD", &working_dir.to_string_lossy()),
        }
        let env_files = self.env_files(request, working_dir);
        variables.add_chosen_files(
            env_files.iter().map(PathBuf::as_path),
            COMMAND_LINE,
            &mut self.budget,
            self.findings,
        );
        let mut reads_dotenv = env_files.is_empty() && !self.is_dotenv_disabled(&variables);

        // `..` is resolved, because the search would otherwise pass through the working directory.
        let origin = self.origin(working_dir, false);
        let chosen_dir = request
            .project_dir
            .as_ref()
            .map(|dir| origin.path(&working_dir.join(dir).to_string_lossy()));
        // Without a file on the command line, the `.env` of the working directory may set `COMPOSE_FILE`.
        let first_dir = chosen_dir
            .clone()
            .unwrap_or_else(|| project_dir(&request.files, working_dir));
        if reads_dotenv {
            self.read_dotenv(&first_dir, &mut variables);
            // The file can disable itself. Docker Compose has taken its own settings from it by then.
            if self.dialect == Dialect::Compose && self.is_dotenv_disabled(&variables) {
                variables.retain_with_prefix("COMPOSE_");
                variables.add("PWD", &working_dir.to_string_lossy());
                reads_dotenv = false;
            }
        }
        let files = if request.files.is_empty() {
            self.search(&first_dir, &variables)
        } else {
            request.files.clone()
        };
        let dir = chosen_dir.unwrap_or_else(|| project_dir(&files, working_dir));
        if reads_dotenv && dir != first_dir {
            self.read_dotenv(&dir, &mut variables);
        }
        (files, ProjectScope { dir, variables })
    }

    /// Returns the files that are read instead of `.env`: those of the command line, or else of `COMPOSE_ENV_FILES`.
    fn env_files(&self, request: &LoadRequest, working_dir: &Path) -> Vec<PathBuf> {
        if self.dialect == Dialect::Swarm || !request.env_files.is_empty() {
            let paths = request.env_files.iter();
            return paths.map(|path| working_dir.join(path)).collect();
        }
        let origin = self.origin(working_dir, false);
        let paths = self.inputs.variable(ENV_FILES_VARIABLE).unwrap_or_default();
        paths
            .split(',')
            .filter(|path| !path.is_empty())
            .map(|path| origin.path(path))
            .collect()
    }

    fn is_dotenv_disabled(&mut self, variables: &Variables<'_>) -> bool {
        let Some(value) = variables.get(DISABLE_VARIABLE) else {
            return false;
        };
        let is_on = matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "yes");
        if self.dialect == Dialect::Swarm {
            return is_on;
        }
        parse::truth(&value).unwrap_or_else(|_| {
            let text = format!(
                "muster reads {} in {DISABLE_VARIABLE} as {is_on}, but `docker compose` rejects it; set it to \
                 true or false",
                QuotedInput(&value)
            );
            self.findings.warning(COMMAND_LINE, "", text);
            is_on
        })
    }

    /// Returns the files of a project whose command line names none.
    fn search(&mut self, working_dir: &Path, variables: &Variables<'_>) -> Vec<PathBuf> {
        let non_empty_variable = |name| variables.get(name).filter(|value| !value.is_empty());
        if let Some(paths) = non_empty_variable("COMPOSE_FILE") {
            let separator = non_empty_variable("COMPOSE_PATH_SEPARATOR");
            return paths
                .split(separator.as_deref().unwrap_or(":"))
                .map(PathBuf::from)
                .collect();
        }
        if variables.get("COMPOSE_FILE").is_some() {
            let text = "muster ignores an empty COMPOSE_FILE, but `docker compose` rejects it; unset the variable";
            self.findings.warning(COMMAND_LINE, "", text);
        }
        for dir in working_dir.ancestors() {
            if let Some(main_file) = self.first_existing(dir, NAMES) {
                let mut files = vec![main_file];
                files.extend(self.first_existing(dir, OVERRIDE_NAMES));
                return files;
            }
        }
        let text = "there is no compose.yaml or docker-compose.yml in this directory or above it; change to \
                    the project's directory, or name its file with -f";
        self.findings.error(COMMAND_LINE, "", text);
        Vec::new()
    }

    /// Returns the first of these files that exists in `dir`. An unreadable file counts, and gets its error later.
    /// Skipping it could load the project of a directory above.
    fn first_existing(&self, dir: &Path, names: [&str; 4]) -> Option<PathBuf> {
        let mut paths = names.into_iter().map(|name| dir.join(name));
        paths.find(|path| match self.inputs.read(path, 1) {
            Ok(_) => true,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        })
    }
}

/// Returns the directory of the first file, or the working directory if that file is the standard input.
fn project_dir(files: &[PathBuf], working_dir: &Path) -> PathBuf {
    if let Some(first_file) = files.first()
        && first_file.as_os_str() != "-"
        && let Some(parent) = working_dir.join(first_file).parent()
    {
        return parent.to_owned();
    }
    working_dir.to_owned()
}
