//! Reads a single Compose file. It decodes the text, parses the YAML, replaces the variables, and writes all keys in
//! their long form.
//!
//! Variables are replaced after parsing and only in values, so their content cannot change the structure of the file.
//! Every file counts against the project's limits on the number and the size of its files.

use std::{cell::RefCell, path::Path};

use muster_types::{parse, show};

use super::{BYTES_MAX, COMMAND_LINE, Dialect, FILES_MAX, ProjectLoader, ProjectScope, discovery};
use crate::{
    canonical,
    finding::{Findings, Location},
    interpolate::{self, InterpolationError, InterpolationWarning},
    variables::{self, NAME_VARIABLE, Variables},
    yaml::{self, Node, SizeBudget, Value},
};

impl<'a> ProjectLoader<'a> {
    /// Returns the documents of a file. Those without any content are left out.
    pub(super) fn read_documents(
        &mut self,
        path: &Path,
        location: Location,
        scope: &ProjectScope<'a>,
    ) -> Vec<Node> {
        if self.budget.is_exceeded() {
            return Vec::new();
        }
        let Some(bytes) = self.read_bytes(path, location, scope) else {
            return Vec::new();
        };
        let file = self.findings.file(path);
        let text = match parse::decode(&bytes) {
            Ok(text) => text,
            Err(error) => {
                let line = u32::try_from(error.line).unwrap_or(u32::MAX);
                self.findings.error(
                    Location {
                        file,
                        line,
                        column: 1,
                    },
                    "",
                    error.to_string(),
                );
                return Vec::new();
            }
        };
        let documents = yaml::compose(&text, file, self.findings, &mut self.budget);
        let mut compose_documents = Vec::new();
        for mut document in documents {
            if !matches!(document.value, Value::Map(_)) {
                if !document.is_null() {
                    let text = format!(
                        "the file is {} and no Compose file; it begins with services:",
                        document.kind()
                    );
                    self.findings.error(document.at, "", text);
                }
                continue;
            }
            let version = document.text_of("version").map(str::to_owned);
            let is_versioned = self.dialect == Dialect::Swarm
                && version.is_some_and(|version| version.starts_with('3'));
            self.replace_variables(&mut document, scope, is_versioned, location == COMMAND_LINE);
            let origin = self.origin(&scope.dir, is_versioned);
            if !self.budget.is_exceeded() {
                canonical::file(&mut document, &origin, &mut self.budget, self.findings);
            }
            if self.budget.is_exceeded() {
                return Vec::new();
            }
            compose_documents.push(document);
        }
        compose_documents
    }

    /// Replaces the variables of a document. `is_own` says that it is not included or extended.
    fn replace_variables(
        &mut self,
        document: &mut Node,
        scope: &ProjectScope<'a>,
        is_versioned: bool,
        is_own: bool,
    ) {
        let Some(keys) = document.as_map_mut() else {
            return;
        };
        // `name: ${COMPOSE_PROJECT_NAME:-shop}` chooses the name, so it does not see the result of that choice.
        let mut unnamed_variables = scope.variables.clone();
        unnamed_variables.project_name = None;
        for (key, node) in keys {
            let is_project_name = is_own && key == "name" && self.directory_name.is_some();
            if is_project_name {
                self.former_name = self.name_in_previous_release(node, &unnamed_variables);
            }
            let mut replacer = VariableReplacer {
                variables: if is_project_name {
                    &unnamed_variables
                } else {
                    &scope.variables
                },
                findings: self.findings,
                budget: &mut self.budget,
                dialect: self.dialect,
                is_versioned,
            };
            replacer.replace_in(node);
        }
    }

    /// Returns what version 0.3 made of a `name` with `COMPOSE_PROJECT_NAME`. It read the files twice. That variable
    /// was first the directory's name, and then the first result.
    fn name_in_previous_release(&self, name: &Node, variables: &Variables<'_>) -> Option<String> {
        let text = name.as_text().filter(|text| text.contains(NAME_VARIABLE))?;
        let mut former_name = self.directory_name.clone()?;
        for _pass in 0..2 {
            let mut variables = variables.clone();
            variables.add(NAME_VARIABLE, &former_name);
            let lookup = |name: &str| variables.get(name);
            let mut budget = SizeBudget::default();
            let expanded =
                interpolate::expand(text, self.dialect, &lookup, &mut budget, &mut Vec::new());
            former_name = discovery::normalized(&expanded.ok()?);
        }
        Some(former_name)
    }

