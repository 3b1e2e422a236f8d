//! The template of a service's tasks, except for the container.

use std::collections::BTreeMap;

use muster_types::{
    self as domain, engine_options::LogDriver, isolation::OnIsolation, network::NetworkAttachment,
    parse, resources::ResourceRequirements, task::TaskSpec,
};

use crate::{
    ObjectIds,
    container::{self, ContainerSpec},
    field::{
        Compared, SpecError, amount, count, kept_or, malformed, nanos, signed, time, unsupported,
    },
    network::HOST,
    object::{Driver, StringMap, objects},
};

/// Smallest limit of CPUs that the kernel can enforce.
const LIMIT_NANO_CPUS_MIN: i64 = 10_000_000;

objects! {
    TaskTemplate {
        resources: Option<Resources>,
        restart_policy: Option<RestartPolicy>,
        placement: Option<Placement>,
        networks: Vec<Attachment>,
        log_driver: Option<Driver>,
        runtime: String,
    } [
        container_spec: ContainerSpec,
        force_update: u64,
    ]

    Resources {
        limits: Option<Limits>,
        reservations: Option<Reservations>,
        swap_bytes: Option<i64>,
        memory_swappiness: Option<i64>,
    }

    Limits {
        #[serde(rename = "NanoCPUs")]
        nano_cpus: i64,
        memory_bytes: i64,
        pids: i64,
    }

    Reservations {
        #[serde(rename = "NanoCPUs")]
        nano_cpus: i64,
        memory_bytes: i64,
        generic_resources: Vec<serde_json::Value>,
    }

    RestartPolicy {
        condition: String,
        delay: Option<i64>,
        max_attempts: Option<u64>,
        window: Option<i64>,
    }

    Placement {
        constraints: Vec<String>,
        preferences: Vec<Preference>,
        max_replicas: u64,
        platforms: Vec<Platform>,
    }

    Preference {
        spread: Option<Spread>,
    }

    Spread {} [
        spread_descriptor: String,
    ]

    Platform {
        architecture: String,
        #[serde(rename = "OS")]
        os: String,
    }

    Attachment {
        target: String,
        aliases: Vec<String>,
        driver_opts: StringMap,
    }
}

/// Converts a template to Docker's form.
#[must_use]
pub fn write(task: &TaskSpec, ids: &dyn ObjectIds) -> TaskTemplate {
    let TaskSpec {
        // Swarm has no such field. `keep_own` keeps it.
        has_compose_semantics: _,
        container,
        resources,
        restart,
        placement,
        force_update,
        // Docker's form has no place for it.
        on_isolation: _,
        networks,
    } = task;
    let networks = if container.options.host_network {
        vec![Attachment {
            target: HOST.to_owned(),
            ..Attachment::default()
        }]
    } else {
        networks
            .iter()
            .map(|network| write_attachment(network, ids))
            .collect()
    };
    let log = &container.options.log;
    TaskTemplate {
        resources: Some(write_resources(resources)),
        restart_policy: Some(write_restart_policy(restart)),
        placement: Some(write_placement(placement)),
        networks,
        log_driver: (*log != LogDriver::default()).then(|| Driver {
            name: log.name.clone(),
            options: log.options.clone(),
        }),
        runtime: "container".to_owned(),
        container_spec: container::write(container, ids),
        force_update: *force_update,
    }
}

fn write_attachment(network: &NetworkAttachment, ids: &dyn ObjectIds) -> Attachment {
    Attachment {
        target: ids.network(&network.network),
        aliases: network.aliases.clone(),
        driver_opts: BTreeMap::new(),
    }
}

fn write_resources(resources: &ResourceRequirements) -> Resources {
    let limits = &resources.limits;
    let reservations = &resources.reservations;
    Resources {
        limits: Some(write_limits(limits)),
        reservations: Some(Reservations {
            nano_cpus: signed(reservations.nano_cpus),
            memory_bytes: signed(reservations.memory_bytes),
            generic_resources: Vec::new(),
        }),
        ..Resources::default()
    }
}

/// Converts limits. Zero means no limit in both forms.
#[must_use]
pub fn write_limits(limits: &domain::resources::Limits) -> Limits {
    Limits {
        nano_cpus: signed(limits.nano_cpus),
        memory_bytes: signed(limits.memory_bytes),
        pids: signed(limits.pids),
    }
}

fn write_restart_policy(policy: &domain::restart::RestartPolicy) -> RestartPolicy {
    RestartPolicy {
        condition: policy.condition.to_string(),
        delay: policy.delay.map(nanos),
        max_attempts: policy.max_attempts.map(Into::into),
        window: (!policy.window.is_zero()).then(|| nanos(policy.window)),
    }
}

fn write_placement(placement: &domain::placement::Placement) -> Placement {
    let spread = placement.preferences.iter().map(|spread| Preference {
        spread: Some(Spread {
            spread_descriptor: spread.0.to_string(),
        }),
    });
    Placement {
        constraints: placement
            .constraints
            .iter()
            .map(ToString::to_string)
            .collect(),
        preferences: spread.collect(),
        max_replicas: placement.max_replicas_per_node.unwrap_or_default().into(),
        platforms: Vec::new(),
    }
}

