//! Changes to services: admit, propose, respond.

mod credentials;
mod network_warnings;
mod queries;
mod settings;
mod steering;

use std::sync::Arc;

use muster_core::{
    admission::{change::Change, writers},
    command::{Command, RolloutControl},
    rejection::Rejection,
    services::runs,
    state::State,
};
use muster_proto::v1;
use muster_types::{id::ServiceId, runs::RunKind, service::Service, validate, version::Version};
use prost::Message as _;
use tonic::Status;

use crate::membership::join_request::outdated_program;
use crate::{
    api::{
        exposed_secrets::ExposedSecrets,
        files,
        handling::{
            admission::{self, AdmissionHost, AdmittedSpec, Candidate, ResolvePolicy},
            changes::{self, Remarks},
            lookup,
            request::{Repetition, RequestContext},
        },
        host_loss::{self, LossAdmission, LossChecks},
        image_declarations::ImageInspector,
        networks,
        registry_credentials::RegistryCredentialsApi,
        routes::RoutesApi,
        volumes::VolumesApi,
    },
    handle::Handle,
    status,
};
use muster_proto::SETTINGS_GENERATION;

/// A request that has passed admission, as the command that carries it out.
#[derive(Debug)]
pub(super) struct AdmittedChange {
    /// `None` for a secret or config.
    pub(super) id: Option<ServiceId>,
    pub(super) command: Command,
    pub(super) warnings: Vec<String>,
}

/// Serves the calls about services and their tasks, and admits their specs.
#[derive(Debug)]
pub(super) struct ServicesApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    image_inspector: ImageInspector,
    loss_checks: LossChecks,
    registry_credentials: RegistryCredentialsApi,
    routes: RoutesApi,
    volumes: VolumesApi,
}

