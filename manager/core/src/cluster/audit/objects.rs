//! The settings of each kind of object, as the audit log compares them.
//!
//! A value that may hold a password is hidden: a command, a URL, the content of a secret, or a label of anything but
//! a node. What Muster itself records in an object, such as its last use, is no setting.

use std::{
    collections::BTreeMap,
    fmt::{Debug, Display},
};

use muster_types::{
    access::{AccessSettings, TokenKind},
    cluster::ClusterSpec,
    file::{FileKind, SealedContent},
    id::{FileId, NetworkId, NodeId, ServiceId},
    node::{NodeSpec, SystemMemory},
    pin::short_digest,
    route::Route,
    show,
};

use crate::{
    command::{Command, OperationCommand, RoutingCommand, VolumeCommand},
    state::{OperationKind, State},
    volumes::node_name,
};

/// By kind and name. The settings of the cluster have no name.
pub(super) type AuditedObjects = BTreeMap<(&'static str, String), Settings>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Shown(String),
    /// Is only compared.
    Hidden(Vec<u8>),
}

/// The settings of one object, by name. One that is not set is left out.
#[derive(Debug, Default)]
pub(super) struct Settings(BTreeMap<String, Setting>);

impl Settings {
    pub(super) fn get(&self, name: &str) -> Option<&Setting> {
        self.0.get(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Setting)> {
        self.0.iter()
    }

    fn show(&mut self, name: &str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.0.insert(name.to_owned(), Setting::Shown(value));
        }
    }

    /// Takes a list or an option.
    fn show_all<T: Display>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
        self.show(name, values.join(" "));
    }

    fn hide(&mut self, name: &str, value: impl Debug) {
        let bytes = format!("{value:?}").into_bytes();
        self.0.insert(name.to_owned(), Setting::Hidden(bytes));
    }

    fn hide_sealed(&mut self, name: &str, content: &SealedContent) {
        let bytes = content.bytes().to_vec();
        self.0.insert(name.to_owned(), Setting::Hidden(bytes));
    }

    fn hide_labels(&mut self, labels: &BTreeMap<String, String>) {
        for (key, value) in labels {
            self.hide(&format!("label {key}"), value);
        }
    }
}

/// The part of the state that a command may change.
#[derive(Debug)]
pub(super) enum AuditScope {
    Cluster,
    Node(NodeId),
    Services(Vec<ServiceId>),
    Network(NetworkId),
    File(FileId),
    Registries,
    Volumes,
    Routing,
    Access,
    Images,
}

impl AuditScope {
    pub(super) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::UpdateCluster { .. }
            | Command::SetUnlockKey(_)
            | Command::RotateRoot { .. }
            | Command::FinishRootRotation => Some(Self::Cluster),
            Command::UpdateNode { id, .. }
            | Command::ChangeRole { id, .. }
            | Command::RemoveNode { id, .. } => Some(Self::Node(*id)),
            Command::RemoveService { id }
            | Command::SteerRollout { id, .. }
            | Command::Run { service: id, .. } => Some(Self::Services(vec![*id])),
            Command::CreateNetwork { id, .. } | Command::RemoveNetwork { id } => {
                Some(Self::Network(*id))
            }
            Command::CreateFile { id, .. }
            | Command::UpdateFile { id, .. }
            | Command::RemoveFile { id } => Some(Self::File(*id)),
            Command::StoreCredentials { .. } | Command::RemoveCredentials { .. } => {
                Some(Self::Registries)
            }
            Command::Volumes(command) => {
                if let VolumeCommand::Operation(operation) = command
                    && let OperationCommand::Drain { id, .. } = &**operation
                {
                    return Some(Self::Node(*id));
                }
                Some(Self::Volumes)
            }
            Command::Routing(command) => {
                if let RoutingCommand::MoveRoute(services) = &**command {
                    let ids = services.iter().map(|(id, ..)| *id);
                    return Some(Self::Services(ids.collect()));
                }
                Some(Self::Routing)
            }
            Command::Access(_) => Some(Self::Access),
            Command::Images(_) => Some(Self::Images),
            // The admission has compared these.
            Command::CreateService { .. }
            | Command::UpdateService { .. }
            | Command::RollbackService { .. }
            | Command::Stack(_) => None,
            // These change no setting, or the action of their record says all.
            Command::CreateCluster { .. }
            | Command::AttachContainer { .. }
            | Command::DetachContainer { .. }
            | Command::AdmitNode { .. }
            | Command::CertifyNode { .. }
            | Command::CreateToken { .. }
            | Command::DescribeNode { .. }
            | Command::NoteLastSeen { .. }
            | Command::NoteMemory(_)
            | Command::SetClockBack { .. }
            | Command::NoteExec { .. }
            | Command::AdoptFormat(_)
            | Command::Keys(_)
            | Command::ReportTasks { .. }
            | Command::MoveTasks { .. }
            | Command::Execute { .. } => None,
        }
    }

    pub(super) fn objects(&self, state: &State) -> AuditedObjects {
        let mut objects = AuditedObjects::new();
        match self {
            Self::Cluster => add_cluster(state, &mut objects),
            Self::Node(id) => add_node(state, *id, &mut objects),
            Self::Services(ids) => add_services(state, ids, &mut objects),
            Self::Network(id) => add_network(state, *id, &mut objects),
            Self::File(id) => add_file(state, *id, &mut objects),
            Self::Registries => add_registries(state, &mut objects),
            Self::Volumes => {
                add_volumes(state, &mut objects);
                add_stores(state, &mut objects);
            }
            Self::Routing => add_routing(state, &mut objects),
            Self::Access => add_access(state, &mut objects),
            Self::Images => add_images(state, &mut objects),
        }
        objects
    }
}