pub(crate) fn read(
    template: &TaskTemplate,
    now: Compared<'_, TaskTemplate, TaskSpec>,
    warnings: &mut Vec<String>,
) -> Result<TaskSpec, SpecError> {
    if template.runtime != "container" {
        let what = format!("services with the runtime {:?}", template.runtime);
        return Err(unsupported(&what, "use containers"));
    }
    let shown = now.map(|(s, b)| (&s.container_spec, &b.container));
    let container = container::read(template, shown, warnings)?;
    let networks = &template.networks;
    if networks
        .iter()
        .any(|network| !network.driver_opts.is_empty())
    {
        warnings.push("DriverOpts of networks have no effect".to_owned());
    }
    let networks = networks.iter().filter(|network| network.target != HOST);
    let networks = networks.map(|network| NetworkAttachment {
        network: network.target.clone(),
        aliases: network.aliases.clone(),
    });
    Ok(TaskSpec {
        has_compose_semantics: false,
        container,
        resources: kept_or(
            now.map(|(s, b)| (&s.resources, &b.resources)),
            &template.resources,
            |one| {
                let resources = one.as_ref().map(|one| read_resources(one, warnings));
                resources.transpose().map(Option::unwrap_or_default)
            },
        )?,
        restart: kept_or(
            now.map(|(s, b)| (&s.restart_policy, &b.restart)),
            &template.restart_policy,
            |one| {
                let policy = one.as_ref().map(read_restart_policy);
                policy.transpose().map(Option::unwrap_or_default)
            },
        )?,
        placement: kept_or(
            now.map(|(s, b)| (&s.placement, &b.placement)),
            &template.placement,
            |one| {
                let placement = one.as_ref().map(|one| read_placement(one, warnings));
                placement.transpose().map(Option::unwrap_or_default)
            },
        )?,
        force_update: template.force_update,
        // An update keeps the present value (`service::keep_own`).
        on_isolation: OnIsolation::default(),
        networks: networks.collect(),
    })
}

fn read_resources(
    wanted: &Resources,
    warnings: &mut Vec<String>,
) -> Result<ResourceRequirements, SpecError> {
    if wanted.swap_bytes.is_some() || wanted.memory_swappiness.is_some() {
        warnings.push("SwapBytes and MemorySwappiness have no effect".to_owned());
    }
    let mut limits = wanted.limits.clone().unwrap_or_default();
    if (1..LIMIT_NANO_CPUS_MIN).contains(&limits.nano_cpus) {
        warnings.push("the limit of CPUs counts as 0.01, which is the smallest one".to_owned());
        limits.nano_cpus = LIMIT_NANO_CPUS_MIN;
    }
    let reservations = wanted.reservations.clone().unwrap_or_default();
    if !reservations.generic_resources.is_empty() {
        warnings.push(
            "GenericResources have no effect; use a constraint such as node.labels.gpu==true"
                .to_owned(),
        );
    }
    Ok(ResourceRequirements {
        limits: domain::resources::Limits {
            nano_cpus: amount("Limits.NanoCPUs", limits.nano_cpus)?,
            memory_bytes: amount("Limits.MemoryBytes", limits.memory_bytes)?,
            // Docker also writes -1 for "no limit".
            pids: u64::try_from(limits.pids).unwrap_or_default(),
        },
        reservations: domain::resources::Resources {
            nano_cpus: amount("Reservations.NanoCPUs", reservations.nano_cpus)?,
            memory_bytes: amount("Reservations.MemoryBytes", reservations.memory_bytes)?,
        },
    })
}

fn read_restart_policy(
    policy: &RestartPolicy,
) -> Result<domain::restart::RestartPolicy, SpecError> {
    Ok(domain::restart::RestartPolicy {
        condition: parse::restart_condition(&policy.condition).map_err(malformed)?,
        delay: policy
            .delay
            .map(|delay| time("RestartPolicy.Delay", delay))
            .transpose()?,
        // Docker's zero stands for "no limit", like a missing number.
        max_attempts: match policy.max_attempts {
            None | Some(0) => None,
            Some(attempts) => Some(count("MaxAttempts", attempts)?),
        },
        window: time("RestartPolicy.Window", policy.window.unwrap_or_default())?,
    })
}

fn read_placement(
    wanted: &Placement,
    warnings: &mut Vec<String>,
) -> Result<domain::placement::Placement, SpecError> {
    let constraints = wanted
        .constraints
        .iter()
        .map(|text| parse::constraint(text).map_err(malformed));
    let spread = wanted
        .preferences
        .iter()
        .filter_map(|preference| preference.spread.as_ref());
    // Docker places tasks as if the others were not there.
    let preferences = spread.filter_map(|spread| {
        parse::preference(&format!("spread={}", spread.spread_descriptor))
            .inspect_err(|error| {
                warnings.push(format!("a placement preference has no effect: {error}"))
            })
            .ok()
    });
    // Registries list attestations with the platform unknown/unknown.
    let platforms = wanted
        .platforms
        .iter()
        .filter(|platform| platform.os != "unknown");
    let platforms = platforms.map(|platform| domain::placement::Platform {
        os: platform.os.clone(),
        architecture: platform.architecture.clone(),
    });
    Ok(domain::placement::Placement {
        platforms: platforms.collect(),
        constraints: constraints.collect::<Result<_, _>>()?,
        preferences: preferences.collect(),
        max_replicas_per_node: match wanted.max_replicas {
            0 => None,
            most => Some(count("MaxReplicas", most)?),
        },
    })
}
