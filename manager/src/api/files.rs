//! Secrets and configs: creation, new revisions, removal and display. Content is encrypted before it
//! is proposed, and only configs are shown.

use std::sync::Arc;

use muster_ca::{SealError, files};
use muster_core::{
    admission::change::Change, apply, command::Command, rejection::Rejection, state::State,
};
use muster_proto::v1;
use muster_types::{
    file::{ContentChange, FileKind, FilePin, FileSpec, StoredFile},
    placeholder::content,
    service::ServiceSpec,
    validate,
    version::{Revision, Version},
};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult,
        exposed_secrets::ExposedSecrets,
        handling::{
            changes::{self, Remarks},
            lookup,
            request::Repetition,
        },
        image_declarations::ImageInspector,
    },
    handle::Handle,
    status,
};

pub(super) fn kind(wire: i32) -> Result<FileKind, Status> {
    let known = v1::FileKind::try_from(wire).unwrap_or_default();
    FileKind::try_from(known).map_err(|error| status::malformed(&error))
}

pub(super) fn checked(spec: &FileSpec, content: Option<&v1::FileContent>) -> Result<(), Status> {
    validate::file_spec(spec).map_err(|error| status::malformed(&error))?;
    let Some(content) = content else {
        return Ok(());
    };
    validate::file_content(spec.kind, &spec.name, content.bytes.len())
        .map_err(|error| status::malformed(&error))?;
    if spec.has_placeholders {
        content::check(&content.bytes).map_err(|error| status::malformed(&error))
    } else {
        Ok(())
    }
}

pub(super) fn broken(error: &SealError) -> Status {
    Status::internal(error.to_string())
}

/// Serves the calls about secrets and configs.
#[derive(Debug)]
pub(super) struct FilesApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    image_inspector: ImageInspector,
}

