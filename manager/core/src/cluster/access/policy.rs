//! Decides which grants a spec needs before a token without the role admin may deploy it.
//!
//! Whoever may deploy any spec is root on every host. Each field of a spec is therefore named here, and a new one does
//! not compile until it is judged. Control over a service also comes from `exec`, and from its secrets, configs and
//! volumes, so those need the grants of the services that they lead to.
//!
//! An object belongs to the stack in its label, which tokens cannot change. Its name counts only when it is created.

mod exposure;
mod missing;
mod mounts;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    access::{AccessToken, EVERY_STACK, Grant, GrantKind, GuardedSetting},
    cluster_image::short_name,
    container::ContainerSpec,
    engine_options::EngineOptions,
    file::FileKind,
    mount::MountSource,
    network::{NetworkAttachment, NetworkSpec},
    pin::full_tag,
    privileges::Privileges,
    service::{Service, ServiceSpec},
    stack::owner,
    task::TaskSpec,
};

pub use self::missing::MissingGrants;
use super::{foreign::ForeignNames, is_cluster_secret};
use crate::{state::State, volumes::owners::volume_name};

/// Sysctls that apply to a container's own namespaces.
const NAMESPACED_SYSCTLS: [&str; 5] = [
    "net.",
    "kernel.shm",
    "kernel.msg",
    "kernel.sem",
    "fs.mqueue.",
];

/// Returns the keys of a Compose file for which [`PolicyCheck`] requires a guarded setting.
fn key_of_setting(setting: GuardedSetting) -> &'static str {
    match setting {
        GuardedSetting::HostNetwork => "network_mode",
        GuardedSetting::HostDns => "dns",
        GuardedSetting::VolumeDriver => "volumes",
        GuardedSetting::LogDriver => "logging",
        GuardedSetting::Priority => "oom_score_adj or ulimits",
        GuardedSetting::Sysctls => "sysctls",
        GuardedSetting::NewPrivileges | GuardedSetting::SecurityOptions => "security_opt",
        GuardedSetting::DeviceFiles => "tmpfs",
        GuardedSetting::Subnets => "networks",
        GuardedSetting::Aliases => "its name, hostname or aliases",
        GuardedSetting::TraefikLabels => "labels",
        GuardedSetting::ForwardAuth => "x-muster.routes",
        GuardedSetting::Resources => "resources",
        GuardedSetting::Privileged => "privileged",
        GuardedSetting::HostPid => "pid",
        GuardedSetting::HostIpc => "ipc",
        GuardedSetting::ForeignBackups => "x-muster.backup",
    }
}

/// Collects the missing grants of one request.
#[derive(Debug)]
pub struct PolicyCheck<'a> {
    state: &'a State,
    token: &'a AccessToken,
    /// In lower case.
    known_stacks: BTreeSet<String>,
    /// The specs that run, or that a failure would bring back without anybody's request.
    in_use: Vec<SpecInUse<'a>>,
    /// The named volumes of those specs.
    mounts: Vec<(String, SpecInUse<'a>)>,
    foreign: ForeignNames<'a>,
    /// The addresses of the specs in use that were checked.
    visited: BTreeSet<usize>,
    /// The service that is being checked.
    subject: Option<String>,
    /// By stack, each with the first service that needs it.
    missing: BTreeMap<String, BTreeMap<Grant, Option<String>>>,
}

