//! Validates the spec of a stack, and turns it into a request for the planner.
//!
//! Each service passes the same admission as one that is created alone. Each image is resolved once for a deployment,
//! so all services with the same tag get the same digest. Nothing is proposed here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use muster_core::{
    admission::{check_stack, privileges},
    images,
    stacks::release::DeployRequest,
    state::State,
};
use muster_proto::v1::{self, stack_spec::ResolveImages};
use muster_types::{
    cluster_image::ImageVariant,
    endpoint::Protocol,
    id::ServiceId,
    name::is_valid_name,
    network::NetworkSpec,
    parse::QuotedInput,
    pin::{self, Resolution, ResolveError},
    project,
    registry::{CredentialsError, RegistryCredentials},
    runs::UnsetRolloutKeys,
    service::{Mode, STACK_LABEL, ServiceSpec},
    stack::{self, OnFailure, ReleaseService, SERVICES_MAX},
    task::TaskSpec,
    validate,
};
use tokio::sync::{Mutex, OnceCell};
use tonic::Status;

use super::{StacksApi, obstacles::Obstacles};
use crate::{
    api::{
        files,
        handling::{
            admission::{self, Candidate, DeploymentNeeds, ResolvePolicy},
            changes::{self, Remarks},
        },
        routes,
    },
    preflight::Preflight,
    status,
};

/// Number of services that are admitted at a time. Each may wait for a registry.
const CONCURRENT_MAX: usize = 16;

pub(super) fn check_name(name: &str) -> Result<(), Status> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "a stack cannot be called {}; use letters, digits, - and _, with a letter or digit at the start",
        QuotedInput(name)
    )))
}

pub(super) fn invalid(problem: &str) -> Status {
    Status::invalid_argument(format!("nothing was changed: {problem}"))
}

/// Adds the name of the object to an error about it.
pub(super) fn error_about(object: &str, error: &Status) -> Status {
    Status::new(
        error.code(),
        format!("nothing was changed: {object}: {}", error.message()),
    )
}

fn check_unique<'a>(
    what: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<BTreeSet<&'a str>, Status> {
    let mut unique = BTreeSet::new();
    for name in names {
        if !unique.insert(name) {
            return Err(invalid(&format!(
                "the stack has two {what}s named {name}; rename one"
            )));
        }
    }
    Ok(unique)
}

