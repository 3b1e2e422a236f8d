//! Log formats that the specs of services need, apart from the newest one.

use muster_types::{
    endpoint::PortConfig, network::EndpointMode, placeholder, service::ServiceSpec,
    task::SettingsLevel,
};

use super::{Command, ReleaseSource, StackCommand};
use super::{FILES, FIRST_RELEASE, NETWORKS};
use crate::formats::{HEALTH_TIMING, SWARMS_MEANINGS};
use crate::state::ReleasePart;

pub(super) fn format(spec: &ServiceSpec) -> u16 {
    let container = &spec.task.container;
    if !container.files.is_empty() {
        FILES
    } else if has_networking(spec) {
        NETWORKS
    } else if !container.health_timing.is_empty() {
        HEALTH_TIMING
    } else if has_swarms_meanings(spec) {
        SWARMS_MEANINGS
    } else {
        FIRST_RELEASE
    }
}

/// Returns whether the spec has settings that came with networks, or ports that came then.
fn has_networking(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    !spec.task.networks.is_empty()
        || spec.endpoint.mode != EndpointMode::default()
        || spec
            .endpoint
            .ports
            .iter()
            .any(PortConfig::is_of_second_release)
        || !container.hosts.is_empty()
        || !container.dns.is_empty()
}

/// Returns whether the previous release rejects this spec. If it got one through the log, it would
/// pass the placeholders to the engine unexpanded.
fn has_swarms_meanings(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    let constraints = &spec.task.placement.constraints;
    placeholder::are_in_names(container)
        || container.env.iter().any(|variable| !variable.contains('='))
        || constraints
            .iter()
            .any(|constraint| constraint.value.is_empty())
}

/// Returns whether the command has settings of [`SettingsLevel::Restrictions`], or a node that knows them.
pub(super) fn have_restrictions(command: &Command) -> bool {
    if let Command::DescribeNode { description, .. } = command {
        return description.settings >= SettingsLevel::Restrictions;
    }
    any(command, |spec| {
        spec.settings() >= SettingsLevel::Restrictions
    })
}

/// Returns whether the command carries a spec that passes the test.
pub(super) fn any(command: &Command, test: fn(&ServiceSpec) -> bool) -> bool {
    let in_parts = |parts: &[ReleasePart]| {
        parts
            .iter()
            .any(|part| matches!(part, ReleasePart::Service(service) if test(&service.spec)))
    };
    if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = command {
        return test(spec);
    }
    if let Command::Stack(StackCommand::Begin(begin)) = command {
        return matches!(&begin.source, ReleaseSource::New { parts, .. } if in_parts(parts));
    }
    matches!(command, Command::Stack(StackCommand::Upload { parts, .. }) if in_parts(parts))
}
