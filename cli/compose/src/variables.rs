//! Variables for interpolation: the caller's, and those of env files.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use muster_types::parse;

use crate::{
    ProjectInputs, dotenv,
    finding::{FindingKind, Findings, Location},
    interpolate::InterpolationWarning,
};

/// Maximum size of an env file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Variables of one project. An included project sees those of the including one first.
#[derive(Clone)]
pub struct Variables<'a> {
    outside: &'a dyn ProjectInputs,
    files: Vec<Rc<BTreeMap<String, String>>>,
}

impl std::fmt::Debug for Variables<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The values may be passwords.
        out.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// Reads a file as a string. Returns `None` if it cannot be read, which is then a finding at `location`.
pub fn text(
    path: &Path,
    location: Location,
    outside: &dyn ProjectInputs,
    findings: &mut Findings,
) -> Option<(u16, String)> {
    let bytes = read(path, FILE_BYTES_MAX, location, outside, findings)?;
    let file = findings.file(path);
    match parse::decode(&bytes) {
        Ok(text) if text.contains('\n') => Some((file, text.replace("\r\n", "\n"))),
        Ok(text) => Some((file, text.replace('\r', "\n"))),
        Err(error) => {
            let line = u32::try_from(error.line).unwrap_or(u32::MAX);
            let location = Location {
                file,
                line,
                column: 1,
            };
            findings.error(location, "", error.to_string());
            None
        }
    }
}

/// Reads a file that has a maximum size.
pub fn read(
    path: &Path,
    max: u64,
    location: Location,
    outside: &dyn ProjectInputs,
    findings: &mut Findings,
) -> Option<Vec<u8>> {
    let shown = findings.name(path);
    match outside.read(path, max + 1) {
        Ok(bytes) if bytes.len() as u64 <= max => return Some(bytes),
        Ok(_) => {
            let limit = muster_types::show::bytes(max);
            let text =
                format!("the file {shown} is larger than {limit}; check that it is the right one");
            findings.error(location, "", text);
        }
        Err(error) => {
            let shown = Some(shown.to_string()).filter(|shown| !shown.is_empty());
            let shown = shown.as_deref().unwrap_or(".");
            let text = format!("cannot read {shown}: {error}; check the path");
            findings.error(location, "", text);
        }
    }
    None
}

impl<'a> Variables<'a> {
    #[must_use]
    pub fn new(outside: &'a dyn ProjectInputs) -> Self {
        Self {
            outside,
            files: Vec::new(),
        }
    }

    /// Returns the value of a variable.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<String> {
        let from_files = || self.files.iter().find_map(|file| file.get(name)).cloned();
        self.outside.variable(name).or_else(from_files)
    }

    /// Adds the variables of env files. A later file wins over an earlier one, and the variables
    /// that are known already win over all of them.
    pub fn add_files<'p>(
        &mut self,
        paths: impl IntoIterator<Item = &'p Path>,
        location: Location,
        findings: &mut Findings,
    ) {
        let mut added = BTreeMap::new();
        for path in paths {
            let Some((file, text)) = text(path, location, self.outside, findings) else {
                continue;
            };
            let env_file = dotenv::read(&text, &|name| self.get(name));
            report(&env_file, file, findings);
            for (name, value) in env_file.variables {
                if let Some(value) = value.or_else(|| self.get(&name)) {
                    added.insert(name, value);
                }
            }
        }
        if !added.is_empty() {
            self.files.push(Rc::new(added));
        }
    }

    /// Adds a single variable.
    pub fn add(&mut self, name: &str, value: &str) {
        let file = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        self.files.push(Rc::new(file));
    }
}

/// Reports what is wrong in an env file.
pub fn report(env_file: &dotenv::Dotenv, file: u16, findings: &mut Findings) {
    let location = |line: u32| Location {
        file,
        line,
        column: 1,
    };
    for (line, note) in &env_file.notes {
        if let InterpolationWarning::Unset(name) = note {
            report_unset(name, location(*line), findings);
        }
    }
    for (line, text) in &env_file.mistakes {
        findings.error(location(*line), "", text.clone());
    }
}

pub fn report_unset(name: &str, at: Location, findings: &mut Findings) {
    let text = format!(
        "the variable {name} is not set, so an empty string is used; set it, or write $$ for a dollar sign"
    );
    findings.warning_of(FindingKind::UnsetVariable(name.to_owned()), at, "", text);
}
