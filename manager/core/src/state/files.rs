//! Secrets and configs, and the number of uses of each revision. A revision that is neither the
//! newest nor in use is dropped after the command that removed its last use.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    file::{FileMount, FilePin, StoredFile},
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

    /// Returns the files in order of id.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &StoredFile> {
        self.rows.values().map(Arc::as_ref)
    }

    pub(crate) fn put(&mut self, file: StoredFile) {
        self.remove(file.id);
        let newest = file.newest();
        let superseded = file
            .revisions
            .keys()
            .filter(|revision| **revision != newest);
        self.superseded.extend(superseded.map(|revision| FilePin {
            file_id: file.id,
            revision: *revision,
        }));
        self.rows.insert(file.id, Arc::new(file));
    }

    pub(crate) fn remove(&mut self, id: FileId) {
        if self.rows.remove(&id).is_some() {
            self.superseded.retain(|pin| pin.file_id != id);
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
        }
    }

    pub(super) fn release(&mut self, pins: impl Iterator<Item = FilePin>) {
        for pin in pins {
            if let Some(uses) = self.uses.get_mut(&pin) {
                *uses -= 1;
                if *uses == 0 {
                    self.uses.remove(&pin);
                }
            }
        }
    }

    /// Drops the revisions that nothing uses any more.
    pub(crate) fn collect(&mut self) {
        let is_unused = |pin: &&FilePin| !self.uses.contains_key(pin);
        let unused: Vec<FilePin> = self.superseded.iter().filter(is_unused).copied().collect();
        for pin in unused {
            self.superseded.remove(&pin);
            if let Some(file) = self.rows.get_mut(&pin.file_id) {
                Arc::make_mut(file).revisions.remove(&pin.revision);
            }
        }
    }
}
