//! The health check of a container.

use muster_types::health::{HealthCheck, HealthPolicy, HealthTiming, Probe};

use crate::{
    field::{SpecError, malformed, nanos, time},
    object::objects,
};

/// Kinds of health checks that only Muster has. They stand where Docker has `CMD`.
const HTTP: &str = "MUSTER-HTTP";
const TCP: &str = "MUSTER-TCP";

objects! {
    Healthcheck {
        test: Vec<String>,
        interval: i64,
        timeout: i64,
        start_period: i64,
        start_interval: i64,
        retries: i64,
    }
}

pub(crate) fn write(policy: &HealthPolicy, timing: HealthTiming) -> Option<Healthcheck> {
    match policy {
        HealthPolicy::FromImage if timing.is_empty() => None,
        HealthPolicy::FromImage => Some(Healthcheck {
            interval: timing.interval.map(nanos).unwrap_or_default(),
            timeout: timing.timeout.map(nanos).unwrap_or_default(),
            start_period: timing.start_period.map(nanos).unwrap_or_default(),
            retries: timing.retries.map(Into::into).unwrap_or_default(),
            ..Healthcheck::default()
        }),
        HealthPolicy::Disabled => Some(Healthcheck {
            test: vec!["NONE".to_owned()],
            ..Healthcheck::default()
        }),
        HealthPolicy::Check(check) => Some(write_check(check)),
    }
}

/// Converts a check that has a probe.
#[must_use]
pub fn write_check(check: &HealthCheck) -> Healthcheck {
    let test = match &check.probe {
        Probe::Command { argv, shell } => {
            let kind = if *shell { "CMD-SHELL" } else { "CMD" };
            std::iter::once(kind.to_owned())
                .chain(argv.iter().cloned())
                .collect()
        }
        Probe::Http { port, path } => vec![HTTP.to_owned(), port.to_string(), path.clone()],
        Probe::Tcp { port } => vec![TCP.to_owned(), port.to_string()],
    };
    Healthcheck {
        test,
        interval: nanos(check.interval),
        timeout: nanos(check.timeout),
        start_period: nanos(check.start_period),
        start_interval: 0,
        retries: check.retries.into(),
    }
}

pub(crate) fn read(check: &Healthcheck) -> Result<(HealthPolicy, HealthTiming), SpecError> {
    let some = |name: &str, nanos: i64| match nanos {
        0 => Ok(None),
        nanos => time(name, nanos).map(Some),
    };
    let timing = HealthTiming {
        interval: some("Healthcheck.Interval", check.interval)?,
        timeout: some("Healthcheck.Timeout", check.timeout)?,
        retries: match check.retries {
            0 => None,
            retries => Some(
                u32::try_from(retries)
                    .map_err(|_| malformed("Healthcheck.Retries is out of range"))?,
            ),
        },
        start_period: some("Healthcheck.StartPeriod", check.start_period)?,
    };
    let kind = check.test.first().map(String::as_str).unwrap_or_default();
    let port = || check.test.get(1).and_then(|port| port.parse().ok());
    let probe = match kind {
        "" => return Ok((HealthPolicy::FromImage, timing)),
        "NONE" => return Ok((HealthPolicy::Disabled, HealthTiming::default())),
        HTTP => port()
            .zip(check.test.get(2))
            .map(|(port, path)| Probe::Http {
                port,
                path: path.clone(),
            }),
        TCP => port().map(|port| Probe::Tcp { port }),
        _ => Probe::from_test(&check.test),
    };
    let probe = probe.ok_or_else(|| {
        malformed(format!(
            "invalid Healthcheck.Test that begins with {kind:?}; begin with NONE, CMD or CMD-SHELL"
        ))
    })?;
    let mut own = HealthCheck::new(probe);
    timing.apply(&mut own);
    Ok((HealthPolicy::Check(own), HealthTiming::default()))
}
