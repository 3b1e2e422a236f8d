//! Resolves `env_file` and `label_file`. It reads those files, and adds their values to a service's `environment` and
//! `labels`. A later file overrides an earlier one, and a value in the Compose file overrides them all.
//!
//! The files are read after all merging, and only for active services. A file that an included project names is still
//! read with the variables of that project.

use std::{collections::BTreeMap, path::Path};

use muster_types::parse::{self, EnvEntry, ValueWarning};

use crate::{
    ProjectInputs, dotenv,
    finding::{Findings, Location},
    variables::{self, Variables},
    yaml::{Map, Node, Value},
};

/// Maximum size of an env file.
const BYTES_MAX: u64 = 1 << 20;

/// The name, the value and the place of each line of a file. `None` stands for the value of the caller's variable.
type Entries = Vec<(String, Option<String>, Location)>;

/// Everything that decides which entries a file has.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EnvFile {
    path: String,
    /// The file is in the dialect of `docker stack deploy`.
    is_raw: bool,
    /// The index of the included project that names the file, or `None` for the main project.
    project: Option<usize>,
}

/// Gives each name without a value, in `environment` and in the arguments of the build, the value of the variable with
/// that name.
pub(super) fn fill_missing_values(service: &mut Map, variables: &Variables<'_>) {
    if let Some(environment) = service.get_mut("environment") {
        fill_mapping(environment, variables);
    }
    if let Some(build) = service.get_mut("build").and_then(Node::as_map_mut)
        && let Some(arguments) = build.get_mut("args")
    {
        fill_mapping(arguments, variables);
    }
}

fn fill_mapping(mapping: &mut Node, variables: &Variables<'_>) {
    let Some(entries) = mapping.as_map_mut() else {
        return;
    };
    for (name, node) in entries {
        if let Some(value) = variables.get(name)
            && matches!(node.value, Value::Null)
        {
            node.value = Node::text(node.at, value).value;
        }
    }
}

/// The variables of the included projects, which are kept for reading their env files.
#[derive(Debug, Default)]
pub(super) struct IncludedVariables<'a> {
    projects: Vec<Variables<'a>>,
    /// For the place of each entry of `env_file` or `label_file`, the index of the project that has it.
    entries: BTreeMap<Location, usize>,
}

impl<'a> IncludedVariables<'a> {
    /// Records the variables of an included project for the files that its services name. The entries of a project that
    /// it includes in turn were recorded before, and keep their variables.
    pub(super) fn add(&mut self, root: &Node, variables: &Variables<'a>) {
        let services = root.get("services").and_then(Node::as_map);
        for service in services.into_iter().flat_map(Map::values) {
            for key in ["env_file", "label_file"] {
                let files = service.get(key).and_then(Node::as_list);
                for file in files.into_iter().flatten() {
                    self.entries.entry(file.at).or_insert(self.projects.len());
                }
            }
        }
        self.projects.push(variables.clone());
    }
}

/// Reads the env files and label files of services. A file that several services name is read and reported only once.
#[derive(Debug)]
pub(super) struct EnvFileReader<'a, 'b> {
    pub(super) inputs: &'b dyn ProjectInputs,
    pub(super) variables: &'a Variables<'b>,
    pub(super) included: &'a IncludedVariables<'b>,
    pub(super) findings: &'a mut Findings,
    cache: BTreeMap<EnvFile, Entries>,
}

impl std::fmt::Debug for dyn ProjectInputs + '_ {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Outside")
    }
}

impl<'a, 'b> EnvFileReader<'a, 'b> {
    pub(super) fn new(
        inputs: &'b dyn ProjectInputs,
        variables: &'a Variables<'b>,
        included: &'a IncludedVariables<'b>,
        findings: &'a mut Findings,
    ) -> Self {
        Self {
            inputs,
            variables,
            included,
            findings,
            cache: BTreeMap::new(),
        }
    }

    /// Replaces the keys `env_file` and `label_file` of a service with the values of their files.
    pub(super) fn fill(&mut self, service: &mut Map) {
        self.merge(service, "env_file", "environment");
        self.merge(service, "label_file", "labels");
        fill_missing_values(service, self.variables);
    }

