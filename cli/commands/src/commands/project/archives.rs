//! Packs the files of a project into secrets of its stack. They may have passwords, and secrets are encrypted.

use std::{collections::BTreeMap, io, path::Path};

use muster_archive::tree::{BYTES_MAX, ENTRIES_MAX, Tree, TreeBudget};
use muster_compose::{
    finding::Location,
    stack::{ContentSource, NAMESPACE_LABEL, StackFile},
};
use muster_types::{
    file::{FileKind, FileSpec},
    project::{SOURCE_LABEL, word},
    show,
};

/// Maximum length of a secret's name, without the number of a part.
const NAME_BYTES_MAX: usize = 61;

#[derive(Debug, Default)]
pub(super) struct Archives {
    stack: String,
    budget: TreeBudget,
    pub(super) files: Vec<StackFile>,
}

impl Archives {
    pub(super) fn new(stack: &str) -> Self {
        Self {
            stack: stack.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn read(&mut self, path: &Path, hollow: &[&Path]) -> io::Result<Tree> {
        Tree::read(path, hollow, &mut self.budget)
    }

    /// Returns the name of the first part of a source's archive. Further ones add a number.
    pub(super) fn name(&self, source: &str) -> String {
        let start = format!("{}_files.", self.stack);
        format!(
            "{start}{}",
            word(source, NAME_BYTES_MAX.saturating_sub(start.len()))
        )
    }

    /// Returns the names of the archive's parts.
    pub(super) fn add(
        &mut self,
        source: &str,
        tree: &Tree,
        at: Location,
    ) -> io::Result<Vec<String>> {
        let first = self.name(source);
        let archive = tree.pack()?;
        let labels = [(NAMESPACE_LABEL, &*self.stack), (SOURCE_LABEL, source)];
        let labels = BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let mut names = Vec::new();
        for (number, part) in archive.chunks(FileKind::Secret.bytes_max()).enumerate() {
            let name = if number == 0 {
                first.clone()
            } else {
                format!("{first}.{number}")
            };
            names.push(name.clone());
            let spec = FileSpec {
                kind: FileKind::Secret,
                name,
                labels: labels.clone(),
                has_placeholders: false,
            };
            self.files.push(StackFile {
                at,
                spec,
                content: ContentSource::Bytes(part.to_vec()),
            });
        }
        Ok(names)
    }
}

/// Says why a source cannot be sent.
pub(super) fn obstacle(source: &str, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::FileTooLarge {
        return format!("{source} cannot be read: {error}");
    }
    format!(
        "{source} does not fit into the {} and {ENTRIES_MAX} files that travel with one stack",
        show::bytes(BYTES_MAX)
    )
}
