//! The grants for how a service is reached: its ports, routes, names and labels. They give its containers nothing, so a
//! change needs them only for what it adds.

use muster_types::{
    access::{Grant, GrantKind, GuardedSetting},
    backup,
    endpoint::EndpointSpec,
    route::Route,
    service::ServiceSpec,
};

use super::{PolicyCheck, stack_of};
use crate::cluster::access::foreign::implicit_names;

/// Returns the labels of the service and of its containers that begin with the prefix.
fn labels<'a>(spec: &'a ServiceSpec, prefix: &str) -> [Vec<(&'a String, &'a String)>; 2] {
    [&spec.labels, &spec.task.container.labels].map(|labels| {
        let all = labels.iter();
        all.filter(|(key, _)| key.to_ascii_lowercase().starts_with(prefix))
            .collect()
    })
}

impl PolicyCheck<'_> {
    pub(super) fn exposure(&mut self, before: Option<&ServiceSpec>, spec: &ServiceSpec) {
        let ServiceSpec {
            endpoint:
                EndpointSpec {
                    ports,
                    routes,
                    mode: _,
                },
            // Checked below, and by `PolicyCheck::task`.
            labels: _,
            task: _,
            // The admission checks these.
            name: _,
            role: _,
            // The guard drops what a client of Docker's API would have written.
            as_written: _,
            // These affect only the service's own tasks.
            runs: _,
            mode: _,
            update: _,
            rollback: _,
            credentials: _,
        } = spec;
        let stack = stack_of(spec);
        let known = before.map(|before| &before.endpoint);
        for port in ports {
            let count = |of: &EndpointSpec| of.ports.iter().filter(|one| *one == port).count();
            if known.is_none_or(|known| count(known) < count(&spec.endpoint)) {
                let (first, last) = EndpointSpec::DYNAMIC_PORTS.into_inner();
                let value = match port.published {
                    0 => format!("{first}-{last}"),
                    published => published.to_string(),
                };
                self.need(stack, Grant::new(GrantKind::Port, &value));
            }
        }
        // A route can protect the paths of another, so they count as a whole.
        if known.is_none_or(|known| known.routes != *routes) {
            routes.iter().for_each(|route| self.route(stack, route));
        }
        let differs =
            |prefix| before.is_none_or(|before| labels(before, prefix) != labels(spec, prefix));
        let has_traefik = !labels(spec, "traefik.").concat().is_empty();
        self.need_if(
            has_traefik && differs("traefik."),
            stack,
            GuardedSetting::TraefikLabels,
        );
        let asks_service = spec
            .labels
            .keys()
            .any(|key| key.to_ascii_lowercase().ends_with(".forwardauth.address"));
        self.need_if(
            asks_service && self.state.routing().settings.traefik_labels && differs("traefik."),
            stack,
            GuardedSetting::ForwardAuth,
        );
        let mounts = &spec.task.container.mounts;
        if differs(backup::LABEL_PREFIX)
            || before.is_some_and(|before| before.task.container.mounts != *mounts)
        {
            self.backup_settings(spec);
            for (key, store) in labels(spec, backup::LABEL_PREFIX).concat() {
                if key.ends_with(".store") {
                    self.need(stack, Grant::new(GrantKind::BackupStore, store));
                }
            }
        }
        self.new_names(before, spec);
    }

    /// A short name or host name stays with the service that had it first.
    fn new_names(&mut self, before: Option<&ServiceSpec>, spec: &ServiceSpec) {
        let names = |spec: &ServiceSpec| -> Vec<(String, String)> {
            let mut names = Vec::new();
            for attachment in &spec.task.networks {
                let aliases = attachment.aliases.iter().map(String::as_str);
                let all = implicit_names(spec).chain(aliases).chain([&*spec.name]);
                names.extend(all.map(|name| (attachment.network.clone(), name.to_owned())));
            }
            names
        };
        let known = before.map(names).unwrap_or_default();
        let mut new = names(spec).into_iter().filter(|one| !known.contains(one));
        let takes_name = new.any(|(network, name)| self.foreign.resolves(&network, &name));
        self.need_if(takes_name, stack_of(spec), GuardedSetting::Aliases);
    }

    fn route(&mut self, stack: &str, route: &Route) {
        // The other fields apply within the host.
        let Route {
            host,
            options,
            // Checked as one of its files.
            basic_auth: _,
            path: _,
            port: _,
            protocol: _,
            strip_path: _,
            redirect: _,
            tls: _,
            allow: _,
            sticky: _,
        } = route;
        route
            .files()
            .for_each(|(kind, name)| self.file(stack, kind, name));
        // Clients get the responses of that service, which may have no route.
        let is_foreign = options.forward_auth.as_ref().is_some_and(|auth| {
            match self.state.service_named(&auth.service) {
                Some(service) => !self
                    .token
                    .covers(muster_types::stack::owner(&service.spec.labels)),
                None => !self.may_name(stack, &auth.service),
            }
        });
        self.need_if(is_foreign, stack, GuardedSetting::ForwardAuth);
        // A wildcard does not grant the hosts of other stacks, because a longer path would take their requests.
        let shared = self.foreign.hosts_shared_with(host).into_iter();
        for grant in shared
            .map(|host| Grant::new(GrantKind::Route, host))
            .collect::<Vec<_>>()
        {
            let mut granted = self.state.access().grants_of(stack);
            if !granted.any(|granted| *granted == grant) {
                self.lack(stack, grant);
            }
        }
        self.need(stack, Grant::new(GrantKind::Route, host));
    }
}