    /// Adds the values of the files that `files_key` lists to the mapping at `values_key`, whose own values win.
    fn merge(&mut self, service: &mut Map, files_key: &str, values_key: &str) {
        let Some(Value::List(list)) = service.remove(files_key).map(|node| node.value) else {
            return;
        };
        let mut values = Map::new();
        for file in &list {
            let Some(path) = file.as_text().or_else(|| file.text_of("path")) else {
                let text = format!("an entry is {}; write the path of a file", file.kind());
                self.findings.error(file.at, files_key, text);
                continue;
            };
            let is_raw = file.text_of("format") == Some("raw");
            let is_required = file.text_of("required") != Some("false");
            if !is_required && self.inputs.read(Path::new(path), 1).is_err() {
                continue;
            }
            let project = self.included.entries.get(&file.at).copied();
            let variables = project.map_or(self.variables, |index| &self.included.projects[index]);
            let env_file = EnvFile {
                path: path.to_owned(),
                is_raw,
                project,
            };
            for (name, value, at) in self.read(env_file, variables, file.at) {
                let value = value.or_else(|| variables.get(&name));
                // A name without any value has no effect in a file.
                if let Some(value) = value {
                    values.insert(name, Node::text(at, value));
                }
            }
        }
        let mut at = Location::default();
        if let Some(explicit) = service.remove(values_key) {
            at = explicit.key;
            if let Value::Map(explicit_values) = explicit.value {
                values.extend(explicit_values);
            }
        }
        if !values.is_empty() {
            service.insert(values_key.to_owned(), Node::new(at, Value::Map(values)));
        }
    }

    fn read(&mut self, file: EnvFile, variables: &Variables<'_>, at: Location) -> Entries {
        if let Some(entries) = self.cache.get(&file) {
            return entries.clone();
        }
        let path = Path::new(&file.path);
        let entries = if file.is_raw {
            self.read_raw(path, at)
        } else {
            self.read_quoted(path, variables, at)
        };
        self.cache.insert(file, entries.clone());
        entries
    }

    /// Reads a file in the dialect of the Compose specification.
    fn read_quoted(&mut self, path: &Path, variables: &Variables<'_>, at: Location) -> Entries {
        let Some((file, text)) = variables::text(path, at, self.inputs, self.findings) else {
            return Vec::new();
        };
        let parsed = dotenv::read(&text, &|name| variables.get(name));
        variables::report(&parsed, file, self.findings);
        let location = Location {
            file,
            line: 1,
            column: 1,
        };
        parsed
            .variables
            .into_iter()
            .map(|(name, value)| (name, value, location))
            .collect()
    }

    /// Reads a file in the dialect of `docker stack deploy`, in which quotes and comments are a
    /// part of the value.
    fn read_raw(&mut self, path: &Path, at: Location) -> Entries {
        let Some(bytes) = variables::read(path, BYTES_MAX, at, self.inputs, self.findings) else {
            return Vec::new();
        };
        let file = self.findings.file(path);
        let location = |line: usize| Location {
            file,
            line: u32::try_from(line).unwrap_or(u32::MAX),
            column: 1,
        };
        let parsed = match parse::env_file(&bytes) {
            Ok(parsed) => parsed,
            Err(error) => {
                self.findings
                    .error(location(error.line), "", error.to_string());
                return Vec::new();
            }
        };
        for (oddity, variable) in &parsed.oddities {
            let what = match oddity {
                ValueWarning::Quotes => "quotes",
                ValueWarning::Comment => "a comment",
                ValueWarning::Spaces | ValueWarning::CarriageReturn => "spaces",
            };
            let text = format!(
                "the value of {} includes {what}, as in `docker stack deploy`; remove them, or \
                 remove version: from the file",
                variable.name
            );
            self.findings.warning(location(variable.line), "", text);
        }
        let entries = parsed.entries.into_iter().zip(parsed.lines);
        entries
            .map(|(entry, line)| match entry {
                EnvEntry::Given(text) => {
                    let (name, value) = text.split_once('=').unwrap_or((&text, ""));
                    (name.to_owned(), Some(value.to_owned()), location(line))
                }
                EnvEntry::FromCaller(name) => (name, None, location(line)),
            })
            .collect()
    }
}
