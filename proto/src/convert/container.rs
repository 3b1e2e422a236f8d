//! The container of a task, and its health check.

use muster_types::{
    container::{ContainerSpec, DnsConfig, Ulimit},
    engine_options::{EngineOptions, LogDriver},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    members::TrafficChecks,
    pin::ImagePin,
};

use super::{ConvertError, Result, field};
use crate::v1::{self, health_check, health_policy, image_pin};

impl From<&ContainerSpec> for v1::ContainerSpec {
    fn from(domain: &ContainerSpec) -> Self {
        let ContainerSpec {
            image,
            pin,
            labels,
            entrypoint,
            args,
            env,
            workdir,
            user,
            hostname,
            mounts,
            read_only,
            init,
            cap_add,
            cap_drop,
            ulimits,
            stop_signal,
            stop_grace_period,
            health,
            health_timing,
            checks,
            hosts,
            dns,
            files,
            options,
            no_new_privileges,
        } = domain;
        Self {
            image: image.clone(),
            pin: pin.as_ref().map(Into::into),
            labels: labels.clone(),
            entrypoint: entrypoint.clone(),
            args: args.clone(),
            env: env.clone(),
            workdir: workdir.clone(),
            user: user.clone(),
            hostname: hostname.clone(),
            mounts: mounts.iter().map(Into::into).collect(),
            read_only: *read_only,
            init: *init,
            cap_add: cap_add.clone(),
            cap_drop: cap_drop.clone(),
            ulimits: ulimits.iter().map(Into::into).collect(),
            stop_signal: stop_signal.clone(),
            stop_grace_period_ms: field::to_millis(*stop_grace_period),
            ready_check: checks.ready.as_deref().map(Into::into),
            primary_check: checks.primary.as_deref().map(Into::into),
            health: Some(v1::HealthPolicy {
                policy: Some(policy(health, *health_timing)),
            }),
            hosts: hosts.clone(),
            dns: (!dns.is_empty()).then(|| (dns).into()),
            files: files.iter().map(Into::into).collect(),
            options: (!options.is_default()).then(|| (options).into()),
            no_new_privileges: *no_new_privileges,
        }
    }
}

impl TryFrom<v1::ContainerSpec> for ContainerSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::ContainerSpec) -> Result<Self> {
        let HealthSettings(health, health_timing) = field::required("health", wire.health)?;
        let check = |name, check: Option<v1::HealthCheck>| {
            check
                .map(|check| field::required(name, Some(check)).map(Box::new))
                .transpose()
        };
        Ok(Self {
            image: wire.image,
            pin: field::optional("pin", wire.pin)?,
            labels: wire.labels,
            entrypoint: wire.entrypoint,
            args: wire.args,
            env: wire.env,
            workdir: wire.workdir,
            user: wire.user,
            hostname: wire.hostname,
            mounts: field::list("mounts", wire.mounts)?,
            read_only: wire.read_only,
            init: wire.init,
            cap_add: wire.cap_add,
            cap_drop: wire.cap_drop,
            ulimits: wire.ulimits.into_iter().map(Ulimit::from).collect(),
            stop_signal: wire.stop_signal,
            stop_grace_period: field::duration("stop_grace_period_ms", wire.stop_grace_period_ms)?,
            health,
            health_timing,
            checks: TrafficChecks {
                ready: check("ready_check", wire.ready_check)?,
                primary: check("primary_check", wire.primary_check)?,
            },
            hosts: wire.hosts,
            dns: field::optional("dns", wire.dns)?.unwrap_or_default(),
            files: field::list("files", wire.files)?,
            options: wire.options.map(Into::into).unwrap_or_default(),
            no_new_privileges: wire.no_new_privileges,
        })
    }
}

impl From<&EngineOptions> for v1::EngineOptions {
    fn from(domain: &EngineOptions) -> Self {
        let EngineOptions {
            sysctls,
            log,
            tty,
            stdin_open,
            groups,
            oom_score_adj,
            host_network,
            no_network,
            network_of,
            privileges,
        } = domain;
        Self {
            sysctls: sysctls.clone(),
            log_driver: log.name.clone(),
            log_options: log.options.clone(),
            tty: *tty,
            stdin_open: *stdin_open,
            groups: groups.clone(),
            oom_score_adj: *oom_score_adj,
            host_network: *host_network,
            no_network: *no_network,
            network_of: network_of.clone(),
            privileges: (!privileges.is_empty()).then(|| privileges.into()),
        }
    }
}

impl From<v1::EngineOptions> for EngineOptions {
    fn from(wire: v1::EngineOptions) -> Self {
        Self {
            sysctls: wire.sysctls,
            log: LogDriver {
                name: wire.log_driver,
                options: wire.log_options,
            },
            tty: wire.tty,
            stdin_open: wire.stdin_open,
            groups: wire.groups,
            oom_score_adj: wire.oom_score_adj,
            host_network: wire.host_network,
            no_network: wire.no_network,
            network_of: wire.network_of,
            privileges: wire.privileges.unwrap_or_default().into(),
        }
    }
}

impl From<&DnsConfig> for v1::DnsConfig {
    fn from(domain: &DnsConfig) -> Self {
        Self {
            servers: domain.servers.iter().map(ToString::to_string).collect(),
            search: domain.search.clone(),
            options: domain.options.clone(),
        }
    }
}

impl TryFrom<v1::DnsConfig> for DnsConfig {
    type Error = ConvertError;
    fn try_from(wire: v1::DnsConfig) -> Result<Self> {
        let servers = wire.servers.iter();
        let servers = servers.map(|server| field::text("servers", server, "an IP address"));
        Ok(Self {
            servers: servers.collect::<Result<_>>()?,
            search: wire.search,
            options: wire.options,
        })
    }
}

