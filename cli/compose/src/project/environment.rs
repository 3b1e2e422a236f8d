//! Resolves `env_file` and `label_file`. It reads those files, and adds their values to a service's `environment` and
//! `labels`. A later file overrides an earlier one, and a value in the Compose file overrides them all.
//!
//! The files are read after all merging, and only for active services. A variable in an env file comes from the
//! project, or else from the service's `environment`, from an earlier line, or from an earlier file. So a file is
//! expanded anew for each service. A variable in a label file comes from an earlier file or line.
//!
//! Where Docker Compose would leave a variable unset, Muster still looks in the project that names the file.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    path::Path,
    rc::Rc,
};

use muster_types::parse::{self, EnvEntry, QuotedInput, ValueWarning};

use crate::{
    Dialect, ProjectInputs,
    dotenv::{self, OuterVariables},
    finding::{Findings, Location},
    variables::{self, Variables},
    yaml::{Map, Node, SizeBudget, Value},
};

/// Maximum size of an env file.
const BYTES_MAX: u64 = 1 << 20;

/// The name, the value and the place of each line of a raw file. `None` stands for the value of a variable.
type RawEntries = Vec<(String, Option<String>, Location)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValuesKind {
    Environment,
    Labels,
}

impl ValuesKind {
    /// Returns the key of a service that lists the files.
    fn files_key(self) -> &'static str {
        match self {
            Self::Environment => "env_file",
            Self::Labels => "label_file",
        }
    }

    /// Returns the key of a service that has the values.
    fn values_key(self) -> &'static str {
        match self {
            Self::Environment => "environment",
            Self::Labels => "labels",
        }
    }
}

/// Gives each name without a value, in `environment` and in the arguments of the build, the value of the variable with
/// that name.
pub(super) fn fill_missing_values(
    service: &mut Map,
    variables: &Variables<'_>,
    budget: &mut SizeBudget,
    findings: &mut Findings,
) {
    if let Some(environment) = service.get_mut("environment") {
        fill_mapping(environment, variables, budget, findings);
    }
    if let Some(build) = service.get_mut("build").and_then(Node::as_map_mut)
        && let Some(arguments) = build.get_mut("args")
    {
        fill_mapping(arguments, variables, budget, findings);
    }
}

fn fill_mapping(
    mapping: &mut Node,
    variables: &Variables<'_>,
    budget: &mut SizeBudget,
    findings: &mut Findings,
) {
    for (name, node) in mapping.as_map_mut().into_iter().flatten() {
        if !node.is_null() || budget.is_exceeded() {
            continue;
        }
        if variables.is_passed_empty(name) {
            findings.empty_variables.insert(name.clone());
        }
        // Nothing is deployed with an unreadable env file, and a name with a value gets no warning.
        let value = variables
            .get(name)
            .or_else(|| variables.is_incomplete().then(String::new));
        if let Some(value) = value
            && budget.take_for_expansion(0, value.len(), node.key, findings)
        {
            node.value = Node::text(node.at, value).value;
        }
    }
}

/// Warns of each `NAME:` in the `environment` of an included service that only the included project has a value for.
pub(super) fn check_inherited_values(
    service: &Map,
    variables: &Variables<'_>,
    main_variables: &Variables<'_>,
    findings: &mut Findings,
) {
    let environment = service.get("environment").and_then(Node::as_map);
    for (name, node) in environment.into_iter().flatten() {
        // An entry of a list has no key with a place of its own.
        let is_from_mapping = node.key != node.at;
        if node.is_null()
            && is_from_mapping
            && main_variables.get(name).is_none()
            && variables.get(name).is_some()
        {
            findings.warning(node.key, "", unset_in_compose(name));
        }
    }
}

fn unset_in_compose(name: &str) -> String {
    format!(
        "muster uses the project's variable {name} here, but `docker compose` does not look there; set the \
         value in the Compose file, with ${{{name}}}"
    )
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
    inputs: &'b dyn ProjectInputs,
    dialect: Dialect,
    variables: &'a Variables<'b>,
    included: &'a IncludedVariables<'b>,
    budget: &'a mut SizeBudget,
    findings: &'a mut Findings,
    /// The number and the content of each file by its path, or `None` if it is unreadable.
    texts: BTreeMap<String, Option<Rc<(u16, String)>>>,
    raw_files: BTreeMap<String, Rc<RawEntries>>,
}

/// The values that a service has while its files are read.
struct ServiceValues {
    kind: ValuesKind,
    /// The values in the Compose file.
    explicit: Map,
    from_files: Map,
    /// One of its files is unreadable.
    is_incomplete: bool,
}

impl ServiceValues {
    /// Returns a variable that takes precedence over the lines of the next file.
    fn overriding(&self, name: &str, variables: &Variables<'_>) -> Option<String> {
        match self.kind {
            ValuesKind::Environment => variables
                .get(name)
                .or_else(|| value_in(&self.explicit, name)),
            ValuesKind::Labels => value_in(&self.from_files, name),
        }
    }
}

fn value_in(values: &Map, name: &str) -> Option<String> {
    values.get(name)?.as_text().map(str::to_owned)
}

impl std::fmt::Debug for dyn ProjectInputs + '_ {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Outside")
    }
}

impl<'a, 'b> EnvFileReader<'a, 'b> {
    pub(super) fn new(
        inputs: &'b dyn ProjectInputs,
        dialect: Dialect,
        variables: &'a Variables<'b>,
        included: &'a IncludedVariables<'b>,
        budget: &'a mut SizeBudget,
        findings: &'a mut Findings,
    ) -> Self {
        Self {
            inputs,
            dialect,
            variables,
            included,
            budget,
            findings,
            texts: BTreeMap::new(),
            raw_files: BTreeMap::new(),
        }
    }