fn object<'a>(objects: &'a mut AuditedObjects, kind: &'static str, name: &str) -> &'a mut Settings {
    objects.entry((kind, name.to_owned())).or_default()
}

fn add_cluster(state: &State, objects: &mut AuditedObjects) {
    let Some(cluster) = state.cluster() else {
        return;
    };
    // A new setting does not compile until it is named here.
    let ClusterSpec {
        task_history_limit,
        heartbeat,
        lease,
        keep_for,
        default_memory_limit_bytes,
        default_pids_limit,
        certificate_validity,
        auto_rebalance,
        address_pool,
        required,
        must_survive_host_loss,
        are_backups_optional,
        standby_max_loss,
        no_new_privileges,
        // It repeats the others for Docker's API.
        as_written: _,
    } = &cluster.spec;
    let settings = object(objects, "cluster", "");
    settings.show("task_history_limit", task_history_limit);
    settings.show("heartbeat", show::duration(*heartbeat));
    settings.show("lease", show::duration(*lease));
    settings.show("keep_for", show::duration(*keep_for));
    settings.show("default_memory_limit_bytes", default_memory_limit_bytes);
    settings.show("default_pids_limit", default_pids_limit);
    settings.show(
        "certificate_validity",
        show::duration(*certificate_validity),
    );
    settings.show("auto_rebalance", auto_rebalance);
    settings.show("address_pool", address_pool.range);
    settings.show("address_pool_prefix", address_pool.prefix);
    settings.show_all("required", required.iter().map(|practice| practice.name()));
    settings.show("must_survive_host_loss", must_survive_host_loss);
    settings.show("are_backups_optional", are_backups_optional);
    settings.show_all("standby_max_loss", standby_max_loss.map(show::duration));
    settings.show("no_new_privileges", no_new_privileges);
    if let Some(key) = &cluster.unlock_key {
        settings.hide_sealed("unlock key", key);
    }
    if let Some(authority) = state.authority() {
        settings.hide("root certificate", authority);
    }
}

fn add_node(state: &State, id: NodeId, objects: &mut AuditedObjects) {
    let Some(node) = state.node(id) else {
        return;
    };
    let NodeSpec {
        role,
        availability,
        labels,
        system_memory,
        public_ips,
        // It repeats the others for Docker's API.
        as_written: _,
    } = &node.spec;
    let settings = object(objects, "node", &node_name(state, id));
    settings.show("role", role);
    settings.show("availability", availability);
    // These values decide where tasks run.
    for (key, value) in labels {
        settings.show(&format!("label {key}"), show::shell_word(value));
    }
    match system_memory {
        SystemMemory::Auto => settings.show("system memory", "auto"),
        SystemMemory::Bytes(bytes) => settings.show("system memory", show::bytes(*bytes)),
    }
    settings.show_all("public addresses", public_ips);
}

