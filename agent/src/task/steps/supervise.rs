//! Supervises a running container. Waits for its exit, probes its health, and watches for orders to
//! stop.

use std::{net::IpAddr, sync::Arc};

use futures_util::{StreamExt, stream};
use muster_types::members::CheckKind;
use tokio::time::Instant;
use tracing::warn;

use crate::{
    executor::{ContainerId, ContainerState, Executor, ExecutorError, Exit},
    health::{
        checkup::{HealthFinding, HealthMonitor, PriorHealth},
        probe::ProbeTarget,
        published_ports::{PortVerdict, PublishedPortProber},
        routed_ports::RoutedPortProber,
        traffic,
    },
    ingress,
    task::{
        actor::Actor, after_error::TaskOperation, deadlines::SHORT_STEP, machine::Phase,
        outcome::TaskOutcome,
    },
};

/// Everything that can happen to a running container.
enum ContainerEvent {
    StopOrdered,
    Exited(Result<Exit, ExecutorError>),
    Examined(HealthFinding),
    Checked(CheckKind, Result<(), String>),
    RoutesProbed(Result<(), String>),
    PortsProbed(PortVerdict),
    NetworkLost,
    /// The fence has frozen or thawed it.
    FenceChanged,
}

/// The last verdicts of a container's checks. A check that the task does not have passes, except for the primary check.
struct CheckVerdicts {
    is_healthy: bool,
    is_ready: bool,
    serves_routes: bool,
    /// It listens at the published ports at which its predecessor did.
    serves_ports: bool,
    is_primary: bool,
    /// The output of the readiness check while it fails.
    why_unready: Option<String>,
    route_fault: Option<String>,
    port_fault: Option<String>,
}

/// The state that is found once an unavailable engine responds again.
enum Reconnect {
    /// The container is there, as far as is known.
    Container,
    /// The container was removed while the engine was available.
    Nothing,
    /// The container is gone, or is in a state as if it had never run.
    ContainerLost,
}

/// Returns the next finding. Pending if there is no health check.
async fn examined(checkup: &mut Option<HealthMonitor>) -> HealthFinding {
    match checkup {
        Some(checkup) => checkup.finding().await,
        None => std::future::pending().await,
    }
}

