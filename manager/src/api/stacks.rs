//! The Stacks service, which plans, deploys, lists, watches and forgets stacks.
//!
//! A deployment is admitted and planned here, and then begun with one command. No service, network or file changes
//! before that command is applied. [`crate::leader::stacks`] carries out the steps after it. A dry run takes the same
//! path up to the plan.

mod admission;
mod contents;
mod homes;
mod obstacles;
mod project;
mod run;
mod selection;
pub(super) mod show;
mod volumes_from;

use std::{collections::BTreeSet, sync::Arc};

use muster_core::{
    admission::{admit, change::Change, check_stack, emptied_variables},
    cluster::{host_loss, liveness::ClusterView},
    command::{BeginDeployment, Command, ReleaseSource, StackCommand},
    rejection::Rejection,
    stacks,
    stacks::{Conflict, RollbackRequest, StackPlan, release, release::DeployRequest},
    state::State,
};
use muster_proto::v1::{self, deploy_stack_request::Target, stacks_server};
use muster_raft::{consensus::proposer, replica::current_call};
use muster_types::{id::RequestId, stack::Stack, version::Version};
use tonic::{Request, Response, Status};

use self::obstacles::Obstacles;
use crate::{
    api::{
        RpcResult, Streamed,
        exposed_secrets::ExposedSecrets,
        files::FilesApi,
        handling::{
            changes,
            request::{Repetition, RequestContext},
        },
        host_loss::{LossAdmission, LossChecks, commit},
        image_declarations::ImageInspector,
        routes::RoutesApi,
        services::ServicesApi,
        watch::Watch,
    },
    handle::Handle,
    leader::ids::RandomIds,
    status,
};

/// Size of the parts of a release in one command. The rest of the command is far smaller.
const UPLOAD_BYTES_MAX: usize = proposer::COMMAND_BYTES_MAX - (8 << 10);

/// What a request deploys, after admission.
#[derive(Debug)]
enum DeployTarget {
    Spec(Box<DeployRequest>),
    Rollback(RollbackRequest),
}

impl DeployTarget {
    fn may_have_writers(&self) -> bool {
        match self {
            Self::Spec(request) => {
                let mut specs = request.services.iter().map(|service| &service.spec);
                specs.any(|spec| !spec.written_data().is_empty())
            }
            Self::Rollback(_) => true,
        }
    }
}

/// Serves the calls that plan, deploy and show stacks.
#[derive(Debug)]
pub struct StacksApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    files: FilesApi,
    image_inspector: ImageInspector,
    loss_checks: LossChecks,
    routes: RoutesApi,
    services: ServicesApi,
}

impl StacksApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            files: FilesApi::new(handle),
            image_inspector: ImageInspector::new(handle),
            loss_checks: LossChecks::new(handle),
            routes: RoutesApi::new(handle),
            services: ServicesApi::new(handle),
        }
    }
}

#[tonic::async_trait]
impl stacks_server::Stacks for StacksApi {
    async fn plan_stack(
        &self,
        request: Request<v1::DeployStackRequest>,
    ) -> RpcResult<v1::StackPlan> {
        self.handle.up_to_date().await?;
        let request = request.into_inner();
        let mut obstacles = Obstacles::of_dry_run(&request);
        let planned = self.admit_and_plan(request, &mut obstacles).await;
        let (plan, warnings, _) = obstacles.conclude(planned)?;
        let show = |state: &State| show::plan(state, &plan, warnings);
        Ok(Response::new(self.handle.replica.read(show)))
    }

