//! Whole files, read as the command line reads them.

mod advice;
mod builds;
mod compose_keys;
mod compose_text;
mod dependencies;
mod dialect;
mod files;
mod findings;
mod limits;
mod merging;
mod mounts;
mod public;
mod restrictions;
mod routes;
mod schedules;
mod selection;
mod services;
mod stack_wide;
mod standby;
mod summary;
mod typical;
mod values;
mod volumes;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use crate::{Findings, LoadRequest, Project, ProjectInputs, Stack};

/// Files and variables of a test. The directory is `/home/me/shop`.
#[derive(Clone, Debug, Default)]
pub(crate) struct FakeInputs {
    files: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeMap<String, String>,
}

impl FakeInputs {
    /// Creates a project with the file `compose.yml`.
    fn of(text: &str) -> Self {
        Self::default().file("compose.yml", text)
    }

    fn file(self, path: &str, text: &str) -> Self {
        self.bytes(path, text.as_bytes())
    }

    fn bytes(mut self, path: &str, bytes: &[u8]) -> Self {
        self.files
            .insert(Path::new("/home/me/shop").join(path), bytes.to_owned());
        self
    }

    fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    fn load(&self, files: &[&str]) -> (Project, Findings) {
        let request = LoadRequest {
            files: files.iter().map(PathBuf::from).collect(),
            name: Some("shop".to_owned()),
            ..LoadRequest::default()
        };
        let mut findings = Findings::default();
        let project = Project::load(&request, self, &mut findings);
        (project, findings)
    }

    /// Reads `compose.yml`.
    fn stack(&self) -> (Stack, Findings) {
        self.stack_of(&["compose.yml"])
    }

    fn stack_of(&self, files: &[&str]) -> (Stack, Findings) {
        let (project, mut findings) = self.load(files);
        let mut stack = project.stack("shop", &mut findings);
        stack.read_files(self, &mut findings);
        (stack, findings)
    }

    /// Returns the findings of `compose.yml`, one in each line.
    fn says(&self) -> String {
        shown(&self.stack().1)
    }
}

fn shown(findings: &Findings) -> String {
    let lines: Vec<String> = findings.list().iter().map(ToString::to_string).collect();
    lines.join("\n")
}

impl ProjectInputs for FakeInputs {
    fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>> {
        let bytes = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        let end = usize::try_from(max).unwrap_or(usize::MAX).min(bytes.len());
        Ok(bytes[..end].to_vec())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn dir(&self) -> io::Result<PathBuf> {
        Ok("/home/me/shop".into())
    }
}
