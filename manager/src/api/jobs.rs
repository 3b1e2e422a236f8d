//! The Jobs service: schedules, and the jobs of `service run`.

use std::sync::Arc;

use muster_core::{
    admission::{admit_run, change::Change},
    command::{Command, RunCommand},
    rejection::RunError,
    services::{runs, runs::single},
    state::State,
};
use muster_proto::v1::{
    self,
    jobs_server::{self, JobsServer},
};
use muster_raft::replica::current_call;
use muster_types::{
    id::ServiceId,
    lock::MutexExt,
    runs::RunResult,
    service::{Service, ServiceSpec},
    time::Timestamp,
    validate,
    version::{TemplateVersion, Version},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult,
        forward::PassedOn,
        handling::{
            changes, lookup,
            request::{Repetition, RequestContext},
        },
    },
    handle::Handle,
    status,
};

impl PassedOn for JobsServer<JobsApi> {
    const REQUEST_BYTES_MAX: usize = 64 << 10;
}

impl Handle {
    #[must_use]
    pub fn jobs(&self) -> JobsServer<JobsApi> {
        JobsServer::new(JobsApi::new(&Arc::new(self.clone())))
    }
}

fn show(state: &State, service: &Service, with_tasks: bool) -> Option<v1::ScheduledJob> {
    let progress = service.schedule()?;
    let settings = service.spec.runs.schedule()?;
    let mut tasks: Vec<_> = state.tasks_of_service(service.id).collect();
    tasks.sort_by_key(|task| task.created_at);
    let runs = progress.records.iter().rev().map(|run| {
        let own: Vec<_> = tasks
            .extract_if(.., |task| {
                run.since
                    .is_some_and(|since| task.template_version >= since)
            })
            .collect();
        let waiting = own
            .iter()
            .filter(|_| run.result == RunResult::Running)
            .find_map(|task| {
                let planned = task.waiting.as_ref().map(ToString::to_string);
                planned.or_else(|| task.hindrance().map(str::to_owned))
            });
        v1::RunRecord {
            number: run.number,
            due: run.due.map(Timestamp::millis),
            started_at: run.started_at.millis(),
            finished_at: run.finished_at.map(Timestamp::millis),
            result: v1::RunResult::from(run.result).into(),
            detail: waiting.unwrap_or_else(|| run.detail.clone()),
            task_ids: own
                .iter()
                .filter(|_| with_tasks)
                .map(|task| task.id.to_string())
                .collect(),
        }
    });
    let mut runs: Vec<_> = runs.collect();
    runs.reverse();
    Some(v1::ScheduledJob {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        schedule: settings.schedule.to_string(),
        is_paused: progress.is_paused,
        next: progress.cursor.as_ref().map(|cursor| cursor.next.millis()),
        runs,
    })
}

fn with_command(mut spec: ServiceSpec, run: &v1::DetachedRun) -> Result<ServiceSpec, Status> {
    let v1::DetachedRun {
        command,
        env,
        user,
        workdir,
    } = run.clone();
    let container = &mut spec.task.container;
    let name = |variable: &str| variable.split('=').next().map(str::to_owned);
    container
        .env
        .retain(|old| env.iter().all(|new| name(new) != name(old)));
    container.env.extend(env);
    container.args = command;
    container.user = user.or(container.user.take());
    container.workdir = workdir.or(container.workdir.take());
    validate::service_spec(&spec, 0).map_err(|error| status::malformed(&error))?;
    Ok(spec)
}

/// Creates the job of a single run of the service. An admitted `definition` takes the place of the service's spec.
pub(super) async fn begin_run(
    handle: &Handle,
    context: RequestContext,
    service: &str,
    definition: Option<&ServiceSpec>,
    detached: Option<&v1::DetachedRun>,
) -> Result<v1::JobChanged, Status> {
    let id = context.service();
    let spec = handle.read(|state| {
        let mut service = Service::clone(lookup::service(state, service)?);
        if let Some(definition) = definition {
            service.spec.clone_from(definition);
        }
        let inherited = match detached {
            None => single::idle(state, &service, id),
            Some(_) => single::detached(state, &service, id),
        };
        let spec = match detached {
            None => inherited.clone(),
            Some(run) => with_command(inherited.clone(), run)?,
        };
        admit_run(state, &service.spec, &inherited, &spec)
            .map_err(|denial| changes::denied(false, &[denial]))?;
        // The command of an attached run has a record of its own.
        let program = detached.and_then(|run| run.command.first());
        current_call::describe(format!(
            "{}: {}{}",
            spec.name,
            Change::of_service(None, &spec).summary(),
            program
                .map(|name| format!(" to run {name}"))
                .unwrap_or_default()
        ));
        Ok::<_, Status>(spec)
    });
    let spec = Box::new(spec.await?.into_inner()?);
    let mut response = v1::JobChanged {
        service_id: id.to_string(),
        ..Default::default()
    };
    if detached.is_some() {
        response.detached_name.clone_from(&spec.name);
    }
    let command = Command::CreateService { id, spec };
    handle.propose(context.first(), command).await?;
    Ok(response)
}

