//! Services and the templates of their tasks, as they appear in responses.

use std::sync::Arc;

use muster_core::{services::progress::global_slots, state::State};
use muster_docker::service as docker;
use muster_types::{
    lock::MutexExt,
    rollout::Rollout,
    service::{Mode, Service, ServiceSpec},
    task::{Task, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};
use serde::Serialize;
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use super::ids::Ids;
use crate::{
    as_written::{self, LeftOut},
    cache::{Named, named_objects},
    error::ApiError,
    networks,
    services::templates::Templates,
    value::time,
    version::ApiVersion,
};

/// Maximum number of templates that are kept.
const TEMPLATES_MAX: usize = 10_000;
/// Before this version, a spec also has its networks beside the template.
const NETWORKS_IN_TEMPLATE: ApiVersion = ApiVersion::new(25);

/// The specs of one response.
pub(crate) struct Specs<'a> {
    state: &'a State,
    ids: Ids<'a>,
    pub(crate) named: Named,
    version: ApiVersion,
}

/// Optional parts of a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct OptionalFields {
    pub(super) status: Option<ServiceStatus>,
    pub(super) left_out: LeftOut,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Index {
    pub(crate) index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceJson {
    #[serde(rename = "ID")]
    id: String,
    version: Index,
    created_at: String,
    updated_at: String,
    spec: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_spec: Option<Value>,
    endpoint: Endpoint,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_status: Option<UpdateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_status: Option<ServiceStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_status: Option<JobStatus>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Endpoint {
    spec: docker::EndpointSpec,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<docker::Port>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "Vec::is_empty")]
    virtual_ips: Vec<VirtualIp>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VirtualIp {
    #[serde(rename = "NetworkID")]
    network_id: String,
    /// With the length of the network's prefix.
    addr: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateStatus {
    state: &'static str,
    started_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    completed_at: Option<String>,
    message: String,
}

/// The numbers of tasks.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceStatus {
    running_tasks: u64,
    desired_tasks: u64,
    completed_tasks: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct JobStatus {
    job_iteration: Index,
    last_execution: String,
}

pub(super) fn to_value(spec: &impl serde::Serialize) -> Result<Value, ApiError> {
    serde_json::to_value(spec).map_err(|error| ApiError::internal(error.to_string()))
}

impl<'a> Specs<'a> {
    pub(crate) fn new(state: &'a State, version: ApiVersion) -> Self {
        Self {
            state,
            ids: Ids::of(state),
            named: named_objects(state),
            version,
        }
    }

    pub(super) fn spec(&self, spec: &ServiceSpec, left_out: LeftOut) -> Result<Value, ApiError> {
        let mut shown = to_value(&docker::write(spec, &self.ids))?;
        let mode = shown["Mode"].clone();
        as_written::apply_except(&spec.as_written, &mut shown, left_out);
        fill_in(&mut shown["Mode"], mode);
        fill_in_template(&mut shown["TaskTemplate"]);
        if self.version < NETWORKS_IN_TEMPLATE
            && let Some(networks) = shown.pointer("/TaskTemplate/Networks").cloned()
        {
            shown["Networks"] = networks;
        }
        Ok(shown)
    }

    /// Returns the template that the task was created from, as its service shows it.
    pub(crate) fn template(
        &self,
        task: &Task,
        known: &Templates,
    ) -> Result<Arc<RawValue>, ApiError> {
        let key = (task.service_id, task.template_version);
        let service = self.state.service(task.service_id);
        let updated_at = service.map_or(Timestamp::EPOCH, |service| service.updated_at);
        let mut known = known.0.locked();
        if let Some((at, named, written)) = known.get(&key)
            && (*at, *named) == (updated_at, self.named)
        {
            return Ok(Arc::clone(written));
        }
        let written = match service.and_then(|service| spec_of(service, task)) {
            Some(spec) => {
                // The client's wording is kept by paths from the top of the spec.
                let template = muster_docker::task::write(&spec.task, &self.ids);
                let mut shown = Value::Null;
                shown["TaskTemplate"] = to_value(&template)?;
                as_written::apply(&spec.as_written, &mut shown);
                fill_in_template(&mut shown["TaskTemplate"]);
                to_raw_value(&shown["TaskTemplate"].take())
            }
            None => {
                let Template {
                    spec,
                    host_ports: _,
                } = &*task.template;
                to_raw_value(&muster_docker::task::write(spec, &self.ids))
            }
        };
        let written = written.map_err(|error| ApiError::internal(error.to_string()))?;
        let written: Arc<RawValue> = written.into();
        if known.len() >= TEMPLATES_MAX {
            known.clear();
        }
        known.insert(key, (updated_at, self.named, Arc::clone(&written)));
        Ok(written)
    }
}

/// Adds the fields of `defaults` that a client has left out.
fn fill_in(shown: &mut Value, defaults: Value) {
    match (shown, defaults) {
        (Value::Object(shown), Value::Object(defaults)) => {
            for (name, default) in defaults {
                fill_in(shown.entry(name).or_insert(Value::Null), default);
            }
        }
        (shown @ Value::Null, default) => *shown = default,
        _ => {}
    }
}

/// Adds what Swarm shows whether or not the client wrote it. Clients rely on these fields, as on the mode.
fn fill_in_template(template: &mut Value) {
    fill_in(template, json!({"ContainerSpec": {"Isolation": "default"}}));
    if let Some(policy) = template.get_mut("RestartPolicy") {
        fill_in(policy, json!({"MaxAttempts": 0}));
    }
}

/// Returns the present or the previous spec of the service, if the task was created from it.
fn spec_of<'a>(service: &'a Service, task: &Task) -> Option<&'a ServiceSpec> {
    if service.template_version == task.template_version {
        return Some(&service.spec);
    }
    let previous = service.previous.as_deref()?;
    (previous.template_version == task.template_version).then_some(&previous.spec)
}

