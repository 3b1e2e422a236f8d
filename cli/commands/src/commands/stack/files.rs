//! The flags that name the Compose files of a `muster stack` command, and the reporting of what is wrong with those
//! files. `muster up` and `muster down` have flags of their own, but report their findings through this module too.

use std::{
    io,
    path::{Path, PathBuf},
};

use muster_compose::{
    Dialect, Finding, Findings, LoadRequest, Project, ProjectInputs, Severity, Stack,
    build::{self, Builds},
    finding,
};

use crate::{environment::CommandEnvironment, error::Error, out::Out};

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct FileFlags {
    /// Compose file, or - for standard input; later files are merged over earlier ones
    #[arg(short, long, required = true, value_name = "PATH")]
    pub compose_file: Vec<PathBuf>,
    /// Read variables for the Compose files from this file instead of .env
    ///
    /// Your environment overrides the file, and a later file overrides an earlier one. Without this
    /// flag, .env in the directory of the first Compose file is read.
    #[arg(long, value_name = "PATH")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile; '*' stands for all
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

impl FileFlags {
    /// Returns the directory of the first Compose file.
    pub fn dir(&self, environment: &dyn CommandEnvironment) -> PathBuf {
        let working_dir = environment.dir().unwrap_or_default();
        let parent = self.compose_file.first().and_then(|file| file.parent());
        working_dir.join(parent.unwrap_or(Path::new("")))
    }

    /// Returns the builds of the stack's services, in the order in which they must run.
    pub fn builds(
        &self,
        stack: &Stack,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Builds {
        let inputs = ComposeEnvironment(environment);
        build::ordered(stack, &self.dir(environment), &inputs, findings)
    }

    /// Loads the files with the meaning that `docker stack deploy` gives them. `name` is the name of the stack, if the
    /// command has one.
    pub fn load(
        &self,
        name: Option<&str>,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Project {
        let request = LoadRequest {
            dialect: Dialect::Swarm,
            files: self.compose_file.clone(),
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            name: name.map(str::to_owned),
            ..LoadRequest::default()
        };
        Project::load(&request, &ComposeEnvironment(environment), findings)
    }
}

/// Gives the Compose reader access to the files and the variables of the command's environment.
#[derive(Debug)]
pub struct ComposeEnvironment<'a>(pub &'a dyn CommandEnvironment);

impl ProjectInputs for ComposeEnvironment<'_> {
    fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>> {
        self.0
            .read_at_most(path, usize::try_from(max).unwrap_or(usize::MAX))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.variable(name)
    }

    fn dir(&self) -> io::Result<PathBuf> {
        self.0.dir()
    }
}

/// Prints warnings and errors to stderr. Returns an error if the files cannot be used.
pub fn usable(findings: &Findings, out: &mut Out) -> Result<(), Error> {
    let list = finding::summarized(findings.list());
    for finding in &list {
        out.note(finding);
    }
    if findings.has_errors() {
        return Err(failed(&list));
    }
    Ok(())
}

/// Returns the error with which a command exits if the findings in `list` include errors.
#[must_use]
pub fn failed(list: &[Finding]) -> Error {
    let what = if count(list, |level| level == Severity::Error) == 1 {
        "the error"
    } else {
        "the errors"
    };
    Error::Failed(format!("{}; fix {what} and try again", summary(list)))
}

/// Counts the findings of each severity in words, such as "1 error and 2 warnings".
#[must_use]
pub fn summary(list: &[Finding]) -> String {
    let errors = count(list, |level| level == Severity::Error);
    let warnings = count(list, |level| level == Severity::Warning);
    let advice = count(list, |level| matches!(level, Severity::Advice(_)));
    let mut parts = Vec::new();
    for (number, singular, plural) in [
        (errors, "error", "errors"),
        (warnings, "warning", "warnings"),
        (advice, "piece of advice", "pieces of advice"),
    ] {
        match number {
            0 => {}
            1 => parts.push(format!("1 {singular}")),
            _ => parts.push(format!("{number} {plural}")),
        }
    }
    match parts.split_last() {
        None => "no findings".to_owned(),
        Some((last, [])) => last.clone(),
        Some((last, leading)) => format!("{} and {last}", leading.join(", ")),
    }
}

fn count(list: &[Finding], is_counted: fn(Severity) -> bool) -> usize {
    list.iter()
        .filter(|finding| is_counted(finding.level))
        .count()
}