fn add_services(state: &State, ids: &[ServiceId], objects: &mut AuditedObjects) {
    for service in ids.iter().filter_map(|id| state.service(*id)) {
        let settings = object(objects, "service", &service.spec.name);
        let routes = service.spec.endpoint.routes.iter();
        settings.show_all("routes", routes.map(Route::name));
        if let Some(rollout) = &service.rollout {
            settings.show("rollout", rollout.state.as_str());
        }
        if let Some(schedule) = service.run.as_ref().and_then(|run| run.schedule.as_ref()) {
            settings.show("paused", schedule.is_paused);
            settings.show_all("last run", schedule.records.last().map(|run| run.number));
        }
    }
}

fn add_network(state: &State, id: NetworkId, objects: &mut AuditedObjects) {
    let Some(network) = state.network(id) else {
        return;
    };
    let settings = object(objects, "network", &network.spec.name);
    settings.show("subnet", network.subnet);
    settings.show("internal", network.spec.internal);
    settings.show("attachable", network.spec.attachable);
    settings.show("encrypted", network.spec.encrypted);
    settings.hide_labels(&network.spec.labels);
}

fn add_file(state: &State, id: FileId, objects: &mut AuditedObjects) {
    let Some(file) = state.file(id) else {
        return;
    };
    let kind = match file.spec.kind {
        FileKind::Secret => "secret",
        FileKind::Config => "config",
    };
    let settings = object(objects, kind, &file.spec.name);
    settings.show("revision", file.newest());
    settings.hide_labels(&file.spec.labels);
}

fn add_registries(state: &State, objects: &mut AuditedObjects) {
    for credentials in state.all_credentials() {
        let settings = object(objects, "registry", &credentials.registry.to_string());
        // Some registries take a token in place of the user's name.
        settings.hide("user", &credentials.username);
        settings.hide_sealed("password", &credentials.secret);
    }
}

fn add_volumes(state: &State, objects: &mut AuditedObjects) {
    let mut node_names = BTreeMap::new();
    for volume in state.volumes().pinned() {
        let settings = object(objects, "volume", &volume.name);
        if let Some(node) = volume.node {
            let name = node_names
                .entry(node)
                .or_insert_with(|| node_name(state, node));
            settings.show("node", name);
        }
        settings.show("generation", volume.generation);
        settings.hide_labels(&volume.labels);
        if let Some(backup) = &volume.backup {
            let policy = &backup.policy;
            settings.show("backup store", &policy.store);
            settings.show_all("backup schedule", &policy.schedule);
            settings.show("backup retention", &policy.keep);
            settings.show("backups paused", backup.is_paused);
            settings.hide("backup method", &policy.method);
            settings.hide("verification", &policy.verification);
            settings.hide("restore command", &policy.restore_command);
        }
    }
    for standby in state.standbys().iter() {
        if standby.promotion.is_some() {
            for name in standby.volumes.keys() {
                let node = node_name(state, standby.node);
                object(objects, "volume", name).show("promotion on", node);
            }
        }
    }
    let operations = state.operations().active.iter();
    for operation in operations.filter(|operation| operation.failure.is_none()) {
        let description = match &operation.spec.kind {
            OperationKind::Move { to, .. } => format!("move to {}", node_name(state, *to)),
            OperationKind::Backup { policy, .. } => format!("backup to store {}", policy.store),
            OperationKind::Restore { of, backup, .. } => {
                format!("restore of backup {} of {of}", short_digest(&backup.id))
            }
            OperationKind::Verification { store, .. } => format!("verification in store {store}"),
        };
        for name in &operation.spec.volumes {
            object(objects, "volume", name).show("operation", &description);
        }
    }
}

