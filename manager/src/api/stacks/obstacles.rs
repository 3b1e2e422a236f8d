//! Collects the obstacles of a dry run over all stages of its admission, so the user learns of all of them at once.
//!
//! A real deployment stops at the first stage that fails. A dry run continues with what is left of the request, and
//! fails at its end. What a project of Docker Compose holds until it is stopped does not count as an obstacle.

use std::collections::BTreeSet;

use muster_core::{
    stacks::{Conflict, release::DeployRequest, trial},
    state::State,
    volumes::node_name,
};
use muster_proto::v1::{self, deploy_stack_request::Target};
use muster_types::{
    endpoint::{Protocol, PublishMode},
    network::Subnet,
    obstacles, parse,
    stack::ReleaseService,
};
use tonic::{Code, Status};

use super::admission::error_about;
use crate::{api::handling::changes, handle::Handle};

/// The default is that of a real deployment, which collects nothing.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    is_dry_run: bool,
    takeover: v1::Takeover,
    errors: Vec<Status>,
}

impl Obstacles {
    pub(super) fn of_dry_run(request: &v1::DeployStackRequest) -> Self {
        let takeover = match &request.target {
            Some(Target::Spec(spec)) => spec.takeover.clone(),
            Some(Target::RollbackTo(_) | Target::Run(_)) | None => None,
        };
        Self {
            is_dry_run: true,
            takeover: takeover.unwrap_or_default(),
            errors: Vec::new(),
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// Keeps the error for [`Self::conclude`], or returns it if the admission has to stop.
    pub(super) fn defer(&mut self, error: Status) -> Result<(), Status> {
        if !self.is_dry_run || !is_obstacle(&error) {
            return Err(error);
        }
        self.errors.push(error);
        Ok(())
    }

    /// Collects each port of the services that this host cannot open. Returns the ports that the admission must not
    /// check again: those, and the ones that Docker Compose will release.
    pub(super) async fn survey_ports(
        &mut self,
        handle: &Handle,
        services: &[ReleaseService],
    ) -> BTreeSet<(Protocol, u16)> {
        if !self.is_dry_run {
            return BTreeSet::new();
        }
        let node = handle
            .replica
            .read(|state| node_name(state, handle.config.node_id));
        let mut settled_ports = self.released_ports(&node);
        for service in services {
            let spec = &service.spec;
            let held_ports = handle.replica.read(|state| {
                let service = state.service_named(&spec.name);
                service.map(|service| service.ports.clone())
            });
            let held_ports = held_ports.unwrap_or_default();
            for port in &spec.endpoint.ports {
                let key = (port.protocol, port.published);
                if port.mode != PublishMode::Ingress
                    || port.published == 0
                    || settled_ports.contains(&key)
                    || held_ports.iter().any(|held| held.conflicts_with(port))
                {
                    continue;
                }
                let preflight = &handle.config.preflight;
                let check =
                    preflight.check_ingress_port(port.protocol, port.published, port.host_ip);
                if let Err(reason) = check.await {
                    let error = Status::failed_precondition(reason);
                    self.errors
                        .push(error_about(&format!("service {}", spec.name), &error));
                    settled_ports.insert(key);
                }
            }
        }
        settled_ports
    }

    fn released_ports(&self, node: &str) -> BTreeSet<(Protocol, u16)> {
        let mut released = BTreeSet::new();
        let Some(ports) = self.takeover.ports.get(node) else {
            return released;
        };
        for (protocol, numbers) in [(Protocol::Tcp, &ports.tcp), (Protocol::Udp, &ports.udp)] {
            for number in numbers {
                if let Ok(number) = u16::try_from(*number) {
                    released.insert((protocol, number));
                }
            }
        }
        released
    }

    /// Collects the conflicts that would keep the plan from being simulated, and takes their causes out of the request.
    /// `state` is the copy on which the request is planned.
    pub(super) fn take_conflicts(&mut self, state: &mut State, request: &mut DeployRequest) {
        if !self.is_dry_run {
            return;
        }
        let subnets = self.takeover.subnets.iter();
        let subnets: Vec<Subnet> = subnets
            .filter_map(|subnet| parse::subnet(subnet).ok())
            .collect();
        trial::release_host_subnets(state, &subnets);
        let mut conflicts = trial::take_conflicts(state, request);
        let reported = &self.takeover.missing_networks;
        conflicts.retain(
            |conflict| !matches!(conflict, Conflict::NoExternalNetwork(name) if reported.contains(name)),
        );
        if !conflicts.is_empty() {
            let message = changes::nothing_changed(&conflicts);
            self.errors.push(Status::failed_precondition(message));
        }
    }

    /// Returns the outcome of the last stage if no earlier one has failed, and otherwise an error with all obstacles.
    pub(super) fn conclude<T>(mut self, outcome: Result<T, Status>) -> Result<T, Status> {
        if self.errors.is_empty() {
            return outcome;
        }
        if let Err(error) = outcome {
            self.defer(error)?;
        }
        if self.errors.len() == 1 {
            return Err(self.errors.remove(0));
        }
        let mut reasons = Vec::new();
        for error in &self.errors {
            for reason in obstacles::of_message(error.message()) {
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
        }
        let message = changes::nothing_changed(&reasons);
        Err(Status::failed_precondition(message))
    }
}

/// Returns whether the user has to remove the cause. A missing right ends the admission, because further reasons may
/// name objects that the caller does not see.
fn is_obstacle(error: &Status) -> bool {
    matches!(
        error.code(),
        Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound | Code::AlreadyExists
    )
}