impl StacksApi {
    pub(super) async fn admit_stack(
        &self,
        stack: &str,
        spec: v1::StackSpec,
        obstacles: &mut Obstacles,
        remarks: &mut Remarks,
    ) -> Result<DeployRequest, Status> {
        let is_dry_run = obstacles.is_dry_run();
        // This check comes first. Swarm still has the ports of a held stack, so the error would otherwise name them.
        let checked = self.handle.replica.read(|state| check_stack(state, stack));
        checked.map_err(|denials| changes::denied(true, &denials))?;
        let resolve = match spec.resolve_images() {
            ResolveImages::Changed => ResolvePolicy::IfChanged,
            ResolveImages::Always => ResolvePolicy::Always,
            ResolveImages::Never => ResolvePolicy::Never,
        };
        let mut request = DeployRequest {
            stack: stack.to_owned(),
            on_failure: if spec.pause_on_failure {
                OnFailure::Pause
            } else {
                OnFailure::Rollback
            },
            prunes: spec.prune,
            selection: super::selection::read(&spec),
            ..DeployRequest::default()
        };
        let services = read_services(stack, spec.services, &request.selection.kept)?;
        self.handle
            .replica
            .read(|state| check_command(state, stack, &services))?;
        for mut network in spec.networks {
            network
                .labels
                .insert(STACK_LABEL.to_owned(), stack.to_owned());
            let network =
                NetworkSpec::try_from(network).map_err(|error| status::malformed(&error))?;
            validate::network_spec(&network).map_err(|error| status::malformed(&error))?;
            request.networks.push(network);
        }
        // A part of a project may have only jobs, which do not show where they come from.
        let is_project = request.selection.is_partial
            || services
                .iter()
                .any(|(service, _)| service.spec.is_of_project());
        for file in spec.files {
            if let (Some(file_spec), Some(content)) = (&file.spec, &file.content) {
                routes::check_content(
                    services.iter().map(|(service, _)| &service.spec),
                    (files::kind(file_spec.kind)?, &file_spec.name),
                    &content.bytes,
                )
                .or_else(|error| obstacles.defer(error))?;
            }
            self.admit_file(file, is_project, &mut request, remarks)
                .or_else(|error| obstacles.defer(error))?;
        }
        let route_files = self.handle.replica.read(|state| {
            let is_uploaded = |key: (muster_types::file::FileKind, &str)| {
                request.files.iter().any(|file| file.key() == key)
            };
            services.iter().try_for_each(|(service, _)| {
                self.routes
                    .check_route_files(state, &service.spec, is_uploaded)
            })
        });
        route_files.or_else(|error| obstacles.defer(error))?;
        let as_sent: Vec<ReleaseService> = services
            .iter()
            .map(|(service, _)| service.clone())
            .collect();
        let settled_ports = obstacles.survey_ports(&self.handle, &as_sent).await;
        let preflight = SharedResolutions {
            settled_ports,
            host: Arc::clone(&self.handle.config.preflight),
            attempts_by_image: Mutex::default(),
        };
        let admissions: Vec<_> = services
            .into_iter()
            .map(|(service, options)| {
                let options = ServiceOptions {
                    is_project,
                    ..options
                };
                self.admit_service(service, options, resolve, &preflight, is_dry_run)
            })
            .collect();
        let outcomes: Vec<_> = stream::iter(admissions)
            .buffered(CONCURRENT_MAX)
            .collect()
            .await;
        let mut reported = BTreeSet::new();
        for (outcome, sent) in outcomes.into_iter().zip(as_sent) {
            let (service, service_warnings) = match outcome {
                Ok(admitted) => admitted,
                Err(error) => {
                    obstacles.defer(error)?;
                    (sent, Vec::new())
                }
            };
            request.services.push(service);
            for warning in service_warnings {
                if reported.insert(warning.clone()) {
                    remarks.warnings.push(warning);
                }
            }
        }
        self.handle
            .replica
            .read(|state| super::volumes_from::share_unnamed_volumes(state, &mut request))
            .or_else(|error| obstacles.defer(error))?;
        Ok(request)
    }

    /// Admits one service of the stack. Returns it with its final spec, and its warnings.
    async fn admit_service(
        &self,
        mut service: ReleaseService,
        options: ServiceOptions,
        resolve: ResolvePolicy,
        preflight: &dyn Preflight,
        is_dry_run: bool,
    ) -> Result<(ReleaseService, Vec<String>), Status> {
        let name = service.spec.name.clone();
        let built = if is_dry_run { options.built } else { None };
        // An image that is not pushed yet cannot be resolved.
        let resolve = if built.is_some() {
            ResolvePolicy::Never
        } else if options.resolves_image {
            ResolvePolicy::Always
        } else {
            resolve
        };
        let current = self
            .handle
            .replica
            .read(|state| state.service_named(&name).cloned());
        if let Some(current) = &current {
            let image = &service.spec.task.container.image;
            let replica = &self.handle.replica;
            let is_pushed = replica.read(|state| images::named(state, image).is_some());
            let keeps_digest = resolve != ResolvePolicy::Always && !is_pushed && built.is_none();
            service
                .spec
                .keep_swarm_defaults(&current.spec, options.unset);
            if service.spec.follow_import(&current.spec, keeps_digest) {
                service.keeps_scale = false;
            }
        }
        if service.keeps_scale
            && let Some(current) = &current
            && matches!(current.spec.mode, Mode::Replicated { .. })
            && matches!(service.spec.mode, Mode::Replicated { .. })
        {
            service.spec.mode = current.spec.mode;
        }
        let before = current.as_ref().map(|current| &current.spec);
        let (resolve, kept, warnings) = self.handle.replica.read(|state| {
            let mut warnings = Vec::new();
            // Swarm ignores these keys. Compose follows them, so a project is rejected.
            if !options.is_project
                && let Some(why) = privileges::drop_forbidden(state, before, &mut service.spec)
            {
                warnings.push(format!(
                    "some keys of service {name} have no effect, because {why}"
                ));
            }
            let (resolve, kept) = for_pushed_image(state, before, &service.spec, resolve);
            let (kept, warning) = kept.unzip();
            warnings.extend(warning);
            (resolve, kept, warnings)
        });
        let platforms = &mut service.spec.task.placement.platforms;
        if let Some(built) = &built
            && platforms.is_empty()
        {
            platforms.clone_from(&built.platforms);
        }
        let candidate = Candidate {
            id: current
                .as_ref()
                .map_or(ServiceId::from_bits(0), |current| current.id),
            spec: service.spec,
            current: current.as_ref(),
            login: options.login,
            resolve,
            preflight,
            deployment: Some(DeploymentNeeds {
                image: !is_dry_run,
                // The cluster has only the previous build.
                health_check: options.needs_health_check && built.is_none(),
            }),
        };
        let admitted = self.services.admit(candidate).await;
        let admitted = admitted.map_err(|error| error_about(&format!("service {name}"), &error))?;
        service.spec = admitted.spec;
        if let Some(built) = built {
            service.spec.task.container.pin = Some(built.pin);
        } else if let Some(kept) = kept {
            service.spec.task.container.pin = kept.container.pin;
            service.spec.task.placement.platforms = kept.placement.platforms;
        }
        Ok((service, [warnings, admitted.warnings].concat()))
    }
}