impl Actor {
    /// Returns when the container has exited, must stop, or is unhealthy. The
    /// task becomes Running on the way.
    pub(crate) async fn supervise(&mut self) {
        let Some(container) = self.container() else {
            return self.vanished().await;
        };
        let executor = self.context.executor.clone();
        let mut checkup = self.checkup(&executor, &container);
        if self.phase == Phase::Running {
            self.offer();
        }
        let checks = self.spec().checks;
        let freezes = self.context.volumes.freezes.clone();
        let status = &self.reporter.status;
        let mut verdicts = CheckVerdicts {
            is_healthy: checkup.is_none() || self.phase == Phase::Running,
            is_ready: checks.ready.is_none() || status.is_ready(),
            is_primary: status.checks.primary_since.is_some(),
            serves_routes: true,
            serves_ports: true,
            why_unready: None,
            route_fault: None,
            port_fault: None,
        };
        let target = ProbeTarget {
            container: &container,
            address: status.address,
        };
        let mut changes = stream::select_all(checks.iter().map(|(kind, check)| {
            let own = traffic::verdicts(&*executor, &freezes, target, check);
            own.map(move |verdict| ContainerEvent::Checked(kind, verdict))
                .boxed()
        }));
        // Simulated containers have no image, and listen nowhere.
        if let Some(address) = target.address.filter(|_| executor.images().is_some()) {
            let ingress = self.context.ingress.clone();
            let service = self.assignment().service_id;
            let sidecar_steps = self.context.network_owners.sidecar_steps.subscribe();
            let prober =
                RoutedPortProber::new(ingress, service, self.task(), address, sidecar_steps);
            let has_checks = checkup.is_some() || !changes.is_empty();
            // A standby need not listen.
            let must_listen = !has_checks || prober.is_updating() && checks.primary.is_none();
            let is_awaited =
                must_listen && self.phase != Phase::Running && !prober.unproven().is_empty();
            verdicts.serves_routes = !is_awaited;
            changes.push(
                prober
                    .verdicts(is_awaited, has_checks)
                    .map(ContainerEvent::RoutesProbed)
                    .boxed(),
            );
            let awaits_ports =
                self.phase != Phase::Running && !self.assignment().awaited_ports.is_empty();
            verdicts.serves_ports = !awaits_ports;
            let port_verdicts = self.port_prober(&container, address).verdicts(awaits_ports);
            changes.push(port_verdicts.map(ContainerEvent::PortsProbed).boxed());
        }
        if checkup.is_none() {
            self.follow(&verdicts).await;
        }
        let mut stop = self.stop_signal();
        let mut exited = executor.wait(&container);
        let is_sidecar = self.owner_service().is_some();
        let mut owner_exit = std::pin::pin!(super::sidecar::owner_exit(&*executor, &container));
        let fence = self.context.fence.clone();
        let task = self.task();
        loop {
            let is_frozen = self.reporter.is_frozen;
            let event = tokio::select! {
                biased;
                () = stop.given() => ContainerEvent::StopOrdered,
                result = &mut exited => ContainerEvent::Exited(result),
                () = &mut owner_exit, if is_sidecar => ContainerEvent::NetworkLost,
                () = fence.until_frozen_is(task, !is_frozen) => ContainerEvent::FenceChanged,
                finding = examined(&mut checkup) => ContainerEvent::Examined(finding),
                Some(checked) = changes.next() => checked,
            };
            match event {
                ContainerEvent::StopOrdered => return,
                ContainerEvent::FenceChanged => self.reporter.set_frozen(!is_frozen),
                ContainerEvent::NetworkLost => {
                    self.has_lost_network = true;
                    self.leave();
                }
                ContainerEvent::Exited(Ok(exit)) => return self.finish(&exit).await,
                ContainerEvent::Exited(Err(error)) => match self.regain(&container, error).await {
                    Reconnect::Container => exited = executor.wait(&container),
                    Reconnect::Nothing => return self.vanished().await,
                    Reconnect::ContainerLost => {
                        return self.without_container(TaskOutcome::by_engine()).await;
                    }
                },
                ContainerEvent::Examined(finding) => {
                    let retries = checkup.as_ref().map_or(0, HealthMonitor::retries);
                    self.handle_finding(finding, retries, &mut verdicts).await;
                }
                ContainerEvent::RoutesProbed(verdict) => {
                    verdicts.serves_routes = verdict.is_ok();
                    verdicts.route_fault = verdict.err();
                    self.follow(&verdicts).await;
                }
                ContainerEvent::PortsProbed(verdict) => {
                    self.handle_ports(verdict, &mut verdicts).await
                }
                ContainerEvent::Checked(kind, verdict) => {
                    match kind {
                        CheckKind::Ready => {
                            verdicts.is_ready = verdict.is_ok();
                            verdicts.why_unready = verdict.err();
                        }
                        CheckKind::Primary => verdicts.is_primary = verdict.is_ok(),
                    }
                    self.follow(&verdicts).await;
                }
            }
            if self.phase == Phase::Leaving {
                return;
            }
        }
    }

    fn port_prober(&self, container: &ContainerId, address: IpAddr) -> PublishedPortProber {
        let orders = self.orders.clone();
        PublishedPortProber::new(
            self.context.ingress.clone(),
            self.context.executor.clone(),
            container.clone(),
            address,
            Box::new(move || orders.borrow().assignment.clone()),
        )
    }

    fn checkup(
        &self,
        executor: &Arc<dyn Executor>,
        container: &ContainerId,
    ) -> Option<HealthMonitor> {
        let check = self.check()?;
        let before = if self.phase == Phase::Running {
            PriorHealth::Passed
        } else {
            PriorHealth::NeverPassed
        };
        let address = self.reporter.status.address;
        Some(HealthMonitor::new(
            executor.clone(),
            container.clone(),
            address,
            check,
            self.started,
            before,
            self.context.volumes.freezes.clone(),
        ))
    }

    /// Adds the task to the ingress. This happens before the managers can learn that it is ready,
    /// because connections from other nodes may arrive as soon as they do.
    fn offer(&self) {
        if let Some(address) = self.reporter.status.address {
            let assignment = self.assignment();
            let is_in_project_network =
                assignment.template.spec.has_compose_semantics && !assignment.networks.is_empty();
            self.context.ingress.offer(
                self.task(),
                assignment.service_id,
                address,
                is_in_project_network,
            );
        }
    }

