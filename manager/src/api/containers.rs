//! Commands in the containers of tasks, the resources that tasks use, the data of volumes, and clean-ups.
//!
//! Every manager serves these calls itself and passes them on to the nodes of the tasks, so a
//! change of the leader does not close anybody's shell. This module does not inspect the input or the
//! output of commands.

mod cleanup;
mod volume_data;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::ready, stream, stream::BoxStream};
use muster_core::state::State;
use muster_proto::v1::{
    self,
    containers_server::{Containers, ContainersServer},
    exec_input::Message,
    node_containers_client::NodeContainersClient,
};
use muster_raft::{
    consensus::Peer,
    names::NodeNames,
    platform::connect::{self, Connect, LONG_PING_MAX, SHORT_PING_MAX},
};
use muster_types::{id::TaskId, node::Node, task::Task, task_state::TaskState};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use crate::{api::events::exec, handle::Handle};

/// Maximum time until this manager knows that a task runs, which the leader has already reported to the user.
const NEWS_MAX: Duration = Duration::from_secs(2);
/// Maximum time for a node's response about its tasks.
const STATS_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct Relay {
    handle: Handle,
    connect: Arc<dyn Connect>,
}

impl Handle {
    /// Returns the service for commands in containers.
    #[must_use]
    pub fn containers(&self, connect: Arc<dyn Connect>) -> ContainersServer<Relay> {
        let connect = self.platform.slowdown.adapt(connect);
        ContainersServer::new(Relay {
            handle: self.clone(),
            connect,
        })
    }
}

#[tonic::async_trait]
impl Containers for Relay {
    type ExecStream = BoxStream<'static, Result<v1::ExecOutput, Status>>;
    type CleanUpStream = BoxStream<'static, Result<v1::NodeCleanup, Status>>;

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let place = self.handle.streams.admit()?;
        let mut messages = request.into_inner();
        let first = messages.message().await?;
        let Some(Message::Begin(begin)) = first.as_ref().and_then(|first| first.message.as_ref())
        else {
            return Err(Status::invalid_argument(
                "the first message must say which command to run",
            ));
        };
        // The records would name only the built-in.
        if begin.builtin.is_some() && begin.command.len() + begin.entrypoint_args.len() > 0 {
            return Err(Status::invalid_argument(
                "the call has both a command and a built-in; send one of them",
            ));
        }
        let program = exec::program(begin);
        let task: TaskId = begin.task_id.parse().map_err(|_invalid| {
            Status::invalid_argument(format!("{:?} is not a task's id", begin.task_id))
        })?;
        let (node, name) = self.node_of(task).await?;
        // A broken connection to the caller closes the responses, too. The node then stops the command.
        let rest = messages.take_while(|message| ready(message.is_ok()));
        let messages = stream::iter(first).chain(rest.filter_map(|message| ready(message.ok())));
        let channel = connect::channel(&self.connect, &node, LONG_PING_MAX);
        let responses = NodeContainersClient::new(channel).exec(messages).await;
        let responses = responses
            .map_err(|error| explained(&name, &error))?
            .into_inner();
        exec::note(&self.handle, &self.connect, task, program);
        let responses = responses.map(move |response| {
            let _place = &place;
            response.map_err(|error| explained(&name, &error))
        });
        let responses = self.handle.streams.until_stopped(responses);
        Ok(Response::new(responses.boxed()))
    }

    async fn stats(
        &self,
        request: Request<v1::StatsRequest>,
    ) -> Result<Response<v1::StatsResponse>, Status> {
        let v1::StatsRequest { task_ids } = request.into_inner();
        let wanted = task_ids
            .iter()
            .map(|id| id.parse())
            .collect::<Result<Vec<TaskId>, _>>();
        let wanted = wanted.map_err(|_invalid| {
            Status::invalid_argument("one of the ids does not belong to a task")
        })?;
        let nodes = self.handle.replica.read(|state| nodes(state, &wanted));
        let queries = nodes
            .into_iter()
            .map(|(node, tasks)| self.query(node, tasks));
        let mut response = v1::StatsResponse::default();
        for node_stats in futures_util::future::join_all(queries).await {
            response.tasks.extend(node_stats.tasks);
            response.problems.extend(node_stats.problems);
        }
        Ok(Response::new(response))
    }

    async fn list_mounts(
        &self,
        request: Request<v1::ListMountsRequest>,
    ) -> Result<Response<v1::ListMountsResponse>, Status> {
        let request = request.into_inner();
        let node = self.handle.replica.read(|state| {
            let node = state.node(request.node_id.parse().ok()?)?;
            Some(named_peer(state, node))
        });
        let (node, name) =
            node.ok_or_else(|| Status::not_found("no such node; `muster node ls` lists them"))?;
        let channel = connect::channel(&self.connect, &node, SHORT_PING_MAX);
        let response = NodeContainersClient::new(channel)
            .list_mounts(request)
            .await;
        let response = response.map_err(|error| explained(&name, &error))?;
        Ok(Response::new(response.into_inner()))
    }

    async fn clean_up(
        &self,
        request: Request<v1::CleanUpRequest>,
    ) -> Result<Response<Self::CleanUpStream>, Status> {
        let place = self.handle.streams.admit()?;
        let reports = self
            .clean_up_nodes(request.into_inner())
            .map(move |report| {
                let _place = &place;
                Ok(report)
            });
        let reports = self.handle.streams.until_stopped(reports);
        Ok(Response::new(reports.boxed()))
    }
}

