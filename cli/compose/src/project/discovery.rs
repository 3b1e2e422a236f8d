//! Finds the files and the variables of a project, as Docker Compose does.

use std::path::{Path, PathBuf};

use super::{COMMAND_LINE, LoadRequest, NAME_VARIABLE, ProjectLoader, ProjectScope, is_true};
use crate::variables::Variables;

/// The first one that exists counts.
const NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Returns the name that Compose makes of a directory's.
pub(super) fn normalized(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'));
    name.trim_start_matches(['-', '_']).to_owned()
}

impl<'a> ProjectLoader<'a> {
    pub(super) fn discover(
        &mut self,
        request: &LoadRequest,
        here: &Path,
    ) -> (Vec<PathBuf>, ProjectScope<'a>) {
        let mut variables = Variables::new(self.outside);
        if let Some(name) = &request.name {
            variables.add(NAME_VARIABLE, name);
        }
        let env_files: Vec<_> = request
            .env_files
            .iter()
            .map(|path| here.join(path))
            .collect();
        variables.add_files(
            env_files.iter().map(PathBuf::as_path),
            COMMAND_LINE,
            self.findings,
        );
        let reads_dotenv =
            env_files.is_empty() && !is_true(self.outside.variable("COMPOSE_DISABLE_ENV_FILE"));
        let mut files = request.files.clone();
        if files.is_empty() {
            if reads_dotenv {
                self.dotenv(here, &mut variables);
            }
            files = self.search(here, &variables);
        }
        let first = files.first().filter(|path| path.as_os_str() != "-");
        let dir = first.and_then(|first| here.join(first).parent().map(Path::to_owned));
        let dir = dir.unwrap_or_else(|| here.to_owned());
        if reads_dotenv && (dir != here || !request.files.is_empty()) {
            self.dotenv(&dir, &mut variables);
        }
        (files, ProjectScope { dir, variables })
    }

    fn search(&mut self, here: &Path, variables: &Variables<'_>) -> Vec<PathBuf> {
        let set = |name| variables.get(name).filter(|value| !value.is_empty());
        if let Some(listed) = set("COMPOSE_FILE") {
            let separator = set("COMPOSE_PATH_SEPARATOR");
            return listed
                .split(separator.as_deref().unwrap_or(":"))
                .map(PathBuf::from)
                .collect();
        }
        // A file that cannot be read gets its error later. The one in the directory above is another project.
        let exists = |path: &PathBuf| {
            !self
                .outside
                .read(path, 1)
                .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        };
        let first = |dir: &Path, names: [&str; 4]| {
            names.into_iter().map(|name| dir.join(name)).find(exists)
        };
        let found = here
            .ancestors()
            .find_map(|dir| Some([Some(first(dir, NAMES)?), first(dir, OVERRIDE_NAMES)]));
        if found.is_none() {
            let text = "there is no compose.yaml or docker-compose.yml in this directory or above it; change to \
                        the project's directory, or name its file with -f";
            self.findings.error(COMMAND_LINE, "", text);
        }
        found.into_iter().flatten().flatten().collect()
    }
}