impl From<&ImagePin> for v1::ImagePin {
    fn from(domain: &ImagePin) -> Self {
        let pin = match domain {
            ImagePin::Digest(digest) => image_pin::Pin::Digest(digest.clone()),
            ImagePin::LocalId(id) | ImagePin::Cluster(id) => image_pin::Pin::LocalId(id.clone()),
        };
        Self {
            pin: Some(pin),
            is_of_cluster: matches!(domain, ImagePin::Cluster(_)),
        }
    }
}

impl TryFrom<v1::ImagePin> for ImagePin {
    type Error = ConvertError;
    fn try_from(wire: v1::ImagePin) -> Result<Self> {
        Ok(match field::present("pin", wire.pin)? {
            image_pin::Pin::Digest(digest) => ImagePin::Digest(digest),
            image_pin::Pin::LocalId(id) if wire.is_of_cluster => ImagePin::Cluster(id),
            image_pin::Pin::LocalId(id) => ImagePin::LocalId(id),
        })
    }
}

fn policy(health: &HealthPolicy, timing: HealthTiming) -> health_policy::Policy {
    match health {
        HealthPolicy::FromImage if !timing.is_empty() => {
            health_policy::Policy::Tuned(timing.into())
        }
        HealthPolicy::FromImage => {
            health_policy::Policy::FromImage(health_policy::FromImage { timing: None })
        }
        HealthPolicy::Disabled => health_policy::Policy::Disabled(health_policy::Disabled {}),
        HealthPolicy::Check(check) => health_policy::Policy::Check(check.into()),
    }
}

/// Health settings of one message. The domain has two fields for them.
struct HealthSettings(HealthPolicy, HealthTiming);

impl TryFrom<v1::HealthPolicy> for HealthSettings {
    type Error = ConvertError;
    fn try_from(wire: v1::HealthPolicy) -> Result<Self> {
        let mut tuned = None;
        let health = match field::present("policy", wire.policy)? {
            health_policy::Policy::FromImage(from_image) => {
                tuned = from_image.timing;
                HealthPolicy::FromImage
            }
            health_policy::Policy::Tuned(timing) => {
                tuned = Some(timing);
                HealthPolicy::FromImage
            }
            health_policy::Policy::Disabled(_) => HealthPolicy::Disabled,
            health_policy::Policy::Check(check) => {
                HealthPolicy::Check(field::required("check", Some(check))?)
            }
        };
        Ok(Self(
            health,
            field::optional("tuned", tuned)?.unwrap_or_default(),
        ))
    }
}

impl From<HealthTiming> for v1::HealthTiming {
    fn from(domain: HealthTiming) -> Self {
        Self {
            interval_ms: domain.interval.map(field::to_millis),
            timeout_ms: domain.timeout.map(field::to_millis),
            retries: domain.retries,
            start_period_ms: domain.start_period.map(field::to_millis),
        }
    }
}

impl TryFrom<v1::HealthTiming> for HealthTiming {
    type Error = ConvertError;
    fn try_from(wire: v1::HealthTiming) -> Result<Self> {
        let duration = |name, millis: Option<u64>| {
            millis
                .map(|millis| field::duration(name, millis))
                .transpose()
        };
        Ok(Self {
            interval: duration("interval_ms", wire.interval_ms)?,
            timeout: duration("timeout_ms", wire.timeout_ms)?,
            retries: wire.retries,
            start_period: duration("start_period_ms", wire.start_period_ms)?,
        })
    }
}

impl From<&HealthCheck> for v1::HealthCheck {
    fn from(domain: &HealthCheck) -> Self {
        let probe = match &domain.probe {
            Probe::Command { argv, shell } => health_check::Probe::Command(health_check::Command {
                argv: argv.clone(),
                shell: *shell,
            }),
            Probe::Http { port, path } => health_check::Probe::Http(health_check::Http {
                port: (*port).into(),
                path: path.clone(),
            }),
            Probe::Tcp { port } => health_check::Probe::Tcp(health_check::Tcp {
                port: (*port).into(),
            }),
        };
        Self {
            probe: Some(probe),
            interval_ms: field::to_millis(domain.interval),
            timeout_ms: field::to_millis(domain.timeout),
            retries: domain.retries,
            start_period_ms: field::to_millis(domain.start_period),
        }
    }
}

impl TryFrom<v1::HealthCheck> for HealthCheck {
    type Error = ConvertError;
    fn try_from(wire: v1::HealthCheck) -> Result<Self> {
        let probe = match field::present("probe", wire.probe)? {
            health_check::Probe::Command(command) => Probe::Command {
                argv: command.argv,
                shell: command.shell,
            },
            health_check::Probe::Http(http) => Probe::Http {
                port: field::port("probe.http.port", http.port)?,
                path: http.path,
            },
            health_check::Probe::Tcp(tcp) => Probe::Tcp {
                port: field::port("probe.tcp.port", tcp.port)?,
            },
        };
        Ok(Self {
            probe,
            interval: field::duration("interval_ms", wire.interval_ms)?,
            timeout: field::duration("timeout_ms", wire.timeout_ms)?,
            retries: wire.retries,
            start_period: field::duration("start_period_ms", wire.start_period_ms)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timing_is_read_where_a_leader_of_the_previous_release_sends_it() {
        let timing = HealthTiming {
            retries: Some(9),
            ..HealthTiming::default()
        };
        let from_image = health_policy::FromImage {
            timing: Some(timing.into()),
        };
        let wire = v1::HealthPolicy {
            policy: Some(health_policy::Policy::FromImage(from_image)),
        };
        let settings = HealthSettings::try_from(wire).expect("a valid policy");
        assert_eq!(settings.1.retries, Some(9));
    }
}
