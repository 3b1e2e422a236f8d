//! Selects a part of a project, as `docker compose up SERVICE…` does: the named services and their dependencies.
//!
//! The other active services are still read, because they shape the selected ones. They can add an alias to one with
//! `links`, or turn it into a job. A selected service therefore has the same spec as in the whole project. Findings
//! about the other services are dropped, and the finished stack has those services in [`Stack::unselected`].

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{file::FileKind, parse::QuotedInput, route::Route};

use super::{COMMAND_LINE, Project, services_map};
use crate::{
    finding::Findings,
    similar::nearest,
    stack::{Stack, StackNetwork, service_name},
    yaml::Node,
};

/// The top-level keys with the objects that services refer to.
const OBJECT_SECTIONS: [&str; 4] = ["configs", "networks", "secrets", "volumes"];

/// The services that a command line names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceSelection {
    /// Keys such as `web`, or full names such as `shop_web`. Without any, all active services are selected.
    pub names: Vec<String>,
    pub omits_dependencies: bool,
}

/// A [`ServiceSelection`] in the keys of a project.
#[derive(Clone, Debug, Default)]
pub struct SelectedKeys {
    pub named: BTreeSet<String>,
    /// The active services that are neither named nor a dependency of a named one.
    pub unselected: BTreeSet<String>,
}

impl ServiceSelection {
    /// Returns the keys of the named services, and reports the names that the files lack.
    pub(super) fn named_keys(
        &self,
        root: &Node,
        stack: &str,
        findings: &mut Findings,
    ) -> BTreeSet<String> {
        // The part of the files that cannot be read may have the service.
        let is_complete = !findings.has_errors();
        let mut keys = BTreeSet::new();
        for name in &self.names {
            if let Some(key) = find_key(root, stack, name) {
                keys.insert(key.to_owned());
            } else if is_complete {
                let known_keys = declared_services(root).map(|(key, _)| key.as_str());
                let next_step = match nearest(name, known_keys) {
                    Some(similar) => format!("did you mean {similar}?"),
                    None => "check its name below services:".to_owned(),
                };
                let text = format!("there is no service {}; {next_step}", QuotedInput(name));
                findings.error(COMMAND_LINE, "", text);
            }
        }
        keys
    }

    /// Completes the selection once `root` has only active services. The env files of unselected services are dropped,
    /// because they need not exist.
    pub(super) fn apply(&self, root: &mut Node, named: BTreeSet<String>) -> SelectedKeys {
        if self.names.is_empty() {
            return SelectedKeys::default();
        }
        let selected = if self.omits_dependencies {
            named.clone()
        } else {
            with_dependencies(root, &named)
        };
        let mut unselected = BTreeSet::new();
        for (key, service) in services_map(root).into_iter().flatten() {
            if selected.contains(key) {
                continue;
            }
            unselected.insert(key.clone());
            if let Some(service) = service.as_map_mut() {
                service.remove("env_file");
                service.remove("label_file");
            }
        }
        SelectedKeys { named, unselected }
    }
}

/// Returns the profiles of these services. Naming a service activates them.
pub(super) fn profiles_of(root: &Node, keys: &BTreeSet<String>) -> Vec<String> {
    declared_services(root)
        .filter(|(key, _)| keys.contains(*key))
        .flat_map(|(_, service)| references(service, "profiles"))
        .map(str::to_owned)
        .collect()
}

fn declared_services(root: &Node) -> impl Iterator<Item = (&String, &Node)> {
    let services = root.get("services").and_then(Node::as_map);
    services.into_iter().flatten()
}

/// Returns the key of the service with this key or full name. A key wins.
fn find_key<'a>(root: &'a Node, stack: &str, name: &str) -> Option<&'a str> {
    let keys = || declared_services(root).map(|(key, _)| key.as_str());
    keys()
        .find(|key| *key == name)
        .or_else(|| keys().find(|key| service_name(stack, key) == name))
}

/// Returns the names that one key of a service lists: the keys of a mapping, or the strings or sources of a list.
fn references<'a>(service: &'a Node, key: &str) -> Vec<&'a str> {
    let Some(node) = service.get(key) else {
        return Vec::new();
    };
    if let Some(entries) = node.as_map() {
        return entries.keys().map(String::as_str).collect();
    }
    let items = node.as_list().unwrap_or(std::slice::from_ref(node));
    items
        .iter()
        .filter_map(|item| item.as_text().or_else(|| item.text_of("source")))
        .collect()
}

fn with_dependencies(root: &Node, named: &BTreeSet<String>) -> BTreeSet<String> {
    let mut selected = named.clone();
    let mut unvisited: Vec<&str> = named.iter().map(String::as_str).collect();
    while let Some(key) = unvisited.pop() {
        let Some(service) = root.get("services").and_then(|services| services.get(key)) else {
            continue;
        };
        for dependency in dependencies(root, service) {
            if selected.insert(dependency.to_owned()) {
                unvisited.push(dependency);
            }
        }
    }
    selected
}

