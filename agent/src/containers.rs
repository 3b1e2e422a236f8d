//! Calls of managers about the containers of this node's tasks: commands for people, clean-ups, and the
//! resources that tasks use. The daemon serves them at its port and decides who may call.

mod builtin;
mod exec;

pub use builtin::copy_process;

use crate::volumes::{VolumeData, Volumes};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_proto::v1::{self, exec_output, node_containers_server::NodeContainers};
use muster_types::{
    id::{NodeId, TaskId},
    lock::MutexExt,
    node::NodeOrders,
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    cleanup::ImageCleanup,
    clock::{Clock, SystemClock},
    executor::{ContainerId, Executor, ExecutorError, command::EXIT_MISSING},
    session::known_managers::KnownManagers,
    task::{ContainerCounts, ContainerDirectory, Context},
    usage::{KernelPaths, Usage, limits::ContainerCgroups},
};

/// Maximum tasks in a question for their use. Nodes run far fewer.
const TASKS_MAX: usize = 10_000;
/// Tasks whose processes are queried from the engine at the same time.
const AT_ONCE: usize = 8;

/// Node that makes a call. The port adds it to the request, from the caller's certificate.
#[derive(Clone, Copy, Debug)]
pub struct Caller(pub NodeId);

type Orders = watch::Receiver<Option<NodeOrders>>;

/// The service at this node's port. It serves the managers that this node's orders name. A node that was
/// demoted may still have a manager's certificate.
#[derive(Clone)]
pub struct Containers {
    orders: Orders,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) directory: Arc<ContainerDirectory>,
    volumes: Volumes,
    pub(crate) cleanup: ImageCleanup,
    /// Processes that the executor has reported, so it is not queried again each second.
    processes: Arc<Mutex<BTreeMap<ContainerId, u32>>>,
}

impl fmt::Debug for Containers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Containers").finish_non_exhaustive()
    }
}

impl Containers {
    pub(crate) fn new(context: &Context, managers: &KnownManagers) -> Self {
        Self {
            orders: managers.orders.subscribe(),
            executor: context.executor.clone(),
            directory: context.directory.clone(),
            volumes: context.volumes.clone(),
            cleanup: context.cleanup.clone(),
            processes: Arc::default(),
        }
    }

    /// Returns the service for the data of this node's volumes, which has the same callers.
    #[must_use]
    pub fn volume_data(&self) -> VolumeData {
        VolumeData {
            volumes: self.volumes.clone(),
            containers: self.clone(),
        }
    }

    pub(crate) fn counts(&self) -> ContainerCounts {
        self.directory.counts()
    }

