//! The spec of a service, except for the template of its tasks.
//!
//! Clients read a service, change a field and write everything back. A part that comes back as it was shown
//! keeps its value, because Docker's form of it can say less. So do settings for which Docker has no place,
//! such as canaries.

use muster_types::{
    self as domain,
    as_written::AsWritten,
    endpoint::{PortConfig, Protocol, PublishMode},
    network::EndpointMode,
    parse,
    restart::RestartCondition,
};

use crate::{
    ObjectIds,
    field::{SpecError, count, kept_or, malformed, nanos, time, unsupported},
    object::{Empty, StringMap, objects},
    task::{self, Attachment, TaskTemplate},
};

objects! {
    ServiceSpec {
        mode: Option<Mode>,
        update_config: Option<UpdateConfig>,
        rollback_config: Option<UpdateConfig>,
        endpoint_spec: Option<EndpointSpec>,
        /// Older clients write the networks here instead of into the template.
        networks: Vec<Attachment>,
    } [
        name: String,
        labels: StringMap,
        task_template: TaskTemplate,
    ]

    /// Exactly one of the fields is there.
    Mode {
        replicated: Option<Replicated>,
        global: Option<Empty>,
        replicated_job: Option<ReplicatedJob>,
        global_job: Option<Empty>,
    }

    Replicated {
        replicas: Option<u64>,
    }

    ReplicatedJob {
        max_concurrent: Option<u64>,
        total_completions: Option<u64>,
    }

    UpdateConfig {
        delay: i64,
        failure_action: String,
        monitor: i64,
    } [
        parallelism: u64,
        max_failure_ratio: f64,
        order: String,
    ]

    EndpointSpec {
        mode: String,
        ports: Vec<Port>,
    }

    Port {
        name: String,
        protocol: String,
        target_port: u16,
        published_port: u16,
        publish_mode: String,
    }
}

/// Converts a spec to Docker's form.
#[must_use]
pub fn write(spec: &domain::service::ServiceSpec, ids: &dyn ObjectIds) -> ServiceSpec {
    let domain::service::ServiceSpec {
        name,
        labels: _,
        runs: _,
        role: _,
        task,
        mode,
        update,
        rollback,
        endpoint,
        // Docker's API applies these differences to the JSON.
        as_written: _,
        // No client sees them.
        credentials: _,
    } = spec;
    ServiceSpec {
        name: name.clone(),
        labels: spec.all_labels().into_owned(),
        task_template: task::write(task, ids),
        mode: Some(write_mode(*mode)),
        update_config: (!mode.is_job()).then(|| write_update_config(update)),
        rollback_config: (!mode.is_job()).then(|| write_update_config(rollback)),
        endpoint_spec: Some(write_endpoint(endpoint)),
        networks: Vec::new(),
    }
}

fn write_mode(mode: domain::service::Mode) -> Mode {
    let nothing = Mode::default();
    match mode {
        domain::service::Mode::Replicated { replicas } => Mode {
            replicated: Some(Replicated {
                replicas: Some(replicas.into()),
            }),
            ..nothing
        },
        domain::service::Mode::Global => Mode {
            global: Some(Empty {}),
            ..nothing
        },
        domain::service::Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => Mode {
            replicated_job: Some(ReplicatedJob {
                max_concurrent: Some(max_concurrent.unwrap_or(completions).into()),
                total_completions: Some(completions.into()),
            }),
            ..nothing
        },
        domain::service::Mode::GlobalJob => Mode {
            global_job: Some(Empty {}),
            ..nothing
        },
    }
}

/// Converts the settings of an update or a rollback.
#[must_use]
pub fn write_update_config(config: &domain::rollout::UpdateConfig) -> UpdateConfig {
    UpdateConfig {
        delay: nanos(config.delay),
        failure_action: config.failure_action.to_string(),
        monitor: nanos(config.monitor),
        parallelism: config.parallelism.into(),
        max_failure_ratio: ratio(config.max_failure_ratio),
        order: config.order.to_string(),
    }
}

/// Returns 0.1 as 0.1. A plain conversion would show the digits that the smaller type does not have.
fn ratio(ratio: f32) -> f64 {
    ratio.to_string().parse().unwrap_or_default()
}

/// Returns Docker's name of the mode.
#[must_use]
pub fn endpoint_mode(mode: EndpointMode) -> &'static str {
    match mode {
        EndpointMode::VirtualAddress => "vip",
        EndpointMode::RoundRobin => "dnsrr",
    }
}

