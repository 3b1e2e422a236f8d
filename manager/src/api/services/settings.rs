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
    if drops_in_vain(spec) && current.is_none_or(|service| !drops_in_vain(&service.spec)) {
        warnings.push(format!(
            "service {name} is privileged, so it keeps the capabilities that it drops; remove one \
             of the two settings"
        ));
    }
    warnings
}

/// Returns whether the service drops capabilities that it keeps as a privileged one.
fn drops_in_vain(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    container.options.privileges.is_privileged && !container.cap_drop.is_empty()
}