impl FilesApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            image_inspector: ImageInspector::new(handle),
        }
    }

    pub(super) async fn create(
        &self,
        request: Request<v1::CreateFileRequest>,
    ) -> RpcResult<v1::CreateFileResponse> {
        let context = self.handle.context(&request)?;
        let v1::CreateFileRequest { spec, content } = request.into_inner();
        let spec = spec
            .ok_or_else(|| Status::invalid_argument("the request has no spec; send one"))
            .and_then(|spec| FileSpec::try_from(spec).map_err(|error| status::malformed(&error)))?;
        let content = content.unwrap_or_default();
        checked(&spec, Some(&content))?;
        let id = context.file();
        let pin = FilePin {
            file_id: id,
            revision: Revision::FIRST,
        };
        let key = &self.handle.config.cluster_key;
        let content = files::seal(key, pin, &content.bytes).map_err(|error| broken(&error))?;
        let spec = Box::new(spec);
        self.handle
            .propose(context.first(), Command::CreateFile { id, spec, content })
            .await?;
        Ok(Response::new(v1::CreateFileResponse { id: id.to_string() }))
    }

    pub(super) async fn update(
        &self,
        request: Request<v1::UpdateFileRequest>,
    ) -> RpcResult<v1::UpdateFileResponse> {
        let context = self.handle.context(&request)?;
        let request = request.into_inner();
        let kind = kind(request.kind)?;
        let wanted = request.file.clone();
        self.handle.up_to_date().await?;
        let inspect = |state: &State| lookup::file(state, kind, &wanted).cloned();
        let mut warnings = Vec::new();
        let version = match self.handle.inspect(context.first(), inspect)? {
            Repetition::Done(version) => version,
            Repetition::New(file) => {
                let command = self.admit_file_update(&file, &request)?;
                let replica = &self.handle.replica;
                let change = replica.read(|state| Change::of_command(state, &command));
                let mut remarks =
                    Remarks::of_losses(self.image_inspector.losses_in_containers(&change).await);
                remarks
                    .losses
                    .extend(self.exposed_secrets.content_loss(&file, &request));
                warnings
                    .extend(replica.read(|state| changes::admit(state, &change, &[], remarks))?);
                self.handle.propose(context.first(), command).await?
            }
        };
        self.handle.replica.read(|state| {
            let file = lookup::file(state, kind, &wanted)?;
            // A job gets the content when it runs again.
            let services = state.services().filter(|service| service.run.is_none());
            let users = services.filter(|service| revision_of(&service.spec, file).is_some());
            Ok(Response::new(v1::UpdateFileResponse {
                version: version.0,
                revision: file.newest().0,
                services: users.map(|service| service.id.to_string()).collect(),
                warnings,
            }))
        })
    }

    pub(super) fn admit_file_update(
        &self,
        file: &StoredFile,
        request: &v1::UpdateFileRequest,
    ) -> Result<Command, Status> {
        let spec = FileSpec {
            labels: request.labels.clone(),
            ..file.spec.clone()
        };
        checked(&spec, request.content.as_ref())?;
        let command = Command::UpdateFile {
            id: file.id,
            version: Version(request.version),
            labels: spec.labels,
            content: self.compared(file, request.content.clone())?,
        };
        self.handle.replica.read(|state| {
            if let Some(content) = &request.content {
                let services = state.services().map(|service| &service.spec);
                crate::api::routes::check_content(
                    services,
                    (spec.kind, &spec.name),
                    &content.bytes,
                )?;
            }
            changes::admit_command(state, &command, Remarks::default())
        })?;
        Ok(command)
    }

    /// Content that equals the newest revision needs no new one. Services that were rolled back
    /// return to that revision.
    fn compared(
        &self,
        file: &StoredFile,
        content: Option<v1::FileContent>,
    ) -> Result<ContentChange, Status> {
        let Some(content) = content else {
            return Ok(ContentChange::Kept);
        };
        let key = &self.handle.config.cluster_key;
        if self.opened(file)? == content.bytes {
            return Ok(ContentChange::RolledOut);
        }
        let next = FilePin {
            file_id: file.id,
            revision: file.next,
        };
        files::seal(key, next, &content.bytes)
            .map(ContentChange::New)
            .map_err(|error| broken(&error))
    }

    /// Returns the content of the newest revision.
    pub(super) fn opened(&self, file: &StoredFile) -> Result<Vec<u8>, Status> {
        let newest = file.newest_pin();
        let Some(sealed) = file.revisions.get(&newest.revision) else {
            return Ok(Vec::new());
        };
        files::open(&self.handle.config.cluster_key, newest, sealed).map_err(|error| broken(&error))
    }

    pub(super) async fn remove(
        &self,
        request: Request<v1::RemoveFileRequest>,
    ) -> RpcResult<v1::RemoveFileResponse> {
        let context = self.handle.context(&request)?;
        let request = request.into_inner();
        let kind = kind(request.kind)?;
        self.handle.up_to_date().await?;
        let inspect = |state: &State| {
            let id = lookup::file(state, kind, &request.file)?.id;
            let command = Command::RemoveFile { id };
            apply::check_removal(state, &command).map_err(|why| status::rejected(&why))?;
            Ok(command)
        };
        if let Repetition::New(command) = self.handle.inspect(context.first(), inspect)? {
            self.handle.propose(context.first(), command).await?;
        }
        Ok(Response::new(v1::RemoveFileResponse {}))
    }

    pub(super) async fn get(&self, request: v1::GetFileRequest) -> RpcResult<v1::GetFileResponse> {
        let kind = kind(request.kind)?;
        self.handle.up_to_date().await?;
        let (file, uses) = self.handle.replica.read(|state| {
            let file = lookup::file(state, kind, &request.file)?;
            let uses = state.services().filter_map(|service| {
                Some(v1::FileUse {
                    service_name: service.spec.name.clone(),
                    revision: revision_of(&service.spec, file)?.0,
                })
            });
            Ok::<_, Status>((file.clone(), uses.collect()))
        })?;
        let content = match kind {
            FileKind::Secret => None,
            FileKind::Config => Some(v1::FileContent {
                bytes: self.opened(&file)?,
            }),
        };
        Ok(Response::new(v1::GetFileResponse {
            file: Some((&file).into()),
            content,
            uses,
        }))
    }

    pub(super) async fn list(
        &self,
        request: v1::ListFilesRequest,
    ) -> RpcResult<v1::ListFilesResponse> {
        let kind = kind(request.kind)?;
        self.handle.up_to_date().await?;
        let files = |state: &State| state.files_of(kind).map(Into::into).collect();
        let files = self.handle.replica.read(files);
        Ok(Response::new(v1::ListFilesResponse { files }))
    }
}

/// Returns the revision of the file that a service uses.
fn revision_of(spec: &ServiceSpec, file: &StoredFile) -> Option<Revision> {
    let mut pins = spec.task.container.files.iter().filter_map(|file| file.pin);
    pins.find(|pin| pin.file_id == file.id)
        .map(|pin| pin.revision)
}

/// Rejects a missing secret or config before the image's registry is queried. `apply` has the final
/// word.
pub(super) fn check_named(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let mut files = spec.task.container.files.iter();
    let missing =
        files.find(|file| file.pin.is_none() && state.file_named(file.kind, &file.name).is_none());
    missing.map_or(Ok(()), |file| {
        Err(status::rejected(&Rejection::NoFileNamed {
            kind: file.kind,
            name: file.name.clone(),
        }))
    })
}