pub(crate) fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
}

pub(super) fn service(
    service: &Service,
    specs: &Specs<'_>,
    extras: OptionalFields,
) -> Result<ServiceJson, ApiError> {
    let previous = service.previous.as_deref();
    let previous = previous.map(|previous| specs.spec(&previous.spec, extras.left_out));
    let run = service.run.as_deref();
    Ok(ServiceJson {
        id: service.id.to_string(),
        version: Index {
            index: service.version.0,
        },
        created_at: time(service.created_at),
        updated_at: time(service.updated_at),
        spec: specs.spec(&service.spec, extras.left_out)?,
        previous_spec: previous.transpose()?,
        endpoint: endpoint(service, specs.state),
        update_status: service
            .rollout
            .as_deref()
            .and_then(|rollout| update_status(service, rollout)),
        service_status: extras.status,
        job_status: run.map(|run| JobStatus {
            job_iteration: Index { index: run.since.0 },
            last_execution: time(run.started_at),
        }),
    })
}

fn endpoint(service: &Service, state: &State) -> Endpoint {
    let addresses = service.virtual_addresses.iter().filter_map(|held| {
        Some(VirtualIp {
            network_id: held.network_id.to_string(),
            addr: networks::address(state, held)?,
        })
    });
    Endpoint {
        spec: docker::write_endpoint(&service.spec.endpoint),
        ports: service.ports.iter().map(docker::write_port).collect(),
        virtual_ips: addresses.collect(),
    }
}

/// Returns `None` if the service was changed after the rollout had finished. Clients that wait for that change
/// would otherwise mistake the earlier rollout's completion for its own.
fn update_status(service: &Service, rollout: &Rollout) -> Option<UpdateStatus> {
    if rollout
        .completed_at
        .is_some_and(|finished| finished < service.updated_at)
    {
        return None;
    }
    Some(UpdateStatus {
        state: rollout.state.as_str(),
        started_at: time(rollout.started_at),
        completed_at: rollout.completed_at.map(time),
        message: rollout.message.clone(),
    })
}

pub(super) fn status(service: &Service, state: &State) -> ServiceStatus {
    let mut status = ServiceStatus::default();
    let mut wanted = 0;
    for task in state.tasks_of_service(service.id) {
        let is_wanted =
            task.desired <= DesiredState::Running && !crate::tasks::is_replaced(state, task);
        wanted += u64::from(is_wanted && task.is_active());
        status.running_tasks += u64::from(is_wanted && task.status.state == TaskState::Running);
    }
    let completed = service.run.as_ref().map(|run| run.completed.len());
    status.completed_tasks = completed
        .and_then(|count| count.try_into().ok())
        .unwrap_or_default();
    status.desired_tasks = match service.spec.mode {
        Mode::Replicated { replicas } => replicas.into(),
        Mode::Global => global_slots(state, service).len() as u64,
        Mode::GlobalJob => wanted,
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => {
            let left = u64::from(completions).saturating_sub(status.completed_tasks);
            left.min(max_concurrent.unwrap_or(completions).into())
        }
    };
    status
}
