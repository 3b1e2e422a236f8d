//! `deploy` of a service, and the older keys with the same meaning.

use muster_types::{
    parse::{self, QuotedInput},
    placement::Placement,
    resources::{PIDS_MAX, ResourceRequirements},
    restart::{RestartCondition, RestartPolicy},
    rollout::{UpdateConfig, UpdateOrder},
    service::{Mode, ServiceSpec},
};

use super::{fields::FieldReader, keys};
use crate::{Dialect, finding::Findings, yaml::Node};

pub(super) fn read(
    service: &FieldReader<'_>,
    dialect: Dialect,
    spec: &mut ServiceSpec,
    findings: &mut Findings,
) {
    let deploy = service.below("deploy", keys::DEPLOY, findings);
    spec.task.resources = resources(service, deploy.as_ref(), findings);
    spec.task.restart = restart(service, deploy.as_ref(), dialect, findings);
    let scale = service.parse("scale", parse::replicas, findings);
    let replicas = deploy
        .as_ref()
        .and_then(|deploy| deploy.parse("replicas", parse::replicas, findings));
    if let (Some(scale), Some(replicas)) = (scale, replicas)
        && scale != replicas
    {
        let text =
            format!("scale is {scale}, but deploy.replicas is {replicas}; remove one of them");
        findings.error(service.at, &service.path("scale"), text);
    }
    spec.mode = Mode::Replicated {
        replicas: replicas.or(scale).unwrap_or(1),
    };
    let Some(deploy) = deploy else { return };
    spec.labels = deploy.pairs("labels", findings);
    if let Some(mode) = deploy.parse("endpoint_mode", parse::endpoint_mode, findings) {
        spec.endpoint.mode = mode;
    }
    spec.task.placement = placement(&deploy, findings);
    update(&deploy, "update_config", &mut spec.update, findings);
    update(&deploy, "rollback_config", &mut spec.rollback, findings);
    mode(&deploy, spec, findings);
}

fn mode(deploy: &FieldReader<'_>, spec: &mut ServiceSpec, findings: &mut Findings) {
    let Some(mode) = deploy.text("mode", findings) else {
        return;
    };
    let Some(at) = deploy.get("mode").map(|node| node.at) else {
        return;
    };
    let (is_global, is_job) = match mode {
        "replicated" => (false, false),
        "global" => (true, false),
        "replicated-job" => (false, true),
        "global-job" => (true, true),
        other => {
            let text = format!(
                "there is no mode {}; write replicated, global, replicated-job or global-job",
                QuotedInput(other)
            );
            return findings.error(at, &deploy.path("mode"), text);
        }
    };
    if is_global {
        spec.mode = Mode::Global;
        if let Some(replicas) = deploy.get("replicas") {
            let text = "a global service has one task on each node; remove the number of replicas";
            findings.error(replicas.key, &deploy.path("replicas"), text);
        }
    }
    if is_job {
        become_job(spec);
        for key in ["update_config", "rollback_config"] {
            if let Some(config) = deploy.get(key) {
                let text =
                    "a job has no rollouts, because a change runs all its tasks again; remove this";
                findings.error(config.key, &deploy.path(key), text);
            }
        }
    }
}

/// Turns the service into a job with the same tasks. Swarm, too, reads the restart condition `any`
/// of a job as `on-failure`.
pub(super) fn become_job(spec: &mut ServiceSpec) {
    spec.mode = match spec.mode {
        Mode::Replicated { replicas } => Mode::ReplicatedJob {
            completions: replicas,
            max_concurrent: None,
        },
        Mode::Global => Mode::GlobalJob,
        job @ (Mode::ReplicatedJob { .. } | Mode::GlobalJob) => job,
    };
    if spec.task.restart.condition == RestartCondition::Any {
        spec.task.restart.condition = RestartCondition::OnFailure;
    }
    spec.update = UpdateConfig::default();
    spec.rollback = UpdateConfig::default();
}

