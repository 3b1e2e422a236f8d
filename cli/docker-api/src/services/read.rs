//! Turns specs of Docker into those of Muster.
//!
//! Clients read a service, change a field and write everything back. A part that comes back as it was shown
//! keeps its value, because Docker's form of it can say less. So do settings for which Docker has no place,
//! such as canaries.

mod container;
mod field;
mod task;

use muster_core::state::State;
use muster_types::{
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    network::EndpointMode,
    parse,
    restart::RestartCondition,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
};

use self::field::{count, kept_or, malformed, time, unsupported};
use super::shape;
use crate::error::ApiError;

/// A spec that a client wrote.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) spec: ServiceSpec,
    /// The client's own spec, with the defaults that Docker spells out in its answers.
    pub(super) written: shape::ServiceSpec,
    /// Settings that Muster keeps, but does not act on. One sentence each.
    pub(super) warnings: Vec<String>,
}

/// The present spec of a service that is updated, and the form in which clients read it.
#[derive(Debug)]
pub(super) struct Base<'a> {
    pub(super) spec: &'a ServiceSpec,
    pub(super) shown: shape::ServiceSpec,
}

/// Converts the spec of a new service, or of one that is updated. Its networks are named by their ids.
pub(super) fn service_spec(
    mut written: shape::ServiceSpec,
    base: Option<&Base<'_>>,
    state: &State,
) -> Result<Read, ApiError> {
    spell_out(&mut written);
    let mut warnings = Vec::new();
    let template = &written.task_template;
    let mut spec = ServiceSpec::new(written.name.clone(), template.container_spec.image.clone());
    spec.labels.clone_from(&written.labels);
    let shown = base.map(|base| (&base.shown, base.spec));
    spec.mode = kept_or(
        shown.map(|(s, b)| (&s.mode, &b.mode)),
        &written.mode,
        |mode| read_mode(mode.as_ref()),
    )?;
    let now = shown.map(|(s, b)| (&s.task_template, &b.task));
    spec.task = kept_or(now, template, |template| {
        task::task(template, now, &mut warnings)
    })?;
    for network in &mut spec.task.networks {
        if let Some(found) = network
            .network
            .parse()
            .ok()
            .and_then(|id| state.network(id))
        {
            network.network.clone_from(&found.spec.name);
        }
    }
    // Docker never starts a job's task again after it has succeeded.
    if spec.mode.is_job() && spec.task.restart.condition == RestartCondition::Any {
        spec.task.restart.condition = RestartCondition::OnFailure;
    }
    let config = |config: &Option<_>| {
        config
            .as_ref()
            .map_or_else(|| Ok(UpdateConfig::default()), update_config)
    };
    spec.update = kept_or(
        shown.map(|(s, b)| (&s.update_config, &b.update)),
        &written.update_config,
        config,
    )?;
    spec.rollback = kept_or(
        shown.map(|(s, b)| (&s.rollback_config, &b.rollback)),
        &written.rollback_config,
        config,
    )?;
    spec.endpoint = kept_or(
        shown.map(|(s, b)| (&s.endpoint_spec, &b.endpoint)),
        &written.endpoint_spec,
        |one| {
            one.as_ref()
                .map_or_else(|| Ok(EndpointSpec::default()), endpoint)
        },
    )?;
    if let Some(base) = base {
        keep_own(&mut spec, base.spec);
    }
    Ok(Read {
        spec,
        written,
        warnings,
    })
}

/// Keeps the settings for which Docker's API has no place.
fn keep_own(spec: &mut ServiceSpec, base: &ServiceSpec) {
    spec.task.on_isolation = base.task.on_isolation;
    for (config, own) in [
        (&mut spec.update, &base.update),
        (&mut spec.rollback, &base.rollback),
    ] {
        config.canary = own.canary;
        config.progress_deadline = own.progress_deadline;
    }
    for port in &mut spec.endpoint.ports {
        let numbers = |port: &PortConfig| (port.protocol, port.target, port.published, port.mode);
        let own = base
            .endpoint
            .ports
            .iter()
            .find(|own| numbers(own) == numbers(port));
        port.host_ip = own.and_then(|own| own.host_ip);
    }
}

