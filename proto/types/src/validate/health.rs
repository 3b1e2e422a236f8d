//! The health check.

use super::{LIST_MAX, Result, TASK_WAIT_MAX, ValidationError, at_most, count, no_zero_byte};
use crate::{
    container::ContainerSpec,
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    parse::QuotedInput,
};

const PATH_BYTES_MAX: usize = 2048;

pub(super) fn check(container: &ContainerSpec) -> Result {
    match &container.health {
        HealthPolicy::FromImage => timing("health.tuned", "health", container.health_timing),
        HealthPolicy::Disabled => Ok(()),
        HealthPolicy::Check(check) => own("health.check", "health", "--no-healthcheck", check),
    }
}

/// `path` leads from the container to the check, `noun` is its kind, and the flag `off` removes it.
pub(super) fn own(path: &str, noun: &str, off: &str, check: &HealthCheck) -> Result {
    probe(
        &format!("task.container.{path}.probe"),
        noun,
        off,
        &check.probe,
    )?;
    let all = HealthTiming {
        interval: Some(check.interval),
        timeout: Some(check.timeout),
        retries: Some(check.retries),
        start_period: Some(check.start_period),
    };
    timing(path, noun, all)
}

fn probe(field: &str, noun: &str, off: &str, probe: &Probe) -> Result {
    match probe {
        Probe::Command { argv, shell } => {
            count(
                field,
                &format!("words in the {noun} check"),
                argv.len(),
                LIST_MAX,
            )?;
            no_zero_byte(
                field,
                &format!("{noun} check"),
                argv.iter().map(String::as_str),
            )?;
            if argv.first().is_none_or(String::is_empty) {
                return Err(ValidationError::new(
                    field,
                    format!("the {noun} check has no command"),
                    format!("name one, or use {off}"),
                ));
            }
            if *shell && argv.len() > 1 {
                return Err(ValidationError::new(
                    field,
                    format!("the {noun} check has more than one argument for the shell"),
                    "write the command line as one argument",
                ));
            }
            Ok(())
        }
        Probe::Http { port, path } => {
            port_is_set(field, noun, *port)?;
            if path.starts_with('/')
                && path.len() <= PATH_BYTES_MAX
                && path.bytes().all(|b| b.is_ascii_graphic())
            {
                return Ok(());
            }
            Err(ValidationError::new(
                field,
                format!("the {noun} check cannot request {}", QuotedInput(path)),
                format!(
                    "use a path that starts with /, without spaces, of up to {PATH_BYTES_MAX} characters"
                ),
            ))
        }
        Probe::Tcp { port } => port_is_set(field, noun, *port),
    }
}

fn port_is_set(field: &str, noun: &str, port: u16) -> Result {
    match port {
        0 => Err(ValidationError::new(
            field,
            format!("the {noun} check has port 0"),
            "name the port the container listens on",
        )),
        _ => Ok(()),
    }
}

fn timing(path: &str, noun: &str, timing: HealthTiming) -> Result {
    let path = |field: &str| format!("task.container.{path}.{field}");
    for (field, what, duration) in [
        ("interval_ms", &format!("{noun} interval"), timing.interval),
        ("timeout_ms", &format!("{noun} timeout"), timing.timeout),
    ] {
        let Some(duration) = duration else { continue };
        if duration.is_zero() {
            return Err(ValidationError::new(
                path(field),
                format!("the {what} is zero"),
                "use 1ms or more",
            ));
        }
        at_most(&path(field), what, duration, TASK_WAIT_MAX)?;
    }
    let start_period = timing.start_period.unwrap_or_default();
    at_most(
        &path("start_period_ms"),
        &format!("{noun} start period"),
        start_period,
        TASK_WAIT_MAX,
    )?;
    match timing.retries {
        Some(0) => Err(ValidationError::new(
            path("retries"),
            format!("the {noun} retries are 0"),
            "use 1 or more",
        )),
        Some(_) | None => Ok(()),
    }
}
