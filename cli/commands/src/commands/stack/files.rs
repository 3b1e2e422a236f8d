//! `--compose-file` and the flags that go with it.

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
    /// Returns the directory of the first file.
    pub fn dir(&self, environment: &dyn CommandEnvironment) -> PathBuf {
        environment.dir().unwrap_or_default().join(
            self.compose_file
                .first()
                .and_then(|file| file.parent())
                .unwrap_or(Path::new("")),
        )
    }

    pub fn builds(
        &self,
        stack: &Stack,
        environment: &dyn CommandEnvironment,
        findings: &mut Findings,
    ) -> Builds {
        let inputs = ComposeEnvironment(environment);
        build::ordered(stack, &self.dir(environment), &inputs, findings)
    }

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
        };
        Project::load(&request, &ComposeEnvironment(environment), findings)
    }
}

/// The environment of the command, as far as Compose files can see them.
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
    list.iter().for_each(|finding| out.note(finding));
    if findings.has_errors() {
        return Err(failed(&list));
    }
    Ok(())
}

/// Returns the error of a command that found mistakes.
#[must_use]
pub fn failed(list: &[Finding]) -> Error {
    let errors = list
        .iter()
        .filter(|finding| finding.level == Severity::Error)
        .count();
    let what = if errors == 1 {
        "the error"
    } else {
        "the errors"
    };
    Error::Failed(format!("{}; fix {what} and try again", summary(list)))
}

/// Counts the findings of each level.
#[must_use]
pub fn summary(list: &[Finding]) -> String {
    let count = |is_counted: fn(Severity) -> bool| {
        list.iter()
            .filter(|finding| is_counted(finding.level))
            .count()
    };
    let noun = |count: usize, one: &str, many: &str| match count {
        0 => None,
        1 => Some(format!("1 {one}")),
        _ => Some(format!("{count} {many}")),
    };
    let parts = [
        noun(count(|level| level == Severity::Error), "error", "errors"),
        noun(
            count(|level| level == Severity::Warning),
            "warning",
            "warnings",
        ),
        noun(
            count(|level| matches!(level, Severity::Advice(_))),
            "piece of advice",
            "pieces of advice",
        ),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    match parts.split_last() {
        None => "no findings".to_owned(),
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}