/// Writes the defaults that Docker's answers spell out.
fn spell_out(spec: &mut shape::ServiceSpec) {
    let template = &mut spec.task_template;
    if template.networks.is_empty() {
        template.networks = std::mem::take(&mut spec.networks);
    }
    spec.networks.clear();
    or_default(&mut template.runtime, "container");
    if let Some(policy) = &mut template.restart_policy {
        or_default(&mut policy.condition, "any");
    }
    spec.mode.get_or_insert_with(|| shape::Mode {
        replicated: Some(shape::Replicated::default()),
        ..shape::Mode::default()
    });
    if let Some(replicated) = spec.mode.as_mut().and_then(|mode| mode.replicated.as_mut()) {
        replicated.replicas.get_or_insert(1);
    }
    let defaults = UpdateConfig::default();
    for config in [&mut spec.update_config, &mut spec.rollback_config]
        .into_iter()
        .flatten()
    {
        or_default(
            &mut config.failure_action,
            &defaults.failure_action.to_string(),
        );
        or_default(&mut config.order, &defaults.order.to_string());
    }
    if let Some(endpoint) = &mut spec.endpoint_spec {
        or_default(&mut endpoint.mode, "vip");
        for port in &mut endpoint.ports {
            or_default(&mut port.protocol, "tcp");
            or_default(&mut port.publish_mode, "ingress");
        }
    }
}

fn or_default(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
    }
}

fn read_mode(mode: Option<&shape::Mode>) -> Result<Mode, ApiError> {
    let Some(mode) = mode else {
        return Ok(Mode::Replicated { replicas: 1 });
    };
    match (
        &mode.replicated,
        &mode.global,
        &mode.replicated_job,
        &mode.global_job,
    ) {
        (None, None, None, None) => Ok(Mode::Replicated { replicas: 1 }),
        (Some(replicated), None, None, None) => Ok(Mode::Replicated {
            replicas: count("Replicas", replicated.replicas.unwrap_or(1))?,
        }),
        (None, Some(_), None, None) => Ok(Mode::Global),
        (None, None, Some(job), None) => {
            let at_once = job.max_concurrent.unwrap_or(1);
            let completions = count("TotalCompletions", job.total_completions.unwrap_or(at_once))?;
            let at_once = count("MaxConcurrent", at_once)?;
            Ok(Mode::ReplicatedJob {
                completions,
                max_concurrent: (at_once != 0 && at_once < completions).then_some(at_once),
            })
        }
        (None, None, None, Some(_)) => Ok(Mode::GlobalJob),
        _ => Err(ApiError::malformed(
            "the service has several modes; write one of them",
        )),
    }
}

fn update_config(config: &shape::UpdateConfig) -> Result<UpdateConfig, ApiError> {
    let defaults = UpdateConfig::default();
    // Muster keeps ratios in the smaller type. The nearest value is meant.
    let ratio = parse::ratio(&config.max_failure_ratio.to_string()).map_err(malformed)?;
    Ok(UpdateConfig {
        parallelism: count("Parallelism", config.parallelism)?,
        delay: time("Delay", config.delay)?,
        failure_action: parse::failure_action(&config.failure_action).map_err(malformed)?,
        monitor: match config.monitor {
            0 => defaults.monitor,
            monitor => time("Monitor", monitor)?,
        },
        max_failure_ratio: ratio,
        order: parse::update_order(&config.order).map_err(malformed)?,
        ..defaults
    })
}

fn endpoint(endpoint: &shape::EndpointSpec) -> Result<EndpointSpec, ApiError> {
    let ports = endpoint.ports.iter().map(|port| {
        let protocol = match port.protocol.to_ascii_lowercase().as_str() {
            "udp" => Protocol::Udp,
            "sctp" => return Err(unsupported("ports for SCTP", "use TCP or UDP")),
            _ => Protocol::Tcp,
        };
        Ok(PortConfig {
            protocol,
            target: port.target_port,
            published: port.published_port,
            mode: match port.publish_mode.as_str() {
                "host" => PublishMode::Host,
                _ => PublishMode::Ingress,
            },
            host_ip: None,
        })
    });
    Ok(EndpointSpec {
        ports: ports.collect::<Result<_, _>>()?,
        mode: match endpoint.mode.as_str() {
            "vip" => EndpointMode::VirtualAddress,
            "dnsrr" => EndpointMode::RoundRobin,
            other => {
                return Err(ApiError::malformed(format!(
                    "invalid endpoint mode {other:?}; write vip or dnsrr"
                )));
            }
        },
    })
}
