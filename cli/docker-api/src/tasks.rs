//! Tasks as clients list and read them.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use http::StatusCode;
use muster_core::state::State;
use muster_docker::service::{Port, write_port};
use muster_types::{
    container::api_container_id,
    endpoint::PortConfig,
    id::{NetworkId, NodeId, ServiceId},
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    api::Api,
    call::Call,
    error::ApiError,
    filters::Filters,
    networks, nodes, reference,
    response::{self, Outcome, write_json},
    services::{self, Index, Specs, templates::Templates},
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
    // Clients that wait for an update request the tasks of the new version. Docker does not document it.
    "_up-to-date",
];

pub(crate) async fn list(api: &Api, call: &Call) -> Outcome {
    let filters = Filters::of(call, &FILTERS)?;
    let state = api.daemon.state().await?;
    api.kept.list(call, &state, |list| {
        let wanted = TaskFilters::read(&filters, &state)?;
        let writer = TaskWriter::new(&state, call, &api.templates);
        let all: Box<dyn Iterator<Item = &Task>> = match &wanted.services {
            Some(services) => Box::new(services.iter().flat_map(|id| state.tasks_of_service(*id))),
            None => Box::new(state.tasks()),
        };
        let named = writer.specs.named;
        for task in all.filter(|task| wanted.has(task, &filters, &state)) {
            let service = state
                .service(task.service_id)
                .map(|service| service.version);
            list.push(
                task.id.bits(),
                (task.version, service, named, is_replaced(&state, task)),
                |out| writer.write(task, out),
            )?;
        }
        Ok(())
    })
}

pub(crate) async fn inspect(api: &Api, call: &Call, id: &str) -> Outcome {
    let state = api.daemon.state().await?;
    let task = find(&state, id)?;
    let mut body = Vec::new();
    TaskWriter::new(&state, call, &api.templates).write(task, &mut body)?;
    body.push(b'\n');
    Ok(response::of_json(StatusCode::OK, body.into()))
}

pub(crate) fn find<'a>(state: &'a State, wanted: &str) -> Result<&'a Task, ApiError> {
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

pub(crate) fn is_replaced(state: &State, task: &Task) -> bool {
    muster_core::services::predicates::is_replaced(state, task, &BTreeSet::new())
}

/// Returns `web.1.<task id>`, which is also the name of Docker's container.
fn full_name(task: &Task) -> String {
    format!("{}.{}", task.name(), task.id)
}

/// The filters whose values have to be resolved or parsed first.
struct TaskFilters {
    services: Option<BTreeSet<ServiceId>>,
    nodes: Vec<NodeId>,
    desired: Vec<&'static str>,
    is_up_to_date: Option<bool>,
}

impl TaskFilters {
    fn read(filters: &Filters, state: &State) -> Result<Self, ApiError> {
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
            && (self.desired.is_empty()
                || self.desired.contains(&desired_name(state, task, service())))
            && self.is_up_to_date.is_none_or(|wanted| {
                let newest = service().map(|service| service.template_version);
                (newest == Some(task.template_version)) == wanted
            })
            && filters.passes("id", |id| task.id.to_string().starts_with(id))
            && filters.passes("name", |name| full_name(task).starts_with(name))
            && filters.passes("runtime", |runtime| runtime == "container")
            && (filters.values("label").is_empty()
                || service().is_some_and(|service| {
                    filters.passes_labels("label", &service.spec.all_labels())
                }))
    }
}

fn desired_state(text: &str) -> Result<&'static str, ApiError> {
    match text {
        "running" => Ok("running"),
        "ready" | "accepted" => Ok("ready"),
        "complete" => Ok("complete"),
        "shutdown" => Ok("shutdown"),
        "remove" => Ok("remove"),
        other => Err(ApiError::malformed(format!(
            "invalid filter 'desired-state={other}'; write running, complete, shutdown or accepted"
        ))),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment {
    network: Arc<RawValue>,
    /// With the length of the network's prefix.
    addresses: [String; 1],
}

/// The tasks of one response. What several tasks share is written once.
struct TaskWriter<'a> {
    state: &'a State,
    specs: Specs<'a>,
    templates: &'a Templates,
    networks: HashMap<NetworkId, Arc<RawValue>>,
}

