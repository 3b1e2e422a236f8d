//! Services.

mod ids;
mod response;
pub(crate) mod spec_versions;
pub(crate) mod templates;

use http::StatusCode;
use muster_core::state::State;
use muster_docker::service::{self as docker, CurrentSpec, ParsedService};
use muster_proto::v1;
use muster_types::{
    registry::{Registry, RegistryCredentials},
    service::{Mode, Service, ServiceSpec},
    version::Version,
};
use serde::Serialize;
use tonic::{Code, Response, Status};

pub(crate) use self::response::{Index, Specs, mode_name};
use self::{
    ids::Ids,
    response::{OptionalFields, to_value},
};
use crate::{
    api::Api,
    as_written::{self, LeftOut},
    call::Call,
    distribution,
    error::ApiError,
    filters::Filters,
    networks, reference,
    response::{self as responses, Outcome},
};

/// Number of attempts to update a service while its rollout raises its version.
const UPDATES_MAX: usize = 10;

pub(crate) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &["id", "name", "label", "mode", "runtime"])?;
    let has_status = call.strict_flag("status")?;
    let state = api.daemon.state().await?;
    api.kept.list(call, &state, |list| {
        let mut found: Vec<&Service> = state
            .services()
            .filter(|service| passes(&filters, service))
            .collect();
        // Some clients request a name, and take the first service whose name begins with it.
        found.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
        api.seen.note(found.iter().copied(), &state);
        let specs = Specs::new(&state, call.version);
        for service in found {
            let extras = OptionalFields {
                status: has_status.then(|| response::status(service, &state)),
                left_out: LeftOut::Missing,
            };
            let from = (service.version, extras.status, specs.named);
            list.push(service.id.bits(), from, |out| {
                crate::response::write_json(out, &response::service(service, &specs, extras)?)
            })?;
        }
        Ok(())
    })
}

fn passes(filters: &Filters, service: &Service) -> bool {
    filters.passes("id", |id| service.id.to_string().starts_with(id))
        && filters.passes("name", |name| service.spec.name.starts_with(name))
        && filters.passes("mode", |mode| mode_name(service.spec.mode) == mode)
        && filters.passes("runtime", |runtime| runtime == "container")
        && filters.passes_labels("label", &service.spec.all_labels())
}

pub(crate) async fn inspect(api: &Api, call: &Call, id: &str) -> Outcome {
    let extras = OptionalFields {
        status: None,
        left_out: if call.strict_flag("insertDefaults")? {
            LeftOut::FilledIn
        } else {
            LeftOut::Missing
        },
    };
    let state = api.daemon.state().await?;
    api.kept.respond(call, &state, || {
        let service = find(&state, id)?;
        api.seen.note([service], &state);
        let specs = Specs::new(&state, call.version);
        response::service(service, &specs, extras)
    })
}

