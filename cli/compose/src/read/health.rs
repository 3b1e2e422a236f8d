//! The health check of a service.

use muster_types::{
    container::ContainerSpec,
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
};

use super::{fields::FieldReader, keys};
use crate::finding::Findings;

pub(super) fn read(
    service: &FieldReader<'_>,
    container: &mut ContainerSpec,
    findings: &mut Findings,
) {
    let Some(fields) = service.below("healthcheck", keys::HEALTHCHECK, findings) else {
        return;
    };
    let test = fields.words("test", findings);
    let is_off = fields.truth("disable", findings) == Some(true)
        || test.first().is_some_and(|kind| kind == "NONE");
    if is_off {
        container.health = HealthPolicy::Disabled;
        return;
    }
    // As in Docker, zero stands for the default.
    let timing = HealthTiming {
        interval: fields
            .duration("interval", findings)
            .filter(|interval| !interval.is_zero()),
        timeout: fields
            .duration("timeout", findings)
            .filter(|timeout| !timeout.is_zero()),
        retries: fields
            .whole("retries", u32::MAX, findings)
            .filter(|retries| *retries > 0),
        start_period: fields.duration("start_period", findings),
    };
    match Probe::from_test(&test) {
        Some(probe) => {
            let mut check = HealthCheck::new(probe);
            timing.apply(&mut check);
            container.health = HealthPolicy::Check(check);
        }
        None if test.is_empty() => container.health_timing = timing,
        None => {
            let text = "the list begins with CMD or CMD-SHELL, and a command follows; write it \
                        like [\"CMD\", \"/app\", \"check\"]";
            let at = fields.get("test").map_or(fields.at, |node| node.at);
            findings.error(at, &fields.path("test"), text);
        }
    }
}
