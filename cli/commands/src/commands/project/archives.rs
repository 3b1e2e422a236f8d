//! Packs the files of a project into secrets of its stack, which carry them to the nodes. `mounts` decides which files.
//!
//! The archives are secrets and not configs, because the files may have passwords and secrets are encrypted. An archive
//! that exceeds the size of a secret is split into parts. All archives of a stack share one limit on their bytes and
//! entries.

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

/// The archives of one deployment.
#[derive(Debug, Default)]
pub(super) struct Archives {
    stack: String,
    budget: TreeBudget,
    /// The secrets to add to the stack, one for each part of an archive.
    pub(super) files: Vec<StackFile>,
}

impl Archives {
    pub(super) fn new(stack: &str) -> Self {
        Self {
            stack: stack.to_owned(),
            ..Self::default()
        }
    }

    /// Reads the file or the directory at `path`, and counts it against the stack's limit. The content of the relative
    /// paths in `hollow` is left out.
    pub(super) fn read(&mut self, path: &Path, hollow: &[&Path]) -> io::Result<Tree> {
        Tree::read(path, hollow, &mut self.budget)
    }

    /// Returns the name of the secret with the first part of a source's archive. Further parts append their number.
    pub(super) fn name(&self, source: &str) -> String {
        let prefix = format!("{}_files.", self.stack);
        format!(
            "{prefix}{}",
            word(source, NAME_BYTES_MAX.saturating_sub(prefix.len()))
        )
    }

    /// Packs the files of a source into secrets, and returns their names. `at` is the place of the mount in the files.
    pub(super) fn add(
        &mut self,
        source: &str,
        tree: &Tree,
        at: Location,
    ) -> io::Result<Vec<String>> {
        let first_name = self.name(source);
        let archive = tree.pack()?;
        let labels = BTreeMap::from([
            (NAMESPACE_LABEL.to_owned(), self.stack.clone()),
            (SOURCE_LABEL.to_owned(), source.to_owned()),
        ]);
        let mut names = Vec::new();
        for (number, part) in archive.chunks(FileKind::Secret.bytes_max()).enumerate() {
            let name = if number == 0 {
                first_name.clone()
            } else {
                format!("{first_name}.{number}")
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

/// Returns the message for a source whose files could not be read or packed.
pub(super) fn obstacle(source: &str, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::FileTooLarge {
        return format!("{source} cannot be read: {error}");
    }
    format!(
        "{source} does not fit into the {} and {ENTRIES_MAX} files that travel with one stack",
        show::bytes(BYTES_MAX)
    )
}
