//! Changes to services: admit, propose, answer.

mod credentials;
mod network_warnings;

use muster_core::{
    apply,
    command::{COMPATIBILITY, Command, Steer},
    plan,
    rejection::Rejection,
    state::State,
};
use muster_proto::v1;
use muster_types::{
    id::ServiceId,
    service::{Service, ServiceSpec},
    validate,
    version::Version,
};
use prost::Message as _;
use tonic::Status;

use super::{
    Control,
    admission::{self, Admitted, Host, Resolve},
    files, lookup, networks,
    older_clients::{self, Knows},
    practices,
    request::Asked,
    steering,
};
use crate::api::{control::request::Repetition, status};

impl Control {
    pub(super) async fn create(
        &self,
        asked: Asked,
        request: v1::CreateServiceRequest,
    ) -> Result<v1::CreateServiceResponse, Status> {
        let mut spec = admission::read_spec(request.spec)?;
        validate::new_variables(&spec.task.container.env)
            .map_err(|error| status::malformed(&error))?;
        self.up_to_date().await?;
        let id = asked.service();
        // `apply` has the final word. The name is checked here before this host is asked, so that a
        // refusal for a taken name does not wait for a slow registry.
        let known = self.look(asked.first(), |state| {
            match state.service_named(&spec.name) {
                Some(holder) => Err(status::rejected(&Rejection::NameTaken {
                    name: spec.name.clone(),
                    id: holder.id,
                })),
                None => {
                    files::check_named(state, &spec)?;
                    practices::check(&practices::required(state), None, &spec)?;
                    Ok(networks::named(state, &spec.task.networks))
                }
            }
        })?;
        let warnings = match known {
            Repetition::Done(_) => Vec::new(),
            Repetition::New(networks) => {
                spec.task.networks = networks;
                let admitted = self
                    .admit(id, spec, None, request.login, Resolve::Always)
                    .await?;
                let command = Command::CreateService {
                    id,
                    spec: Box::new(admitted.spec),
                };
                self.check_first(&command)?;
                self.propose(asked.first(), command).await?;
                admitted.warnings
            }
        };
        Ok(v1::CreateServiceResponse {
            id: id.to_string(),
            warnings,
        })
    }

    pub(super) async fn update(
        &self,
        asked: Asked,
        request: v1::UpdateServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let written = request
            .spec
            .as_ref()
            .and_then(|spec| spec.as_written.as_ref());
        let keeps_as_written = written.is_none();
        let mut spec = admission::read_spec(request.spec)?;
        let read = Version(request.version);
        let look = |state: &State| {
            files::check_named(state, &spec)?;
            let networks = networks::named(state, &spec.task.networks);
            let current = current(state, &request.id, read)?;
            Ok((current, networks, practices::required(state)))
        };
        let (current, networks, required) = match self.rest_on(asked.first(), look).await? {
            Repetition::Done(version) => return Ok(updated(version, Vec::new())),
            Repetition::New(found) => found,
        };
        spec.task.networks = networks;
        if keeps_as_written {
            spec.as_written.clone_from(&current.spec.as_written);
        }
        let knows = Knows::of(request.settings, request.names_files);
        let spec = older_clients::complete(spec, &current.spec, knows)
            .map_err(|error| Status::internal(error.to_string()))?;
        // The client's settings may not go with those that it does not know.
        let bytes = v1::ServiceSpec::from(&spec).encoded_len();
        validate::service_spec(&spec, bytes).map_err(|error| status::malformed(&error))?;
        practices::check(&required, Some(&current.spec), &spec)?;
        let resolve = if request.resolve_image {
            Resolve::Always
        } else {
            Resolve::IfChanged
        };
        let admitted = self
            .admit(current.id, spec, Some(&current), request.login, resolve)
            .await?;
        let spec = Box::new(admitted.spec);
        let command = Command::UpdateService {
            id: current.id,
            version: current.version,
            spec,
        };
        self.check_first(&command)?;
        Ok(updated(
            self.propose(asked.first(), command).await?,
            admitted.warnings,
        ))
    }