    async fn deploy_stack(
        &self,
        request: Request<v1::DeployStackRequest>,
    ) -> RpcResult<v1::DeployStackResponse> {
        let context = self.handle.context(&request)?;
        let request = request.into_inner();
        let stack = request.stack.clone();
        if let Some(Target::Run(run)) = request.target {
            return self.begin_run(context, stack, run).await.map(Response::new);
        }
        let is_rollback = matches!(request.target, Some(Target::RollbackTo(_)));
        self.handle.up_to_date().await?;
        let deployment_id = |state: &State| {
            state
                .stack(&stack)
                .map(|stored_stack| stored_stack.deployment.id)
        };
        let check_not_deploying = |state: &State| match state.stack(&stack) {
            Some(stored_stack) if stored_stack.is_active() && !is_rollback => {
                Err(status::rejected(&Rejection::StackDeploying(stack.clone())))
            }
            Some(_) | None => Ok(deployment_id(state)),
        };
        let (plan, version) = match self.handle.inspect(context.first(), check_not_deploying)? {
            Repetition::Done(version) => (None, Some(version)),
            Repetition::New(deployment_before) => {
                let planned = self
                    .admit_and_plan(request, &mut Obstacles::default())
                    .await;
                // The error may be about objects that another deployment has changed only in part.
                if planned.is_err()
                    && !is_rollback
                    && self.handle.replica.read(deployment_id) != deployment_before
                {
                    return Err(status::rejected(&Rejection::StackChanged(stack)));
                }
                let (mut plan, warnings, admission) = planned?;
                let version = match plan.begin.take() {
                    Some(begin) => Some(commit(admission, self.begin(context, begin)).await?),
                    None => None,
                };
                let show = |state: &State| show::plan(state, &plan, warnings);
                (Some(self.handle.replica.read(show)), version)
            }
        };
        let revision = self.handle.replica.read(|state| {
            let mut newest_first = state.stack(&stack)?.revisions.iter().rev();
            let revision = newest_first
                .find(|revision| version.is_none_or(|version| revision.version == version));
            revision.map(|revision| revision.number)
        });
        Ok(Response::new(v1::DeployStackResponse {
            plan,
            revision: revision.ok_or_else(|| status::rejected(&Rejection::StackChanged(stack)))?,
            unchanged: version.is_none(),
            run: None,
        }))
    }

    async fn list_stacks(
        &self,
        request: Request<v1::ListStacksRequest>,
    ) -> RpcResult<v1::ListStacksResponse> {
        self.handle.up_to_date().await?;
        let name = request.into_inner().stack;
        let mut stacks = self.handle.replica.read(|state| {
            if name.is_empty() {
                state
                    .stacks()
                    .map(|stack| show::stack(state, stack, 1))
                    .collect()
            } else {
                state
                    .stack(&name)
                    .map(|stack| show::stack(state, stack, usize::MAX))
                    .into_iter()
                    .collect::<Vec<_>>()
            }
        });
        self.add_homes(&mut stacks);
        Ok(Response::new(v1::ListStacksResponse { stacks }))
    }

    async fn move_stack(
        &self,
        request: Request<v1::MoveStackRequest>,
    ) -> RpcResult<v1::MoveStackResponse> {
        let context = self.handle.context(&request)?;
        let begun = self.begin_move(context, request.into_inner()).await;
        begun.map(Response::new)
    }

    type WatchStackStream = Streamed<v1::WatchStackResponse>;

    async fn watch_stack(
        &self,
        request: Request<v1::WatchStackRequest>,
    ) -> RpcResult<Self::WatchStackStream> {
        self.handle.up_to_date().await?;
        let v1::WatchStackRequest {
            stack,
            mut revision,
        } = request.into_inner();
        if revision == 0 {
            let latest = |state: &State| Some(state.stack(&stack).and_then(Stack::latest)?.number);
            revision = self.handle.replica.read(latest).unwrap_or_default();
        }
        let place = self.handle.streams.admit()?;
        Ok(Response::new(Watch::stream(
            &self.handle,
            place,
            |touched| touched.stacks || !touched.services.is_empty(),
            show::is_finished,
            |response: &v1::WatchStackResponse| stacks::pass_interval(response.steps.len()),
            Box::new(move |state, _, down, _| Some(show::progress(state, down, &stack, revision))),
        )))
    }

