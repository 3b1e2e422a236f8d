//! Converts the engine's data about containers and images to the executor's types. Pure.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use bollard::models::{
    ContainerState as EngineState, ContainerStateStatusEnum, EndpointSettings, HealthConfig,
};
use muster_types::health::{HealthCheck, Probe};

use crate::{
    executor::{ContainerState, Exit},
    health::{DOCKER_INTERVAL, DOCKER_RETRIES, DOCKER_TIMEOUT},
};

pub(super) fn address(networks: Option<HashMap<String, EndpointSettings>>) -> Option<IpAddr> {
    let networks = networks.unwrap_or_default();
    // The engine names no address of containers in the network of this host.
    if networks.contains_key("host") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let mut networks: Vec<_> = networks.into_iter().collect();
    // Responses to clients outside leave through the default route, which the engine gives to the first network
    // by name that is not internal.
    let is_internal = |endpoint: &EndpointSettings| {
        let options = endpoint.driver_opts.as_ref();
        options.is_some_and(|options| options.contains_key(super::networks::INTERNAL))
    };
    networks.sort_by(|a, b| (is_internal(&a.1), &a.0).cmp(&(is_internal(&b.1), &b.0)));
    networks
        .into_iter()
        .find_map(|(_, endpoint)| endpoint.ip_address?.parse().ok())
}

pub(super) fn state(state: EngineState, address: Option<IpAddr>) -> ContainerState {
    let running = state.running.unwrap_or(false);
    let created = matches!(state.status, Some(ContainerStateStatusEnum::CREATED));
    if running {
        ContainerState::Running { address }
    } else if created {
        ContainerState::Created
    } else {
        ContainerState::Exited(exit(state))
    }
}

fn exit(state: EngineState) -> Exit {
    Exit {
        code: state
            .exit_code
            .and_then(|code| i32::try_from(code).ok())
            .unwrap_or(-1),
        oom_killed: state.oom_killed.unwrap_or(false),
        error: state.error.filter(|text| !text.is_empty()),
        by_engine: false,
    }
}

/// Converts the HEALTHCHECK of an image. `StartInterval`, which Engine 25 and newer support, is not
/// needed. It is the interval between probes whose failures do not count, and the agent shortens
/// that interval by itself.
pub(super) fn health(config: HealthConfig) -> Option<HealthCheck> {
    let probe = Probe::from_test(&config.test?)?;
    // The engine also treats zero as "not set".
    let span = |nanos: Option<i64>, default: Duration| {
        nanos
            .and_then(|n| u64::try_from(n).ok())
            .filter(|n| *n > 0)
            .map_or(default, Duration::from_nanos)
    };
    Some(HealthCheck {
        probe,
        interval: span(config.interval, DOCKER_INTERVAL),
        timeout: span(config.timeout, DOCKER_TIMEOUT),
        retries: config
            .retries
            .and_then(|n| u32::try_from(n).ok())
            .filter(|n| *n > 0)
            .unwrap_or(DOCKER_RETRIES),
        start_period: span(config.start_period, Duration::ZERO),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(test: &[&str]) -> HealthConfig {
        HealthConfig {
            test: Some(test.iter().map(|&t| t.to_owned()).collect()),
            interval: Some(2_000_000_000),
            ..HealthConfig::default()
        }
    }

    #[test]
    fn containers_in_the_network_of_the_host_are_reached_there() {
        let in_network = |name: &str| {
            let networks = HashMap::from([(name.to_owned(), EndpointSettings::default())]);
            address(Some(networks))
        };
        assert_eq!(in_network("host"), Some(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(in_network("none"), None);
    }

    #[test]
    fn an_images_health_check_is_read_and_none_is_none() {
        let check = health(config(&["CMD-SHELL", "curl localhost"])).expect("a check");
        assert_eq!(
            check.probe,
            Probe::Command {
                argv: vec!["curl localhost".to_owned()],
                shell: true
            }
        );
        assert_eq!(
            (check.interval, check.timeout),
            (Duration::from_secs(2), Duration::from_secs(30))
        );
        assert_eq!(health(config(&["NONE"])), None);
        assert_eq!(health(config(&[])), None);
        assert_eq!(health(config(&["CMD"])), None);
    }

    #[test]
    fn a_health_check_of_an_image_gets_dockers_defaults() {
        let plain = HealthConfig {
            interval: Some(0),
            ..config(&["CMD", "/app", "check"])
        };
        let check = health(plain).expect("a check");
        assert_eq!(
            (check.interval, check.timeout),
            (Duration::from_secs(30), Duration::from_secs(30))
        );
        assert_eq!((check.retries, check.start_period), (3, Duration::ZERO));
    }

    #[test]
    fn a_container_that_never_ran_is_created_and_a_dead_one_exited() {
        let engine = |status| EngineState {
            status: Some(status),
            exit_code: Some(3),
            ..EngineState::default()
        };
        assert_eq!(
            state(engine(ContainerStateStatusEnum::CREATED), None),
            ContainerState::Created
        );
        let exited = Exit::new(3);
        assert_eq!(
            state(engine(ContainerStateStatusEnum::EXITED), None),
            ContainerState::Exited(exited.clone())
        );
        assert_eq!(
            state(engine(ContainerStateStatusEnum::DEAD), None),
            ContainerState::Exited(exited)
        );
    }
}