    /// Refuses a command that `apply` would refuse, if it would be the first one in its log format. Such
    /// an entry would block the way back to the previous version for nothing.
    pub(super) fn check_first(&self, command: &Command) -> Result<(), Status> {
        let check = |state: &State| apply::check_first(state, command);
        let checked = self.handle.replica.read(check);
        checked.map_err(|rejection| status::rejected(&rejection))
    }

    /// Completes a valid spec with what only the leader knows: credentials, the image's pin and platforms.
    async fn admit(
        &self,
        id: ServiceId,
        mut spec: ServiceSpec,
        current: Option<&Service>,
        login: Option<v1::Login>,
        resolve: Resolve,
    ) -> Result<Admitted, Status> {
        let (replica, mut warnings) = (
            &self.handle.replica,
            self.admit_volumes(id, &spec, current).await?,
        );
        let logins = self
            .take_credentials(&mut spec, current, login, &mut warnings)
            .await?;
        let known = replica.read(|state| admission::known_image(state, &spec.task.container.image));
        let host = Host {
            preflight: &*self.handle.config.preflight,
            logins: &logins,
            known: known.as_ref(),
        };
        let mut admitted = admission::admit(host, spec, current, resolve).await?;
        admitted.warnings.append(&mut warnings);
        let needs_shared_names = replica.read(|state| {
            admitted
                .warnings
                .extend(network_warnings::of(state, id, &admitted.spec));
            admission::keep_useful_platforms(state, &mut admitted.spec);
            plan::needs_shared_names(state, id, &admitted.spec)
        });
        if needs_shared_names {
            self.adopt_compatibility().await?;
        }
        Ok(admitted)
    }

    /// Begins the use of the log format [`COMPATIBILITY`]. Fails while a manager does not read it.
    pub(super) async fn adopt_compatibility(&self) -> Result<(), Status> {
        let replica = &self.handle.replica;
        if !replica.read(State::uses_compatibility) {
            let adopted = replica.propose(Command::AdoptFormat(COMPATIBILITY)).await;
            adopted.map_err(|error| status::unproposed(&error))?;
        }
        Ok(())
    }

    pub(super) async fn rollback(
        &self,
        asked: Asked,
        request: v1::RollbackServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let read = Version(request.version);
        let version = match self
            .rest_on(asked.first(), |state| current(state, &request.id, read))
            .await?
        {
            Repetition::Done(version) => version,
            Repetition::New(Service { id, version, .. }) => {
                self.propose(asked.first(), Command::RollbackService { id, version })
                    .await?
            }
        };
        Ok(updated(version, Vec::new()))
    }

    pub(super) async fn steer(
        &self,
        asked: Asked,
        request: v1::SteerRolloutRequest,
        steer: Steer,
    ) -> Result<v1::UpdateServiceResponse, Status> {
        let read = Version(request.version);
        let version = match self
            .rest_on(asked.first(), |state| current(state, &request.id, read))
            .await?
        {
            Repetition::Done(version) => version,
            Repetition::New(service) => {
                steering::check(&service, steer)?;
                let Service { id, version, .. } = service;
                self.propose(asked.first(), Command::SteerRollout { id, version, steer })
                    .await?
            }
        };
        Ok(updated(version, Vec::new()))
    }

    pub(super) async fn remove(
        &self,
        asked: Asked,
        wanted: &str,
    ) -> Result<v1::RemoveServiceResponse, Status> {
        self.up_to_date().await?;
        match self.look(asked.first(), |state| {
            lookup::service(state, wanted).map(|service| service.id)
        })? {
            Repetition::Done(_) => {}
            Repetition::New(id) => {
                self.propose(asked.first(), Command::RemoveService { id })
                    .await?;
            }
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
    match current.version == read {
        true => Ok(current.clone()),
        false => Err(status::rejected(&Rejection::ServiceChanged {
            read,
            now: current.version,
        })),
    }
}