    async fn find_project(
        &self,
        request: Request<v1::FindProjectRequest>,
    ) -> RpcResult<v1::FindProjectResponse> {
        let request = request.into_inner();
        admission::check_name(&request.stack)?;
        project::check_size(&request)?;
        self.handle.up_to_date().await?;
        Ok(Response::new(self.project(request).await))
    }

    async fn forget_stack(
        &self,
        request: Request<v1::ForgetStackRequest>,
    ) -> RpcResult<v1::ForgetStackResponse> {
        let context = self.handle.context(&request)?;
        let stack = request.into_inner().stack;
        self.handle.up_to_date().await?;
        let exists = |state: &State| Ok(state.stack(&stack).is_some());
        let existed = match self.handle.inspect(context.first(), exists)? {
            Repetition::Done(_) => true,
            Repetition::New(false) => false,
            Repetition::New(true) => {
                self.handle
                    .propose(
                        context.first(),
                        Command::Stack(StackCommand::Forget { stack }),
                    )
                    .await?;
                true
            }
        };
        Ok(Response::new(v1::ForgetStackResponse { existed }))
    }
}

impl StacksApi {
    /// Admits the request and plans it on a copy of the state. Returns the plan, the warnings, and the admission,
    /// which the caller must hold until the command is applied.
    async fn admit_and_plan(
        &self,
        request: v1::DeployStackRequest,
        obstacles: &mut Obstacles,
    ) -> Result<(StackPlan, Vec<String>, LossAdmission<'_>), Status> {
        let is_dry_run = obstacles.is_dry_run();
        let v1::DeployStackRequest {
            stack,
            target,
            restore_secrets,
        } = request;
        admission::check_name(&stack)?;
        let mut remarks = changes::Remarks::default();
        let (basis, known_services) = self.handle.replica.read(|state| {
            (
                state.applied().index,
                release::known_services(state, &stack),
            )
        });
        let unset_variables = unset_variables(target.as_ref());
        let mut goal = match target {
            None | Some(Target::Run(_)) => {
                return Err(Status::invalid_argument(
                    "the request has neither a spec nor a revision; send one",
                ));
            }
            Some(Target::RollbackTo(number)) => DeployTarget::Rollback(RollbackRequest {
                stack: stack.clone(),
                revision: (number != 0).then_some(number),
                restores_secrets: restore_secrets,
            }),
            Some(Target::Spec(spec)) => DeployTarget::Spec(Box::new(
                self.admit_stack(&stack, spec, obstacles, &mut remarks)
                    .await?,
            )),
        };
        let admission = match goal {
            DeployTarget::Spec(_) => self
                .loss_checks
                .await_loss_check()
                .await?
                .filter(|_| !is_dry_run),
            DeployTarget::Rollback(_) => None,
        };
        let admission = match admission {
            None if goal.may_have_writers() && !is_dry_run => self.loss_checks.await_turn().await?,
            admission => admission,
        };
        let mut state = self.handle.replica.read(State::clone);
        if matches!(goal, DeployTarget::Spec(_))
            && release::has_newer_file(&state, &stack, Version(basis))
        {
            return Err(status::rejected(&Rejection::StackChanged(stack)));
        }
        if let DeployTarget::Spec(request) = &mut goal {
            obstacles.take_conflicts(&mut state, request);
        }
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let mut ids = RandomIds(Arc::clone(&self.handle.platform.random));
        let voters = self.handle.voters();
        let planning = tokio::task::spawn_blocking(move || {
            let view = ClusterView {
                state: &state,
                liveness: &liveness,
                now,
            };
            let planned = match &goal {
                DeployTarget::Spec(request) => stacks::plan_deploy(view, request, &mut ids),
                DeployTarget::Rollback(request) => stacks::plan_rollback(view, request, &mut ids),
            };
            let planned = planned.map_err(|conflicts| rejected(&state, &stack, &goal, &conflicts));
            let planned_state = planned.as_ref().ok().and_then(|plan| plan.result.as_ref());
            let is_partial = planned.as_ref().is_ok_and(|plan| plan.tasks.is_partial);
            let loss_check = planned_state.map(|after| match &goal {
                DeployTarget::Spec(_) => host_loss::admit(view, after, is_partial, voters),
                DeployTarget::Rollback(_) => Ok(host_loss::warnings(view, after, voters)),
            });
            (state, planned, loss_check)
        });
        let (state, planned, loss_check) = planning
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let mut plan = planned?;
        remarks.losses.extend(
            self.image_inspector
                .losses_in_containers(&plan.change)
                .await,
        );
        let emptied = emptied_variables::losses(&plan.change, &unset_variables);
        remarks.losses.extend(emptied);
        if let Some(after) = &plan.result {
            let exposures = self
                .exposed_secrets
                .exposure_losses(&state, after, &plan.change);
            remarks.losses.extend(exposures);
        }
        let mut warnings = changes::admit(&state, &plan.change, &plan.data_effects, remarks)?;
        if let Some(admitted) = loss_check {
            warnings.extend(admitted.map_err(|errors| changes::unsurvivable(&errors))?);
        }
        if let Some(begin) = &mut plan.begin {
            // The admission has chosen the pins of images and of new content from this earlier state.
            begin.known_services = Some(known_services);
            begin.basis = Version(basis);
            if !begin.schedule.networks.is_empty() {
                warnings.extend(self.handle.replica.read(crate::api::networks::warnings));
            }
        }
        Ok((plan, warnings, admission))
    }

