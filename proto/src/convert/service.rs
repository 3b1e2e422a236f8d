//! Services: the spec in both directions, and the service object to the wire.

use muster_types::{
    canary::{CanaryAnalysis, Percent},
    endpoint::{ClosedPort, ClosedReason, EndpointSpec, PortConfig},
    network::EndpointMode,
    parse,
    rollout::UpdateConfig,
    service::{JobRun, Mode, Service, ServiceSpec},
};
use prost::Message;

use super::{ConvertError, Result, field};
use crate::v1::{self, mode};

impl From<&ServiceSpec> for v1::ServiceSpec {
    fn from(domain: &ServiceSpec) -> Self {
        let ServiceSpec {
            name,
            labels: _,
            runs: _,
            role: _,
            task,
            mode,
            update,
            rollback,
            endpoint,
            as_written,
            // No client sees them.
            credentials: _,
        } = domain;
        let texts = endpoint.routes.iter().cloned().map(|mut route| {
            let options = std::mem::take(&mut route.options);
            (route.to_string(), options.to_string())
        });
        let (routes, mut route_options): (_, Vec<_>) = texts.unzip();
        if route_options.iter().all(String::is_empty) {
            route_options.clear();
        }
        Self {
            name: name.clone(),
            labels: domain.all_labels().into_owned(),
            task: Some((task).into()),
            mode: Some((mode).into()),
            update: Some((update).into()),
            rollback: Some((rollback).into()),
            ports: endpoint.ports.iter().map(Into::into).collect(),
            endpoint_mode: match endpoint.mode {
                // Managers of the first release reject no spec for a value that they do not know.
                EndpointMode::VirtualAddress => v1::EndpointMode::Unspecified.into(),
                EndpointMode::RoundRobin => v1::EndpointMode::Dnsrr.into(),
            },
            as_written: Some(as_written.0.clone()),
            routing: Some(v1::ServiceRouting {
                routes,
                route_options,
                analysis: update.analysis.as_ref().map(Into::into),
            }),
        }
    }
}

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::ServiceSpec) -> Result<Self> {
        let mut routing = wire.routing.unwrap_or_default();
        if ![0, routing.routes.len()].contains(&routing.route_options.len()) {
            return Err(ConvertError::new(
                "routing.route_options",
                "needs one entry for each route".to_owned(),
            ));
        }
        for (route, options) in routing.routes.iter_mut().zip(&routing.route_options) {
            route.push_str(options);
        }
        let spec = Self {
            name: wire.name,
            labels: wire.labels,
            runs: Default::default(),
            role: Default::default(),
            task: field::required("task", wire.task)?,
            mode: field::required("mode", wire.mode)?,
            update: UpdateConfig {
                analysis: field::optional("routing.analysis", routing.analysis)?,
                ..field::required("update", wire.update)?
            },
            rollback: field::required("rollback", wire.rollback)?,
            endpoint: EndpointSpec {
                ports: field::list("ports", wire.ports)?,
                routes: field::parsed("routing.routes", &routing.routes, parse::route)?,
                mode: match v1::EndpointMode::try_from(wire.endpoint_mode) {
                    Ok(v1::EndpointMode::Unspecified | v1::EndpointMode::Vip) => {
                        EndpointMode::VirtualAddress
                    }
                    Ok(v1::EndpointMode::Dnsrr) => EndpointMode::RoundRobin,
                    Err(_) => {
                        let wrong = format!(
                            "is {}, which this version does not know",
                            wire.endpoint_mode
                        );
                        return Err(ConvertError::new("endpoint_mode", wrong));
                    }
                },
            },
            as_written: field::as_written(wire.as_written.unwrap_or_default())?,
            credentials: None,
        };
        Ok(spec.read_labels())
    }
}

impl From<&Mode> for v1::Mode {
    fn from(domain: &Mode) -> Self {
        let job = |completions, max_concurrent| Self {
            mode: None,
            job: Some(mode::Job {
                completions,
                max_concurrent,
            }),
        };
        let mode = match *domain {
            Mode::Replicated { replicas } => mode::Mode::Replicated(mode::Replicated { replicas }),
            Mode::Global => mode::Mode::Global(mode::Global {}),
            Mode::ReplicatedJob {
                completions,
                max_concurrent,
            } => return job(Some(completions), max_concurrent),
            Mode::GlobalJob => return job(None, None),
        };
        Self {
            mode: Some(mode),
            job: None,
        }
    }
}

impl TryFrom<v1::Mode> for Mode {
    type Error = ConvertError;
    fn try_from(wire: v1::Mode) -> Result<Self> {
        if let Some(job) = wire.job {
            return Ok(match job.completions {
                Some(completions) => Mode::ReplicatedJob {
                    completions,
                    max_concurrent: job.max_concurrent,
                },
                None => Mode::GlobalJob,
            });
        }
        Ok(match field::present("mode", wire.mode)? {
            mode::Mode::Replicated(replicated) => Mode::Replicated {
                replicas: replicated.replicas,
            },
            mode::Mode::Global(_) => Mode::Global,
        })
    }
}

impl From<&UpdateConfig> for v1::UpdateConfig {
    fn from(domain: &UpdateConfig) -> Self {
        Self {
            parallelism: domain.parallelism,
            delay_ms: field::to_millis(domain.delay),
            failure_action: v1::FailureAction::from(domain.failure_action).into(),
            monitor_ms: field::to_millis(domain.monitor),
            max_failure_ratio: domain.max_failure_ratio,
            order: v1::UpdateOrder::from(domain.order).into(),
            progress_deadline_ms: field::to_millis(domain.progress_deadline),
            canary: domain.canary,
            max_unavailable: domain.max_unavailable,
        }
    }
}

