//! Dry runs of changes to services and nodes. A request passes the same checks as the real call.
//! Its commands then go to a [`Simulation`] in place of the log.

use std::sync::Arc;

use muster_core::{cluster::host_loss, command::Command, preview::Simulation};
use muster_proto::v1::{self, service_request};
use muster_types::{
    canary::AnalysisState, quorum, rollout::PauseReason, service::Service, version::Version,
};
use tonic::{Request, Status};

use crate::{
    api::{
        RpcResult,
        exposed_secrets::ExposedSecrets,
        files::{self, FilesApi},
        handling::{
            changes, lookup,
            request::{Repetition, RequestContext},
        },
        host_loss::{
            LossChecks,
            simulation::{admit, is_judged},
        },
        nodes::{self, NodesApi, RoleDue},
        services::{AdmittedChange, ServicesApi},
    },
    handle::Handle,
    status,
};

/// Maximum number of services in one dry run. Each one may wait for a registry.
const REQUESTS_MAX: usize = 1_000;

/// Serves the dry runs of changes to services and nodes.
#[derive(Debug)]
pub(super) struct PreviewApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    files: FilesApi,
    loss_checks: LossChecks,
    nodes: NodesApi,
    services: ServicesApi,
}

impl PreviewApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            files: FilesApi::new(handle),
            loss_checks: LossChecks::new(handle),
            nodes: NodesApi::new(handle),
            services: ServicesApi::new(handle),
        }
    }

    pub(super) async fn simulate_services(
        &self,
        requests: Vec<v1::ServiceRequest>,
    ) -> RpcResult<v1::PreviewResponse> {
        if requests.len() > REQUESTS_MAX {
            return Err(Status::invalid_argument(format!(
                "a dry run takes at most {REQUESTS_MAX} services; name fewer"
            )));
        }
        self.handle.up_to_date().await?;
        let mut services = Vec::new();
        let mut commands = Vec::new();
        let mut warnings = Vec::new();
        for request in requests {
            let mut change = self.admit_dry_run(request).await?;
            let replica = &self.handle.replica;
            let readable = replica.readable_by_all(&change.command);
            readable.map_err(|error| status::unproposed(&error))?;
            commands.push(change.command);
            services.extend(change.id);
            warnings.append(&mut change.warnings);
        }
        let is_judged = is_judged(&commands);
        if is_judged {
            self.loss_checks.await_loss_check().await?;
        }
        let voters = self.handle.voters();
        self.loss_checks
            .simulate(move |mut simulation| {
                for command in commands {
                    apply(&mut simulation, command)?;
                }
                let changed = services.iter().map(|id| simulation.state().service(*id));
                let specs = changed.flatten().map(|one| (&one.spec).into()).collect();
                simulation.settle();
                warnings.extend(if is_judged {
                    admit(&simulation, voters)?
                } else {
                    host_loss::warnings(simulation.start(), simulation.state(), voters)
                });
                let changed = services.iter().map(|id| simulation.state().service(*id));
                let unfinished: Vec<String> =
                    changed.flatten().filter_map(rollout_warning).collect();
                let preview = simulation.finish();
                if !preview.is_partial {
                    warnings.extend(unfinished);
                }
                Ok(v1::PreviewResponse {
                    preview: Some((&preview).into()),
                    warnings,
                    specs,
                })
            })
            .await
    }

    pub(super) async fn simulate_node(
        &self,
        request: v1::UpdateNodeRequest,
    ) -> RpcResult<v1::PreviewResponse> {
        let keeps_volumes = request.keeps_volumes;
        let (id, read, change) = self.nodes.read_node_change(request).await?;
        let context = self.new_context()?;
        let mut warnings = Vec::new();
        let role = match change.role {
            Some(role) => match self
                .nodes
                .role_due(context, id, role, &mut warnings)
                .await?
            {
                RoleDue::Other { role, .. } => Some(role),
                RoleDue::Same | RoleDue::Done(_) => None,
            },
            None => None,
        };
        let update = self.handle.replica.read(|state| {
            lookup::member(state, id)
                .map(|node| nodes::spec_command(state, node, read, change, keeps_volumes))
        })?;
        let voters = self.handle.voters();
        self.loss_checks
            .simulate(move |mut simulation| {
                let version = match update {
                    Some(command) => apply(&mut simulation, command)?,
                    None => read,
                };
                if let Some(role) = role {
                    apply(&mut simulation, Command::ChangeRole { id, version, role })?;
                    warnings.extend(quorum::advice(simulation.state().managers().count()));
                }
                simulation.settle();
                warnings.extend(host_loss::warnings(
                    simulation.start(),
                    simulation.state(),
                    voters,
                ));
                warnings.extend(simulation.stuck_volumes(id));
                Ok(v1::PreviewResponse {
                    preview: Some((&simulation.finish()).into()),
                    warnings,
                    specs: Vec::new(),
                })
            })
            .await
    }

    async fn admit_dry_run(&self, request: v1::ServiceRequest) -> Result<AdmittedChange, Status> {
        use service_request::Request::{Create, File, Rollback, Update};
        let context = self.new_context()?;
        let change = match request.request {
            Some(Create(request)) => self.services.admit_create(context, request, true).await?,
            Some(Update(request)) => self.services.admit_update(context, request).await?,
            Some(Rollback(request)) => self.services.admit_rollback(context, request).await?,
            Some(File(request)) => {
                let kind = files::kind(request.kind)?;
                let file = self
                    .handle
                    .replica
                    .read(|state| lookup::file(state, kind, &request.file).cloned())?;
                Repetition::New(AdmittedChange {
                    id: None,
                    command: self.files.admit_file_update(&file, &request)?,
                    warnings: changes::require_consent(
                        self.exposed_secrets.content_loss(&file, &request),
                    )?,
                })
            }
            None => {
                return Err(Status::invalid_argument(
                    "the request names no change that this version knows; send a create, an \
                     update or a rollback",
                ));
            }
        };
        match change {
            Repetition::New(change) => Ok(change),
            Repetition::Done(_) => Err(Status::aborted(
                "another request had the same id; repeat the command",
            )),
        }
    }

    /// Returns a context with a random id. A dry run never repeats an earlier request.
    fn new_context(&self) -> Result<RequestContext, Status> {
        self.handle.context(&Request::new(()))
    }
}

fn apply(simulation: &mut Simulation, command: Command) -> Result<Version, Status> {
    simulation
        .apply(command)
        .map_err(|rejection| status::rejected(&rejection))
}

/// Explains why the simulated rollout has not reached all tasks.
fn rollout_warning(service: &Service) -> Option<String> {
    let name = &service.spec.name;
    let rollout = service.rollout.as_deref()?;
    if let Some(AnalysisState::Running { .. }) = rollout.analysis {
        Some(format!(
            "the update of {name} would continue after its canaries only if their requests succeed"
        ))
    } else if rollout.state.is_moving() {
        Some(format!(
            "the rollout of {name} would not finish; check what its tasks wait for"
        ))
    } else {
        (rollout.hold == Some(PauseReason::Canary)).then(|| {
            format!(
                "the update of {name} would pause after its canaries, until \
                 `muster service promote {name}`"
            )
        })
    }
}
