//! `include`: loads other projects, whose objects become part of the including one.
//!
//! An included project gives its services, networks, volumes, secrets and configs. The top-level keys that describe a
//! project as a whole, such as `name`, never reach the including project.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{ProjectLoader, ProjectScope, discovery, environment, services};
use crate::{
    finding::{Findings, Location},
    yaml::{Map, Node, Value},
};

/// An included project that has a `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedInclude {
    pub name: String,
    /// The keys of its services.
    pub services: BTreeSet<String>,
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
            self.named.push(NamedInclude { name, services });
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

    /// Reports the `x-muster` keys that only an included file sets. They guard a stack, so none is dropped unnoticed.
    pub(super) fn check(&self, root: &Node, findings: &mut Findings) {
        for (key, location) in &self.muster_keys {
            let of_project = root.get("x-muster").and_then(|settings| settings.get(key));
            if of_project.is_none_or(Node::is_null) {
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
            .filter_map(|entry| self.included(entry, scope))
            .collect()
    }

    fn included(&mut self, entry: &Node, scope: &ProjectScope<'a>) -> Option<Node> {
        let paths = |key: &str| -> Vec<PathBuf> {
            let node = match entry.as_text() {
                Some(_) if key == "path" => Some(entry),
                _ => entry.get(key),
            };
            let texts: Vec<&str> = match node.map(|node| &node.value) {
                Some(Value::List(list)) => list.iter().filter_map(Node::as_text).collect(),
                Some(Value::Text(text)) => vec![&text.text],
                Some(Value::Null | Value::Map(_)) | None => Vec::new(),
            };
            texts.into_iter().map(|text| scope.dir.join(text)).collect()
        };
        let files = paths("path");
        let Some(first) = files.first() else {
            let text = "an entry of include has no path; write it like - other/compose.yml";
            self.findings.error(entry.at, "include", text);
            return None;
        };
        let dir = match paths("project_directory").pop() {
            Some(dir) => dir,
            None => first
                .parent()
                .map_or_else(|| scope.dir.clone(), Path::to_path_buf),
        };
        self.enter(first, entry.at, |loader| {
            let mut variables = scope.variables.clone();
            let env_files = paths("env_file");
            if env_files.is_empty() {
                loader.dotenv(&dir, &mut variables);
            } else {
                variables.add_files(
                    env_files.iter().map(PathBuf::as_path),
                    entry.at,
                    loader.findings,
                );
            }
            let files: Vec<_> = files.iter().map(|path| (path.clone(), entry.at)).collect();
            let scope = ProjectScope { dir, variables };
            let mut root = loader.files(&files, &scope);
            // The including project does not know these variables.
            services(&mut root)
                .for_each(|service| environment::take_values(service, &scope.variables));
            loader.values.add(&root, &scope.variables);
            loader.included.add(&root, &scope.variables);
            loader.included_settings.take_from(&mut root);
            root
        })
    }
}
