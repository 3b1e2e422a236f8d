//! What the clients of a service notice of its change.
//!
//! The order in which tasks take turns comes from the rule that the planner follows, in [`muster_types::handover`].

use std::fmt;

use muster_types::{
    endpoint::{PortConfig, Protocol},
    handover::{self, StopFirstCause},
    service::ServiceSpec,
    volume::SHARES_DATA_LABEL,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientEffect {
    NoInterruption,
    /// Each task stops first, while others serve. The string says why.
    FewerReplicas(String),
    /// No task serves for a time. The string says why, and how to avoid that.
    Interruption(String),
    Stop,
    PortClosed(String),
    RouteRemoved(String),
}

impl ClientEffect {
    /// Returns the name by which scripts know the effect.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::NoInterruption => "no-interruption",
            Self::FewerReplicas(_) => "fewer-replicas",
            Self::Interruption(_) => "interruption",
            Self::Stop => "stop",
            Self::PortClosed(_) => "port-closed",
            Self::RouteRemoved(_) => "route-removed",
        }
    }
}

impl fmt::Display for ClientEffect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoInterruption => out.write_str("no interruption; new tasks start first"),
            Self::FewerReplicas(reason) => {
                write!(
                    out,
                    "other replicas serve while each task stops first, because {reason}"
                )
            }
            Self::Interruption(reason) => {
                write!(out, "interrupted; it stops first, because {reason}")
            }
            Self::Stop => out.write_str("the service stops"),
            Self::PortClosed(port) => write!(out, "port {port} closes"),
            Self::RouteRemoved(route) => write!(out, "route {route} is removed"),
        }
    }
}

/// Returns the effects of a change that replaces this number of tasks. `stops_first` is what the managers' simulation
/// has found.
pub(super) fn effects(
    before: &ServiceSpec,
    after: &ServiceSpec,
    replaced_tasks: usize,
    stops_first: bool,
) -> Vec<ClientEffect> {
    if after.mode.is_job() {
        return Vec::new();
    }
    let mut effects = Vec::new();
    if has_no_tasks(after) && !has_no_tasks(before) {
        effects.push(ClientEffect::Stop);
    } else if replaced_tasks > 0 {
        effects.push(of_rollout(before, after, replaced_tasks, stops_first));
    }
    for port in &before.endpoint.ports {
        let mut new_ports = after.endpoint.ports.iter();
        if !new_ports.any(|new_port| is_same_publication(port, new_port)) {
            let effect = ClientEffect::PortClosed(port_name(port));
            if !effects.contains(&effect) {
                effects.push(effect);
            }
        }
    }
    for route in &before.endpoint.routes {
        let mut new_routes = after.endpoint.routes.iter();
        if !new_routes.any(|new_route| new_route.name() == route.name()) {
            effects.push(ClientEffect::RouteRemoved(route.name()));
        }
    }
    effects
}

fn has_no_tasks(spec: &ServiceSpec) -> bool {
    spec.mode.replicas() == Some(0) || spec.is_stopped()
}

fn of_rollout(
    before: &ServiceSpec,
    after: &ServiceSpec,
    replaced_tasks: usize,
    stops_first: bool,
) -> ClientEffect {
    let next = after.template();
    let old = before.template();
    let order = after.effective_order(after.update.order);
    // A parallelism of zero replaces all tasks at once.
    let parallelism = usize::try_from(after.update.parallelism).unwrap_or(usize::MAX);
    let do_others_serve = (1..replaced_tasks).contains(&parallelism);
    let Some(cause) = handover::stop_first_cause(order, &next, &old) else {
        let reason = "its node has no room for the old and the new task at once".to_owned();
        return match (stops_first, do_others_serve) {
            (false, _) => ClientEffect::NoInterruption,
            (true, true) => ClientEffect::FewerReplicas(reason),
            (true, false) => ClientEffect::Interruption(reason),
        };
    };
    let reason = match cause {
        StopFirstCause::Order => "update_config.order is stop-first".to_owned(),
        StopFirstCause::Isolation => "it must never run twice (on_isolation is stop)".to_owned(),
        StopFirstCause::HostPorts => "it opens ports on its host itself".to_owned(),
        StopFirstCause::Devices => "it opens devices".to_owned(),
        StopFirstCause::Sidecar => "it shares the network of another service".to_owned(),
        StopFirstCause::Writes(data) => format!("it writes to {data}"),
    };
    if do_others_serve {
        return ClientEffect::FewerReplicas(reason);
    }
    let next_step = match cause {
        StopFirstCause::Writes(_) if after.shares_data() => {
            "; deploy.update_config.order: start-first avoids that".to_owned()
        }
        StopFirstCause::Writes(_) => format!(
            "; if two tasks can share that, set {SHARES_DATA_LABEL}: \"true\" in deploy.labels, and \
             deploy.update_config.order: start-first"
        ),
        StopFirstCause::Order
        | StopFirstCause::Isolation
        | StopFirstCause::HostPorts
        | StopFirstCause::Devices
        | StopFirstCause::Sidecar => String::new(),
    };
    ClientEffect::Interruption(format!("{reason}{next_step}"))
}

/// Returns whether clients reach both ports under one number. The cluster chooses that of a port without one.
fn is_same_publication(old: &PortConfig, new: &PortConfig) -> bool {
    old.protocol == new.protocol
        && old.published == new.published
        && (old.published != 0 || old.target == new.target)
}

fn port_name(port: &PortConfig) -> String {
    let suffix = match port.protocol {
        Protocol::Tcp => "",
        Protocol::Udp => "/udp",
    };
    match port.published {
        0 => format!("{}{suffix} of the container", port.target),
        published => format!("{published}{suffix}"),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{parse, rollout::UpdateOrder};

    use super::*;

    fn writer() -> ServiceSpec {
        let mut spec = ServiceSpec::new("shop_app", "app:1");
        let mount = parse::mount("source=shop_media,target=/media").expect("a mount");
        spec.task.container.mounts.push(mount);
        spec
    }

    #[test]
    fn a_writer_is_interrupted_until_it_follows_the_advice() {
        let before = writer();
        let mut after = writer();
        let text = effects(&before, &after, 1, false)[0].to_string();
        assert!(
            text.starts_with("interrupted; it stops first, because it writes to shop_media"),
            "{text}"
        );
        assert_eq!(
            effects(&before, &after, 2, false)[0].name(),
            "fewer-replicas"
        );
        after.update.order = UpdateOrder::StartFirst;
        assert_eq!(effects(&before, &after, 1, false)[0].name(), "interruption");
        after
            .labels
            .insert(SHARES_DATA_LABEL.to_owned(), "true".to_owned());
        assert_eq!(
            effects(&before, &after, 1, false),
            [ClientEffect::NoInterruption]
        );
    }

    #[test]
    fn a_full_node_interrupts_a_service_that_could_start_first() {
        let spec = ServiceSpec::new("web", "app:1");
        let text = effects(&spec, &spec, 1, true)[0].to_string();
        assert!(
            text.contains("stops first, because its node has no room"),
            "{text}"
        );
    }

    #[test]
    fn a_port_closes_unless_its_number_stays() {
        let mut before = ServiceSpec::new("web", "app:1");
        let mut after = before.clone();
        before.endpoint.ports = parse::port("8080:80").expect("a port");
        after.endpoint.ports = parse::port("8080:81").expect("a port");
        assert!(effects(&before, &after, 0, false).is_empty());
        after.endpoint.ports = parse::port("9090:80").expect("a port");
        assert_eq!(
            effects(&before, &after, 0, false),
            [ClientEffect::PortClosed("8080".to_owned())]
        );
    }
}
