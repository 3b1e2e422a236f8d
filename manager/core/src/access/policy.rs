//! Decides which grants a spec needs before a token without the role admin may deploy it.
//!
//! Whoever may deploy any spec is root on every host. Each field of a spec is therefore named here, and a new one does
//! not compile until it is judged. Control over a service also comes from `exec`, and from its secrets, configs and
//! volumes, so those need the grants of the services that they lead to.
//!
//! An object belongs to the stack in its label, which tokens cannot change. Its name counts only when it is created.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::{AccessToken, EVERY_STACK, Grant, GrantKind, GuardedSetting},
    backup,
    container::ContainerSpec,
    endpoint::EndpointSpec,
    engine_options::EngineOptions,
    file::FileKind,
    mount::{BindOptions, Mount, MountSource, VolumeOptions},
    network::{NetworkAttachment, NetworkSpec},
    route::{Route, wildcard_of},
    service::ServiceSpec,
    show::shell_word,
    stack::owner,
    task::TaskSpec,
    volume::VolumeCopy,
};

use crate::state::State;

/// Placeholders whose values a deployer does not choose.
const SAFE_PLACEHOLDERS: [&str; 4] = [
    "{{.Task.Slot}}",
    "{{.Task.ID}}",
    "{{.Node.ID}}",
    "{{.Node.Hostname}}",
];
/// Sysctls that apply to a container's own namespaces.
const NAMESPACED_SYSCTLS: [&str; 5] = [
    "net.",
    "kernel.shm",
    "kernel.msg",
    "kernel.sem",
    "fs.mqueue.",
];
/// Maximum number of grants in one message.
const SHOWN_MAX: usize = 20;

/// Collects the missing grants of one request.
#[derive(Debug)]
pub struct PolicyCheck<'a> {
    state: &'a State,
    token: &'a AccessToken,
    known_stacks: BTreeSet<&'a str>,
    /// The named volumes of all services.
    mounts: Vec<(&'a str, &'a ServiceSpec)>,
    visited: BTreeSet<&'a str>,
    /// By stack.
    pub missing: BTreeMap<String, BTreeSet<Grant>>,
}

#[must_use]
pub fn kind_of(file: FileKind) -> GrantKind {
    match file {
        FileKind::Secret => GrantKind::Secret,
        FileKind::Config => GrantKind::Config,
    }
}

fn stack_of(spec: &ServiceSpec) -> &str {
    owner(&spec.labels).unwrap_or(EVERY_STACK)
}

/// Returns whether a name of a volume can become the other one when its placeholders are filled.
fn can_become(name: &str, other: &str) -> bool {
    name == other
        || name
            .split_once("{{")
            .is_some_and(|(start, _)| !start.is_empty() && other.starts_with(start))
}

impl<'a> PolicyCheck<'a> {
    #[must_use]
    pub fn new(state: &'a State, token: &'a AccessToken) -> Self {
        let access = state.access();
        let named = access
            .tokens
            .values()
            .flat_map(|token| &token.stacks)
            .chain(access.grants.keys());
        let labels = state
            .services()
            .map(|service| &service.spec.labels)
            .chain(state.volumes().pinned().map(|volume| &volume.labels));
        let mounts = state.services().flat_map(|service| {
            service
                .spec
                .task
                .container
                .mounts
                .iter()
                .filter_map(|mount| match &mount.source {
                    MountSource::Volume { name, .. } => Some((name.as_str(), &service.spec)),
                    MountSource::Bind { .. } | MountSource::Tmpfs { .. } => None,
                })
        });
        Self {
            state,
            token,
            known_stacks: named
                .chain(state.stacks().map(|stack| &stack.name))
                .map(String::as_str)
                .chain(labels.filter_map(owner))
                .collect(),
            mounts: mounts.collect(),
            visited: BTreeSet::new(),
            missing: BTreeMap::new(),
        }
    }