/// Converts the mode and the ports that a spec requests.
#[must_use]
pub fn write_endpoint(endpoint: &domain::endpoint::EndpointSpec) -> EndpointSpec {
    EndpointSpec {
        mode: endpoint_mode(endpoint.mode).to_owned(),
        ports: endpoint.ports.iter().map(write_port).collect(),
    }
}

/// Converts a port. Docker's form has no place for the address on the host.
#[must_use]
pub fn write_port(port: &PortConfig) -> Port {
    Port {
        name: String::new(),
        protocol: port.protocol.to_string(),
        target_port: port.target,
        published_port: port.published,
        publish_mode: port.mode.to_string(),
    }
}

/// A spec that a client wrote.
#[derive(Debug)]
pub struct ParsedService {
    pub spec: domain::service::ServiceSpec,
    /// The client's own spec, with the defaults that Docker spells out in its responses.
    pub written: ServiceSpec,
    /// Settings that Muster keeps, but does not act on. One sentence each.
    pub warnings: Vec<String>,
}

/// The present spec of a service that is updated, and the form in which clients read it.
#[derive(Debug)]
pub struct CurrentSpec<'a> {
    pub spec: &'a domain::service::ServiceSpec,
    pub shown: ServiceSpec,
}

/// Converts the spec of a new service, or of one that is updated. Networks keep the ids or names that the
/// client wrote.
pub fn read(
    mut written: ServiceSpec,
    base: Option<&CurrentSpec<'_>>,
) -> Result<ParsedService, SpecError> {
    spell_out(&mut written);
    let mut warnings = Vec::new();
    let shown = base.map(|base| (&base.shown, base.spec));
    let now = shown.map(|(s, b)| (&s.task_template, &b.task));
    let config = |config: &Option<UpdateConfig>| {
        let config = config.as_ref().map(read_update_config);
        config.transpose().map(Option::unwrap_or_default)
    };
    let mut spec = domain::service::ServiceSpec {
        name: written.name.clone(),
        labels: written.labels.clone(),
        mode: kept_or(
            shown.map(|(s, b)| (&s.mode, &b.mode)),
            &written.mode,
            |mode| read_mode(mode.as_ref()),
        )?,
        task: kept_or(now, &written.task_template, |template| {
            task::read(template, now, &mut warnings)
        })?,
        update: kept_or(
            shown.map(|(s, b)| (&s.update_config, &b.update)),
            &written.update_config,
            config,
        )?,
        rollback: kept_or(
            shown.map(|(s, b)| (&s.rollback_config, &b.rollback)),
            &written.rollback_config,
            config,
        )?,
        endpoint: kept_or(
            shown.map(|(s, b)| (&s.endpoint_spec, &b.endpoint)),
            &written.endpoint_spec,
            |one| {
                let endpoint = one.as_ref().map(read_endpoint);
                endpoint.transpose().map(Option::unwrap_or_default)
            },
        )?,
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
    .read_labels();
    // Docker never starts a job's task again after it has succeeded.
    if spec.mode.is_job() && spec.task.restart.condition == RestartCondition::Any {
        spec.task.restart.condition = RestartCondition::OnFailure;
    }
    if let Some(base) = base {
        keep_own(&mut spec, base.spec);
    }
    Ok(ParsedService {
        spec,
        written,
        warnings,
    })
}

/// Keeps the settings for which Docker's API has no place.
fn keep_own(spec: &mut domain::service::ServiceSpec, base: &domain::service::ServiceSpec) {
    spec.task.on_isolation = base.task.on_isolation;
    spec.task
        .container
        .options
        .privileges
        .clone_from(&base.task.container.options.privileges);
    spec.task.keep_restrictions(&base.task);
    spec.endpoint.routes.clone_from(&base.endpoint.routes);
    for (config, own) in [
        (&mut spec.update, &base.update),
        (&mut spec.rollback, &base.rollback),
    ] {
        config.canary = own.canary;
        config.max_unavailable = own.max_unavailable;
        config.analysis = own.analysis;
        config.progress_deadline = own.progress_deadline;
    }
    keep_addresses(&mut spec.endpoint.ports, &base.endpoint.ports);
}

/// The client cannot see the address of a port, so a change of one of its numbers must not open it at all addresses.
fn keep_addresses(ports: &mut Vec<PortConfig>, former: &[PortConfig]) {
    type Likeness = fn(&PortConfig, &PortConfig) -> bool;
    let best_first: [Likeness; 3] = [
        |a, b| (a.target, a.published, a.mode) == (b.target, b.published, b.mode),
        |a, b| a.published != 0 && a.published == b.published,
        |a, b| a.target == b.target,
    ];
    // `docker service update` merges ports that differ only in their addresses.
    for own in former {
        let is_same =
            |port: &&PortConfig| port.protocol == own.protocol && best_first[0](port, own);
        let count = |all: &[PortConfig]| all.iter().filter(is_same).count();
        if (1..count(former)).contains(&count(ports)) {
            ports.push(own.clone());
        }
    }
    let mut open: Vec<_> = ports.iter_mut().collect();
    let mut left: Vec<_> = former.iter().collect();
    for is_like in best_first {
        open.retain_mut(|port| {
            let is_former = |own: &&PortConfig| own.protocol == port.protocol && is_like(own, port);
            let found = left.iter().position(is_former);
            port.host_ip = found.and_then(|at| left.remove(at).host_ip);
            found.is_none()
        });
    }
}

/// Writes the defaults that Docker's responses spell out.
fn spell_out(spec: &mut ServiceSpec) {
    let template = &mut spec.task_template;
    if template.networks.is_empty() {
        template.networks = std::mem::take(&mut spec.networks);
    }
    spec.networks.clear();
    fill_if_empty(&mut template.runtime, "container");
    if let Some(policy) = &mut template.restart_policy {
        fill_if_empty(&mut policy.condition, "any");
    }
    spec.mode.get_or_insert_with(|| Mode {
        replicated: Some(Replicated::default()),
        ..Mode::default()
    });
    if let Some(replicated) = spec.mode.as_mut().and_then(|mode| mode.replicated.as_mut()) {
        replicated.replicas.get_or_insert(1);
    }
    let defaults = domain::rollout::UpdateConfig::default();
    for config in [&mut spec.update_config, &mut spec.rollback_config]
        .into_iter()
        .flatten()
    {
        fill_if_empty(
            &mut config.failure_action,
            &defaults.failure_action.to_string(),
        );
        fill_if_empty(&mut config.order, &defaults.order.to_string());
    }
    if let Some(endpoint) = &mut spec.endpoint_spec {
        fill_if_empty(&mut endpoint.mode, "vip");
        for port in &mut endpoint.ports {
            fill_if_empty(&mut port.protocol, "tcp");
            fill_if_empty(&mut port.publish_mode, "ingress");
        }
    }
}

fn fill_if_empty(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
    }
}

