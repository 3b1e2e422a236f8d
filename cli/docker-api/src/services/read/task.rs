//! The template of a spec's tasks, except for the container.

use muster_types::{
    network::NetworkAttachment,
    parse,
    placement::{Placement, Platform},
    resources::{Limits, ResourceRequirements, Resources},
    restart::RestartPolicy,
    task::TaskSpec,
};

use super::{
    super::shape,
    container,
    field::{Compared, amount, count, kept_or, malformed, time, unsupported},
};
use crate::{error::ApiError, networks::HOST};

/// Smallest limit of CPUs that the kernel can enforce.
const LIMIT_NANO_CPUS_MIN: i64 = 10_000_000;

pub(super) fn task(
    template: &shape::TaskTemplate,
    now: Compared<'_, shape::TaskTemplate, TaskSpec>,
    warnings: &mut Vec<String>,
) -> Result<TaskSpec, ApiError> {
    if template.runtime != "container" {
        let what = format!("services with the runtime {:?}", template.runtime);
        return Err(unsupported(&what, "use containers"));
    }
    let shown = now.map(|(s, b)| (&s.container_spec, &b.container));
    let mut container = container::container(&template.container_spec, shown, warnings)?;
    if let Some(driver) = &template.log_driver {
        container.options.log.name.clone_from(&driver.name);
        container.options.log.options.clone_from(&driver.options);
    }
    container.options.host_network = template
        .networks
        .iter()
        .any(|network| network.target == HOST);
    let attachments = template
        .networks
        .iter()
        .filter(|network| network.target != HOST);
    if template
        .networks
        .iter()
        .any(|network| !network.driver_opts.is_empty())
    {
        warnings.push("DriverOpts of networks have no effect".to_owned());
    }
    let mut task = TaskSpec::new(container);
    task.networks = attachments
        .map(|network| NetworkAttachment {
            network: network.target.clone(),
            aliases: network.aliases.clone(),
        })
        .collect();
    task.resources = kept_or(
        now.map(|(s, b)| (&s.resources, &b.resources)),
        &template.resources,
        |one| {
            one.as_ref().map_or_else(
                || Ok(ResourceRequirements::default()),
                |one| resources(one, warnings),
            )
        },
    )?;
    task.restart = kept_or(
        now.map(|(s, b)| (&s.restart_policy, &b.restart)),
        &template.restart_policy,
        |one| {
            one.as_ref()
                .map_or_else(|| Ok(RestartPolicy::default()), restart)
        },
    )?;
    task.placement = kept_or(
        now.map(|(s, b)| (&s.placement, &b.placement)),
        &template.placement,
        |one| {
            one.as_ref()
                .map_or_else(|| Ok(Placement::default()), |one| placement(one, warnings))
        },
    )?;
    task.force_update = template.force_update;
    Ok(task)
}

fn resources(
    wanted: &shape::Resources,
    warnings: &mut Vec<String>,
) -> Result<ResourceRequirements, ApiError> {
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
        limits: Limits {
            nano_cpus: amount("Limits.NanoCPUs", limits.nano_cpus)?,
            memory_bytes: amount("Limits.MemoryBytes", limits.memory_bytes)?,
            // Docker also writes -1 for "no limit".
            pids: u64::try_from(limits.pids).unwrap_or_default(),
        },
        reservations: Resources {
            nano_cpus: amount("Reservations.NanoCPUs", reservations.nano_cpus)?,
            memory_bytes: amount("Reservations.MemoryBytes", reservations.memory_bytes)?,
        },
    })
}

fn restart(policy: &shape::RestartPolicy) -> Result<RestartPolicy, ApiError> {
    Ok(RestartPolicy {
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

fn placement(wanted: &shape::Placement, warnings: &mut Vec<String>) -> Result<Placement, ApiError> {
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
    let platforms = platforms.map(|platform| Platform {
        os: platform.os.clone(),
        architecture: platform.architecture.clone(),
    });
    Ok(Placement {
        platforms: platforms.collect(),
        constraints: constraints.collect::<Result<_, _>>()?,
        preferences: preferences.collect(),
        max_replicas_per_node: match wanted.max_replicas {
            0 => None,
            most => Some(count("MaxReplicas", most)?),
        },
    })
}
