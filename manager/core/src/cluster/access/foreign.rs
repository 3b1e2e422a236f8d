//! The DNS names and hosts of the services that a token does not cover. Whoever shares one gets their traffic.

use std::collections::BTreeSet;

use muster_types::{access::AccessToken, route::wildcard_of, service::ServiceSpec, stack::owner};

use crate::state::State;

#[derive(Debug, Default)]
pub(super) struct ForeignNames<'a> {
    pub(super) networks: BTreeSet<&'a str>,
    /// In lower case. Short names are left out, because each stack resolves its own first.
    names: BTreeSet<String>,
    hosts: BTreeSet<String>,
    specs: Vec<&'a ServiceSpec>,
}

/// Returns the names that a service has in all its networks besides its own: its short name and its host name.
pub(super) fn implicit_names(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let short = spec.name_in_stack().map(|(_, short)| short);
    short
        .into_iter()
        .chain(spec.task.container.hostname.as_deref())
}

impl<'a> ForeignNames<'a> {
    pub(super) fn new(state: &'a State, token: &AccessToken) -> Self {
        let mut all = Self::default();
        let specs = state.services().map(|service| &service.spec);
        for spec in specs.filter(|spec| !token.covers(owner(&spec.labels))) {
            all.specs.push(spec);
            for attachment in &spec.task.networks {
                all.networks.insert(&attachment.network);
                let aliases = attachment
                    .aliases
                    .iter()
                    .filter(|alias| !spec.is_short_name(alias));
                all.names.extend(
                    aliases
                        .chain([&spec.name])
                        .map(|name| name.to_ascii_lowercase()),
                );
            }
            let rules = spec.labels.iter().filter(|(key, _)| key.ends_with(".rule"));
            let quoted = rules.flat_map(|(_, rule)| rule.split(['`', '"']).skip(1).step_by(2));
            let routed = spec.endpoint.routes.iter().map(|route| route.host.as_str());
            all.hosts
                .extend(routed.chain(quoted).map(str::to_ascii_lowercase));
        }
        all
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.names.contains(&name.to_ascii_lowercase())
    }

    /// Returns whether a client in the network finds one of these services under its short name or host name. A client
    /// of the same stack is left out, because it resolves its own names first.
    pub(super) fn resolves(&self, network: &str, name: &str) -> bool {
        let is_in =
            |spec: &ServiceSpec, network: &str| spec.task.network_names().any(|own| own == network);
        let has_name =
            |spec: &&&ServiceSpec| implicit_names(spec).any(|own| own.eq_ignore_ascii_case(name));
        self.specs.iter().filter(has_name).any(|holder| {
            is_in(holder, network)
                || self.specs.iter().any(|client| {
                    is_in(client, network)
                        && owner(&client.labels)
                            .is_none_or(|own| Some(own) != owner(&holder.labels))
                        && client.task.network_names().any(|own| is_in(holder, own))
                })
        })
    }

    /// Returns the hosts whose requests a route for `host` would share.
    pub(super) fn hosts_shared_with<'h>(&'h self, host: &'h str) -> Vec<&'h str> {
        let is_taken = self.hosts.contains(host)
            || wildcard_of(host).is_some_and(|all| self.hosts.contains(&all));
        let below = self
            .hosts
            .iter()
            .filter(|other| host.starts_with('*') && wildcard_of(other).as_deref() == Some(host));
        below
            .map(String::as_str)
            .chain(is_taken.then_some(host))
            .collect()
    }
}