impl<'a> TaskWriter<'a> {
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

    /// Appends the task. A list has 200,000 names of fields, and serde would spend a quarter of its time on
    /// searching for characters to escape in them. So only the values go through serde.
    fn write(&self, task: &Task, out: &mut Vec<u8>) -> Result<(), ApiError> {
        let service = self.state.service(task.service_id);
        field(out, r#"{"ID":"#, &task.id)?;
        field(out, r#","Version":{"Index":"#, &task.version.0)?;
        out.extend(br#"},"CreatedAt":"#);
        write_time(out, task.created_at);
        out.extend(br#","UpdatedAt":"#);
        write_time(out, task.status.at);
        let spec = self.specs.template(task, self.templates)?;
        field(out, r#","Labels":{},"Spec":"#, &spec)?;
        field(out, r#","ServiceID":"#, &task.service_id)?;
        if let Slot::Number(number) = task.slot {
            field(out, r#","Slot":"#, &number)?;
        }
        if let Some(node) = task.node_id {
            field(out, r#","NodeID":"#, &node)?;
        }
        write_status(task, out)?;
        field(
            out,
            r#","DesiredState":"#,
            &desired_name(self.state, task, service),
        )?;
        let attachments = self.attachments(task);
        if !attachments.is_empty() {
            field(out, r#","NetworksAttachments":"#, &attachments)?;
        }
        if let Some(iteration) = service.and_then(|service| iteration(service, task)) {
            field(out, r#","JobIteration":"#, &iteration)?;
        }
        out.push(b'}');
        Ok(())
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

/// Appends JSON that needs no escaping, and a value.
fn field(out: &mut Vec<u8>, before: &'static str, value: &impl Serialize) -> Result<(), ApiError> {
    out.extend(before.as_bytes());
    write_json(out, value)
}

fn write_status(task: &Task, out: &mut Vec<u8>) -> Result<(), ApiError> {
    let status = &task.status;
    out.extend(br#","Status":{"Timestamp":"#);
    write_time(out, status.at);
    field(out, r#","State":"#, &state_name(status.state))?;
    if !status.message.is_empty() {
        field(out, r#","Message":"#, &status.message)?;
    }
    if let Some(error) = &status.error {
        field(out, r#","Err":"#, error)?;
    } else if let Some(reason) = &task.waiting {
        // Clients show this text in place of the progress.
        field(out, r#","Err":"#, &reason.to_string())?;
    }
    if let Some(id) = &status.container_id {
        field(
            out,
            r#","ContainerStatus":{"ContainerID":"#,
            &api_container_id(id),
        )?;
        // Only the node knows the process. Docker also writes zero for a container that has exited.
        let code = status.exit_code.unwrap_or_default();
        field(out, r#","PID":0,"ExitCode":"#, &code)?;
        out.push(b'}');
    }
    out.extend(br#","PortStatus":{"#);
    let ports = host_ports(task);
    if !ports.is_empty() {
        field(out, r#""Ports":"#, &ports)?;
    }
    out.extend(b"}}");
    Ok(())
}

/// Returns the ports of the task's node. Those that the engine chooses are not known here.
fn host_ports(task: &Task) -> Vec<Port> {
    let is_known = |port: &&PortConfig| port.published != 0;
    if task.status.state != TaskState::Running {
        return Vec::new();
    }
    task.template
        .host_ports
        .iter()
        .filter(is_known)
        .map(write_port)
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

/// Returns what Docker would want of the task. It gives up a task that has finished, also if none follows, and
/// wants tasks of jobs to complete.
fn desired_name(state: &State, task: &Task, service: Option<&Service>) -> &'static str {
    match task.desired {
        DesiredState::Ready | DesiredState::Running
            if service.is_some_and(|service| service.spec.mode.is_job()) =>
        {
            "complete"
        }
        DesiredState::Ready | DesiredState::Running
            if task.status.state.is_final() || is_replaced(state, task) =>
        {
            "shutdown"
        }
        DesiredState::Ready => "ready",
        DesiredState::Running => "running",
        DesiredState::Shutdown => "shutdown",
        DesiredState::Remove => "remove",
    }
}