    /// Replaces the keys `env_file` and `label_file` of a service with the values of their files.
    pub(super) fn fill(&mut self, service: &mut Map) {
        fill_missing_values(service, self.variables, self.budget, self.findings);
        self.merge(service, ValuesKind::Environment);
        self.merge(service, ValuesKind::Labels);
    }

    /// Adds the values of the service's files to those in the Compose file, which win.
    fn merge(&mut self, service: &mut Map, kind: ValuesKind) {
        let Some(Value::List(files)) = service.remove(kind.files_key()).map(|node| node.value)
        else {
            return;
        };
        let mut values = ServiceValues {
            kind,
            explicit: Map::new(),
            from_files: Map::new(),
            is_incomplete: self.variables.is_incomplete(),
        };
        let mut at = Location::default();
        if let Some(explicit) = service.remove(kind.values_key()) {
            at = explicit.key;
            if let Value::Map(explicit_values) = explicit.value {
                values.explicit = explicit_values;
            }
        }
        for file in &files {
            if !self.budget.is_exceeded() {
                self.add_file(file, &mut values);
            }
        }
        let mut merged = values.from_files;
        merged.extend(values.explicit);
        if !merged.is_empty() {
            service.insert(
                kind.values_key().to_owned(),
                Node::new(at, Value::Map(merged)),
            );
        }
    }

    /// Adds the values of one entry of `env_file` or `label_file`.
    fn add_file(&mut self, file: &Node, values: &mut ServiceValues) {
        let key = values.kind.files_key();
        let Some(path) = file.as_text().or_else(|| file.text_of("path")) else {
            let text = format!("an entry is {}; write the path of a file", file.kind());
            self.findings.error(file.at, key, text);
            return;
        };
        if file.text_of("required") == Some("false")
            && let Err(error) = self.inputs.read(Path::new(path), 1)
            && (error.kind() == ErrorKind::NotFound || self.dialect == Dialect::Swarm)
        {
            return;
        }
        let included = self.included;
        let project_variables = match included.entries.get(&file.at) {
            Some(index) => &included.projects[*index],
            None => self.variables,
        };
        match file.text_of("format") {
            Some("raw") => self.add_raw(path, file.at, project_variables, values),
            Some(format) if self.dialect == Dialect::Compose && !matches!(format, "" | ".env") => {
                let text = format!(
                    "there is no format {}; write raw, or remove the key",
                    QuotedInput(format)
                );
                self.findings.error(file.at, key, text);
            }
            Some(_) | None => self.add_quoted(path, file.at, project_variables, values),
        }
    }

    /// Adds a file in the dialect of the Compose specification. `project_variables` are those of the project that
    /// names it at `at`.
    fn add_quoted(
        &mut self,
        path: &str,
        at: Location,
        project_variables: &Variables<'_>,
        values: &mut ServiceValues,
    ) {
        if !self.texts.contains_key(path) {
            let text = variables::text(
                Path::new(path),
                at,
                self.dialect,
                self.inputs,
                self.findings,
            );
            self.texts.insert(path.to_owned(), text.map(Rc::new));
        }
        let Some(content) = self.texts[path].clone() else {
            values.is_incomplete = true;
            return;
        };
        let (file, text) = &*content;
        if !self
            .budget
            .take_for_expansion(0, text.len(), at, self.findings)
        {
            return;
        }
        let main_variables = self.variables;
        let known_values: &ServiceValues = values;
        let unknown_to_compose = RefCell::new(BTreeSet::new());
        let overrides = |name: &str| known_values.overriding(name, main_variables);
        let defaults = |name: &str| {
            value_in(&known_values.from_files, name).or_else(|| {
                let value = project_variables.get(name)?;
                unknown_to_compose.borrow_mut().insert(name.to_owned());
                Some(value)
            })
        };
        let outer = OuterVariables {
            overrides: &overrides,
            defaults: &defaults,
        };
        let parsed = dotenv::read(text, self.dialect, outer, self.budget);
        let is_incomplete = values.is_incomplete || project_variables.is_incomplete();
        variables::report(&parsed, *file, is_incomplete, self.findings);
        let location = Location {
            file: *file,
            line: 1,
            column: 1,
        };
        if self.dialect == Dialect::Compose {
            for name in unknown_to_compose.take() {
                self.findings.warning(location, "", unset_in_compose(&name));
            }
        }
        for (name, value) in parsed.variables {
            values.from_files.insert(name, Node::text(location, value));
        }
    }

    /// Adds a file in which everything after the equals sign is the value.
    fn add_raw(
        &mut self,
        path: &str,
        at: Location,
        project_variables: &Variables<'_>,
        values: &mut ServiceValues,
    ) {
        if !self.raw_files.contains_key(path) {
            let entries = self.read_raw(Path::new(path), at);
            self.raw_files.insert(path.to_owned(), Rc::new(entries));
        }
        let entries = Rc::clone(&self.raw_files[path]);
        for (name, value, location) in entries.iter() {
            let value = value.clone().or_else(|| project_variables.get(name));
            let bytes = name.len() + value.as_ref().map_or(0, String::len);
            if !self.budget.take_for_expansion(1, bytes, at, self.findings) {
                return;
            }
            // A name without any value has no effect in a file.
            if let Some(value) = value {
                values
                    .from_files
                    .insert(name.clone(), Node::text(*location, value));
            }
        }
    }

    /// Reads a file in the dialect of `docker stack deploy`, in which quotes and comments are a
    /// part of the value.
    fn read_raw(&mut self, path: &Path, at: Location) -> RawEntries {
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
        // In the dialect of Compose, a file is only raw if its entry says so.
        let is_implied = self.dialect == Dialect::Swarm;
        for (oddity, variable) in parsed.oddities.iter().filter(|_| is_implied) {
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