    /// Proposes the command that begins the deployment. If its release is too large for one command, the parts of the
    /// release are uploaded first, in as few commands as possible.
    async fn begin(
        &self,
        context: RequestContext,
        mut begin: BeginDeployment,
    ) -> Result<Version, Status> {
        begin.author = current_call::author();
        let fits = muster_codec::deployment_len(&begin) <= UPLOAD_BYTES_MAX;
        if !fits && let ReleaseSource::New { upload, parts, .. } = &mut begin.source {
            let id = RequestId::from_bits(self.handle.platform.random.wide_bits());
            *upload = Some((id, parts.len()));
            let mut rest = std::mem::take(parts).into_iter().peekable();
            while let Some(first) = rest.next() {
                let mut bytes = muster_codec::release_part_len(&first);
                let mut parts = vec![first];
                parts.extend(std::iter::from_fn(|| {
                    rest.next_if(|part| {
                        bytes += muster_codec::release_part_len(part);
                        bytes <= UPLOAD_BYTES_MAX
                    })
                }));
                let command = Command::Stack(StackCommand::Upload { upload: id, parts });
                let outcome = self.handle.replica.propose(command).await;
                status::accepted(outcome.map_err(|error| status::unproposed(&error))?)?;
            }
        }
        let command = Command::Stack(StackCommand::Begin(Box::new(begin)));
        let begun = self.handle.propose(context.first(), command).await;
        self.handle.deployments.notify_one();
        begun
    }
}

/// Builds the error for a plan with conflicts. It also lists what the admission would deny, so one correction of the
/// file is enough.
fn rejected(state: &State, stack: &str, goal: &DeployTarget, conflicts: &[Conflict]) -> Status {
    if let Err(denials) = check_stack(state, stack) {
        return changes::denied(true, &denials);
    }
    let mut reasons: Vec<_> = conflicts.iter().map(ToString::to_string).collect();
    if let DeployTarget::Spec(request) = goal {
        for spec in request.services.iter().map(|service| &service.spec) {
            let before = state.service_named(&spec.name).map(|service| &service.spec);
            let denials = admit(state, &Change::of_service(before, spec), None).err();
            reasons.extend(denials.iter().flatten().map(ToString::to_string));
        }
    }
    Status::failed_precondition(changes::nothing_changed(&reasons))
}

fn unset_variables(target: Option<&Target>) -> BTreeSet<String> {
    match target {
        Some(Target::Spec(spec)) => spec.unset_variables.iter().cloned().collect(),
        Some(Target::RollbackTo(_) | Target::Run(_)) | None => BTreeSet::new(),
    }
}
