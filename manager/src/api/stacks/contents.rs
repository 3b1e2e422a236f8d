//! Chooses the revision of each secret and config of a deployment, and encrypts new content.
//!
//! A secret gets its content from two sources: its file in the stack, and `muster secret update`. After such an
//! update, deploying a file with an earlier content keeps the updated content. Deploying any other content needs the
//! user's consent.

use muster_core::stacks::release::{DeployRequest, next_pin};
use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    file::{FilePin, FileSpec, StoredFile},
    id::FileId,
    runs::labels::FILE_ORIGIN,
    service::STACK_LABEL,
    stack::ReleaseFile,
};
use tonic::Status;

use super::{
    StacksApi,
    admission::{error_about, invalid},
};
use crate::{
    api::{files, handling::changes::Remarks},
    status,
};

impl StacksApi {
    /// Adds one secret or config to the request, with the revision that the services of the stack will mount.
    pub(super) fn admit_file(
        &self,
        file: v1::StackFile,
        is_project: bool,
        request: &mut DeployRequest,
        remarks: &mut Remarks,
    ) -> Result<(), Status> {
        let spec = file
            .spec
            .ok_or_else(|| invalid("a secret or config has no spec; send one"))?;
        let mut spec = FileSpec::try_from(spec).map_err(|error| status::malformed(&error))?;
        if file.content.is_none() && !file.keeps_content {
            request.external_files.push((spec.kind, spec.name));
            return Ok(());
        }
        spec.labels
            .insert(STACK_LABEL.to_owned(), request.stack.clone());
        let object = format!("{} {}", spec.kind, spec.name);
        // Docker Compose mounts an empty file, as for a password that is not in use.
        let content_to_check = file
            .content
            .as_ref()
            .filter(|content| !(is_project && content.bytes.is_empty()));
        files::checked(&spec, content_to_check).map_err(|error| error_about(&object, &error))?;
        if request
            .files
            .iter()
            .any(|other| other.key() == (spec.kind, &spec.name))
        {
            return Err(invalid(&format!(
                "the stack has {object} twice; rename one"
            )));
        }
        let new_id = FileId::from_bits(self.handle.platform.random.wide_bits());
        let (existing, new_pin) = self.handle.replica.read(|state| {
            let existing = state.file_named(spec.kind, &spec.name).cloned();
            (existing, next_pin(state, &request.stack, &spec, new_id))
        });
        if let Some(id) = existing
            .as_ref()
            .and_then(|file| file.spec.labels.get(FILE_ORIGIN))
        {
            spec.labels.insert(FILE_ORIGIN.to_owned(), id.clone());
        }
        let pin = match (existing, file.content) {
            (None, None) => {
                return Err(invalid(&format!(
                    "{object} has neither a file nor content in the cluster; deploy it with its file"
                )));
            }
            (Some(existing), None) => existing.newest_pin(),
            (Some(existing), Some(content))
                if self.keeps_newest(
                    &existing,
                    &request.stack,
                    &spec,
                    &content.bytes,
                    remarks,
                )? =>
            {
                existing.newest_pin()
            }
            (existing, Some(content)) => {
                if existing.is_some() && content.bytes.trim_ascii().is_empty() {
                    remarks.losses.extend(emptying(&spec));
                }
                let sealed = muster_ca::files::seal(
                    &self.handle.config.cluster_key,
                    new_pin,
                    &content.bytes,
                );
                request
                    .new_contents
                    .push((new_pin, sealed.map_err(|error| files::broken(&error))?));
                new_pin
            }
        };
        request.files.push(ReleaseFile { spec, pin });
        Ok(())
    }

    /// Returns whether the newest revision stays although the deployment sends this content.
    fn keeps_newest(
        &self,
        existing: &StoredFile,
        stack: &str,
        spec: &FileSpec,
        content: &[u8],
        remarks: &mut Remarks,
    ) -> Result<bool, Status> {
        if self.files.opened(existing)? == content {
            return Ok(true);
        }
        let kind = LossKind::OldSecret;
        if !existing.is_rotated() || kind.is_accepted_by(&spec.labels) {
            return Ok(false);
        }
        let object = format!("secret {}", spec.name);
        // Not even consent restores an earlier content, because the user may have given it for another secret.
        if self.has_revision_with(existing, stack, content)? {
            remarks.warnings.push(format!(
                "{object} keeps the content from `muster secret update`, because its file has an earlier one; update \
                 or delete the file, or bring its content back with `muster secret update NAME`"
            ));
            return Ok(true);
        }
        remarks.losses.push(Loss {
            kind,
            description: format!(
                "{object} gets the content of its file, in place of the one from `muster secret update`; to keep \
                 that one, delete the file or put it there"
            ),
            owner: Some(object),
        });
        Ok(false)
    }

    /// Returns whether a revision of the file has this content, including those that only the stack's history keeps.
    fn has_revision_with(
        &self,
        file: &StoredFile,
        stack: &str,
        content: &[u8],
    ) -> Result<bool, Status> {
        let replica = &self.handle.replica;
        let earlier_contents =
            replica.read(|state| state.stack(stack)?.contents.get(&file.id).cloned());
        for (revision, sealed) in file
            .revisions
            .iter()
            .chain(earlier_contents.iter().flatten())
        {
            let pin = FilePin {
                file_id: file.id,
                revision: *revision,
            };
            let opened = muster_ca::files::open(&self.handle.config.cluster_key, pin, sealed);
            if opened.map_err(|error| files::broken(&error))? == content {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the loss of a secret or config whose content becomes empty, unless its labels accept that.
///
/// A CI system may pass a secret that it lacks as an empty variable, and `echo` makes a line break of that.
fn emptying(spec: &FileSpec) -> Option<Loss> {
    let kind = LossKind::EmptyVariable;
    if kind.is_accepted_by(&spec.labels) {
        return None;
    }
    let object = format!("{} {}", spec.kind, spec.name);
    Some(Loss {
        kind,
        description: format!(
            "{object} loses its content, because its variable or its file is empty; give it a value"
        ),
        owner: Some(object),
    })
}
