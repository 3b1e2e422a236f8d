//! Health checks. The agent runs them in the same way for every executor.
//!
//! [`probe`] gets one result, [`judge`] decides what a series of results means, and [`checkup`]
//! runs the probes of one container. The task's actor acts on the findings of the checkup.
//! [`traffic`] runs the checks that stop no task. [`routed_ports`] and [`published_ports`] find out whether
//! a task listens where its clients arrive.

pub(crate) mod checkup;
mod http;
mod judge;
pub(crate) mod probe;
pub(crate) mod published_ports;
pub(crate) mod routed_ports;
pub(crate) mod traffic;

use std::time::Duration;

use muster_types::{
    container::ContainerSpec,
    health::{HealthCheck, HealthPolicy},
};

/// Docker's own defaults (moby `daemon/health.go`). Authors of images rely on them for values that
/// a HEALTHCHECK leaves open.
pub(crate) const DOCKER_INTERVAL: Duration = Duration::from_secs(30);
pub(crate) const DOCKER_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const DOCKER_RETRIES: u32 = 3;

/// Returns the check that applies to a task: the service's own, or the image's with the timing that
/// the service sets.
pub(crate) fn effective(spec: &ContainerSpec, image: Option<&HealthCheck>) -> Option<HealthCheck> {
    match &spec.health {
        HealthPolicy::FromImage => image.cloned().map(|mut check| {
            spec.health_timing.apply(&mut check);
            check
        }),
        HealthPolicy::Disabled => None,
        HealthPolicy::Check(check) => Some(check.clone()),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::health::Probe;

    use super::*;

    #[test]
    fn a_service_changes_the_timing_of_its_images_check() {
        let image = HealthCheck::new(Probe::Tcp { port: 80 });
        let mut spec = ContainerSpec::new("web:1");
        assert_eq!(effective(&spec, Some(&image)).as_ref(), Some(&image));
        spec.health_timing.start_period = Some(Duration::from_secs(60));
        let expected = HealthCheck {
            start_period: Duration::from_secs(60),
            ..image.clone()
        };
        assert_eq!(effective(&spec, Some(&image)), Some(expected));
        assert_eq!(effective(&spec, None), None, "there is nothing to time");
        spec.health = HealthPolicy::Disabled;
        assert_eq!(effective(&spec, Some(&image)), None);
    }
}
