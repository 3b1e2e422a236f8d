//! Reads a single Compose file: encoding, YAML, variables, long forms.

use std::path::Path;

use muster_types::{parse, show};

use super::{BYTES_MAX, COMMAND_LINE, Dialect, FILES_MAX, ProjectLoader, ProjectScope};
use crate::{
    canonical,
    finding::{Findings, Location},
    interpolate::{self, InterpolationWarning},
    variables::{self, Variables},
    yaml::{self, Node, SizeBudget, Value},
};

impl<'a> ProjectLoader<'a> {
    /// Returns the documents of a file. Those without any content are left out.
    pub(super) fn source(
        &mut self,
        path: &Path,
        location: Location,
        scope: &ProjectScope<'a>,
    ) -> Vec<Node> {
        let Some(bytes) = self.bytes(path, location, scope) else {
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
        let mut found = Vec::new();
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
            let mut variables = VariableReplacer {
                variables: &scope.variables,
                findings: self.findings,
                budget: &mut self.budget,
                is_versioned,
            };
            variables.all(&mut document);
            let origin = self.origin(&scope.dir, is_versioned);
            canonical::file(&mut document, &origin, self.findings);
            found.push(document);
        }
        found
    }

    fn bytes(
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
        let is_input = path.as_os_str() == "-";
        let here = if location == COMMAND_LINE {
            self.outside.dir().ok()
        } else {
            None
        };
        let full = match (is_input, here) {
            (true, _) => path.to_path_buf(),
            (false, Some(here)) => here.join(path),
            (false, None) => scope.dir.join(path),
        };
        let bytes = variables::read(&full, BYTES_MAX, location, self.outside, self.findings)?;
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
    is_versioned: bool,
}

impl VariableReplacer<'_, '_> {
    fn all(&mut self, node: &mut Node) {
        match &mut node.value {
            Value::Null => {}
            Value::List(list) => list.iter_mut().for_each(|node| self.all(node)),
            Value::Map(map) => map.values_mut().for_each(|node| self.all(node)),
            Value::Text(text) if !text.text.contains('$') => {}
            Value::Text(text) => {
                let mut notes = Vec::new();
                let variables = self.variables;
                match interpolate::expand(&text.text, &|name| variables.get(name), &mut notes) {
                    Ok(_) if !self.budget.take(0, text.text.len()) => {
                        let text = "the variables make the files too large; shorten their values";
                        self.findings.error(node.at, "", text);
                    }
                    Ok(replaced) => {
                        // An empty value is a string, and not the absence of a value.
                        text.is_plain &= !replaced.is_empty();
                        text.is_replaced = true;
                        text.text = replaced;
                    }
                    Err(wrong) => self.findings.error(node.at, "", wrong.to_string()),
                }
                notes.iter().for_each(|note| self.note(note, node.at));
            }
        }
    }

    fn note(&mut self, note: &InterpolationWarning, at: Location) {
        match note {
            InterpolationWarning::Unset(name) => variables::report_unset(name, at, self.findings),
            InterpolationWarning::Differs(part) if self.is_versioned => {
                let text = format!(
                    "muster replaces the variables of {part} like `docker compose`; \
                     `docker stack deploy` gives another text"
                );
                self.findings.warning(at, "", text);
            }
            InterpolationWarning::Differs(_) => {}
        }
    }
}