    pub(crate) fn manager<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = request.extensions().get::<Caller>().map(|caller| caller.0);
        caller
            .filter(|caller| is_manager(self.orders.borrow().as_ref(), *caller))
            .ok_or_else(|| {
                Status::permission_denied(
                    "this node does not know the caller as a manager; try again in a moment",
                )
            })
    }

    fn container(&self, task: &str) -> Result<ContainerId, Status> {
        let task: TaskId = task
            .parse()
            .map_err(|_invalid| Status::invalid_argument(format!("{task:?} is not a task's id")))?;
        self.directory.get(task).ok_or_else(|| {
            Status::not_found(format!(
                "task {task} has no container; `muster service ps SERVICE` shows its state"
            ))
        })
    }

    /// Returns None for a container that does not run.
    async fn usage(&self, container: &ContainerId) -> Result<Option<Usage>, ExecutorError> {
        let held = self.held(container);
        if let Some(process) = held
            && let Ok(usage) = KernelPaths::default().usage(container, process)
        {
            return Ok(Some(usage));
        }
        let process = match self.executor.process(container).await {
            Ok(process) => process,
            Err(ExecutorError::Gone | ExecutorError::Failed(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let usage = KernelPaths::default().usage(container, process).ok();
        let mut processes = self.processes.locked();
        processes.insert(container.clone(), process);
        Ok(usage)
    }

    /// Returns the counters of each running container.
    pub(crate) async fn usage_of_all(
        &self,
    ) -> Vec<(muster_types::id::ServiceId, ContainerId, Usage)> {
        let running = self.directory.running();
        let mut all = Vec::new();
        self.keep(&running);
        for (task, container) in running {
            if let Ok(Some(usage)) = self.usage(&container).await {
                all.push((task.service_id, container, usage));
            }
            tokio::task::yield_now().await;
        }
        all
    }

    /// Returns `None` for a container that does not run.
    pub(crate) async fn cgroups(&self, container: &ContainerId) -> Option<ContainerCgroups> {
        let find = || KernelPaths::default().cgroups(container, self.held(container)?);
        if let Some(found) = find() {
            return Some(found);
        }
        self.usage(container).await.ok()?;
        find()
    }

    fn held(&self, container: &ContainerId) -> Option<u32> {
        let processes = self.processes.locked();
        processes.get(container).copied()
    }

    /// Forgets the processes of containers that nobody has requested.
    fn keep<T>(&self, requested: &[(T, ContainerId)]) {
        let mut processes = self.processes.locked();
        if processes.len() > 2 * requested.len() {
            processes.retain(|held, _| requested.iter().any(|(_, container)| container == held));
        }
    }
}

/// Responses to the caller of a command.
pub type ExecStream = BoxStream<'static, Result<v1::ExecOutput, Status>>;

/// Runs a command in the container that the first message names. The command stops with a hangup once its caller is
/// gone or `dismissed`.
pub async fn run_command(
    executor: &Arc<dyn Executor>,
    mut messages: Streaming<v1::ExecInput>,
    dismissed: impl Future<Output = ()> + Send + 'static,
) -> Result<ExecStream, Status> {
    let begin = exec::begin(messages.message().await?)?;
    let container = ContainerId(begin.task_id.clone());
    run_in(executor, container, begin, messages, dismissed).await
}

async fn run_in(
    executor: &Arc<dyn Executor>,
    container: ContainerId,
    mut begin: v1::exec_input::Begin,
    messages: Streaming<v1::ExecInput>,
    dismissed: impl Future<Output = ()> + Send + 'static,
) -> Result<ExecStream, Status> {
    if let Some(work) = begin.builtin {
        let attached = builtin::start(executor.as_ref(), &container, work).await;
        return follow(attached.map(exec::RunningCommand::new), messages, dismissed);
    }
    if begin.runs_image_command {
        let arguments = executor.image_arguments(&container).await;
        begin.entrypoint_args = arguments.map_err(|error| rejected(&error))?;
    }
    if begin.command.is_empty() && (begin.runs_image_command || !begin.entrypoint_args.is_empty()) {
        let entrypoint = executor.image_entrypoint(&container).await;
        let entrypoint = entrypoint.map_err(|error| rejected(&error))?;
        // One empty string stands for none.
        if entrypoint != [""] {
            begin.command = entrypoint;
        }
        begin.command.append(&mut begin.entrypoint_args);
    }
    let command = exec::command(begin)?;
    let is_detached = command.is_detached;
    let has_terminal = command.terminal.is_some();
    // This call's future is dropped if the caller leaves. The task goes on until the command has begun so
    // that it can get its hangup.
    let executor = Arc::clone(executor);
    let attached = tokio::spawn(async move {
        let attached = executor.attach(&container, command).await;
        attached.map(exec::RunningCommand::new)
    });
    let attached = attached.await.map_err(|error| {
        Status::internal(format!(
            "this node's daemon could not start the command: {error}"
        ))
    })?;
    if let Err(ExecutorError::Rejected(why)) = &attached
        && !is_detached
    {
        // As if a shell had tried to run it, and as Docker Engine reports it.
        let end = if has_terminal { "\r\n" } else { "\n" };
        let said = exec_output::Message::Stderr(format!("{why}{end}").into_bytes());
        let messages = [said, exec_output::Message::Exited(EXIT_MISSING)];
        let output = messages.map(|message| {
            Ok(v1::ExecOutput {
                message: Some(message),
            })
        });
        return Ok(stream::iter(output).boxed());
    }
    follow(attached, messages, dismissed)
}

fn follow(
    attached: Result<Option<exec::RunningCommand>, ExecutorError>,
    messages: Streaming<v1::ExecInput>,
    dismissed: impl Future<Output = ()> + Send + 'static,
) -> Result<ExecStream, Status> {
    Ok(match attached.map_err(|error| rejected(&error))? {
        None => stream::empty().boxed(),
        Some(running) => running.follow(messages, dismissed).boxed(),
    })
}

/// Returns the resources that a container has used. Fails if it does not run.
pub async fn usage(
    executor: &dyn Executor,
    container: &ContainerId,
) -> Result<v1::TaskUsage, Status> {
    let process = executor.process(container).await;
    let process = process.map_err(|error| rejected(&error))?;
    let usage = KernelPaths::default().usage(container, process);
    let usage = usage.map_err(|error| {
        Status::failed_precondition(format!("the container's use cannot be read: {error}"))
    })?;
    Ok(to_proto(container.to_string(), usage))
}

#[tonic::async_trait]
impl NodeContainers for Containers {
    type ExecStream = ExecStream;

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let caller = self.manager(&request)?;
        let mut orders = self.orders.clone();
        let dismissed = async move {
            let is_dismissed = |orders: &Option<NodeOrders>| !is_manager(orders.as_ref(), caller);
            // An error means that the agent stops.
            drop(orders.wait_for(is_dismissed).await);
        };
        let mut messages = request.into_inner();
        let begin = exec::begin(messages.message().await?)?;
        let container = self.container(&begin.task_id)?;
        let responses = run_in(&self.executor, container, begin, messages, dismissed);
        Ok(Response::new(responses.await?))
    }

    async fn stats(
        &self,
        request: Request<v1::StatsRequest>,
    ) -> Result<Response<v1::StatsResponse>, Status> {
        self.manager(&request)?;
        let v1::StatsRequest { task_ids } = request.into_inner();
        if task_ids.len() > TASKS_MAX {
            return Err(Status::invalid_argument(format!(
                "a question names at most {TASKS_MAX} tasks"
            )));
        }
        // A task that has exited in the meantime is left out.
        let known = |task: String| Some((task.clone(), self.container(&task).ok()?));
        let containers: Vec<_> = task_ids.into_iter().filter_map(known).collect();
        self.keep(&containers);
        let read = stream::iter(containers)
            .map(|(task, container)| async move { (task, self.usage(&container).await) })
            .buffered(AT_ONCE);
        let mut response = v1::StatsResponse::default();
        for (task, usage) in read.collect::<Vec<_>>().await {
            match usage {
                Ok(usage) => response
                    .tasks
                    .extend(usage.map(|usage| to_proto(task, usage))),
                Err(error) => return Err(rejected(&error)),
            }
        }
        Ok(Response::new(response))
    }

    async fn list_mounts(
        &self,
        request: Request<v1::ListMountsRequest>,
    ) -> Result<Response<v1::ListMountsResponse>, Status> {
        self.manager(&request)?;
        let mut containers = Vec::new();
        for id in request.into_inner().container_ids {
            match self.executor.foreign(&id).await {
                Ok(found) => containers.push(v1::list_mounts_response::Container {
                    id,
                    volume_targets: found.volume_targets,
                }),
                Err(ExecutorError::Gone) => {}
                Err(error) => return Err(rejected(&error)),
            }
        }
        Ok(Response::new(v1::ListMountsResponse { containers }))
    }

    async fn clean_up(
        &self,
        request: Request<v1::CleanUpRequest>,
    ) -> Result<Response<v1::CleanedUp>, Status> {
        self.manager(&request)?;
        let removed = self.cleanup.now(request.get_ref().all).await;
        removed
            .map(Response::new)
            .map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

fn is_manager(orders: Option<&NodeOrders>, node: NodeId) -> bool {
    orders.is_some_and(|orders| orders.manager_ids.contains(&node))
}

fn to_proto(task_id: String, usage: Usage) -> v1::TaskUsage {
    let read_at_nanos = SystemClock.since_boot().as_nanos();
    v1::TaskUsage {
        task_id,
        cpu_nanos: usage.cpu_nanos,
        read_at_nanos: u64::try_from(read_at_nanos).unwrap_or(u64::MAX),
        memory_bytes: usage.memory_bytes,
        memory_limit_bytes: usage.memory_limit_bytes,
        processes: usage.processes,
        received_bytes: usage.received_bytes,
        sent_bytes: usage.sent_bytes,
        read_bytes: usage.read_bytes,
        written_bytes: usage.written_bytes,
    }
}

pub(crate) fn rejected(error: &ExecutorError) -> Status {
    match error {
        ExecutorError::Unavailable(_) => Status::unavailable(error.to_string()),
        ExecutorError::Gone => Status::not_found(
            "the task's container is gone; `muster service ps SERVICE` shows the task that replaces it",
        ),
        ExecutorError::Rejected(_) | ExecutorError::Failed(_) => {
            Status::failed_precondition(error.to_string())
        }
    }
}
