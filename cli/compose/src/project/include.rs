//! `include`: loads other projects, whose objects become part of the including one.
//!
//! An included project adds its services, networks, volumes, secrets and configs. It is read with its own directory and
//! its own variables. The top-level keys that describe a project as a whole, such as `name`, never reach the including
//! project.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{Dialect, ProjectLoader, ProjectScope, discovery, environment, services};
use crate::{
    finding::{Findings, Location},
    yaml::{Map, Node, Value},
};

/// An included project that has a `name`. Version 0.3 gave that name to the stack of the including project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedInclude {
    pub name: String,
    /// The keys of its services.
    pub services: BTreeSet<String>,
    pub origin: NameOrigin,
}

/// Where version 0.3 has found a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameOrigin {
    IncludedFile,
    /// The project's directory, by way of `name: ${COMPOSE_PROJECT_NAME:-other}`.
    Directory,
    /// The project as it is without `COMPOSE_ENV_FILES`.
    DefaultEnvFile,
}

impl NamedInclude {
    /// Returns a former name that comes from the project itself.
    pub(super) fn of_project(name: String, origin: NameOrigin) -> Self {
        Self {
            name,
            services: BTreeSet::new(),
            origin,
        }
    }
}

/// What the included files say about their own projects.
#[derive(Debug, Default)]
pub(super) struct IncludedSettings {
    pub(super) named: Vec<NamedInclude>,
    /// The keys below their top-level `x-muster`.
    muster_keys: Vec<(String, Location)>,
}

impl IncludedSettings {
    /// Removes the settings from the root of an included project. Unknown keys stay, so they get their error later.
    fn take_from(&mut self, root: &mut Node) {
        let name = root.text_of("name").map(discovery::normalized);
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let services = root.get("services").and_then(Node::as_map);
            let services = services.into_iter().flat_map(Map::keys).cloned().collect();
            self.named.push(NamedInclude {
                name,
                services,
                origin: NameOrigin::IncludedFile,
            });
        }
        let muster_keys = root.get("x-muster").and_then(Node::as_map);
        for (key, node) in muster_keys.into_iter().flatten() {
            if !node.is_null() {
                self.muster_keys.push((key.clone(), node.key));
            }
        }
        if let Some(keys) = root.as_map_mut() {
            keys.retain(|key, _| key != "name" && key != "version" && !key.starts_with("x-"));
        }
    }

    /// Reports each `x-muster` key that only an included file sets. Such keys protect a stack, for example from the
    /// wrong cluster, so none is dropped without an error.
    pub(super) fn check(&self, root: &Node, findings: &mut Findings) {
        for (key, location) in &self.muster_keys {
            let project_setting = root.get("x-muster").and_then(|settings| settings.get(key));
            if project_setting.is_none_or(Node::is_null) {
                let text = "a setting of an included file does not apply to the project that includes it; \
                            set the key in that project's own file, or remove it here";
                findings.error(*location, &format!("x-muster.{key}"), text);
            }
        }
    }
}

impl<'a> ProjectLoader<'a> {
    /// Loads the projects of `include`.
    pub(super) fn include(&mut self, includes: Node, scope: &ProjectScope<'a>) -> Vec<Node> {
        let list = match includes.value {
            Value::List(list) => list,
            Value::Null => return Vec::new(),
            Value::Text(_) | Value::Map(_) => {
                let text = "include is no list; write a dash before each path";
                self.findings.error(includes.at, "include", text);
                return Vec::new();
            }
        };
        list.iter()
            .filter_map(|entry| self.load_included(entry, scope))
            .collect()
    }

    /// Loads the project of one entry of `include`. Returns `None` if the entry has no path, or closes a cycle.
    fn load_included(&mut self, entry: &Node, scope: &ProjectScope<'a>) -> Option<Node> {
        let files = entry_paths(entry, "path", &scope.dir);
        let Some(first_file) = files.first() else {
            let text = "an entry of include has no path; write it like - other/compose.yml";
            self.findings.error(entry.at, "include", text);
            return None;
        };
        let dir = match entry_paths(entry, "project_directory", &scope.dir).pop() {
            Some(dir) => dir,
            None => first_file.parent().unwrap_or(&scope.dir).to_path_buf(),
        };
        self.enter(first_file, entry.at, |loader| {
            let included_scope = loader.included_scope(entry, dir, scope);
            loader.load_included_files(&files, entry.at, &included_scope, scope)
        })
    }

    /// Returns the scope of an included project in `dir`. It has the variables of the including project, and those of
    /// its own env files.
    fn included_scope(
        &mut self,
        entry: &Node,
        dir: PathBuf,
        outer_scope: &ProjectScope<'a>,
    ) -> ProjectScope<'a> {
        let mut variables = outer_scope.variables.clone();
        let env_files = entry_paths(entry, "env_file", &outer_scope.dir);
        if env_files.is_empty() {
            self.read_dotenv(&dir, &mut variables);
        } else {
            variables.add_files(
                env_files.iter().map(PathBuf::as_path),
                entry.at,
                &mut self.budget,
                self.findings,
            );
        }
        ProjectScope { dir, variables }
    }

    /// Merges the files of an included project. `at` is the place of its entry in `include`.
    fn load_included_files(
        &mut self,
        files: &[PathBuf],
        at: Location,
        scope: &ProjectScope<'a>,
        outer_scope: &ProjectScope<'a>,
    ) -> Node {
        let files: Vec<_> = files.iter().map(|path| (path.clone(), at)).collect();
        let main_variables = self
            .main_variables
            .get_or_insert_with(|| outer_scope.variables.clone())
            .clone();
        let mut root = self.load_files(&files, scope);
        // The including project does not know this project's variables, so they are applied or recorded now.
        for service in services(&mut root) {
            if self.dialect == Dialect::Compose {
                require_dependencies(service);
            }
            if self.dialect == Dialect::Compose && !self.budget.is_exceeded() {
                environment::check_inherited_values(
                    service,
                    &scope.variables,
                    &main_variables,
                    self.findings,
                );
            }
            environment::fill_missing_values(
                service,
                &scope.variables,
                &mut self.budget,
                self.findings,
            );
        }
        self.content_variables
            .add(&root, &scope.variables, &mut self.budget, self.findings);
        self.included_variables.add(&root, &scope.variables);
        self.included_settings.take_from(&mut root);
        root
    }
}

/// Writes out the default `required: true`, so it takes precedence over a project that is included later.
fn require_dependencies(service: &mut Map) {
    let dependencies = service.get_mut("depends_on").and_then(Node::as_map_mut);
    for dependency in dependencies.into_iter().flat_map(Map::values_mut) {
        let required = Node::plain(dependency.at, "true");
        if let Some(keys) = dependency.as_map_mut() {
            keys.entry("required".to_owned()).or_insert(required);
        }
    }
}

/// Returns the paths under a key of an entry of `include`, joined to `dir`. An entry that is a string is its own
/// `path`.
fn entry_paths(entry: &Node, key: &str, dir: &Path) -> Vec<PathBuf> {
    let node = match entry.as_text() {
        Some(_) if key == "path" => Some(entry),
        _ => entry.get(key),
    };
    let paths: Vec<&str> = match node.map(|node| &node.value) {
        Some(Value::List(list)) => list.iter().filter_map(Node::as_text).collect(),
        Some(Value::Text(text)) => vec![&text.text],
        Some(Value::Null | Value::Map(_)) | None => Vec::new(),
    };
    paths.into_iter().map(|path| dir.join(path)).collect()
}
