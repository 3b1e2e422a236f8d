//! `env_file` and `label_file`: reads the files, and puts their values below those of `environment`
//! and `labels`.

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

/// Values of a file. `None` stands for the caller's value.
type Entries = Vec<(String, Option<String>, Location)>;

/// Gives the names without a value in `environment` and in the arguments of the build those of the caller.
pub(super) fn take_values(service: &mut Map, variables: &Variables<'_>) {
    let fill = |names: Option<&mut Node>| {
        for (name, node) in names.and_then(Node::as_map_mut).into_iter().flatten() {
            if let (Value::Null, Some(value)) = (&node.value, variables.get(name)) {
                node.value = Node::text(node.at, value).value;
            }
        }
    };
    fill(service.get_mut("environment"));
    let build = service.get_mut("build").and_then(Node::as_map_mut);
    fill(build.and_then(|build| build.get_mut("args")));
}

/// Variables of included projects, for their env files. The including project does not know them.
#[derive(Debug, Default)]
pub(super) struct IncludedVariables<'a> {
    projects: Vec<Variables<'a>>,
    /// Index of the project that has the entry of `env_file` at a location.
    entries: BTreeMap<Location, usize>,
}

impl<'a> IncludedVariables<'a> {
    /// Notes the files that the services of a project name. Those of a project inside of it are known
    /// already.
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

/// Reads the files of all services, each one once.
#[derive(Debug)]
pub(super) struct EnvFileReader<'a, 'b> {
    pub(super) outside: &'b dyn ProjectInputs,
    pub(super) variables: &'a Variables<'b>,
    pub(super) included: &'a IncludedVariables<'b>,
    pub(super) findings: &'a mut Findings,
    /// By path, dialect and included project.
    known: BTreeMap<(String, bool, Option<usize>), Entries>,
}

impl std::fmt::Debug for dyn ProjectInputs + '_ {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Outside")
    }
}

impl<'a, 'b> EnvFileReader<'a, 'b> {
    pub(super) fn new(
        outside: &'b dyn ProjectInputs,
        variables: &'a Variables<'b>,
        included: &'a IncludedVariables<'b>,
        findings: &'a mut Findings,
    ) -> Self {
        Self {
            outside,
            variables,
            included,
            findings,
            known: BTreeMap::new(),
        }
    }

    pub(super) fn fill(&mut self, service: &mut Map) {
        self.merge(service, "env_file", "environment");
        self.merge(service, "label_file", "labels");
        take_values(service, self.variables);
    }

    /// Adds the values of the files in `files` to the mapping `key`, whose own values win.
    fn merge(&mut self, service: &mut Map, files: &str, key: &str) {
        let Some(Value::List(list)) = service.remove(files).map(|node| node.value) else {
            return;
        };
        let mut values = Map::new();
        for file in &list {
            let Some(path) = file.as_text().or_else(|| file.text_of("path")) else {
                let text = format!("an entry is {}; write the path of a file", file.kind());
                self.findings.error(file.at, files, text);
                continue;
            };
            let is_raw = file.text_of("format") == Some("raw");
            let is_required = file.text_of("required") != Some("false");
            if !is_required && self.outside.read(Path::new(path), 1).is_err() {
                continue;
            }
            let project = self.included.entries.get(&file.at).copied();
            let variables = project.map_or(self.variables, |at| &self.included.projects[at]);
            let key = (path.to_owned(), is_raw, project);
            for (name, value, at) in self.read(key, variables, file.at) {
                let value = value.or_else(|| variables.get(&name));
                // A name without any value has no effect in a file.
                if let Some(value) = value {
                    values.insert(name, Node::text(at, value));
                }
            }
        }
        let own = service.remove(key);
        let at = own.as_ref().map_or(Location::default(), |own| own.key);
        if let Some(Value::Map(own)) = own.map(|own| own.value) {
            values.extend(own);
        }
        if !values.is_empty() {
            service.insert(key.to_owned(), Node::new(at, Value::Map(values)));
        }
    }

    fn read(
        &mut self,
        key: (String, bool, Option<usize>),
        variables: &Variables<'_>,
        at: Location,
    ) -> Entries {
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        let path = Path::new(&key.0);
        let entries = if key.1 {
            self.raw(path, at)
        } else {
            self.quoted(path, variables, at)
        };
        self.known.insert(key, entries.clone());
        entries
    }

    /// Reads a file in the dialect of the Compose specification.
    fn quoted(&mut self, path: &Path, variables: &Variables<'_>, at: Location) -> Entries {
        let Some((file, text)) = variables::text(path, at, self.outside, self.findings) else {
            return Vec::new();
        };
        let found = dotenv::read(&text, &|name| variables.get(name));
        variables::report(&found, file, self.findings);
        let location = Location {
            file,
            line: 1,
            column: 1,
        };
        found
            .variables
            .into_iter()
            .map(|(name, value)| (name, value, location))
            .collect()
    }

    /// Reads a file in the dialect of `docker stack deploy`, in which quotes and comments are a
    /// part of the value.
    fn raw(&mut self, path: &Path, at: Location) -> Entries {
        let Some(bytes) = variables::read(path, BYTES_MAX, at, self.outside, self.findings) else {
            return Vec::new();
        };
        let file = self.findings.file(path);
        let location = |line: usize| Location {
            file,
            line: u32::try_from(line).unwrap_or(u32::MAX),
            column: 1,
        };
        let found = match parse::env_file(&bytes) {
            Ok(found) => found,
            Err(error) => {
                self.findings
                    .error(location(error.line), "", error.to_string());
                return Vec::new();
            }
        };
        for (oddity, variable) in &found.oddities {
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
        let entries = found.entries.into_iter().zip(found.lines);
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
