//! Secrets and configs, and the number of uses of each revision. A revision that is neither the
//! newest nor in use is dropped after the command that removed its last use.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    file::{FileKind, FileMount, FilePin, StoredFile},
    id::FileId,
    service::Service,
    task::Task,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Files {
    rows: BTreeMap<FileId, Arc<StoredFile>>,
    // Indexes.
    uses: BTreeMap<FilePin, usize>,
    /// Revisions that have a newer one.
    superseded: BTreeSet<FilePin>,
    /// Those of them that nothing uses.
    unused: BTreeSet<FilePin>,
    /// A secret and a config can have the same name.
    by_name: BTreeMap<String, BTreeSet<FileId>>,
    /// The size of all revisions.
    bytes: usize,
}

/// Returns the revisions that the service uses now, or after a rollback.
pub(super) fn of_service(service: &Service) -> impl Iterator<Item = FilePin> {
    let previous = service.previous.iter().map(|previous| &previous.spec);
    let specs = std::iter::once(&service.spec).chain(previous);
    specs.flat_map(|spec| pins(&spec.task.container.files))
}

/// Returns the revisions that the task needs. A task that is to stop needs none.
pub(super) fn of_task(task: &Task) -> impl Iterator<Item = FilePin> {
    let files: &[FileMount] = if task.is_active() {
        &task.template.spec.container.files
    } else {
        &[]
    };
    pins(files)
}

fn pins(files: &[FileMount]) -> impl Iterator<Item = FilePin> {
    files.iter().filter_map(|file| file.pin)
}

impl Files {
    pub(crate) fn get(&self, id: FileId) -> Option<&StoredFile> {
        self.rows.get(&id).map(Arc::as_ref)
    }

    pub(crate) fn named(&self, kind: FileKind, name: &str) -> Option<&StoredFile> {
        let ids = self.by_name.get(name)?.iter();
        ids.filter_map(|id| self.get(*id))
            .find(|file| file.spec.kind == kind)
    }

    /// Returns the size of all revisions.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the files in order of id.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &StoredFile> {
        self.rows.values().map(Arc::as_ref)
    }

    pub(crate) fn put(&mut self, file: StoredFile) {
        self.remove(file.id);
        let newest = file.newest();
        for (revision, content) in &file.revisions {
            self.bytes += content.bytes().len();
            let pin = FilePin {
                file_id: file.id,
                revision: *revision,
            };
            if *revision != newest {
                self.superseded.insert(pin);
                if !self.uses.contains_key(&pin) {
                    self.unused.insert(pin);
                }
            }
        }
        let namesakes = self.by_name.entry(file.spec.name.clone()).or_default();
        namesakes.insert(file.id);
        self.rows.insert(file.id, Arc::new(file));
    }

    pub(crate) fn remove(&mut self, id: FileId) {
        let Some(file) = self.rows.remove(&id) else {
            return;
        };
        for (revision, content) in &file.revisions {
            self.bytes -= content.bytes().len();
            let pin = FilePin {
                file_id: id,
                revision: *revision,
            };
            self.superseded.remove(&pin);
            self.unused.remove(&pin);
        }
        if let Some(namesakes) = self.by_name.get_mut(&file.spec.name) {
            namesakes.remove(&id);
            if namesakes.is_empty() {
                self.by_name.remove(&file.spec.name);
            }
        }
    }

    /// Leaves out the next revisions of every file.
    pub(crate) fn skip_revisions(&mut self, count: u64) {
        for file in self.rows.values_mut() {
            let next = &mut Arc::make_mut(file).next;
            next.0 = next.0.saturating_add(count);
        }
    }

    pub(super) fn take(&mut self, pins: impl Iterator<Item = FilePin>) {
        for pin in pins {
            *self.uses.entry(pin).or_default() += 1;
            self.unused.remove(&pin);
        }
    }

    pub(super) fn release(&mut self, pins: impl Iterator<Item = FilePin>) {
        for pin in pins {
            if let Some(uses) = self.uses.get_mut(&pin) {
                *uses -= 1;
                if *uses == 0 {
                    self.uses.remove(&pin);
                    self.unused.extend(self.superseded.get(&pin));
                }
            }
        }
    }

    /// Drops the revisions that nothing uses any more.
    pub(crate) fn collect(&mut self) {
        for pin in std::mem::take(&mut self.unused) {
            self.superseded.remove(&pin);
            if let Some(file) = self.rows.get_mut(&pin.file_id)
                && let Some(content) = Arc::make_mut(file).revisions.remove(&pin.revision)
            {
                self.bytes -= content.bytes().len();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        file::{FileSpec, SealedContent},
        time::Timestamp,
        version::{Revision, Version},
    };

    use super::*;

    /// Returns a file with the revisions 1 and 2, each of three bytes.
    fn file(id: u128, kind: FileKind) -> StoredFile {
        let revisions = [1, 2].map(|number| (Revision(number), SealedContent::new(vec![0; 3])));
        StoredFile {
            id: FileId::from_bits(id),
            version: Version(1),
            created_at: Timestamp::EPOCH,
            updated_at: Timestamp::EPOCH,
            spec: FileSpec {
                kind,
                name: "db".to_owned(),
                labels: BTreeMap::new(),
                has_placeholders: false,
            },
            revisions: revisions.into(),
            next: Revision(3),
            restored: None,
            rotated: None,
        }
    }

    #[test]
    fn a_collection_visits_only_the_revisions_that_have_lost_their_last_use() {
        let first_revision = |id| {
            std::iter::once(FilePin {
                file_id: FileId::from_bits(id),
                revision: Revision(1),
            })
        };
        let mut files = Files::default();
        for id in 1..=100 {
            files.put(file(id, FileKind::Secret));
            files.take(first_revision(id));
        }
        assert_eq!(files.unused.len(), 0);
        files.release(first_revision(7));
        assert_eq!(files.unused.len(), 1);
        files.collect();
        assert_eq!(files.bytes(), 199 * 3);
        let collected = files.get(FileId::from_bits(7)).expect("the file");
        assert_eq!(collected.revisions.len(), 1);
    }

    #[test]
    fn a_name_stands_for_one_file_of_each_kind_and_leaves_no_trace() {
        let mut files = Files::default();
        for _ in 0..2 {
            files.put(file(1, FileKind::Secret));
            files.put(file(2, FileKind::Config));
        }
        let named = |files: &Files| {
            [FileKind::Secret, FileKind::Config]
                .map(|kind| files.named(kind, "db").map(|file| file.id.bits()))
        };
        assert_eq!(named(&files), [Some(1), Some(2)]);
        files.remove(FileId::from_bits(1));
        assert_eq!(named(&files), [None, Some(2)]);
        files.remove(FileId::from_bits(2));
        assert_eq!(files, Files::default());
    }
}
