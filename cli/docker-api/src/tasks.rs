//! Tasks as clients list and read them.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use muster_core::state::State;
use muster_types::{
    endpoint::PortConfig,
    id::{NetworkId, NodeId, ServiceId, TaskId},
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    answer::{self, Outcome},
    call::Call,
    filters::Filters,
    networks, nodes, reference,
    refusal::Refusal,
    server::Api,
    services::{self, Index, Specs, Templates, shape, shown},
    value::write_time,
};

const FILTERS: [&str; 8] = [
    "id",
    "name",
    "label",
    "service",
    "node",
    "desired-state",
    "runtime",
    // Clients that wait for an update ask for the tasks of the new version. Docker does not document it.
    "_up-to-date",
];

pub(crate) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &FILTERS)?;
    let state = api.daemon.state().await?;
    api.kept.list(call, &state, |list| {
        let wanted = Wanted::read(&filters, &state)?;
        let answers = Answers::new(&state, call, &api.templates);
        let all: Box<dyn Iterator<Item = &Task>> = match &wanted.services {
            Some(services) => Box::new(services.iter().flat_map(|id| state.tasks_of_service(*id))),
            None => Box::new(state.tasks()),
        };
        let named = answers.specs.named;
        for task in all.filter(|task| wanted.has(task, &filters, &state)) {
            let service = state
                .service(task.service_id)
                .map(|service| service.version);
            list.push(task.id.bits(), (task.version, service, named), || {
                answers.task(task)
            })?;
        }
        Ok(())
    })
}

pub(crate) async fn inspect(api: &Api, call: &Call, id: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let task = find(&state, id)?;
    answer::ok(&Answers::new(&state, call, &api.templates).task(task)?)
}

pub(crate) fn find<'a>(state: &'a State, wanted: &str) -> Result<&'a Task, Refusal> {
    if let Some(found) = wanted.parse().ok().and_then(|id| state.task(id)) {
        return Ok(found);
    }
    let tasks: Vec<(&Task, String)> = state.tasks().map(|task| (task, full_name(task))).collect();
    let found = reference::find(
        "task",
        wanted,
        tasks.iter(),
        |(task, _)| task.id.to_string(),
        |(_, name)| name,
    );
    found.map(|(task, _)| *task)
}

/// Returns `web.1.<task id>`, which is also the name of Docker's container.
fn full_name(task: &Task) -> String {
    format!("{}.{}", task.name(), task.id)
}

/// The filters whose values have to be looked up or understood first.
struct Wanted {
    services: Option<BTreeSet<ServiceId>>,
    nodes: Vec<NodeId>,
    desired: Vec<&'static str>,
    is_up_to_date: Option<bool>,
}

impl Wanted {
    fn read(filters: &Filters, state: &State) -> Result<Self, Refusal> {
        let services = filters.values("service").iter();
        let services: BTreeSet<ServiceId> = services
            .map(|wanted| services::find(state, wanted).map(|service| service.id))
            .collect::<Result<_, _>>()?;
        let nodes = filters.values("node").iter();
        let desired = filters.values("desired-state").iter();
        Ok(Self {
            services: (!services.is_empty()).then_some(services),
            nodes: nodes
                .map(|wanted| nodes::find(state, wanted).map(|node| node.id))
                .collect::<Result<_, _>>()?,
            desired: desired
                .map(|text| desired_state(text))
                .collect::<Result<_, _>>()?,
            is_up_to_date: match filters.values("_up-to-date") {
                [] => None,
                [text, ..] => Some(matches!(
                    text.as_str(),
                    "1" | "t" | "true" | "True" | "TRUE" | "T"
                )),
            },
        })
    }

    fn has(&self, task: &Task, filters: &Filters, state: &State) -> bool {
        let service = || state.service(task.service_id);
        (self.nodes.is_empty() || task.node_id.is_some_and(|node| self.nodes.contains(&node)))
            && (self.desired.is_empty() || self.desired.contains(&desired_name(task, service())))
            && self.is_up_to_date.is_none_or(|wanted| {
                let newest = service().map(|service| service.template_version);
                (newest == Some(task.template_version)) == wanted
            })
            && filters.passes("id", |id| task.id.to_string().starts_with(id))
            && filters.passes("name", |name| full_name(task).starts_with(name))
            && filters.passes("runtime", |runtime| runtime == "container")
            && (filters.values("label").is_empty()
                || service()
                    .is_some_and(|service| filters.passes_labels("label", &service.spec.labels)))
    }
}

