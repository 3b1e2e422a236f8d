//! Adopts the schedules of swarm-cronjob, and warns of privileges.

use muster_types::{
    runs,
    service::{Service, ServiceSpec},
};

/// Returns warnings.
pub(super) fn complete(spec: &mut ServiceSpec, current: Option<&Service>) -> Vec<String> {
    let mut warnings = Vec::new();
    let name = spec.name.clone();
    // A service that swarm-cronjob starts already stays as it is.
    if current.is_none_or(|service| service.schedule().is_some()) {
        match runs::adopt_swarm_cronjob(spec) {
            Ok(true) if current.is_none() => warnings.push(format!(
                "service {name} gets its swarm.cronjob schedule; see `muster job ls`"
            )),
            Ok(_) => {}
            Err(error) => warnings.push(format!(
                "only swarm-cronjob can start service {name}: {error}"
            )),
        }
    }
    let privileges = &spec.task.container.options.privileges;
    if !privileges.is_empty()
        && current
            .is_none_or(|service| service.spec.task.container.options.privileges != *privileges)
    {
        warnings.push(format!(
            "service {name} gets this of its hosts: {privileges}"
        ));
        if !privileges.resources.is_empty()
            || privileges.devices.iter().any(|device| device.is_cdi())
        {
            warnings.push(format!(
                "service {name} gets the files and libraries of its CDI devices, but their hooks do not run; see \
                 docs/devices.md"
            ));
        }
    }
    if privileges.is_privileged && !spec.task.container.cap_drop.is_empty() {
        warnings.push(format!(
            "service {name} is privileged, so it keeps the capabilities that it drops; remove one \
             of the two settings"
        ));
    }
    warnings
}