fn read_mode(mode: Option<&Mode>) -> Result<domain::service::Mode, SpecError> {
    let Some(mode) = mode else {
        return Ok(domain::service::Mode::Replicated { replicas: 1 });
    };
    match (
        &mode.replicated,
        &mode.global,
        &mode.replicated_job,
        &mode.global_job,
    ) {
        (None, None, None, None) => Ok(domain::service::Mode::Replicated { replicas: 1 }),
        (Some(replicated), None, None, None) => Ok(domain::service::Mode::Replicated {
            replicas: count("Replicas", replicated.replicas.unwrap_or(1))?,
        }),
        (None, Some(_), None, None) => Ok(domain::service::Mode::Global),
        (None, None, Some(job), None) => {
            let at_once = job.max_concurrent.unwrap_or(1);
            let completions = count("TotalCompletions", job.total_completions.unwrap_or(at_once))?;
            let at_once = count("MaxConcurrent", at_once)?;
            Ok(domain::service::Mode::ReplicatedJob {
                completions,
                max_concurrent: (at_once != 0 && at_once < completions).then_some(at_once),
            })
        }
        (None, None, None, Some(_)) => Ok(domain::service::Mode::GlobalJob),
        _ => Err(malformed(
            "the service has several modes; write one of them",
        )),
    }
}

fn read_update_config(config: &UpdateConfig) -> Result<domain::rollout::UpdateConfig, SpecError> {
    let defaults = domain::rollout::UpdateConfig::default();
    // Muster keeps ratios in the smaller type. The nearest value is meant.
    let ratio = parse::ratio(&config.max_failure_ratio.to_string()).map_err(malformed)?;
    Ok(domain::rollout::UpdateConfig {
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

fn read_endpoint(endpoint: &EndpointSpec) -> Result<domain::endpoint::EndpointSpec, SpecError> {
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
    Ok(domain::endpoint::EndpointSpec {
        ports: ports.collect::<Result<_, _>>()?,
        routes: Vec::new(),
        mode: match endpoint.mode.as_str() {
            "vip" => EndpointMode::VirtualAddress,
            "dnsrr" => EndpointMode::RoundRobin,
            other => {
                return Err(malformed(format!(
                    "invalid endpoint mode {other:?}; write vip or dnsrr"
                )));
            }
        },
    })
}