/// Returns the keys of the services that this one waits for, links to, or shares a namespace or volumes with.
fn dependencies<'a>(root: &'a Node, service: &'a Node) -> Vec<&'a str> {
    let mut keys = references(service, "depends_on");
    for link in references(service, "links") {
        keys.extend(link.split(':').next());
    }
    for source in references(service, "volumes_from") {
        let mut parts = source.split(':');
        match parts.next() {
            Some("container") => {
                keys.extend(parts.next().and_then(|name| container_key(root, name)))
            }
            key => keys.extend(key),
        }
    }
    for namespace in ["network_mode", "ipc", "pid"] {
        let owner = service.text_of(namespace);
        match owner.and_then(|owner| owner.split_once(':')) {
            Some(("service", key)) => keys.push(key),
            Some(("container", name)) => keys.extend(container_key(root, name)),
            Some(_) | None => {}
        }
    }
    keys
}

/// Returns the key of the service with this `container_name`.
fn container_key<'a>(root: &'a Node, name: &str) -> Option<&'a str> {
    declared_services(root)
        .find(|(_, service)| service.text_of("container_name") == Some(name))
        .map(|(key, _)| key.as_str())
}

impl Project {
    /// Returns the key of the active service with this key or full name.
    #[must_use]
    pub fn service_key(&self, name: &str) -> Option<&str> {
        find_key(&self.root, &self.compose_name, name)
    }

    /// Returns the keys of all services of the files, including those of inactive profiles.
    pub fn service_keys(&self) -> impl Iterator<Item = &String> {
        let active_keys = declared_services(&self.root).map(|(key, _)| key);
        active_keys.chain(self.inactive.keys())
    }

    /// Returns whether the files give the service with this key one task on each node.
    #[must_use]
    pub fn is_global(&self, key: &str) -> bool {
        let deploy = self.service(key).and_then(|service| service.get("deploy"));
        let mode = deploy.and_then(|deploy| deploy.text_of("mode"));
        matches!(mode, Some("global" | "global-job"))
    }

    /// Overrides the number of replicas that the files give the service with this key.
    pub fn set_scale(&mut self, key: &str, replicas: u32) {
        let Some(node) = services_map(&mut self.root).and_then(|services| services.get_mut(key))
        else {
            return;
        };
        let scale = Node::plain(node.key, replicas.to_string());
        let Some(service) = node.as_map_mut() else {
            return;
        };
        service.insert("scale".to_owned(), scale);
        if let Some(deploy) = service.get_mut("deploy").and_then(Node::as_map_mut) {
            deploy.remove("replicas");
        }
    }

    /// Returns the paths of the services and of the objects that they use, such as `secrets.key`. A path has the value
    /// `true` if no selected service needs it. The result is empty if the command line names no service.
    pub(crate) fn unselected_paths(&self) -> BTreeMap<String, bool> {
        let mut paths = BTreeMap::new();
        if self.selected.named.is_empty() && self.selected.unselected.is_empty() {
            return paths;
        }
        let inactive = &self.inactive;
        for (key, service) in declared_services(&self.root).chain(inactive) {
            let is_unselected =
                self.selected.unselected.contains(key) || inactive.contains_key(key);
            paths.insert(format!("services.{key}"), is_unselected);
            for section in OBJECT_SECTIONS {
                for object in references(service, section) {
                    *paths.entry(format!("{section}.{object}")).or_insert(true) &= is_unselected;
                }
            }
        }
        // A service joins this network without naming it.
        paths.remove("networks.default");
        paths
    }

    /// Reduces the stack of all active services to the selected ones.
    pub(crate) fn reduce_to_selection(&self, stack: &mut Stack) {
        if self.selected.named.is_empty() && self.selected.unselected.is_empty() {
            return;
        }
        for key in &self.selected.unselected {
            stack.unselect(key);
        }
        stack.drop_unused_objects();
    }
}

impl Stack {
    /// Takes the service with this key out of the deployment.
    pub fn unselect(&mut self, key: &str) {
        self.unselected.extend(self.services.remove_entry(key));
    }

    /// Drops the networks, secrets and configs that no selected service uses.
    pub fn drop_unused_objects(&mut self) {
        let mut networks: BTreeSet<&str> = BTreeSet::new();
        let mut files: BTreeSet<(FileKind, &str)> = BTreeSet::new();
        for service in self.services.values() {
            let spec = &service.spec;
            networks.extend(spec.task.network_names());
            let mounts = spec.task.container.files.iter();
            files.extend(mounts.map(|mount| (mount.kind, mount.name.as_str())));
            files.extend(spec.endpoint.routes.iter().flat_map(Route::files));
        }
        self.networks.retain(|_, network| match network {
            StackNetwork::External(name) => networks.contains(name.as_str()),
            StackNetwork::Own(spec) => networks.contains(spec.name.as_str()),
        });
        self.files
            .retain(|file| files.contains(&(file.spec.kind, file.spec.name.as_str())));
    }
}
