//! Finds the files, the directory and the variables of a project, as Docker Compose does.
//!
//! The files are those of the command line, or else those of `COMPOSE_FILE`, or else the ones with the usual names in
//! the working directory or above it. The project's directory is that of the first file, unless the command line
//! names one. The search then begins there.

use std::path::{Path, PathBuf};

use super::{COMMAND_LINE, LoadRequest, NAME_VARIABLE, ProjectLoader, ProjectScope, is_true};
use crate::variables::Variables;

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

impl<'a> ProjectLoader<'a> {
    /// Returns the Compose files, and the directory and the variables with which they are read.
    pub(super) fn discover(
        &mut self,
        request: &LoadRequest,
        working_dir: &Path,
    ) -> (Vec<PathBuf>, ProjectScope<'a>) {
        let mut variables = Variables::new(self.inputs);
        if let Some(name) = &request.name {
            variables.add(NAME_VARIABLE, name);
        }
        let env_files: Vec<_> = request
            .env_files
            .iter()
            .map(|path| working_dir.join(path))
            .collect();
        variables.add_files(
            env_files.iter().map(PathBuf::as_path),
            COMMAND_LINE,
            self.findings,
        );
        let reads_dotenv =
            env_files.is_empty() && !is_true(self.inputs.variable("COMPOSE_DISABLE_ENV_FILE"));
        let chosen_dir = request
            .project_dir
            .as_ref()
            .map(|dir| working_dir.join(dir));
        let search_dir = chosen_dir.as_deref().unwrap_or(working_dir);
        let mut files = request.files.clone();
        if files.is_empty() {
            // The `.env` of the working directory may set `COMPOSE_FILE`.
            if reads_dotenv {
                self.read_dotenv(search_dir, &mut variables);
            }
            files = self.search(search_dir, &variables);
        }
        let dir = chosen_dir
            .clone()
            .unwrap_or_else(|| project_dir(&files, working_dir));
        let is_dotenv_read = request.files.is_empty() && dir == search_dir;
        if reads_dotenv && !is_dotenv_read {
            self.read_dotenv(&dir, &mut variables);
        }
        (files, ProjectScope { dir, variables })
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
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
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