impl ServicesApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            image_inspector: ImageInspector::new(handle),
            loss_checks: LossChecks::new(handle),
            registry_credentials: RegistryCredentialsApi::new(handle),
            routes: RoutesApi::new(handle),
            volumes: VolumesApi::new(handle),
        }
    }

    pub(super) async fn create(
        &self,
        context: RequestContext,
        request: v1::CreateServiceRequest,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let change = self.admit_create(context, request, false).await?;
        Ok(v1::CreateServiceResponse {
            id: context.service().to_string(),
            warnings: self.carry_out(context, change).await?.warnings,
        })
    }

    pub(super) async fn update(
        &self,
        context: RequestContext,
        request: v1::UpdateServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let change = self.admit_update(context, request).await?;
        self.carry_out(context, change).await
    }

    pub(super) async fn rollback(
        &self,
        context: RequestContext,
        request: v1::RollbackServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let change = self.admit_rollback(context, request).await?;
        self.carry_out(context, change).await
    }

    async fn carry_out(
        &self,
        context: RequestContext,
        change: Repetition<AdmittedChange>,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        match change {
            Repetition::Done(version) => Ok(updated(version, Vec::new())),
            Repetition::New(change) => {
                let admission = self
                    .loss_checks
                    .admit_losses(std::slice::from_ref(&change.command))
                    .await?;
                let admission = self.admit_writers(&change.command, admission).await?;
                let proposal = self.handle.propose(context.first(), change.command);
                let version = host_loss::commit(admission, proposal).await?;
                Ok(updated(version, change.warnings))
            }
        }
    }

    /// Repeats the check of the writers once no other change is on its way. Two requests can arrive at the same time.
    async fn admit_writers<'a>(
        &'a self,
        command: &Command,
        admission: LossAdmission<'a>,
    ) -> Result<LossAdmission<'a>, Status> {
        let replica = &self.handle.replica;
        if !replica.read(|state| Change::of_command(state, command).has_writers()) {
            return Ok(admission);
        }
        let admission = match admission {
            Some(turn) => Some(turn),
            None => self.loss_checks.await_turn().await?,
        };
        let denials =
            replica.read(|state| writers::denials(state, &Change::of_command(state, command)));
        if denials.is_empty() {
            Ok(admission)
        } else {
            Err(changes::denied(false, &denials))
        }
    }

    pub(super) async fn admit_create(
        &self,
        context: RequestContext,
        request: v1::CreateServiceRequest,
        is_dry_run: bool,
    ) -> Result<Repetition<AdmittedChange>, Status> {
        let mut spec = admission::read_spec(request.spec)?;
        validate::new_variables(&spec.task.container.env)
            .map_err(|error| status::malformed(&error))?;
        if is_dry_run {
            self.handle.up_to_date().await?;
        }
        let id = context.service();
        // `apply` has the final word. The name is checked here before this host is queried so that a
        // rejection for a taken name does not wait for a slow registry.
        let known = self
            .handle
            .rest_on(context.first(), |state| {
                match state.service_named(&spec.name) {
                    Some(holder) => Err(status::rejected(&Rejection::NameTaken {
                        name: spec.name.clone(),
                        id: holder.id,
                    })),
                    None => {
                        files::check_named(state, &spec)?;
                        self.routes.check_route_files(state, &spec, |_| false)?;
                        changes::screen(state, &Change::of_service(None, &spec))?;
                        Ok(networks::named(state, &spec.task.networks))
                    }
                }
            })
            .await?;
        spec.task.networks = match known {
            Repetition::Done(version) => return Ok(Repetition::Done(version)),
            Repetition::New(networks) => networks,
        };
        let admitted = self
            .admit(Candidate {
                id,
                spec,
                current: None,
                login: request.login,
                resolve: ResolvePolicy::Always,
                preflight: &*self.handle.config.preflight,
                deployment: None,
            })
            .await?;
        let spec = Box::new(admitted.spec);
        let remarks = Remarks {
            warnings: admitted.warnings,
            losses: Vec::new(),
        };
        self.admit_command(id, Command::CreateService { id, spec }, remarks)
    }

    pub(super) async fn admit_update(
        &self,
        context: RequestContext,
        request: v1::UpdateServiceRequest,
    ) -> Result<Repetition<AdmittedChange>, Status> {
        // An older client has dropped the settings that it does not know.
        if request.settings < SETTINGS_GENERATION {
            return Err(outdated_program());
        }
        let written = request
            .spec
            .as_ref()
            .and_then(|spec| spec.as_written.as_ref());
        let keeps_as_written = written.is_none();
        let keeps_routing = request
            .spec
            .as_ref()
            .is_some_and(|spec| spec.routing.is_none());
        let mut spec = admission::read_spec(request.spec)?;
        let read = Version(request.version);
        let inspect = |state: &State| {
            files::check_named(state, &spec)?;
            self.routes.check_route_files(state, &spec, |_| false)?;
            let networks = networks::named(state, &spec.task.networks);
            let current = current(state, &request.id, read)?;
            Ok((current, networks))
        };
        let (current, networks) = match self.handle.rest_on(context.first(), inspect).await? {
            Repetition::Done(version) => return Ok(Repetition::Done(version)),
            Repetition::New(found) => found,
        };
        spec.task.networks = networks;
        if keeps_as_written {
            spec.as_written.clone_from(&current.spec.as_written);
        }
        if keeps_routing {
            spec.endpoint
                .routes
                .clone_from(&current.spec.endpoint.routes);
            spec.update.analysis = current
                .spec
                .update
                .analysis
                .filter(|_| spec.update.canary > 0);
        }
        // The settings that were kept may not go with the new ones.
        let bytes = v1::ServiceSpec::from(&spec).encoded_len();
        validate::service_spec(&spec, bytes).map_err(|error| status::malformed(&error))?;
        let change = Change::of_service(Some(&current.spec), &spec);
        self.handle
            .replica
            .read(|state| changes::screen(state, &change))?;
        let resolve = if request.resolve_image {
            ResolvePolicy::Always
        } else {
            ResolvePolicy::IfChanged
        };
        let admitted = self
            .admit(Candidate {
                id: current.id,
                spec,
                current: Some(&current),
                login: request.login,
                resolve,
                preflight: &*self.handle.config.preflight,
                deployment: None,
            })
            .await?;
        let change = Change::of_service(Some(&current.spec), &admitted.spec);
        let remarks = Remarks {
            warnings: admitted.warnings,
            losses: self.image_inspector.losses_in_containers(&change).await,
        };
        let spec = Box::new(admitted.spec);
        let command = Command::UpdateService {
            id: current.id,
            version: current.version,
            spec,
        };
        self.admit_command(current.id, command, remarks)
    }

    fn admit_command(
        &self,
        id: ServiceId,
        command: Command,
        remarks: Remarks,
    ) -> Result<Repetition<AdmittedChange>, Status> {
        let admit = |state: &State| changes::admit_command(state, &command, remarks);
        let warnings = self.handle.replica.read(admit)?;
        Ok(Repetition::New(AdmittedChange {
            id: Some(id),
            command,
            warnings,
        }))
    }

    /// Completes a valid spec with what only the leader knows: credentials, the image's pin and platforms.
    pub(super) async fn admit(&self, candidate: Candidate<'_>) -> Result<AdmittedSpec, Status> {
        let Candidate {
            id,
            mut spec,
            current,
            login,
            resolve,
            preflight,
            deployment,
        } = candidate;
        let replica = &self.handle.replica;
        let of_privileges = settings::complete(&mut spec, current);
        let of_routes = self.routes.admit_routes(&spec, current, preflight).await?;
        let mut warnings = self.volumes.admit_volumes(id, &spec, current).await?;
        let credentials = self
            .take_credentials(&mut spec, current, login, &mut warnings)
            .await?;
        let known = replica.read(|state| admission::known_image(state, &spec, current, resolve));
        let host = AdmissionHost {
            preflight,
            credentials: &credentials,
            known: known.as_ref(),
        };
        let mut admitted = admission::admit(host, spec, current, resolve).await?;
        warnings.extend(self.volumes.stop_in_isolation(
            &mut admitted.spec,
            current,
            deployment.is_some(),
        ));
        let named = admitted.spec.task.container.mounts.len();
        let before = current.map(|current| &current.spec);
        if let Some(needs) = deployment {
            let followed =
                self.image_inspector
                    .follow_image(&mut admitted.spec, before, &credentials, needs);
            warnings.extend(followed.await?);
        }
        let kept =
            self.image_inspector
                .keep_image_volumes(&mut admitted.spec, before, &credentials);
        warnings.extend(kept.await?);
        if admitted.spec.task.container.mounts.len() > named {
            let mut further = self
                .volumes
                .admit_volumes(id, &admitted.spec, current)
                .await?;
            further.retain(|warning| !warnings.contains(warning));
            warnings.extend(further);
        }
        admitted.warnings.append(&mut warnings);
        admitted.warnings.extend(of_routes);
        admitted.warnings.extend(of_privileges);
        let of_networks = replica.read(|state| network_warnings::of(state, id, &admitted.spec));
        admitted.warnings.extend(of_networks);
        Ok(admitted)
    }

    pub(super) async fn admit_rollback(
        &self,
        context: RequestContext,
        request: v1::RollbackServiceRequest,
    ) -> Result<Repetition<AdmittedChange>, Status> {
        // A rollback of another version than this one is rejected below.
        let expected = self.handle.replica.read(|state| {
            let Service { id, version, .. } =
                current(state, &request.id, Version(request.version)).ok()?;
            Some(Change::of_command(
                state,
                &Command::RollbackService { id, version },
            ))
        });
        let losses = self
            .image_inspector
            .losses_in_containers(&expected.unwrap_or_default())
            .await;
        let inspect = |state: &State| {
            let Service { id, version, .. } =
                current(state, &request.id, Version(request.version))?;
            let command = Command::RollbackService { id, version };
            let change = Change::of_command(state, &command);
            let mut remarks = Remarks::of_losses(losses.clone());
            remarks
                .losses
                .extend(self.exposed_secrets.exposure_losses(state, state, &change));
            let warnings = changes::admit_command(state, &command, remarks)?;
            Ok(AdmittedChange {
                id: Some(id),
                command,
                warnings,
            })
        };
        self.handle.rest_on(context.first(), inspect).await
    }

    pub(super) async fn steer(
        &self,
        context: RequestContext,
        request: v1::SteerRolloutRequest,
        steer: RolloutControl,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let read = Version(request.version);
        let version = match self
            .handle
            .rest_on(context.first(), |state| current(state, &request.id, read))
            .await?
        {
            Repetition::Done(version) => version,
            Repetition::New(service) => {
                steering::check(&service, steer)?;
                let Service { id, version, .. } = service;
                self.handle
                    .propose(
                        context.first(),
                        Command::SteerRollout { id, version, steer },
                    )
                    .await?
            }
        };
        Ok(updated(version, Vec::new()))
    }

    pub(super) async fn remove(
        &self,
        context: RequestContext,
        wanted: &str,
    ) -> Result<v1::RemoveServiceResponse, Status> {
        self.handle.up_to_date().await?;
        let removal = self.handle.inspect(context.first(), |state| {
            let service = lookup::service(state, wanted)?;
            // The rollout would only start its migration again.
            let is_hook = matches!(
                service.spec.role.run_kind(),
                Some(RunKind::BeforeUpdate { .. })
            );
            let stop = runs::stop_single(state, service).filter(|_| is_hook);
            Ok(stop.unwrap_or(Command::RemoveService { id: service.id }))
        })?;
        if let Repetition::New(command) = removal {
            self.handle.propose(context.first(), command).await?;
        }
        Ok(v1::RemoveServiceResponse {})
    }
}

fn updated(version: Version, warnings: Vec<String>) -> v1::UpdateServiceResponse {
    v1::UpdateServiceResponse {
        version: version.0,
        warnings,
    }
}

/// Returns the service if it is still at the version that the caller read. The request is based on
/// that version.
fn current(state: &State, wanted: &str, read: Version) -> Result<Service, Status> {
    let current = lookup::service(state, wanted)?;
    if current.version == read {
        Ok(current.clone())
    } else {
        Err(status::rejected(&Rejection::ServiceChanged {
            read,
            now: current.version,
        }))
    }
}