impl TryFrom<v1::UpdateConfig> for UpdateConfig {
    type Error = ConvertError;
    fn try_from(wire: v1::UpdateConfig) -> Result<Self> {
        // Rejects NaN, too.
        if !(0.0..=1.0).contains(&wire.max_failure_ratio) {
            let wrong = format!("is {}, which is not from 0 to 1", wire.max_failure_ratio);
            return Err(ConvertError::new("max_failure_ratio", wrong));
        }
        Ok(Self {
            parallelism: wire.parallelism,
            delay: field::duration("delay_ms", wire.delay_ms)?,
            failure_action: field::choice::<v1::FailureAction, _>(
                "failure_action",
                wire.failure_action,
            )?,
            monitor: field::duration("monitor_ms", wire.monitor_ms)?,
            max_failure_ratio: wire.max_failure_ratio,
            order: field::choice::<v1::UpdateOrder, _>("order", wire.order)?,
            progress_deadline: field::duration("progress_deadline_ms", wire.progress_deadline_ms)?,
            canary: wire.canary,
            max_unavailable: wire.max_unavailable,
            // The spec has it beside the routes.
            analysis: None,
        })
    }
}

impl From<&CanaryAnalysis> for v1::CanaryAnalysis {
    fn from(domain: &CanaryAnalysis) -> Self {
        Self {
            weight: domain.weight.0,
            max_errors: domain.max_errors.0,
            max_slowdown: domain.max_slowdown.0,
            duration_ms: field::to_millis(domain.duration),
        }
    }
}

impl TryFrom<v1::CanaryAnalysis> for CanaryAnalysis {
    type Error = ConvertError;

    fn try_from(wire: v1::CanaryAnalysis) -> Result<Self> {
        Ok(Self {
            weight: Percent(wire.weight),
            max_errors: Percent(wire.max_errors),
            max_slowdown: Percent(wire.max_slowdown),
            duration: field::duration("duration_ms", wire.duration_ms)?,
        })
    }
}

impl From<&PortConfig> for v1::PortConfig {
    fn from(domain: &PortConfig) -> Self {
        Self {
            protocol: v1::Protocol::from(domain.protocol).into(),
            target: domain.target.into(),
            published: domain.published.into(),
            mode: v1::PublishMode::from(domain.mode).into(),
            host_ip: domain.host_ip.map(|ip| ip.to_string()),
        }
    }
}

impl TryFrom<v1::PortConfig> for PortConfig {
    type Error = ConvertError;
    fn try_from(wire: v1::PortConfig) -> Result<Self> {
        Ok(Self {
            protocol: field::choice::<v1::Protocol, _>("protocol", wire.protocol)?,
            target: field::port("target", wire.target)?,
            published: field::port("published", wire.published)?,
            mode: field::choice::<v1::PublishMode, _>("mode", wire.mode)?,
            host_ip: wire
                .host_ip
                .map(|ip| field::text("host_ip", &ip, "an IP address"))
                .transpose()?,
        })
    }
}

impl From<&ClosedPort> for v1::ClosedPort {
    fn from(domain: &ClosedPort) -> Self {
        let error = match &domain.reason {
            ClosedReason::InUse => None,
            ClosedReason::Other(error) => Some(error.clone()),
        };
        Self {
            protocol: v1::Protocol::from(domain.protocol).into(),
            port: domain.port.into(),
            error,
        }
    }
}

impl TryFrom<v1::ClosedPort> for ClosedPort {
    type Error = ConvertError;
    fn try_from(wire: v1::ClosedPort) -> Result<Self> {
        Ok(Self {
            protocol: field::choice::<v1::Protocol, _>("protocol", wire.protocol)?,
            port: field::port("port", wire.port)?,
            reason: wire.error.map_or(ClosedReason::InUse, ClosedReason::Other),
        })
    }
}

impl From<&JobRun> for v1::JobRun {
    fn from(domain: &JobRun) -> Self {
        Self {
            started_at: domain.started_at.millis(),
            completed: u32::try_from(domain.completed.len()).unwrap_or(u32::MAX),
            since: domain.since.0,
            failed: 0,
        }
    }
}

impl From<&Service> for v1::Service {
    fn from(domain: &Service) -> Self {
        Self {
            id: domain.id.to_string(),
            version: domain.version.0,
            created_at: domain.created_at.millis(),
            updated_at: domain.updated_at.millis(),
            spec: Some((&domain.spec).into()),
            previous_spec: domain
                .previous
                .as_ref()
                .map(|previous| (&previous.spec).into()),
            ports: domain.ports.iter().map(Into::into).collect(),
            template_version: domain.template_version.0,
            rollout: domain
                .rollout
                .as_ref()
                .map(|rollout| rollout.as_ref().into()),
            virtual_addresses: domain.virtual_addresses.iter().map(Into::into).collect(),
            run: domain.run.as_deref().map(Into::into),
        }
    }
}

/// Returns the size of the message that carries `spec`. The limit is
/// [`muster_types::validate::SPEC_BYTES_MAX`].
pub fn spec_bytes(spec: &ServiceSpec) -> usize {
    v1::ServiceSpec::from(spec).encoded_len()
}