/// Returns the service that a client names.
pub(crate) fn find<'a>(state: &'a State, wanted: &str) -> Result<&'a Service, ApiError> {
    // The whole id is the usual case, and needs no scan of the other services.
    if let Some(found) = wanted.parse().ok().and_then(|id| state.service(id)) {
        return Ok(found);
    }
    let services: Vec<&Service> = state.services().collect();
    reference::find(
        "service",
        wanted,
        services.into_iter(),
        |service| service.id.to_string(),
        |service| &service.spec.name,
    )
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceCreated {
    #[serde(rename = "ID")]
    id: String,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceUpdated {
    warnings: Vec<String>,
}

pub(crate) async fn create(api: &Api, call: &Call) -> Outcome {
    let mut written: docker::ServiceSpec = call.json()?;
    if written.name.is_empty() {
        written.name = made_up_name(&written.task_template.container_spec.image);
    }
    let (spec, mut warnings) = {
        // Only the ids of other objects need the state. A current copy costs a round trip to the majority.
        let task = &written.task_template;
        let container = &written.task_template.container_spec;
        let stands_alone = written.networks.is_empty()
            && task.networks.is_empty()
            && container.secrets.is_empty()
            && container.configs.is_empty();
        let state = if stands_alone {
            Default::default()
        } else {
            api.daemon.state().await?
        };
        name_networks(api, &state, &mut written).await?;
        remembered(read_spec(written, None, &state)?, &state)?
    };
    let request = v1::CreateServiceRequest {
        login: image_credentials(call, &spec)?,
        spec: Some((&spec).into()),
    };
    api.daemon.check_leader_version().await?;
    let created = api.control().create_service(request).await;
    if let Err(status) = &created
        && status.code() == tonic::Code::AlreadyExists
        && api
            .daemon
            .state()
            .await?
            .service_named(&spec.name)
            .is_some()
    {
        let message = format!(
            "name conflicts with an existing object: service {} already exists",
            spec.name
        );
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    let created = created?.into_inner();
    warnings.extend(created.warnings);
    let created = ServiceCreated {
        id: created.id,
        warnings,
    };
    responses::json(StatusCode::CREATED, &created)
}

/// Returns a name such as `redis_4f1c09ab`, for clients that leave the name to Docker.
fn made_up_name(image: &str) -> String {
    const LETTERS_MAX: usize = 40;
    let path = image.split('@').next().unwrap_or_default();
    let last = path.rsplit('/').next().unwrap_or_default();
    let name = last.split(':').next().unwrap_or_default();
    let letters = name
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(LETTERS_MAX);
    let name: String = letters.collect();
    let name = if name.is_empty() { "service" } else { &name };
    format!("{name}_{:08x}", rand::random::<u32>())
}

/// Clients name networks by name or id. Docker's responses have ids.
async fn name_networks(
    api: &Api,
    state: &State,
    spec: &mut docker::ServiceSpec,
) -> Result<(), ApiError> {
    for network in spec
        .task_template
        .networks
        .iter_mut()
        .chain(&mut spec.networks)
    {
        network.target = networks::target(api, state, &network.target).await?;
    }
    Ok(())
}

/// Converts a spec that a client wrote, and replaces the ids of its networks with their names.
fn read_spec(
    written: docker::ServiceSpec,
    base: Option<&CurrentSpec<'_>>,
    state: &State,
) -> Result<ParsedService, ApiError> {
    let mut parsed = docker::read(written, base)?;
    if let Some(key) = parsed.spec.reserved_label(base.map(|base| base.spec)) {
        let why = muster_types::runs::labels::reserved(key);
        return Err(tonic::Status::invalid_argument(why).into());
    }
    for attachment in &mut parsed.spec.task.networks {
        let id = attachment.network.parse().ok();
        if let Some(network) = id.and_then(|id| state.network(id)) {
            attachment.network.clone_from(&network.spec.name);
        }
    }
    Ok(parsed)
}

/// Adds what the client wrote to the spec, for the next time that it is read.
fn remembered(read: ParsedService, state: &State) -> Result<(ServiceSpec, Vec<String>), ApiError> {
    let ParsedService {
        mut spec,
        mut written,
        warnings,
    } = read;
    // Responses have these defaults in any case.
    let template = &mut written.task_template;
    if template.container_spec.isolation == "default" {
        template.container_spec.isolation.clear();
    }
    if let Some(policy) = &mut template.restart_policy {
        policy.max_attempts.take_if(|attempts| *attempts == 0);
    }
    let shown = to_value(&docker::write(&spec, &Ids::of(state)))?;
    spec.as_written = as_written::difference(&shown, &to_value(&written)?);
    Ok((spec, warnings))
}

/// Update of a service that a client requests.
struct UpdateParams {
    /// Version of the service that the client has read.
    read: Version,
    goes_back: bool,
    written: docker::ServiceSpec,
}

pub(crate) async fn update(api: &Api, call: &Call, id: &str) -> Outcome {
    let read = Version(call.number("version")?);
    let goes_back = match call.value("rollback").unwrap_or_default() {
        "" | "none" => false,
        "previous" => true,
        other => {
            let message = format!("unrecognized rollback option {other:?}; write previous or none");
            return Err(ApiError::malformed(message));
        }
    };
    let login_from = call.value("registryAuthFrom").unwrap_or_default();
    if !matches!(login_from, "" | "spec" | "previous-spec") {
        let message =
            format!("unsupported registryAuthFrom {login_from:?}; write spec or previous-spec");
        return Err(ApiError::malformed(message));
    }
    let change = UpdateParams {
        read,
        goes_back,
        // Docker reads the body of a rollback as well.
        written: call.json()?,
    };
    for _ in 0..UPDATES_MAX {
        if let Some(warnings) = try_update(api, call, id, &change).await? {
            return responses::ok(&ServiceUpdated { warnings });
        }
    }
    Err(ApiError::out_of_sequence())
}

/// Returns `None` if the service got a new version in the meantime, for example by a step of its rollout.
async fn try_update(
    api: &Api,
    call: &Call,
    id: &str,
    change: &UpdateParams,
) -> Result<Option<Vec<String>>, ApiError> {
    let state = api.daemon.state().await?;
    let service = find(&state, id)?;
    if !api.seen.is_current(service, change.read) {
        return Err(ApiError::out_of_sequence());
    }
    let id = service.id.to_string();
    let version = service.version.0;
    if change.goes_back {
        let request = v1::RollbackServiceRequest { id, version };
        return unless_overtaken(api.control().rollback_service(request).await, Vec::new());
    }
    let base = &service.spec;
    let mut written = change.written.clone();
    name_networks(api, &state, &mut written).await?;
    let shown = Specs::new(&state, call.version).spec(base, LeftOut::Missing)?;
    let now = CurrentSpec {
        spec: base,
        shown: serde_json::from_value(shown)
            .map_err(|error| ApiError::internal(error.to_string()))?,
    };
    let (mut spec, warnings) = remembered(read_spec(written, Some(&now), &state)?, &state)?;
    check_identity(base, &spec)?;
    if spec == *base {
        spec.as_written = as_written::written_again(&spec.as_written);
    }

    // Clients force an update with a plain tag to get its newest image. With a digest, or without force,
    // the service keeps its image.
    let is_same = spec.task.container.image == base.task.container.image;
    let request = v1::UpdateServiceRequest {
        id,
        version,
        resolve_image: is_same && spec.task.force_update != base.task.force_update,
        spec: Some((&spec).into()),
        names_files: true,
        login: image_credentials(call, &spec)?,
        settings: muster_proto::SETTINGS_GENERATION,
    };
    api.daemon.check_leader_version().await?;
    unless_overtaken(api.control().update_service(request).await, warnings)
}

fn unless_overtaken(
    response: Result<Response<v1::UpdateServiceResponse>, Status>,
    mut warnings: Vec<String>,
) -> Result<Option<Vec<String>>, ApiError> {
    match response {
        Ok(updated) => {
            warnings.extend(updated.into_inner().warnings);
            Ok(Some(warnings))
        }
        Err(status) if status.code() == Code::Aborted => Ok(None),
        Err(status) => Err(status.into()),
    }
}

fn check_identity(before: &ServiceSpec, after: &ServiceSpec) -> Result<(), ApiError> {
    if before.name != after.name {
        return Err(ApiError::not_implemented(
            "renaming services is not supported",
        ));
    }
    let kind = |mode: Mode| (mode.is_job(), mode.is_global());
    if kind(before.mode) == kind(after.mode) {
        Ok(())
    } else {
        Err(ApiError::not_implemented(
            "service mode change is not allowed",
        ))
    }
}

/// Returns the credentials that the client sends for the spec's image.
fn image_credentials(call: &Call, spec: &ServiceSpec) -> Result<Option<v1::Login>, ApiError> {
    let Some(credentials) = distribution::registry_auth(call)? else {
        return Ok(None);
    };
    let credentials = RegistryCredentials {
        // Some clients leave the registry out.
        registry: Registry::of_image(&spec.task.container.image),
        ..credentials
    };
    Ok(Some((&credentials).into()))
}

pub(crate) async fn remove(api: &Api, id: &str) -> Outcome {
    let service = {
        let state = api.daemon.state().await?;
        find(&state, id)?.id.to_string()
    };
    let request = v1::RemoveServiceRequest { id: service };
    api.control().remove_service(request).await?;
    Ok(responses::empty(StatusCode::OK))
}

#[cfg(test)]
pub(crate) mod tests;