impl Relay {
    /// Returns the node of a running task, and its name.
    async fn node_of(&self, task: TaskId) -> Result<(Peer, String), Status> {
        let changes = self.handle.replica.watch();
        let inspect = || self.handle.replica.read(|state| node_of(state, task));
        let known = async {
            loop {
                if let Ok(found) = inspect() {
                    return found;
                }
                changes.changed().await;
            }
        };
        match timeout(NEWS_MAX, known).await {
            Ok(found) => Ok(found),
            Err(_elapsed) => inspect(),
        }
    }

    async fn query(&self, node: Peer, task_ids: Vec<String>) -> v1::StatsResponse {
        let channel = connect::channel(&self.connect, &node, SHORT_PING_MAX);
        let mut client = NodeContainersClient::new(channel);
        let response = timeout(STATS_MAX, client.stats(v1::StatsRequest { task_ids })).await;
        let text = match response {
            Ok(Ok(response)) => return response.into_inner(),
            Ok(Err(error)) => error.message().to_owned(),
            Err(_elapsed) => "it does not respond; check the host and its daemon".to_owned(),
        };
        v1::StatsResponse {
            tasks: Vec::new(),
            problems: vec![v1::NodeProblem {
                node_id: node.node_id.to_string(),
                text,
            }],
        }
    }
}

/// Returns the task's node if its container runs.
fn node_of(state: &State, task: TaskId) -> Result<(Peer, String), Status> {
    let task = state.task(task).ok_or_else(|| {
        Status::not_found(format!(
            "no task {task}; `muster service ps SERVICE` lists the tasks of a service"
        ))
    })?;
    let node = task.node_id.and_then(|node| state.node(node));
    match node.filter(|_| runs(task)) {
        Some(node) => Ok(named_peer(state, node)),
        None => Err(Status::failed_precondition(format!(
            "task {} does not run; `muster service ps {}` shows why",
            task.name(),
            task.service_name
        ))),
    }
}

fn named_peer(state: &State, node: &Node) -> (Peer, String) {
    let peer = Peer {
        node_id: node.id,
        address: node.address.clone(),
    };
    (peer, NodeNames::new(state).of(node))
}

fn runs(task: &Task) -> bool {
    task.status.state == TaskState::Starting || task.status.state == TaskState::Running
}

/// Groups the tasks that run by node. All of them if none is named.
fn nodes(state: &State, wanted: &[TaskId]) -> Vec<(Peer, Vec<String>)> {
    let mut tasks: BTreeMap<_, Vec<String>> = BTreeMap::new();
    let mut add = |task: &Task| {
        if let Some(node) = task.node_id.filter(|_| runs(task)) {
            tasks.entry(node).or_default().push(task.id.to_string());
        }
    };
    if wanted.is_empty() {
        state.tasks().for_each(&mut add);
    } else {
        let named = wanted.iter().filter_map(|id| state.task(*id));
        named.for_each(&mut add);
    }
    let peer = |(id, tasks)| {
        let node = state.node(id)?;
        let address = node.address.clone();
        Some((
            Peer {
                node_id: id,
                address,
            },
            tasks,
        ))
    };
    tasks.into_iter().filter_map(peer).collect()
}

/// Replaces errors of the connection to the node by a sentence that names the node.
pub(super) fn explained(node: &str, error: &Status) -> Status {
    // Only errors that did not come from the node have a source.
    match std::error::Error::source(error) {
        Some(_) => Status::unavailable(format!(
            "lost the connection to node {node}; check the host and its daemon, then try again"
        )),
        None => error.clone(),
    }
}