/// A service, and what some of its tasks are made of.
type SpecInUse<'a> = (&'a ServiceSpec, &'a TaskSpec);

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
        let deploying = state.stacks().filter(|stack| stack.is_active());
        let baselines = deploying.filter_map(|stack| stack.deployment.baseline.as_ref());
        // The run of a schedule outlasts an update of its service.
        let of_older_tasks = state.services().flat_map(|service| {
            let older = state.tasks_of_service(service.id).filter(|task| {
                task.holds_resources() && task.template_version != service.template_version
            });
            let specs = older.map(|task| (task.template_version, &task.template.spec));
            let specs = specs.into_iter().collect::<BTreeMap<_, _>>().into_values();
            specs.map(move |task| (&service.spec, task))
        });
        let in_use: Vec<SpecInUse<'a>> = baselines
            .flat_map(|release| release.services.values())
            .map(|service| &service.spec)
            .chain(state.services().flat_map(Service::specs_in_use))
            .map(|spec| (spec, &spec.task))
            .chain(of_older_tasks)
            .collect();
        let mounts = in_use.iter().flat_map(|&(spec, task)| {
            let mounts = task.container.mounts.iter();
            mounts.filter_map(move |mount| match &mount.source {
                MountSource::Volume { name, .. } => Some((volume_name(spec, name), (spec, task))),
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
                .map(str::to_ascii_lowercase)
                .collect(),
            mounts: mounts.collect(),
            in_use,
            subject: None,
            foreign: ForeignNames::new(state, token),
            visited: BTreeSet::new(),
            missing: BTreeMap::new(),
        }
    }

    /// Returns the grants that the first stack lacks, if any does.
    #[must_use]
    pub fn missing(&self) -> Option<MissingGrants> {
        let (stack, grants) = self.missing.iter().find(|(_, grants)| !grants.is_empty())?;
        Some(MissingGrants {
            stack: stack.clone(),
            grants: grants.clone(),
            are_given_up: false,
        })
    }

    /// Returns whether the stack may give a new object this name. `shop_x_db` is not for `shop` once `shop_x` is known.
    #[must_use]
    pub fn may_name(&self, stack: &str, name: &str) -> bool {
        self.token.stacks.is_empty() || self.stack_in(name) == Some(stack)
    }

    /// Returns the longest start of the name that is a known stack. DNS ignores case, so this does too.
    fn stack_in<'n>(&self, name: &'n str) -> Option<&'n str> {
        let mut starts = name.rmatch_indices('_').map(|(end, _)| &name[..end]);
        starts.find(|start| self.known_stacks.contains(&start.to_ascii_lowercase()))
    }

    pub fn need(&mut self, stack: &str, grant: Grant) {
        let mut granted = self.state.access().grants_of(stack);
        if !granted.any(|granted| granted.includes(&grant)) {
            self.lack(stack, grant);
        }
    }

    fn lack(&mut self, stack: &str, grant: Grant) {
        let of_stack = self.missing.entry(stack.to_owned()).or_default();
        of_stack.entry(grant).or_insert(self.subject.clone());
    }

    /// Attributes what `check` finds to the service.
    fn about(&mut self, service: &ServiceSpec, check: impl FnOnce(&mut Self)) {
        let outer = self.subject.replace(service.name.clone());
        check(self);
        self.subject = outer;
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
            _ if grant.kind == GrantKind::Secret && is_cluster_secret(self.state, &grant.value) => {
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

    /// Checks the spec that a service gets: all that its containers reach, and what is new of how it is reached.
    pub fn spec(&mut self, before: Option<&ServiceSpec>, spec: &ServiceSpec) {
        self.task(spec, &spec.task);
        self.about(spec, |this| this.exposure(before, spec));
    }

    /// Like [`Self::spec`], without the services that read its volumes.
    pub(crate) fn spec_alone(&mut self, before: Option<&ServiceSpec>, spec: &ServiceSpec) {
        self.own_task(spec, &spec.task);
        self.exposure(before, spec);
    }

    /// Checks what `spec` needs and `present` does not. That is missing even if the rest of the spec is not final.
    pub fn beyond(&mut self, present: &ServiceSpec, spec: &ServiceSpec) {
        let earlier = std::mem::take(&mut self.missing);
        let [held, needed] = [present, spec].map(|spec| {
            self.visited.clear();
            self.spec(Some(present), spec);
            std::mem::take(&mut self.missing)
        });
        self.visited.clear();
        self.missing = earlier;
        for (stack, mut grants) in needed {
            grants.retain(|grant, _| {
                held.get(&stack)
                    .is_none_or(|held| !held.contains_key(grant))
            });
            self.missing.entry(stack).or_default().append(&mut grants);
        }
    }

    /// Checks a running service over which the request gives control. An admin may have deployed it.
    pub fn present(&mut self, spec: &'a ServiceSpec) {
        self.controlled((spec, &spec.task));
    }

    fn controlled(&mut self, (spec, task): SpecInUse<'a>) {
        let address = std::ptr::from_ref(task).addr();
        if self.token.covers(owner(&spec.labels)) && self.visited.insert(address) {
            self.task(spec, task);
        }
    }

    /// Checks the services that read a secret or config.
    pub fn readers(&mut self, kind: FileKind, name: &str) {
        for (spec, task) in self.in_use.clone() {
            let mut files = task.container.files.iter();
            if files.any(|file| file.kind == kind && file.name == name) {
                self.controlled((spec, task));
            }
        }
    }

    /// Checks a task of the service, its sidecars, and the services that read what it writes to volumes.
    pub fn task(&mut self, service: &ServiceSpec, task: &TaskSpec) {
        self.about(service, |this| this.own_task(service, task));
        let sidecars = self
            .in_use
            .iter()
            .filter(|(_, task)| task.container.options.network_of.as_ref() == Some(&service.name));
        sidecars
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|sidecar| self.controlled(sidecar));
        for mount in task
            .container
            .mounts
            .iter()
            .filter(|mount| mount.is_exclusive() || task.container.seeds(mount))
        {
            if let MountSource::Volume { name, .. } = &mount.source {
                self.users_of(&volume_name(service, name))
                    .into_iter()
                    .for_each(|user| self.controlled(user));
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
            has_compose_semantics: _,
            on_isolation: _,
        } = task;
        let stack = stack_of(service);
        self.container(service, container);
        for NetworkAttachment { network, aliases } in networks {
            let labels = self
                .state
                .network_named(network)
                .map(|network| &network.spec.labels);
            let is_own = self.reference(stack, Grant::new(GrantKind::Network, network), labels);
            if !is_own || self.foreign.networks.contains(network.as_str()) {
                // Any other name could take the traffic of the stacks that share the network.
                let chosen = aliases.iter().filter(|alias| !service.is_short_name(alias));
                let takes_name = chosen.chain(&container.hostname).any(|name| {
                    name.contains(['.', '{'])
                        || !self.may_name(stack, name)
                        || self.foreign.has_name(name)
                });
                let takes_short_name = service.name_in_stack().is_some_and(|(_, short)| {
                    self.foreign.has_name(short)
                        || self
                            .stack_in(short)
                            .is_some_and(|other| !self.token.covers(Some(other)))
                });
                // So could the fixed address of a service that is absent for the moment.
                let takes_address = service.fixed_address(network).is_some();
                self.need_if(
                    takes_name || takes_short_name || takes_address,
                    stack,
                    GuardedSetting::Aliases,
                );
            }
        }
    }

    fn container(&mut self, service: &ServiceSpec, container: &ContainerSpec) {
        let stack = stack_of(service);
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
                    privileges,
                    network_of,
                    no_network: _,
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
            checks: _,
            hosts: _,
        } = container;
        for mount in mounts {
            self.mount(service, mount, !mount.read_only || container.seeds(mount));
        }
        if let Some(owner) = network_of {
            self.network_owner(stack, owner);
        }
        cap_add
            .iter()
            .for_each(|name| self.need(stack, Grant::new(GrantKind::Capability, name)));
        self.privileges(stack, privileges);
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

    /// A sidecar reaches all that its owner reaches, and the owner's loopback. For a service of another stack, that is
    /// as much as the host's network gives.
    fn network_owner(&mut self, stack: &str, name: &str) {
        let is_own = match self.state.service_named(name) {
            Some(service) => self.token.covers(owner(&service.spec.labels)),
            None => self.may_name(stack, name),
        };
        self.need_if(!is_own, stack, GuardedSetting::HostNetwork);
        for (spec, task) in self.in_use.clone() {
            if spec.name == name {
                self.controlled((spec, task));
            }
        }
    }

    fn privileges(&mut self, stack: &str, privileges: &Privileges) {
        let Privileges {
            devices,
            resources,
            is_privileged,
            security_options,
            host_pid,
            host_ipc,
        } = privileges;
        devices
            .iter()
            .for_each(|device| self.need(stack, Grant::new(GrantKind::Device, &device.source)));
        self.need_if(!resources.is_empty(), stack, GuardedSetting::Resources);
        self.need_if(*is_privileged, stack, GuardedSetting::Privileged);
        self.need_if(
            !security_options.is_empty(),
            stack,
            GuardedSetting::SecurityOptions,
        );
        self.need_if(*host_pid, stack, GuardedSetting::HostPid);
        self.need_if(*host_ipc, stack, GuardedSetting::HostIpc);
    }

    /// Checks a push. It decides what every service with that image runs after its next deployment.
    pub fn image(&mut self, name: &str) {
        let tag = full_tag(name);
        let repository = short_name(
            tag.rsplit_once(':')
                .map_or(&tag, |(repository, _)| repository),
        );
        let mut is_shared = false;
        for spec in self
            .state
            .services()
            .map(|service| &service.spec)
            .filter(|spec| full_tag(&spec.task.container.image) == tag)
        {
            is_shared |= !self.token.covers(owner(&spec.labels));
            self.present(spec);
        }
        let grant = Grant::new(GrantKind::Image, repository);
        let stacks = &self.token.stacks;
        let is_below = |granted: &Grant| {
            let path = granted
                .value
                .strip_suffix('*')
                .filter(|path| path.ends_with('/'));
            granted.kind == GrantKind::Image
                && path.is_some_and(|path| repository.starts_with(path))
        };
        let may_push = |stack: &String| {
            !is_shared && self.may_name(&stack.to_ascii_lowercase(), repository)
                || self
                    .state
                    .access()
                    .grants_of(stack)
                    .any(|granted| *granted == grant || !is_shared && is_below(granted))
        };
        if let Some(stack) = stacks.first().filter(|_| !stacks.iter().any(may_push)) {
            self.need(stack, grant);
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