    /// Reports what the checks have found. The task becomes Running once it is both healthy and ready.
    async fn follow(&mut self, verdicts: &CheckVerdicts) {
        let passes = verdicts.is_healthy
            && verdicts.is_ready
            && verdicts.serves_routes
            && verdicts.serves_ports;
        if let Some(why) = verdicts
            .why_unready
            .as_ref()
            .or(verdicts.route_fault.as_ref())
            .or(verdicts.port_fault.as_ref())
            .filter(|_| verdicts.is_healthy)
        {
            self.reporter
                .hindered(format!("readiness check failed: {why}"));
        }
        if !passes && self.phase != Phase::Running {
            return;
        }
        // This node's ingress avoids the task also while the managers are away.
        let health = if passes {
            ingress::Health::Healthy
        } else {
            ingress::Health::Unhealthy
        };
        self.context.ingress.set_health(self.task(), health);
        if passes {
            self.recovered();
        }
        self.offer();
        self.reporter
            .running(verdicts.is_ready, verdicts.is_primary)
            .await;
        self.phase = Phase::Running;
    }

    /// Waits for an engine that went away while the container ran. Returns once the engine is back
    /// or the task must stop.
    async fn regain(&mut self, container: &ContainerId, error: ExecutorError) -> Reconnect {
        let mut error = error;
        let mut tries = 0;
        let mut was_away = false;
        loop {
            tries += 1;
            was_away |= matches!(error, ExecutorError::Unavailable(_));
            match self.judged(TaskOperation::Watching, &error, tries).await {
                // The container may have been cleaned up after the engine had stopped it.
                Some(_) if was_away => return Reconnect::ContainerLost,
                Some(_) => return Reconnect::Nothing,
                None if self.wanted().is_stop() => return Reconnect::Container,
                None => {}
            }
            match self.context.executor.inspect(container).await {
                Ok(ContainerState::Running { .. } | ContainerState::Exited(_)) => {
                    self.recovered();
                    return Reconnect::Container;
                }
                // This is the state after the engine itself was restored to an earlier time. The
                // task does not run in it.
                Ok(ContainerState::Created) => return Reconnect::ContainerLost,
                Err(next) => error = next,
            }
        }
    }

    async fn handle_finding(
        &mut self,
        finding: HealthFinding,
        retries: u32,
        verdicts: &mut CheckVerdicts,
    ) {
        let task = self.task();
        if !matches!(finding, HealthFinding::NotRun(_)) {
            verdicts.is_healthy = finding == HealthFinding::Healthy;
            self.context.deadlines.set(task, None);
        }
        match finding {
            HealthFinding::NotRun(why) => {
                self.context.deadlines.keep_or_set(task, SHORT_STEP);
                if self.phase != Phase::Running {
                    self.reporter
                        .hindered(format!("its node cannot run the health check: {why}"));
                }
            }
            HealthFinding::Starting(None) => {}
            HealthFinding::Starting(Some(why)) => {
                self.reporter.hindered(format!("not ready yet: {why}"))
            }
            HealthFinding::Healthy => self.follow(verdicts).await,
            HealthFinding::Failing(failures, output) => {
                self.context
                    .ingress
                    .set_health(task, ingress::Health::Unhealthy);
                self.reporter.hindered(format!(
                    "health check failed {failures} of {retries}: {output}"
                ));
            }
            HealthFinding::Unhealthy(output) => self.stop_unhealthy(output),
        }
    }

    async fn handle_ports(&mut self, verdict: PortVerdict, verdicts: &mut CheckVerdicts) {
        verdicts.port_fault = match verdict {
            PortVerdict::Listens => None,
            // A task whose checks do not pass yet may still be starting.
            PortVerdict::Misplaced(why) if verdicts.is_healthy && verdicts.is_ready => {
                return self.stop_unhealthy(why);
            }
            PortVerdict::Waiting(why) | PortVerdict::Misplaced(why) => Some(why),
        };
        verdicts.serves_ports = verdicts.port_fault.is_none();
        self.follow(verdicts).await;
    }

    fn stop_unhealthy(&mut self, reason: String) {
        let task = self.task();
        warn!(%task, reason = reason.as_str(), "unhealthy; the task is stopped");
        drop(self.context.drain(task));
        self.unhealthy = Some(reason);
        self.leaving_since = Instant::now();
        self.phase = Phase::Leaving;
    }
}