/// Returns the value of a key in `deploy`, or of the older key of the service. Two values that
/// differ are an error.
fn either<T: PartialEq>(
    service: &FieldReader<'_>,
    old_key: &str,
    new: Option<T>,
    parser: impl Fn(&str) -> Result<T, parse::ParseError>,
    findings: &mut Findings,
) -> Option<T> {
    let old = service.parse(old_key, parser, findings);
    if old.is_some() && new.is_some() && old != new {
        let text = "the value differs from the one in deploy.resources; remove one of them";
        let at = service.get(old_key).map_or(service.at, |node| node.key);
        findings.error(at, &service.path(old_key), text);
    }
    new.or(old)
}

fn resources(
    service: &FieldReader<'_>,
    deploy: Option<&FieldReader<'_>>,
    findings: &mut Findings,
) -> ResourceRequirements {
    let resources = deploy.and_then(|deploy| deploy.below("resources", keys::RESOURCES, findings));
    let limits = resources
        .as_ref()
        .and_then(|all| all.below("limits", keys::LIMITS, findings));
    let reserved = resources
        .as_ref()
        .and_then(|all| all.below("reservations", keys::RESERVATIONS, findings));
    // -1 stands for no limit.
    let pids = |text: &str| {
        if text == "-1" {
            Ok(0)
        } else {
            parse::whole(text, 0..=PIDS_MAX)
        }
    };
    let limits = limits.as_ref();
    let reserved = reserved.as_ref();
    let mut all = ResourceRequirements::default();
    let cpus = limits.and_then(|limits| limits.parse("cpus", parse::cpus, findings));
    all.limits.nano_cpus = either(service, "cpus", cpus, parse::cpus, findings).unwrap_or_default();
    let cpus = [Some(all.limits.nano_cpus), cpu_quota(service, findings)];
    let cpus = cpus.into_iter().flatten().filter(|limit| *limit > 0);
    all.limits.nano_cpus = cpus.min().unwrap_or_default();
    let memory = limits.and_then(|limits| limits.parse("memory", parse::memory, findings));
    all.limits.memory_bytes =
        either(service, "mem_limit", memory, parse::memory, findings).unwrap_or_default();
    let limit = limits.and_then(|limits| limits.parse("pids", pids, findings));
    all.limits.pids = either(service, "pids_limit", limit, pids, findings).unwrap_or_default();
    let memory = reserved.and_then(|reserved| reserved.parse("memory", parse::memory, findings));
    all.reservations.memory_bytes =
        either(service, "mem_reservation", memory, parse::memory, findings).unwrap_or_default();
    let cpus = reserved.and_then(|reserved| reserved.parse("cpus", parse::cpus, findings));
    all.reservations.nano_cpus = cpus.unwrap_or_default();
    all
}

/// Returns `cpu_quota` for each `cpu_period` in billionths of a core. Both are microseconds, or have a unit.
fn cpu_quota(service: &FieldReader<'_>, findings: &mut Findings) -> Option<u64> {
    /// The kernel's default, in microseconds.
    const PERIOD: u128 = 100_000;
    let micros = |text: &str| match text.parse::<i64>() {
        // -1 stands for no limit.
        Ok(number) => Ok(u128::try_from(number).unwrap_or_default()),
        Err(_) => parse::duration(text).map(|time| time.as_micros()),
    };
    let period = service.parse("cpu_period", micros, findings);
    let period = period.filter(|period| *period > 0).unwrap_or(PERIOD);
    let quota = service.parse("cpu_quota", micros, findings)?;
    Some(u64::try_from(quota * 1_000_000_000 / period).unwrap_or(u64::MAX))
}

fn restart(
    service: &FieldReader<'_>,
    deploy: Option<&FieldReader<'_>>,
    dialect: Dialect,
    findings: &mut Findings,
) -> RestartPolicy {
    let Some(policy) =
        deploy.and_then(|deploy| deploy.below("restart_policy", keys::RESTART_POLICY, findings))
    else {
        return short_restart(service, dialect, findings);
    };
    let condition = match policy.text("condition", findings) {
        None => RestartCondition::Any,
        Some(word @ ("always" | "unless-stopped")) => {
            let at = policy.get("condition").map_or(policy.at, |node| node.at);
            let text = format!("{word} is read as any; write any");
            findings.warning(at, &policy.path("condition"), text);
            RestartCondition::Any
        }
        Some(_) => policy
            .parse("condition", parse::restart_condition, findings)
            .unwrap_or_default(),
    };
    RestartPolicy {
        condition,
        delay: policy.duration("delay", findings),
        max_attempts: policy
            .whole("max_attempts", u32::MAX, findings)
            .filter(|attempts| *attempts > 0),
        window: policy.duration("window", findings).unwrap_or_default(),
    }
}