fn add_stores(state: &State, objects: &mut AuditedObjects) {
    for (name, store) in &state.operations().stores {
        let settings = object(objects, "store", name);
        settings.hide("URL", &store.url);
        settings.show_all("credentials", &store.credentials);
        settings.hide_sealed("password", &store.password);
        settings.show("schedule", &store.schedule);
        settings.show("retention", &store.keep);
        settings.show("read-only", store.is_read_only);
        settings.show_all("inherited", store.is_inherited.then_some(true));
    }
}

fn add_routing(state: &State, objects: &mut AuditedObjects) {
    let routing = state.routing();
    let proxy = &routing.settings.proxy;
    let acme = &routing.settings.acme;
    let settings = object(objects, "cluster", "");
    settings.show("HTTP port", proxy.http_port);
    settings.show("HTTPS port", proxy.https_port);
    settings.show_all("trusted proxies", &proxy.trusted_proxies);
    settings.show("proxy protocol", proxy.proxy_protocol);
    settings.show("access log", proxy.access_log);
    settings.show("ACME email", &acme.email);
    settings.hide("ACME directory", &acme.directory);
    settings.hide("ACME roots", &acme.roots);
    if let Some((key_id, key)) = &acme.binding {
        settings.hide("ACME key id", key_id);
        settings.hide_sealed("ACME key", key);
    }
    settings.show("Traefik's labels", routing.settings.traefik_labels);
    settings.hide("entry points", &routing.settings.entry_points);

    for (name, certificate) in &routing.own {
        let settings = object(objects, "certificate", name);
        settings.show_all("names", &certificate.names);
        settings.show("expiry", certificate.not_after);
        settings.hide("chain", &certificate.chain);
    }
    for (name, zone) in &routing.dns.zones {
        let settings = object(objects, "zone", name);
        settings.show("provider", zone.provider.as_str());
        settings.show("credentials", &zone.credentials);
        settings.show_all("server", &zone.server);
        settings.show_all("resolver", &zone.resolver);
    }
    for (name, address) in &routing.dns.addresses {
        let settings = object(objects, "address", name);
        settings.show("TTL", show::duration(address.spec.ttl));
        settings.show_all("constraints", &address.spec.constraints);
        settings.show("check", !address.spec.skips_check);
    }
}

fn add_access(state: &State, objects: &mut AuditedObjects) {
    let access = state.access();
    let AccessSettings {
        port,
        host,
        privileges,
        cluster_name,
        allowed,
        session_max,
        log_sink,
    } = &access.settings;
    let settings = object(objects, "cluster", "");
    settings.show_all("access-port", port);
    settings.show_all("access-host", host);
    settings.show_all("privileges", privileges);
    settings.show_all("name", cluster_name);
    settings.show_all("access-allow", allowed);
    settings.show_all("session-max", session_max.map(show::duration));
    if let Some(sink) = log_sink {
        settings.hide("log-sink", &sink.address);
    }
    for (stack, grants) in &access.grants {
        for grant in grants {
            settings.hide(&format!("grant {grant} of stack {stack}"), true);
        }
    }

    // Sessions and login codes have the name of their user, and a record of their own.
    let tokens = access.tokens.values();
    for token in tokens.filter(|token| token.kind == TokenKind::Token) {
        let settings = object(objects, "token", &token.name);
        settings.show("role", token.role);
        settings.show_all("stacks", &token.stacks);
        settings.show_all("expiry", token.expires_at);
        let is_suspended = access.suspended.contains(&token.id);
        settings.show_all("suspended", is_suspended.then_some(true));
    }
    for (name, webhook) in &access.webhooks {
        let settings = object(objects, "webhook", name);
        settings.show("format", webhook.format);
        // A user may have pasted the URL in place of its secret's name.
        settings.hide("secret", &webhook.url_secret);
        settings.show("delay", show::duration(webhook.delay));
        settings.show_all("stacks", &webhook.stacks);
        settings.show_all("muted until", webhook.muted_until);
    }
}

fn add_images(state: &State, objects: &mut AuditedObjects) {
    // A name has several rows while services use its earlier pushes.
    let mut digests: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for image in state.images() {
        let digest = short_digest(&image.digest).to_owned();
        digests.entry(&image.name).or_default().push(digest);
    }
    for (name, digests) in digests {
        object(objects, "image", name).show_all("digests", digests);
    }
}
