//! Keeps ports and routes within what all nodes know during an upgrade.

use muster_core::{formats::PROVENANCE, state::State};
use muster_types::{
    service::{Service, ServiceSpec},
    task::SettingsLevel,
};
use tonic::Status;

use crate::api::control::{Control, lookup};

impl Control {
    /// An older node would reject the requests that other nodes have for its tasks.
    pub(in crate::api::control) fn check_nodes_serve_routes(&self) -> Result<(), Status> {
        let older = self.handle.sessions.nodes_without_routes();
        let name = older.into_iter().find_map(|node| {
            self.handle
                .replica
                .read(|state| Some(lookup::name(state, state.node(node)?)))
        });
        name.map_or(Ok(()), |name| {
            Err(Status::failed_precondition(format!(
                "node {name} runs a version of muster without routes; upgrade it first"
            )))
        })
    }

    /// An older node would also reject the connections of a port that has an address, and close a route with options.
    pub(in crate::api::control) fn check_nodes_know_endpoint(
        &self,
        spec: &ServiceSpec,
        current: Option<&Service>,
    ) -> Result<(), Status> {
        let gains = |has: fn(&ServiceSpec) -> bool| {
            has(spec) && !current.is_some_and(|current| has(&current.spec))
        };
        let lack = if gains(|spec| spec.endpoint.has_ingress_address()) {
            "cannot limit a port to one address; upgrade it first, or publish the port with mode: host"
        } else if gains(ServiceSpec::has_route_options) {
            "lacks these options of routes; upgrade it first"
        } else {
            return Ok(());
        };
        let mut nodes = self.handle.sessions.settings().into_iter();
        let older = nodes.find(|(_, known)| *known < SettingsLevel::Restrictions);
        let name = |state: &State| Some(lookup::name(state, state.node(older?.0)?));
        self.handle.replica.read(name).map_or(Ok(()), |name| {
            Err(Status::failed_precondition(format!(
                "node {name} runs a version of muster that {lack}"
            )))
        })
    }

    /// Version 0.2 has accepted a port at `0.0.0.0` as one without an address. Returns a warning.
    pub(in crate::api::control) fn widen_ports(
        &self,
        spec: &mut ServiceSpec,
        current: Option<&Service>,
    ) -> Option<String> {
        spec.endpoint
            .ports
            .iter()
            .find(|port| port.is_on_all_ipv4())?;
        let is_mixed = self.handle.replica.read(State::log_format) < PROVENANCE
            || self
                .handle
                .sessions
                .settings()
                .values()
                .any(|known| *known < SettingsLevel::Restrictions);
        (is_mixed && !current.is_some_and(|current| current.spec.endpoint.has_ingress_address())).then(|| {
            spec.endpoint.ports.iter_mut().filter(|port| port.is_on_all_ipv4()).for_each(|port| port.host_ip = None);
            format!("0.0.0.0 does not keep service {} off IPv6 yet; publish it again after the upgrade", spec.name)
        })
    }
}