/// Reads `restart`, which counts if `deploy` has no policy.
fn short_restart(
    service: &FieldReader<'_>,
    dialect: Dialect,
    findings: &mut Findings,
) -> RestartPolicy {
    let mut policy = RestartPolicy::default();
    let by_default = (dialect == Dialect::Compose).then_some("no");
    let Some(text) = service.text("restart", findings).or(by_default) else {
        return policy;
    };
    let (word, attempts) = text.split_once(':').unwrap_or((text, ""));
    policy.condition = match word {
        "always" | "unless-stopped" | "any" => RestartCondition::Any,
        "no" | "none" | "false" => RestartCondition::None,
        "on-failure" => RestartCondition::OnFailure,
        _ => {
            let at = service.get("restart").map_or(service.at, |node| node.at);
            let text = format!(
                "{} is no restart policy; write no, always, unless-stopped or on-failure:3",
                QuotedInput(text)
            );
            findings.error(at, &service.path("restart"), text);
            return policy;
        }
    };
    if !attempts.is_empty() {
        policy.max_attempts = service
            .parse(
                "restart",
                |_| parse::whole(attempts, 0..=u32::MAX),
                findings,
            )
            .filter(|attempts| *attempts > 0);
    }
    policy
}

fn placement(deploy: &FieldReader<'_>, findings: &mut Findings) -> Placement {
    let Some(fields) = deploy.below("placement", keys::PLACEMENT, findings) else {
        return Placement::default();
    };
    let mut placement = Placement::default();
    for (text, at) in fields.strings("constraints", findings) {
        match parse::constraint(text) {
            Ok(constraint) => placement.constraints.push(constraint),
            Err(error) => findings.error(at, &fields.path("constraints"), error.to_string()),
        }
    }
    let path = fields.path("preferences");
    for node in fields.list("preferences", findings) {
        let Some(preference) = FieldReader::open(node, path.clone(), keys::PREFERENCE, findings)
        else {
            continue;
        };
        let spread = |text: &str| parse::preference(&format!("spread={text}"));
        placement
            .preferences
            .extend(preference.parse("spread", spread, findings));
    }
    let max = fields.whole("max_replicas_per_node", u32::MAX, findings);
    placement.max_replicas_per_node = max.filter(|max| *max > 0);
    placement
}

fn update(deploy: &FieldReader<'_>, key: &str, config: &mut UpdateConfig, findings: &mut Findings) {
    let Some(fields) = deploy.below(key, keys::UPDATE_CONFIG, findings) else {
        return;
    };
    let parallelism = fields.parse("parallelism", parse::replicas, findings);
    config.parallelism = parallelism.unwrap_or(config.parallelism);
    config.delay = fields.duration("delay", findings).unwrap_or(config.delay);
    config.monitor = fields
        .duration("monitor", findings)
        .unwrap_or(config.monitor);
    let ratio = fields.parse("max_failure_ratio", parse::ratio, findings);
    config.max_failure_ratio = ratio.unwrap_or(config.max_failure_ratio);
    let action = fields.parse("failure_action", parse::failure_action, findings);
    config.failure_action = action.unwrap_or(config.failure_action);
    let order: Option<UpdateOrder> = fields.parse("order", parse::update_order, findings);
    config.order = order.unwrap_or(config.order);
    if key == "rollback_config"
        && fields.get("failure_action").and_then(Node::as_text) == Some("rollback")
    {
        let text = "a failed rollback cannot be rolled back; write pause or continue";
        findings.error(fields.at, &fields.path("failure_action"), text);
    }
}