fn desired_state(text: &str) -> Result<&'static str, Refusal> {
    match text {
        "running" => Ok("running"),
        "ready" | "accepted" => Ok("ready"),
        "complete" => Ok("complete"),
        "shutdown" => Ok("shutdown"),
        "remove" => Ok("remove"),
        other => Err(Refusal::malformed(format!(
            "invalid filter 'desired-state={other}'; write running, complete, shutdown or accepted"
        ))),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaskJson<'a> {
    #[serde(rename = "ID")]
    id: TaskId,
    version: Index,
    #[serde(serialize_with = "write_time")]
    created_at: Timestamp,
    #[serde(serialize_with = "write_time")]
    updated_at: Timestamp,
    labels: shape::Texts,
    spec: Arc<RawValue>,
    #[serde(rename = "ServiceID")]
    service_id: ServiceId,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u32>,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    node_id: Option<NodeId>,
    status: Status<'a>,
    desired_state: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks_attachments: Vec<Attachment>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_iteration: Option<Index>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status<'a> {
    #[serde(serialize_with = "write_time")]
    timestamp: Timestamp,
    state: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    err: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_status: Option<ContainerStatus<'a>>,
    port_status: PortStatus,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerStatus<'a> {
    #[serde(rename = "ContainerID")]
    container_id: &'a str,
    /// Only the node knows it. Zero is also what Docker writes for a container that has ended.
    #[serde(rename = "PID")]
    pid: u32,
    exit_code: i32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortStatus {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<shape::Port>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment {
    network: Arc<RawValue>,
    /// With the length of the network's prefix.
    addresses: [String; 1],
}

/// The tasks of one answer. What several tasks share is written once.
struct Answers<'a> {
    state: &'a State,
    specs: Specs<'a>,
    templates: &'a Templates,
    networks: HashMap<NetworkId, Arc<RawValue>>,
}

impl<'a> Answers<'a> {
    fn new(state: &'a State, call: &Call, templates: &'a Templates) -> Self {
        let networks = state.networks().filter_map(|network| {
            let shown = to_raw_value(&networks::of_task(state, network.id)).ok()?;
            Some((network.id, shown.into()))
        });
        Self {
            state,
            specs: Specs::new(state, call.version),
            templates,
            networks: networks.collect(),
        }
    }

    fn task<'t>(&self, task: &'t Task) -> Result<TaskJson<'t>, Refusal> {
        let service = self.state.service(task.service_id);
        Ok(TaskJson {
            id: task.id,
            version: Index {
                index: task.version.0,
            },
            created_at: task.created_at,
            updated_at: task.status.at,
            labels: shape::Texts::new(),
            spec: self.specs.template(task, self.templates)?,
            service_id: task.service_id,
            slot: match task.slot {
                Slot::Number(number) => Some(number),
                Slot::Node(_) => None,
            },
            node_id: task.node_id,
            status: status(task),
            desired_state: desired_name(task, service),
            networks_attachments: self.attachments(task),
            job_iteration: service.and_then(|service| iteration(service, task)),
        })
    }

    fn attachments(&self, task: &Task) -> Vec<Attachment> {
        let held = task.addresses.iter().filter_map(|held| {
            Some(Attachment {
                network: Arc::clone(self.networks.get(&held.network_id)?),
                addresses: [networks::address(self.state, held)?],
            })
        });
        held.collect()
    }
}

/// Returns the number of the job's run that the task belongs to.
fn iteration(service: &Service, task: &Task) -> Option<Index> {
    let run = service.run.as_deref()?;
    let of = if run.has(task) {
        run.since
    } else {
        task.template_version
    };
    Some(Index { index: of.0 })
}

fn status(task: &Task) -> Status<'_> {
    let status = &task.status;
    // Clients show this text in place of the progress.
    let waiting = || {
        task.waiting
            .as_ref()
            .map(|reason| reason.to_string().into())
    };
    Status {
        timestamp: status.at,
        state: state_name(status.state),
        message: &status.message,
        err: status.error.as_deref().map(Cow::from).or_else(waiting),
        container_status: status.container_id.as_ref().map(|id| ContainerStatus {
            container_id: id,
            pid: 0,
            exit_code: status.exit_code.unwrap_or_default(),
        }),
        port_status: PortStatus {
            ports: host_ports(task),
        },
    }
}

/// Returns the ports of the task's node. Those that the engine chooses are not known here.
fn host_ports(task: &Task) -> Vec<shape::Port> {
    let is_known = |port: &&PortConfig| port.published != 0;
    if task.status.state != TaskState::Running {
        return Vec::new();
    }
    task.template
        .host_ports
        .iter()
        .filter(is_known)
        .map(shown::port)
        .collect()
}

fn state_name(state: TaskState) -> &'static str {
    match state {
        TaskState::New => "new",
        TaskState::Pending => "pending",
        TaskState::Assigned => "assigned",
        TaskState::Accepted => "accepted",
        TaskState::Preparing => "preparing",
        TaskState::Ready => "ready",
        TaskState::Starting => "starting",
        TaskState::Running => "running",
        TaskState::Complete => "complete",
        TaskState::Shutdown => "shutdown",
        TaskState::Failed => "failed",
        TaskState::Rejected => "rejected",
        TaskState::Orphaned => "orphaned",
    }
}

/// Returns what Docker would want of the task. It gives up a task that has ended, also if none follows, and
/// wants tasks of jobs to complete.
fn desired_name(task: &Task, service: Option<&Service>) -> &'static str {
    match task.desired {
        DesiredState::Ready | DesiredState::Running
            if service.is_some_and(|service| service.spec.mode.is_job()) =>
        {
            "complete"
        }
        DesiredState::Ready | DesiredState::Running if task.status.state.is_final() => "shutdown",
        DesiredState::Ready => "ready",
        DesiredState::Running => "running",
        DesiredState::Shutdown => "shutdown",
        DesiredState::Remove => "remove",
    }
}