/// Rejects `stack deploy` for a stack of `muster up`. The command line checks this before it pushes images, but that of
/// version 0.3 does not. Jobs look the same from both commands.
fn check_command(
    state: &State,
    stack: &str,
    services: &[(ReleaseService, ServiceOptions)],
) -> Result<(), Status> {
    let is_of_stack_deploy = services.iter().any(|(service, _)| {
        !service.spec.task.has_compose_semantics && !service.spec.mode.is_job()
    });
    if !is_of_stack_deploy {
        return Ok(());
    }
    let deployed = state.services().map(|service| &service.spec);
    project::check_is_no_project(stack, deployed)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Decides how to resolve an image that was pushed to the cluster. A new build keeps its name, so the name is
/// resolved again.
///
/// The exception is a build whose deployment was rolled back, which is not deployed again. The result then has the
/// task spec whose image the service takes instead, and a warning.
fn for_pushed_image(
    state: &State,
    before: Option<&ServiceSpec>,
    spec: &ServiceSpec,
    resolve: ResolvePolicy,
) -> (ResolvePolicy, Option<(TaskSpec, String)>) {
    let image = &spec.task.container.image;
    if resolve != ResolvePolicy::IfChanged || images::named(state, image).is_none() {
        return (resolve, None);
    }
    let before = before.filter(|before| before.task.container.image == *image);
    let rolled_back_push = match before {
        Some(before) => images::rolled_back(state, before).zip(Some(before)),
        None => images::rolled_back_in(state, stack::owner(&spec.labels).unwrap_or_default())
            .find(|(_, other)| other.task.container.image == *image),
    };
    let Some((pushed, kept)) = rolled_back_push else {
        return (ResolvePolicy::Always, None);
    };
    let warning = format!(
        "service {} runs the earlier image, because the last push of {image} ({}) was rolled back; push a \
         new one, or deploy it with `muster up --pull always` or \
         `muster stack deploy --resolve-image always -c FILE STACK`",
        spec.name,
        pin::short_digest(&pushed.digest)
    );
    (resolve, Some((kept.task.clone(), warning)))
}

/// Returns what the image's name would stand for after a push of these variants.
fn built_image(variants: Vec<v1::ImageVariant>) -> Option<Resolution> {
    let mut variants: Vec<_> = variants.into_iter().map(ImageVariant::from).collect();
    variants.sort_by(|left, right| left.platform.cmp(&right.platform));
    (!variants.is_empty()).then(|| Resolution {
        platforms: variants
            .iter()
            .map(|variant| variant.platform.clone())
            .collect(),
        ..pin::ImagePin::Cluster(crate::leader::images::digest(&variants)).into()
    })
}

/// What a request says about a service besides what its revision records.
struct ServiceOptions {
    /// The stack comes from `muster up`.
    is_project: bool,
    login: Option<v1::Login>,
    /// An image that is not pushed yet.
    built: Option<Resolution>,
    resolves_image: bool,
    needs_health_check: bool,
    unset: UnsetRolloutKeys,
}

fn read_services(
    stack: &str,
    services: Vec<v1::StackService>,
    kept: &BTreeSet<String>,
) -> Result<Vec<(ReleaseService, ServiceOptions)>, Status> {
    if services.len() > SERVICES_MAX {
        let count = services.len();
        return Err(invalid(&format!(
            "the stack has {count} services, and {SERVICES_MAX} are allowed; split it"
        )));
    }
    let mut parsed = Vec::new();
    for mut service in services {
        let mut object = "a service".to_owned();
        if let Some(spec) = &mut service.spec {
            spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            object = format!("service {}", spec.name.escape_debug());
        }
        let spec =
            admission::read_spec(service.spec).map_err(|error| error_about(&object, &error))?;
        let released = ReleaseService {
            spec,
            only_started: service.only_started,
            depends_on: service.depends_on,
            keeps_scale: service.keep_scale,
            is_unfinished: false,
        };
        let options = ServiceOptions {
            is_project: false,
            login: service.login,
            built: built_image(service.built),
            resolves_image: service.resolves_image,
            needs_health_check: service.needs_health_check,
            unset: UnsetRolloutKeys {
                failure_action: service.lacks_failure_action,
                order: service.lacks_order,
                rollback_order: service.lacks_rollback_order,
            },
        };
        parsed.push((released, options));
    }
    let names = check_unique(
        "service",
        parsed.iter().map(|(service, _)| service.spec.name.as_str()),
    )?;
    for (service, _) in &parsed {
        if let Some(missing) = service
            .depends_on
            .iter()
            .find(|dependency| !names.contains(dependency.as_str()) && !kept.contains(*dependency))
        {
            return Err(invalid(&format!(
                "service {} depends on {}, which the stack lacks; add it, or remove the dependency",
                service.spec.name,
                QuotedInput(missing)
            )));
        }
    }
    Ok(parsed)
}

type ResolutionCell = Arc<OnceCell<Result<Resolution, ResolveError>>>;
/// The resolutions of one image, by the credentials that were tried.
type Attempts = Vec<(Option<RegistryCredentials>, ResolutionCell)>;

/// Resolves each image once, so all services with one tag get one digest.
#[derive(Debug)]
struct SharedResolutions {
    host: Arc<dyn Preflight>,
    /// Ports that a dry run has reported already, or that will be free.
    settled_ports: BTreeSet<(Protocol, u16)>,
    attempts_by_image: Mutex<BTreeMap<String, Attempts>>,
}

#[async_trait]
impl Preflight for SharedResolutions {
    async fn resolve_image(
        &self,
        image: &str,
        credentials: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        let cell = {
            let mut attempts_by_image = self.attempts_by_image.lock().await;
            let attempts = attempts_by_image.entry(image.to_owned()).or_default();
            let earlier = attempts
                .iter()
                .find(|(tried, _)| tried.as_ref() == credentials);
            earlier
                .map(|(_, cell)| Arc::clone(cell))
                .unwrap_or_else(|| {
                    let cell = ResolutionCell::default();
                    attempts.push((credentials.cloned(), Arc::clone(&cell)));
                    cell
                })
        };
        cell.get_or_init(|| self.host.resolve_image(image, credentials))
            .await
            .clone()
    }

    async fn check_login(
        &self,
        credentials: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        self.host.check_login(credentials).await
    }

    async fn check_ingress_port(
        &self,
        protocol: Protocol,
        port: u16,
        ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        if self.settled_ports.contains(&(protocol, port)) {
            return Ok(());
        }
        self.host.check_ingress_port(protocol, port, ip).await
    }
}
