//! Findings about Compose files: mistakes, differences to other tools, and advice.
//!
//! Reading never stops at the first mistake. Each step adds its findings to a [`Findings`] and goes
//! on with whatever is left.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use muster_types::practice::Practice;

/// Maximum number of findings that are kept. Nobody reads more, and a broken file can have one for
/// each line.
const FINDINGS_MAX: usize = 500;

/// Position in one of the files that were read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// Index in [`Findings::files`].
    pub file: u16,
    /// Number of the line, starting at 1. Zero stands for the whole file.
    pub line: u32,
    /// Number of the character in its line, starting at 1.
    pub column: u32,
}

/// Consequence of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The stack cannot be deployed.
    Error,
    /// The stack can be deployed, but behaves in another way than the file says.
    Warning,
    /// The stack works as written. Production practice would change it. Clusters can require the named practice.
    Advice(Option<Practice>),
}

impl Severity {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Advice(_) => "advice",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub level: Severity,
    /// Name of the file as the user wrote it.
    pub file: String,
    /// Zero if the finding is about the whole file.
    pub line: u32,
    pub column: u32,
    /// Path of the key, such as `services.web.ports`. Empty if there is none.
    pub key: String,
    /// One part about the cause or the effect, and one about the next step.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.file.is_empty() {
            write!(out, "{}:", self.file)?;
            if self.line > 0 {
                write!(out, "{}:{}:", self.line, self.column)?;
            }
            out.write_str(" ")?;
        }
        write!(out, "{}: ", self.level.name())?;
        if !self.key.is_empty() {
            write!(out, "{}: ", self.key)?;
        }
        out.write_str(&self.text)
    }
}

#[derive(Debug)]
struct FindingRecord {
    location: Location,
    level: Severity,
    key: String,
    text: String,
    /// The file is valid, but has something that muster cannot deploy.
    is_unsupported: bool,
}

/// Collects findings, and knows the names of the files that they are in.
#[derive(Debug, Default)]
pub struct Findings {
    /// Files in this directory are named by their relative path.
    dir: Option<PathBuf>,
    files: Vec<String>,
    entries: Vec<FindingRecord>,
    known: BTreeSet<(Location, String)>,
    left_out: usize,
    has_errors: bool,
}

impl Findings {
    /// Names files in this directory by their relative path.
    pub fn begin_in(&mut self, dir: &Path) {
        self.dir = Some(dir.to_path_buf());
    }

    /// Returns the name of a file for messages.
    #[must_use]
    pub fn name(&self, path: &Path) -> String {
        let relative = self
            .dir
            .as_ref()
            .and_then(|dir| path.strip_prefix(dir).ok());
        match path.to_str() {
            Some("-") => "standard input".to_owned(),
            _ => relative.unwrap_or(path).display().to_string(),
        }
    }

    /// Adds a file, and returns its number for [`Place::file`].
    pub fn file(&mut self, path: &Path) -> u16 {
        self.files.push(self.name(path));
        u16::try_from(self.files.len() - 1).unwrap_or(u16::MAX)
    }

    pub fn error(&mut self, location: Location, key: &str, text: impl Into<String>) {
        self.add(location, Severity::Error, key, text);
    }

    /// Adds an error about something that is valid in a Compose file.
    pub fn unsupported(&mut self, location: Location, key: &str, text: impl Into<String>) {
        let before = self.entries.len();
        self.error(location, key, text);
        if let Some(entry) = self.entries.get_mut(before) {
            entry.is_unsupported = true;
        }
    }

    /// Returns an empty collection that knows the same files.
    #[must_use]
    pub fn like(other: &Self) -> Self {
        Self {
            dir: other.dir.clone(),
            files: other.files.clone(),
            ..Self::default()
        }
    }

    /// Keeps only the errors that are mistakes in any Compose file.
    #[must_use]
    pub fn only_mistakes(mut self) -> Self {
        self.entries
            .retain(|entry| entry.level == Severity::Error && !entry.is_unsupported);
        (self.has_errors, self.left_out) = (!self.entries.is_empty(), 0);
        self
    }

    pub fn warning(&mut self, location: Location, key: &str, text: impl Into<String>) {
        self.add(location, Severity::Warning, key, text);
    }

    pub fn advice(
        &mut self,
        location: Location,
        practice: Option<Practice>,
        key: &str,
        text: impl Into<String>,
    ) {
        self.add(location, Severity::Advice(practice), key, text);
    }

    fn add(&mut self, location: Location, level: Severity, key: &str, text: impl Into<String>) {
        let text = text.into();
        self.has_errors |= level == Severity::Error;
        // An alias repeats the mistakes of its anchor.
        if self.known.contains(&(location, text.clone())) {
            return;
        }
        if self.entries.len() >= FINDINGS_MAX {
            self.left_out += 1;
            return;
        }
        self.known.insert((location, text.clone()));
        self.entries.push(FindingRecord {
            location,
            level,
            key: key.to_owned(),
            text,
            is_unsupported: false,
        });
    }

    #[must_use]
    pub fn has_errors(&self) -> bool {
        self.has_errors
    }

    /// Returns the findings in the order of the files.
    #[must_use]
    pub fn list(&self) -> Vec<Finding> {
        let mut entries: Vec<&FindingRecord> = self.entries.iter().collect();
        entries.sort_by_key(|entry| (entry.location, entry.level));
        let shown = entries.into_iter().map(|entry| Finding {
            level: entry.level,
            file: self
                .files
                .get(usize::from(entry.location.file))
                .cloned()
                .unwrap_or_default(),
            line: entry.location.line,
            column: entry.location.column,
            key: entry.key.clone(),
            text: entry.text.clone(),
        });
        let rest = (self.left_out > 0).then(|| Finding {
            level: if self.has_errors {
                Severity::Error
            } else {
                Severity::Warning
            },
            file: String::new(),
            line: 0,
            column: 0,
            key: String::new(),
            text: format!(
                "there are {} more findings; fix the ones above first",
                self.left_out
            ),
        });
        shown.chain(rest).collect()
    }
}

/// Joins warnings with the same message. The first one counts the other places so that a habit
/// of a large file does not hide everything else.
#[must_use]
pub fn joined(list: Vec<Finding>) -> Vec<Finding> {
    let mut locations: BTreeMap<String, usize> = BTreeMap::new();
    for finding in list
        .iter()
        .filter(|finding| finding.level == Severity::Warning)
    {
        *locations.entry(finding.text.clone()).or_default() += 1;
    }
    let mut joined = Vec::new();
    for mut finding in list {
        if finding.level == Severity::Warning {
            // The count is gone once the first warning has it.
            let Some(count) = locations.remove(&finding.text) else {
                continue;
            };
            match count {
                1 => {}
                2 => finding.text.push_str(" (also in another place)"),
                _ => finding
                    .text
                    .push_str(&format!(" (also in {} other places)", count - 1)),
            }
        }
        joined.push(finding);
    }
    joined
}
