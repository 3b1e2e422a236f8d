//! The readiness check, the primary check and the disruption budget.

use super::{Result, ValidationError, health};
use crate::{
    health::Probe,
    members::CheckKind,
    network::EndpointMode,
    service::{Mode, ServiceSpec},
};

pub(super) fn check(spec: &ServiceSpec) -> Result {
    let container = &spec.task.container;
    let has_address = !container.options.no_network && container.options.network_of.is_none();
    for (kind, check) in container.checks.iter() {
        let path = format!("{}_check", kind.key());
        let noun = kind.noun();
        health::own(&path, noun, &format!("--no-{}-check", kind.key()), check)?;
        let (happened, to_do) = if spec.mode.is_job() {
            (
                "is for services, and a job runs to completion",
                "leave it out",
            )
        } else if !has_address && !matches!(check.probe, Probe::Command { .. }) {
            (
                "cannot connect to a task without a network of its own",
                "check with a command",
            )
        } else if kind == CheckKind::Primary && spec.endpoint.mode == EndpointMode::RoundRobin {
            (
                "cannot move clients that connect to the addresses of tasks",
                "use the endpoint mode vip",
            )
        } else if !check.start_period.is_zero() {
            (
                "has no start period, because it stops no task",
                "leave it out",
            )
        } else {
            continue;
        };
        return Err(ValidationError::new(
            format!("task.container.{path}"),
            format!("the {noun} check {happened}"),
            to_do,
        ));
    }
    budget(spec)
}

fn budget(spec: &ServiceSpec) -> Result {
    let is_replicated = matches!(spec.mode, Mode::Replicated { .. });
    let (happened, to_do) = match (spec.update.max_unavailable, spec.rollback.max_unavailable) {
        (_, Some(_)) => (
            "a rollback has the max_unavailable of updates",
            "set it there",
        ),
        (Some(0), None) => (
            "with a max_unavailable of 0, no task could ever be stopped",
            "use 1 or more",
        ),
        (Some(_), None) if !is_replicated => (
            "max_unavailable needs a service with replicas",
            "leave it out",
        ),
        (_, None) => return Ok(()),
    };
    Err(ValidationError::new(
        "update.max_unavailable",
        happened,
        to_do,
    ))
}