    /// Returns the command that grants what is missing, if anything is.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let (stack, grants) = self.missing.iter().find(|(_, grants)| !grants.is_empty())?;
        let flags: Vec<String> = grants
            .iter()
            .take(SHOWN_MAX)
            .map(ToString::to_string)
            .collect();
        Some(format!(
            "muster stack allow {} {}",
            shell_word(stack),
            flags.join(" ")
        ))
    }

    /// Returns whether the stack may give a new object this name. `shop_x_db` is not for `shop` once `shop_x` is known.
    #[must_use]
    pub fn may_name(&self, stack: &str, name: &str) -> bool {
        let stacks = name.rmatch_indices('_').map(|(end, _)| &name[..end]);
        self.token.stacks.is_empty()
            || stacks
                .into_iter()
                .find(|other| self.known_stacks.contains(other))
                == Some(stack)
    }

    pub fn need(&mut self, stack: &str, grant: Grant) {
        if !self
            .state
            .access()
            .grants_of(stack)
            .any(|granted| granted.includes(&grant))
        {
            self.missing
                .entry(stack.to_owned())
                .or_default()
                .insert(grant);
        }
    }

    fn need_if(&mut self, is_used: bool, stack: &str, setting: GuardedSetting) {
        if is_used {
            self.need(stack, setting.into());
        }
    }

    /// Checks a network, secret or config, which has these labels if it exists. Returns whether it is the token's own.
    fn reference(
        &mut self,
        stack: &str,
        grant: Grant,
        labels: Option<&BTreeMap<String, String>>,
    ) -> bool {
        let is_own = match labels {
            _ if grant.kind == GrantKind::Secret
                && self.state.access().webhook_with(&grant.value).is_some() =>
            {
                false
            }
            Some(labels) => self.token.covers(owner(labels)),
            // The request creates it, or gets the usual error later.
            None => self.may_name(stack, &grant.value),
        };
        if !is_own {
            self.need(stack, grant);
        }
        is_own
    }

    fn file(&mut self, stack: &str, kind: FileKind, name: &str) {
        let labels = self
            .state
            .file_named(kind, name)
            .map(|file| &file.spec.labels);
        self.reference(stack, Grant::new(kind_of(kind), name), labels);
    }

    /// Checks a spec that the token sends.
    pub fn spec(&mut self, spec: &ServiceSpec) {
        let ServiceSpec {
            labels,
            task,
            endpoint:
                EndpointSpec {
                    ports,
                    routes,
                    mode: _,
                },
            // The guard checks the name, and drops what a client of Docker's API would have written.
            name: _,
            as_written: _,
            // These affect only the service's own tasks.
            mode: _,
            update: _,
            rollback: _,
            credentials: _,
        } = spec;
        let stack = stack_of(spec);
        self.task(spec, task);
        for port in ports {
            let (first, last) = EndpointSpec::DYNAMIC_PORTS.into_inner();
            let value = if port.published == 0 {
                format!("{first}-{last}")
            } else {
                port.published.to_string()
            };
            self.need(stack, Grant::new(GrantKind::Port, &value));
        }
        routes.iter().for_each(|route| self.route(stack, route));
        for (key, value) in labels.iter().chain(&task.container.labels) {
            self.need_if(
                key.to_ascii_lowercase().starts_with("traefik."),
                stack,
                GuardedSetting::TraefikLabels,
            );
            if key.starts_with(backup::LABEL_PREFIX) && key.ends_with(".store") {
                self.need(stack, Grant::new(GrantKind::BackupStore, value));
            }
        }
    }

    fn route(&mut self, stack: &str, route: &Route) {
        // The other fields apply within the host.
        let Route {
            host,
            basic_auth,
            path: _,
            port: _,
            protocol: _,
            strip_path: _,
            redirect: _,
            tls: _,
            allow: _,
            sticky: _,
        } = route;
        basic_auth
            .iter()
            .for_each(|secret| self.file(stack, FileKind::Secret, secret));
        // A wildcard does not grant the hosts of other stacks, because a longer path would take their requests.
        let (grant, wildcard) = (Grant::new(GrantKind::Route, host), wildcard_of(host));
        let is_shared =
            self.state
                .services()
                .map(|service| &service.spec)
                .any(|other| {
                    let in_rule = |(key, rule): (&String, &String)| {
                        key.ends_with(".rule") && rule.to_ascii_lowercase().contains(host)
                    };
                    let has_host =
                        other.endpoint.routes.iter().any(|route| {
                            route.host == *host || Some(&route.host) == wildcard.as_ref()
                        });
                    (has_host || other.labels.iter().any(in_rule))
                        && !self.token.covers(owner(&other.labels))
                });
        if is_shared
            && !self
                .state
                .access()
                .grants_of(stack)
                .any(|granted| *granted == grant)
        {
            self.missing
                .entry(stack.to_owned())
                .or_default()
                .insert(grant);
        } else {
            self.need(stack, grant);
        }
    }

    /// Checks a running service over which the request gives control. An admin may have deployed it.
    pub fn present(&mut self, spec: &'a ServiceSpec) {
        if self.token.covers(owner(&spec.labels)) && self.visited.insert(&spec.name) {
            self.own_task(spec, &spec.task);
        }
    }

    /// Checks the services that read a secret or config.
    pub fn readers(&mut self, kind: FileKind, name: &str) {
        for service in self.state.services() {
            if service
                .spec
                .task
                .container
                .files
                .iter()
                .any(|file| file.kind == kind && file.name == name)
            {
                self.present(&service.spec);
            }
        }
    }

    /// Checks a task of the service, and the services that read what it writes to volumes.
    pub fn task(&mut self, service: &ServiceSpec, task: &TaskSpec) {
        self.own_task(service, task);
        for mount in task
            .container
            .mounts
            .iter()
            .filter(|mount| mount.is_exclusive())
        {
            if let MountSource::Volume { name, .. } = &mount.source {
                self.users_of(name)
                    .into_iter()
                    .for_each(|user| self.present(user));
            }
        }
    }

    fn own_task(&mut self, service: &ServiceSpec, task: &TaskSpec) {
        // There are no quotas, and every node takes the tasks of every stack.
        let TaskSpec {
            container,
            networks,
            resources: _,
            restart: _,
            placement: _,
            force_update: _,
            on_isolation: _,
        } = task;
        let stack = stack_of(service);
        self.container(stack, container);
        for NetworkAttachment { network, aliases } in networks {
            let labels = self
                .state
                .network_named(network)
                .map(|network| &network.spec.labels);
            if !self.reference(stack, Grant::new(GrantKind::Network, network), labels) {
                // Any other name could take the traffic of the stacks that share the network.
                let is_own = |name: &String| {
                    !name.contains(['.', '{'])
                        && (service.is_short_name(name) || self.may_name(stack, name))
                };
                self.need_if(
                    !aliases.iter().chain(&container.hostname).all(is_own),
                    stack,
                    GuardedSetting::Aliases,
                );
            }
        }
    }

    fn container(&mut self, stack: &str, container: &ContainerSpec) {
        let ContainerSpec {
            mounts,
            cap_add,
            ulimits,
            dns,
            files,
            no_new_privileges,
            options:
                EngineOptions {
                    sysctls,
                    log,
                    oom_score_adj,
                    host_network,
                    tty: _,
                    stdin_open: _,
                    groups: _,
                },
            // Checked with the service's labels and networks.
            labels: _,
            hostname: _,
            // Images belong to no stack.
            image: _,
            pin: _,
            // These apply inside the container.
            entrypoint: _,
            args: _,
            env: _,
            workdir: _,
            user: _,
            read_only: _,
            init: _,
            cap_drop: _,
            stop_signal: _,
            stop_grace_period: _,
            health: _,
            health_timing: _,
            hosts: _,
        } = container;
        mounts.iter().for_each(|mount| self.mount(stack, mount));
        cap_add
            .iter()
            .for_each(|name| self.need(stack, Grant::new(GrantKind::Capability, name)));
        for file in files {
            self.file(stack, file.kind, &file.name);
            if let Some(pinned) = file.pin.and_then(|pin| self.state.file(pin.file_id)) {
                self.file(stack, pinned.spec.kind, &pinned.spec.name);
            }
        }
        let is_restricted = self
            .state
            .cluster()
            .is_some_and(|cluster| cluster.spec.no_new_privileges);
        let is_namespaced = |key: &String| {
            !key.contains('/')
                && NAMESPACED_SYSCTLS
                    .iter()
                    .any(|start| key.starts_with(start))
        };
        let keeps_logs = matches!(log.name.as_str(), "json-file" | "local" | "none")
            || log.name.is_empty() && log.options.keys().all(|key| key.starts_with("max-"));
        for (is_used, setting) in [
            (*host_network, GuardedSetting::HostNetwork),
            // The DNS server of a network forwards from the host's namespace.
            (
                dns.servers
                    .iter()
                    .map(|ip| ip.to_canonical())
                    .any(|ip| ip.is_loopback() || ip.is_unspecified()),
                GuardedSetting::HostDns,
            ),
            (!keeps_logs, GuardedSetting::LogDriver),
            (
                *oom_score_adj < 0
                    || ulimits
                        .iter()
                        .any(|limit| matches!(limit.name.as_str(), "rtprio" | "nice")),
                GuardedSetting::Priority,
            ),
            (!sysctls.keys().all(is_namespaced), GuardedSetting::Sysctls),
            (
                is_restricted && *no_new_privileges == Some(false),
                GuardedSetting::NewPrivileges,
            ),
        ] {
            self.need_if(is_used, stack, setting);
        }
    }

    fn mount(
        &mut self,
        stack: &str,
        Mount {
            source,
            read_only,
            target: _,
        }: &Mount,
    ) {
        match source {
            // Propagation has an effect only with CAP_SYS_ADMIN.
            MountSource::Bind {
                path,
                options:
                    BindOptions {
                        propagation: _,
                        create_source: _,
                    },
            } => {
                // The suffix keeps a path that ends in `:ro` apart from the grant of a read-only mount.
                let suffix = if *read_only {
                    ":ro"
                } else if path.contains(":ro") {
                    ":rw"
                } else {
                    ""
                };
                self.need(
                    stack,
                    Grant::new(GrantKind::Bind, &format!("{path}{suffix}")),
                );
            }
            MountSource::Tmpfs {
                options,
                size_bytes: _,
                mode: _,
            } => {
                self.need_if(
                    options.iter().any(|option| option == "dev"),
                    stack,
                    GuardedSetting::DeviceFiles,
                );
            }
            // The planner overwrites the stack in the labels.
            MountSource::Volume {
                name,
                options:
                    options @ VolumeOptions {
                        driver: _,
                        driver_options: _,
                        labels: _,
                        no_copy: _,
                    },
            } => {
                self.need_if(!options.is_local(), stack, GuardedSetting::VolumeDriver);
                if !name.is_empty() {
                    self.volume(stack, name);
                }
            }
        }
    }

    fn users_of(&self, volume: &str) -> Vec<&'a ServiceSpec> {
        let users = self
            .mounts
            .iter()
            .filter(|(name, _)| can_become(name, volume) || can_become(volume, name));
        users.map(|(_, spec)| *spec).collect()
    }

    /// Checks a volume. A name with placeholders stands for all volumes that begin as it does.
    pub fn volume(&mut self, stack: &str, name: &str) {
        let volumes = self.state.volumes();
        let mut names = vec![name];
        let mut is_own = true;
        if let Some((start, _)) = name.split_once("{{") {
            let known = volumes
                .pinned()
                .map(|volume| volume.name.as_str())
                .chain(volumes.reported_names());
            names.extend(known.filter(|known| known.starts_with(start)));
            let rest = SAFE_PLACEHOLDERS
                .iter()
                .fold(name.replace(' ', ""), |rest, safe| rest.replace(safe, ""));
            is_own = !rest.contains("{{");
        }
        for name in names {
            // An engine uses an existing volume with the options of its creation.
            self.need_if(
                volumes
                    .copies(name)
                    .any(|(_, copy)| copy == VolumeCopy::Remote),
                stack,
                GuardedSetting::VolumeDriver,
            );
            is_own &= self.token.stacks.is_empty()
                || match (volumes.get(name), self.users_of(name).as_slice()) {
                    (Some(pinned), _) => self.token.covers(owner(&pinned.labels)),
                    (None, []) => {
                        volumes.copies(name).next().is_none() && self.may_name(stack, name)
                    }
                    (None, users) => {
                        self.may_name(stack, name)
                            && users
                                .iter()
                                .all(|user| self.token.covers(owner(&user.labels)))
                    }
                };
        }
        if !is_own {
            self.need(stack, Grant::new(GrantKind::Volume, name));
        }
    }

    /// Checks a network that the request creates.
    pub fn network(&mut self, stack: &str, network: &NetworkSpec) {
        // A subnet becomes a route of the host. The other fields apply within the network.
        let NetworkSpec {
            subnet,
            name: _,
            labels: _,
            gateway: _,
            ip_range: _,
            internal: _,
            attachable: _,
            encrypted: _,
            mtu: _,
            as_written: _,
        } = network;
        self.need_if(subnet.is_some(), stack, GuardedSetting::Subnets);
    }
}