    /// Reads a file within the project's limits. `location` is the place that names the file.
    fn read_bytes(
        &mut self,
        path: &Path,
        location: Location,
        scope: &ProjectScope<'a>,
    ) -> Option<Vec<u8>> {
        if self.files_left == 0 {
            let text =
                format!("the project has more than {FILES_MAX} files; check what they include");
            self.findings.error(location, "", text);
            return None;
        }
        self.files_left -= 1;
        let full_path = if path.as_os_str() == "-" {
            path.to_path_buf()
        } else if location == COMMAND_LINE
            && let Ok(working_dir) = self.inputs.dir()
        {
            working_dir.join(path)
        } else {
            scope.dir.join(path)
        };
        let bytes = variables::read(&full_path, BYTES_MAX, location, self.inputs, self.findings)?;
        let size = bytes.len() as u64;
        if size > self.bytes_left {
            let limit = show::bytes(BYTES_MAX);
            let text = format!(
                "the Compose files are larger than {limit} together; check that they are the \
                 right ones"
            );
            self.findings.error(location, "", text);
            return None;
        }
        self.bytes_left -= size;
        Some(bytes)
    }
}

/// Replaces the variables of a file.
struct VariableReplacer<'a, 'b> {
    variables: &'a Variables<'b>,
    findings: &'a mut Findings,
    budget: &'a mut SizeBudget,
    dialect: Dialect,
    /// The file has `version: 3` and is read for a stack, so `docker stack deploy` would use its own rules for it.
    is_versioned: bool,
}

impl VariableReplacer<'_, '_> {
    fn replace_in(&mut self, node: &mut Node) {
        match &mut node.value {
            Value::Null => {}
            Value::List(list) => list.iter_mut().for_each(|node| self.replace_in(node)),
            Value::Map(map) => map.values_mut().for_each(|node| self.replace_in(node)),
            Value::Text(text) if !text.text.contains('$') || self.budget.is_exceeded() => {}
            Value::Text(text) => {
                let mut warnings = Vec::new();
                let variables = self.variables;
                let empty_variables = RefCell::new(Vec::new());
                let lookup = |name: &str| {
                    if variables.is_passed_empty(name) {
                        empty_variables.borrow_mut().push(name.to_owned());
                    }
                    variables.get(name)
                };
                match interpolate::expand(
                    &text.text,
                    self.dialect,
                    &lookup,
                    self.budget,
                    &mut warnings,
                ) {
                    Ok(replaced) => {
                        // An empty value is a string, and not the absence of a value.
                        text.is_plain &= !replaced.is_empty();
                        text.is_replaced = true;
                        text.text = replaced;
                    }
                    Err(InterpolationError::Required { .. }) if variables.is_incomplete() => {}
                    Err(error) => self.findings.error(node.at, "", error.to_string()),
                }
                self.findings.empty_variables.extend(empty_variables.take());
                for warning in &warnings {
                    self.report(warning, node.at);
                }
            }
        }
    }

    fn report(&mut self, warning: &InterpolationWarning, at: Location) {
        match warning {
            InterpolationWarning::Unset(_) if self.variables.is_incomplete() => {}
            InterpolationWarning::Unset(name) => variables::report_unset(name, at, self.findings),
            InterpolationWarning::Differs(part) if self.is_versioned => {
                let text = format!(
                    "muster replaces the variables of {part} like `docker compose`; \
                     `docker stack deploy` gives another text"
                );
                self.findings.warning(at, "", text);
            }
            InterpolationWarning::Differs(_) => {}
            InterpolationWarning::Multiline => {
                self.findings
                    .warning(at, "", interpolate::MULTILINE_WARNING)
            }
        }
    }
}
