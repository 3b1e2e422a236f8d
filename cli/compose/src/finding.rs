//! Findings about Compose files: mistakes, differences to other tools, and advice.
//!
//! Reading never stops at the first mistake. Each step adds its findings to a [`Findings`] and goes
//! on with whatever is left.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use muster_types::{practice::Practice, show};

/// Maximum number of findings of one kind that are kept. Nobody reads more, and a broken file can
/// have one for each line.
const FINDINGS_MAX: usize = 500;
/// The same for unset variables, which share one line. Real files have hundreds.
const UNSET_MAX: usize = 10_000;
/// Maximum number of variables that a summary names.
const NAMES_MAX: usize = 5;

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

/// The subject of a warning, as far as a summary needs it. The more dangerous one comes first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    DataLoss,
    /// `${NAME}` became an empty string.
    UnsetVariable(String),
    Other,
    /// A name in `environment` got no value.
    UnsetEnvironment(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub level: Severity,
    pub kind: FindingKind,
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
    kind: FindingKind,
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
    known: BTreeSet<(Location, Severity, String)>,
    left_out: usize,
    /// Of errors, warnings about data, other findings, and unset variables.
    counts: [usize; 4],
    has_errors: bool,
    /// See [`Findings::ignore`].
    ignored_paths: BTreeMap<String, bool>,
    /// See [`Findings::empty_variables`].
    pub(crate) empty_variables: BTreeSet<String>,
}

impl Findings {
    /// Names files in this directory by their relative path.
    pub fn begin_in(&mut self, dir: &Path) {
        self.dir = Some(dir.to_path_buf());
    }

    /// Returns the variables that the files use, and that are empty in the caller's environment. They get no warning.
    #[must_use]
    pub fn empty_variables(&self) -> &BTreeSet<String> {
        &self.empty_variables
    }

    /// Drops the findings that are added from now on if the nearest of these paths at or above their key has the value
    /// `true`.
    pub(crate) fn ignore(&mut self, paths: BTreeMap<String, bool>) {
        self.ignored_paths = paths;
    }

    fn is_ignored(&self, key: &str) -> bool {
        let mut path = key;
        loop {
            if let Some(is_ignored) = self.ignored_paths.get(path) {
                return *is_ignored;
            }
            let Some((parent, _)) = path.rsplit_once('.') else {
                return false;
            };
            path = parent;
        }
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
        self.add(location, (Severity::Error, FindingKind::Other), key, text);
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
        self.has_errors = !self.entries.is_empty();
        self.left_out = 0;
        self
    }

    pub fn warning(&mut self, location: Location, key: &str, text: impl Into<String>) {
        self.warning_of(FindingKind::Other, location, key, text);
    }

    pub fn warning_of(
        &mut self,
        kind: FindingKind,
        location: Location,
        key: &str,
        text: impl Into<String>,
    ) {
        self.add(location, (Severity::Warning, kind), key, text);
    }

    pub fn advice(
        &mut self,
        location: Location,
        practice: Option<Practice>,
        key: &str,
        text: impl Into<String>,
    ) {
        self.add(
            location,
            (Severity::Advice(practice), FindingKind::Other),
            key,
            text,
        );
    }

    fn add(
        &mut self,
        location: Location,
        (level, kind): (Severity, FindingKind),
        key: &str,
        text: impl Into<String>,
    ) {
        if self.is_ignored(key) {
            return;
        }
        let text = text.into();
        // An alias repeats the mistakes of its anchor.
        if self.known.contains(&(location, level, text.clone())) {
            return;
        }
        // Hundreds of unset variables must not push out an error or a warning about data.
        let (group, max) = match (level, &kind) {
            (Severity::Error, _) => (0, FINDINGS_MAX),
            (_, FindingKind::DataLoss) => (1, FINDINGS_MAX),
            (_, FindingKind::Other) => (2, FINDINGS_MAX),
            (_, FindingKind::UnsetVariable(_) | FindingKind::UnsetEnvironment(_)) => (3, UNSET_MAX),
        };
        self.has_errors |= level == Severity::Error;
        self.counts[group] += 1;
        if self.counts[group] > max {
            self.left_out += 1;
            return;
        }
        self.known.insert((location, level, text.clone()));
        self.entries.push(FindingRecord {
            location,
            level,
            kind,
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
            kind: entry.kind.clone(),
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
            kind: FindingKind::Other,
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

/// Findings that share one line of a summary.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FindingGroup {
    /// Each error needs a fix of its own.
    Single(usize),
    UnsetVariables,
    UnsetEnvironment,
    Practice(Practice),
    Text(String),
}

/// Returns one finding for each kind, the dangerous ones first. A habit of a large file would otherwise hide
/// everything else.
#[must_use]
pub fn summarized(list: Vec<Finding>) -> Vec<Finding> {
    let mut groups: BTreeMap<FindingGroup, (usize, Vec<Finding>)> = BTreeMap::new();
    for (position, finding) in list.into_iter().enumerate() {
        let group = match (finding.level, &finding.kind) {
            (Severity::Error, _) => FindingGroup::Single(position),
            (Severity::Advice(Some(practice)), _) => FindingGroup::Practice(practice),
            (_, FindingKind::UnsetVariable(_)) => FindingGroup::UnsetVariables,
            (_, FindingKind::UnsetEnvironment(_)) => FindingGroup::UnsetEnvironment,
            (_, FindingKind::DataLoss | FindingKind::Other) => {
                FindingGroup::Text(finding.text.clone())
            }
        };
        let (_, members) = groups.entry(group).or_insert((position, Vec::new()));
        members.push(finding);
    }
    let mut lines: Vec<(usize, Finding)> = groups
        .into_values()
        .filter_map(|(position, members)| Some((position, joined(&members)?)))
        .collect();
    lines.sort_by_key(|(position, line)| {
        let level = match line.level {
            Severity::Advice(_) => Severity::Advice(None),
            level @ (Severity::Error | Severity::Warning) => level,
        };
        (level, line.kind.clone(), *position)
    });
    lines.into_iter().map(|(_, line)| line).collect()
}

/// Returns the first member, with a message that covers the others.
fn joined(members: &[Finding]) -> Option<Finding> {
    let mut first = members.first()?.clone();
    let names = members.iter().filter_map(|member| match &member.kind {
        FindingKind::UnsetVariable(name) | FindingKind::UnsetEnvironment(name) => {
            Some(name.clone())
        }
        FindingKind::DataLoss | FindingKind::Other => None,
    });
    let names: Vec<_> = names.collect::<BTreeSet<String>>().into_iter().collect();
    let listed = show::listed(&names, NAMES_MAX);
    first.text = match (&first.kind, names.len(), members.len()) {
        (FindingKind::UnsetVariable(_), 2.., _) => format!(
            "the variables {listed} are not set, so empty strings are used; set them, or write $$ \
             for a dollar sign"
        ),
        (FindingKind::UnsetEnvironment(_), 2.., _) => format!(
            "{listed} are not set in your environment, so the containers run without them, even if \
             the image sets them; write a value, or \"\" for an empty one"
        ),
        (_, _, 1) => first.text,
        (_, _, 2) => format!("{} (also in another place)", first.text),
        (_, _, count) => format!("{} (also in {} other places)", first.text, count - 1),
    };
    Some(first)
}