/// Serves the calls about scheduled jobs and single runs.
#[derive(Debug)]
pub struct JobsApi {
    handle: Arc<Handle>,
}

impl JobsApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    async fn steer_job(
        &self,
        request: &Request<v1::JobRequest>,
        command: RunCommand,
    ) -> Result<(ServiceId, Version), Status> {
        let id = self
            .handle
            .read(|state| {
                lookup::service(state, &request.get_ref().service).map(|service| service.id)
            })
            .await?
            .into_inner()?;
        let command = command.of(id);
        Ok((
            id,
            self.handle
                .propose(self.handle.context(request)?.first(), command)
                .await?,
        ))
    }
}

#[tonic::async_trait]
impl jobs_server::Jobs for JobsApi {
    async fn list_jobs(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::ListJobsResponse> {
        let jobs = self
            .handle
            .read(|state| match request.get_ref().service.as_str() {
                "" => Ok(state
                    .services()
                    .filter_map(|service| show(state, service, false))
                    .collect()),
                wanted => {
                    let service = lookup::service(state, wanted)?;
                    show(state, service, true)
                        .map(|job| vec![job])
                        .ok_or_else(|| {
                            status::rejected(
                                &RunError::NoSchedule(service.spec.name.clone()).into(),
                            )
                        })
                }
            });
        Ok(Response::new(v1::ListJobsResponse {
            jobs: jobs.await?.into_inner()?,
        }))
    }

    async fn start_job(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        let start = RunCommand::Start {
            due: None,
            at: self.handle.platform.clock.now(),
        };
        let (id, version) = self.steer_job(&request, start).await?;
        let number = self.handle.replica.read(|state| {
            Some(
                state
                    .service(id)?
                    .schedule()?
                    .records
                    .iter()
                    .find(|run| run.since == Some(TemplateVersion(version.0)))?
                    .number,
            )
        });
        Ok(Response::new(v1::JobChanged {
            number: number.unwrap_or_default(),
            ..Default::default()
        }))
    }

    async fn stop_job(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        let at = self.handle.platform.clock.now();
        let context = self.handle.context(&request)?;
        self.handle.up_to_date().await?;
        let stop = self.handle.inspect(context.first(), |state| {
            let job = lookup::service(state, &request.get_ref().service)?;
            let mut tasks = state.tasks_of_service(job.id).peekable();
            if job.spec.role.run_kind().is_some()
                && tasks.peek().is_some()
                && tasks.all(|task| task.status.state.is_final())
            {
                let name = &job.spec.name;
                return Err(Status::failed_precondition(format!(
                    "job {name} has finished; `muster service ps {name}` shows its result"
                )));
            }
            Ok(runs::stop_single(state, job).unwrap_or(RunCommand::Stop { at }.of(job.id)))
        })?;
        if let Repetition::New(command) = stop {
            self.handle.propose(context.first(), command).await?;
        }
        Ok(Response::new(Default::default()))
    }

    async fn pause_job(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        self.steer_job(&request, RunCommand::SetPaused(true))
            .await?;
        Ok(Response::new(Default::default()))
    }

    async fn resume_job(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        self.steer_job(&request, RunCommand::SetPaused(false))
            .await?;
        Ok(Response::new(Default::default()))
    }

    async fn create_run(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        let context = self.handle.context(&request)?;
        let request = request.into_inner();
        let detached = request.detached.as_ref();
        let created = begin_run(&self.handle, context, &request.service, None, detached).await;
        created.map(Response::new)
    }

    async fn keep_run(&self, request: Request<v1::JobRequest>) -> RpcResult<v1::JobChanged> {
        let run = self
            .handle
            .read(|state| {
                lookup::service(state, &request.get_ref().service)
                    .map(|job| job.spec.role.run_kind().map(|_| job.id))
            })
            .await?
            .into_inner()?;
        self.handle
            .run_leases
            .locked()
            .extend(run.map(|id| (id, Instant::now())));
        Ok(Response::new(Default::default()))
    }
}
