//! Variables for interpolation: the caller's, and those of env files.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use muster_types::parse;

use crate::{
    Dialect, ProjectInputs,
    dotenv::{self, Dotenv, OuterVariables},
    finding::{FindingKind, Findings, Location},
    yaml::SizeBudget,
};

/// Maximum size of an env file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The variable with the project's name.
pub(crate) const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// Variables of one project. An included project sees those of the including one first.
#[derive(Clone)]
pub struct Variables<'a> {
    outside: &'a dyn ProjectInputs,
    dialect: Dialect,
    files: Vec<Rc<BTreeMap<String, String>>>,
    /// The value of [`NAME_VARIABLE`], whatever the caller and the files say.
    pub(crate) project_name: Option<String>,
    /// An env file could not be read, which is an error already. Any variable that is missing may be in that file.
    is_incomplete: bool,
}

impl std::fmt::Debug for Variables<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The values may be passwords.
        out.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// Reads an env file as a string. Returns `None` if it cannot be read, which is then a finding at `location`.
pub fn text(
    path: &Path,
    location: Location,
    dialect: Dialect,
    outside: &dyn ProjectInputs,
    findings: &mut Findings,
) -> Option<(u16, String)> {
    let bytes = read(path, FILE_BYTES_MAX, location, outside, findings)?;
    let file = findings.file(path);
    match parse::decode(&bytes) {
        Ok(text) => {
            let has_cr_lines = !text.contains('\n') && text.trim_end().contains('\r');
            let is_utf16 = std::str::from_utf8(&bytes).is_err();
            if dialect == Dialect::Compose && (has_cr_lines || is_utf16) {
                let whole_file = Location {
                    file,
                    line: 0,
                    column: 0,
                };
                let warning = "muster reads this file, but `docker compose` does not know its encoding or its \
                               line endings; save it as UTF-8 with LF";
                findings.warning(whole_file, "", warning);
            }
            let text = match dialect {
                _ if has_cr_lines => text.replace('\r', "\n"),
                Dialect::Swarm => text.replace("\r\n", "\n"),
                // A quoted value of several lines keeps its carriage returns.
                Dialect::Compose => text,
            };
            Some((file, text))
        }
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
    pub fn new(outside: &'a dyn ProjectInputs, dialect: Dialect) -> Self {
        Self {
            outside,
            dialect,
            files: Vec::new(),
            project_name: None,
            is_incomplete: false,
        }
    }

    /// Returns the value of a variable.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<String> {
        if name == NAME_VARIABLE && self.project_name.is_some() {
            return self.project_name.clone();
        }
        let from_files = || self.files.iter().find_map(|file| file.get(name)).cloned();
        self.outside.variable(name).or_else(from_files)
    }

    /// Returns whether the caller has passed the variable without a value, as GitHub does for a secret that it lacks.
    /// An empty value in an env file does not count, because the user has written it.
    #[must_use]
    pub fn is_passed_empty(&self, name: &str) -> bool {
        self.outside
            .variable(name)
            .is_some_and(|value| value.is_empty())
    }

    /// Returns whether an env file could not be read. A finding about a missing variable would then mislead.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Adds the variables of env files. A later file wins over an earlier one, and the variables
    /// that are known already win over all of them.
    pub fn add_files<'p>(
        &mut self,
        paths: impl IntoIterator<Item = &'p Path>,
        location: Location,
        budget: &mut SizeBudget,
        findings: &mut Findings,
    ) {
        let texts = self.read_texts(paths, location, findings);
        self.add_texts(&texts, budget, findings);
    }

    /// Like [`Self::add_files`], for the files that the caller has chosen in place of `.env`. Docker Compose takes its
    /// own settings from all of them first, so each line sees the final value of a `COMPOSE_` variable.
    pub fn add_chosen_files<'p>(
        &mut self,
        paths: impl IntoIterator<Item = &'p Path>,
        location: Location,
        budget: &mut SizeBudget,
        findings: &mut Findings,
    ) {
        let texts = self.read_texts(paths, location, findings);
        if self.dialect == Dialect::Compose {
            let mut settings = self.clone();
            // The second pass reports whatever is wrong.
            settings.add_texts(&texts, &mut SizeBudget::default(), &mut Findings::default());
            settings.retain_with_prefix("COMPOSE_");
            self.files.extend(settings.files);
        }
        self.add_texts(&texts, budget, findings);
    }

    /// Returns the number and the content of each readable file.
    fn read_texts<'p>(
        &mut self,
        paths: impl IntoIterator<Item = &'p Path>,
        location: Location,
        findings: &mut Findings,
    ) -> Vec<(u16, String)> {
        let mut texts = Vec::new();
        for path in paths {
            let content = text(path, location, self.dialect, self.outside, findings);
            self.is_incomplete |= content.is_none();
            texts.extend(content);
        }
        texts
    }

    fn add_texts(
        &mut self,
        texts: &[(u16, String)],
        budget: &mut SizeBudget,
        findings: &mut Findings,
    ) {
        let mut added: BTreeMap<String, String> = BTreeMap::new();
        for (file, text) in texts {
            let outer = OuterVariables {
                overrides: &|name| self.get(name),
                defaults: &|name| added.get(name).cloned(),
            };
            let env_file = dotenv::read(text, self.dialect, outer, budget);
            report(&env_file, *file, self.is_incomplete, findings);
            added.extend(env_file.variables);
        }
        if !added.is_empty() {
            self.files.push(Rc::new(added));
        }
    }

    /// Removes the variables of env files, except those whose names begin with `prefix`.
    pub fn retain_with_prefix(&mut self, prefix: &str) {
        for file in &mut self.files {
            Rc::make_mut(file).retain(|name, _| name.starts_with(prefix));
        }
    }

    /// Adds a single variable.
    pub fn add(&mut self, name: &str, value: &str) {
        let file = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        self.files.push(Rc::new(file));
    }
}

/// Reports what is wrong in an env file. `is_incomplete` says that another env file is unreadable.
pub fn report(env_file: &Dotenv, file: u16, is_incomplete: bool, findings: &mut Findings) {
    let location = |line: u32| Location {
        file,
        line,
        column: 1,
    };
    if !is_incomplete {
        for (line, name) in &env_file.unset {
            report_unset(name, location(*line), findings);
        }
    }
    for (line, text) in &env_file.warnings {
        findings.warning(location(*line), "", text.clone());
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
