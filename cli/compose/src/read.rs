//! Turns a merged project into a [`Stack`].

mod addresses;
mod backups;
mod bound_volumes;
mod compose;
mod deploy;
mod fields;
mod files;
mod health;
mod ignored;
mod keys;
mod members;
mod mounts;
mod networks;
mod ports;
mod privileges;
mod routes;
mod runs;
mod service;
mod sidecars;
mod standby;
mod volumes_from;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{file::FileKind, health::HealthPolicy, parse::QuotedInput, service::Mode};

use crate::{
    Dialect, Project, ProjectInputs,
    finding::{Findings, Location},
    project::ContentVariables,
    similar::nearest,
    stack::{ContentSource, DependencyCondition, Stack},
    yaml::{Map, Node},
};
use fields::FieldReader;

/// Name of a stack when it does not matter, because the file is only checked.
pub const ANY_NAME: &str = "stack";

/// Objects of the file that services refer to.
#[derive(Debug, Default)]
struct DeclaredObjects {
    stack: String,
    dialect: Dialect,
    /// Keys of the services by their `container_name`.
    containers: BTreeMap<String, String>,
    /// Names in the cluster by the keys of the file.
    networks: BTreeMap<String, String>,
    volumes: BTreeMap<String, mounts::VolumeDefinition>,
    backups: Vec<backups::VolumeBackup>,
    /// The standby settings of the stack, which each service gets.
    standby_labels: BTreeMap<String, String>,
    files: BTreeMap<(FileKind, String), String>,
    values: ContentVariables,
    /// Keys of the secrets that only builds use.
    build_only: BTreeSet<String>,
}

impl DeclaredObjects {
    /// Returns the name of an object with the stack's prefix.
    fn scoped(&self, key: &str) -> String {
        format!("{}_{key}", self.stack)
    }
}

impl Project {
    /// Returns the specs of the stack `name`. Mistakes are in `findings`, and the stack has what
    /// could be read.
    pub fn stack(&self, name: &str, findings: &mut Findings) -> Stack {
        let mut stack = Stack {
            name: name.to_owned(),
            dialect: self.dialect,
            ..Stack::default()
        };
        let Some(root) = FieldReader::open(&self.root, String::new(), keys::ROOT, findings) else {
            return stack;
        };
        let mut known = DeclaredObjects {
            stack: name.to_owned(),
            dialect: self.dialect,
            values: self.values.clone(),
            build_only: self.build_only.clone(),
            ..DeclaredObjects::default()
        };
        let services = root.entries("services", findings);
        if services.is_empty() && !findings.has_errors() {
            let text = if self.inactive.is_empty() {
                "the file has no services; add one below services:".to_owned()
            } else {
                format!(
                    "all services belong to other profiles: {}; choose one with --profile",
                    self.inactive.keys().cloned().collect::<Vec<_>>().join(", ")
                )
            };
            findings.error(
                Location {
                    line: 0,
                    ..Location::default()
                },
                "",
                text,
            );
        }
        let named = services
            .iter()
            .filter_map(|(key, node)| Some((node.text_of("container_name")?, *key)));
        known.containers = named
            .map(|(name, key)| (name.to_owned(), key.to_owned()))
            .collect();
        findings.ignore(self.unselected_paths());
        let extension = root.below("x-muster", keys::ROOT_MUSTER, findings);
        if let Some(extension) = &extension {
            known.standby_labels = standby::stack_labels(extension, findings);
        }
        let networks = networks::all(&root, &mut known, findings);
        let volumes = mounts::volumes(&root, &mut known, findings);
        for kind in [FileKind::Secret, FileKind::Config] {
            let files = files::all(&root, kind, &mut known, findings);
            stack.files.extend(files);
        }
        let mut backups = std::mem::take(&mut known.backups);
        for (key, node) in services {
            check_key(key, node, &root, findings);
            if let Some(service) = service::read(key, node, &known, &mut backups, findings) {
                stack.services.insert(key.to_owned(), service);
            }
        }
        let used: BTreeSet<&str> = stack
            .services
            .values()
            .flat_map(|service| service.spec.task.network_names())
            .collect();
        let is_used = |key: &String| {
            known
                .networks
                .get(key)
                .is_some_and(|name| used.contains(name.as_str()))
        };
        let networks = networks
            .into_iter()
            .filter(|(key, _)| is_used(key))
            .collect();
        stack.networks = networks;
        stack.volumes = volumes;
        stack.build_secrets = crate::build::secrets(&self.root, &self.values);
        for service in stack.services.values_mut() {
            service.spec.labels.extend(known.standby_labels.clone());
        }
        if let Some(extension) = extension {
            stack.pauses_on_failure = pauses_on_failure(&extension, findings).unwrap_or_default();
            stack.context = extension.text("context", findings).map(str::to_owned);
            if extension.truth("spread", findings) == Some(true) {
                for service in stack.services.values_mut() {
                    let key = muster_types::home::SPREAD_LABEL.to_owned();
                    let label = service.spec.labels.entry(key);
                    label.or_insert_with(|| "true".to_owned());
                }
            }
        }
        self.dependencies(&mut stack, findings);
        // The names of links and of containers come later, because each of them has to stand for one service.
        let shared_aliases = networks::share_aliases(&mut stack);
        self.links(&mut stack, findings);
        sidecars::attach(&mut stack);
        if self.dialect == Dialect::Compose {
            self.fix_addresses(&known, &mut stack, findings);
            self.follow_compose(&mut stack, findings);
            self.follow_volumes_from(&mut stack, findings);
        }
        backups::attach(&backups, &mut stack, findings);
        routes::name_authenticators(&mut stack);
        findings.ignore(BTreeMap::new());
        self.reduce_to_selection(&mut stack);
        ports::conflicts(&stack, findings);
        routes::conflicts(&stack, findings);
        networks::conflicts(&stack, &shared_aliases, findings);
        stack
    }

    /// Checks `depends_on`, and turns services whose completion others wait for into jobs.
    fn dependencies(&self, stack: &mut Stack, findings: &mut Findings) {
        let mut jobs: BTreeMap<String, Location> = BTreeMap::new();
        let declared = self.root.get("services").and_then(Node::as_map);
        let names: BTreeSet<&String> = declared.into_iter().flat_map(Map::keys).collect();
        for (key, service) in &mut stack.services {
            let path = format!("services.{key}.depends_on");
            service.depends_on.retain(|on| {
                let is_known = names.contains(&on.service);
                let declared = self
                    .service(key)
                    .and_then(|node| node.get("depends_on")?.get(&on.service));
                let at = declared.map_or(service.at, |node| node.key);
                let is_required =
                    declared.and_then(|node| node.text_of("required")) != Some("false");
                if is_known {
                    if on.condition == DependencyCondition::Completed {
                        jobs.insert(on.service.clone(), at);
                    }
                } else if is_required {
                    findings.error(at, &path, self.missing(&on.service, &names));
                }
                is_known
            });
        }
        unreachable(stack, findings);
        for (name, at) in jobs {
            if let Some(service) = stack.services.get_mut(&name) {
                service::convert_to_job(service, &name, at, findings);
            }
        }
        if let Some(cycle) = cycle(stack) {
            let at = stack
                .services
                .get(&cycle[0])
                .map_or(Location::default(), |service| service.at);
            let text = format!(
                "the services wait for each other: {}; remove one of the steps",
                cycle.join(" -> ")
            );
            findings.error(at, &format!("services.{}.depends_on", cycle[0]), text);
        }
    }

    /// Adds the names of `links` to the linked services.
    fn links(&self, stack: &mut Stack, findings: &mut Findings) {
        let services = self
            .root
            .get("services")
            .and_then(Node::as_map)
            .into_iter()
            .flatten();
        let linking =
            services.filter_map(|(name, node)| Some((name, node.get("links")?.as_list()?)));
        for (name, link) in
            linking.flat_map(|(name, links)| links.iter().map(move |link| (name, link)))
        {
            let Some((service, alias)) = link.as_text().and_then(|text| text.split_once(':'))
            else {
                continue;
            };
            let linking_networks: Vec<String> = match stack.services.get(name) {
                Some(linking_service) => linking_service
                    .spec
                    .task
                    .network_names()
                    .map(str::to_owned)
                    .collect(),
                None => continue,
            };
            let Some(linked) = stack.services.get_mut(service) else {
                continue;
            };
            let mut is_common = false;
            for network in linked
                .spec
                .task
                .networks
                .iter_mut()
                .filter(|network| linking_networks.contains(&network.network))
            {
                is_common = true;
                network.aliases.push(alias.to_owned());
            }
            if !is_common {
                let text = format!(
                    "{service} is in none of the networks of {name}; put both in one network"
                );
                findings.error(link.at, &format!("services.{name}.links"), text);
            }
        }
        let services = stack.services.values_mut();
        for network in services.flat_map(|service| &mut service.spec.task.networks) {
            let mut seen = BTreeSet::new();
            network.aliases.retain(|alias| seen.insert(alias.clone()));
        }
    }

    fn missing(&self, name: &str, names: &BTreeSet<&String>) -> String {
        if self.inactive.contains_key(name) {
            return format!(
                "{name} belongs to a profile that is not active; choose it with --profile, or add required: false"
            );
        }
        match nearest(name, names.iter().map(|name| name.as_str())) {
            Some(near) => format!("there is no service {name}; did you mean {near}?"),
            None => format!("there is no service {name}; add it, or remove the dependency"),
        }
    }
}

/// Reads `x-muster.on_failure`. Returns `None` if it is absent or invalid.
fn pauses_on_failure(extension: &FieldReader<'_>, findings: &mut Findings) -> Option<bool> {
    let action = extension.text("on_failure", findings)?;
    let actions = ["rollback", "pause"];
    if actions.contains(&action) {
        return Some(action == "pause");
    }
    let advice = match nearest(action, actions) {
        Some(near) => format!("did you mean {near}?"),
        None => {
            "write rollback to undo a failed deployment, or pause to leave it as it is".to_owned()
        }
    };
    let text = format!("{} is not an action; {advice}", QuotedInput(action));
    findings.error(
        extension.get("on_failure")?.at,
        &extension.path("on_failure"),
        text,
    );
    None
}

/// Reports services that wait for a state that another one never reaches.
fn unreachable(stack: &Stack, findings: &mut Findings) {
    for (key, service) in &stack.services {
        for on in &service.depends_on {
            let Some(spec) = stack.services.get(&on.service).map(|on| &on.spec) else {
                continue;
            };
            let has_no_check = spec.task.container.health == HealthPolicy::Disabled
                && spec.task.container.checks.ready.is_none();
            let has_no_tasks = matches!(
                spec.mode,
                Mode::Replicated { replicas: 0 } | Mode::ReplicatedJob { completions: 0, .. }
            );
            let why = match on.condition {
                DependencyCondition::Healthy if has_no_check => {
                    "has no health check, so it never becomes healthy; turn the check on, or use service_started"
                }
                DependencyCondition::Completed if has_no_tasks => {
                    "has no replicas, so it never completes; give it one, or use service_started"
                }
                DependencyCondition::Started
                | DependencyCondition::Healthy
                | DependencyCondition::Completed => continue,
            };
            let text = format!("{} {why}", on.service);
            findings.error(service.at, &format!("services.{key}.depends_on"), text);
        }
    }
}

fn check_key(key: &str, node: &Node, root: &FieldReader<'_>, findings: &mut Findings) {
    let same = key.replace('.', "-");
    let text = if !is_service_name(key) {
        format!(
            "a service cannot be called {}; use letters, digits, -, _ and dots",
            QuotedInput(key)
        )
    } else if same != key
        && root
            .get("services")
            .is_some_and(|all| all.get(&same).is_some())
    {
        format!("{key} and {same} would get the same name in the cluster; rename one of them")
    } else {
        return;
    };
    findings.error(node.key, "services", text);
}

fn is_service_name(key: &str) -> bool {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let mut parts = key.split('.');
    parts.all(|part| !part.is_empty() && part.chars().all(is_inner))
}

/// Returns services that depend on each other in a circle. The first one is repeated at the end.
fn cycle(stack: &Stack) -> Option<Vec<String>> {
    let waves = stack.waves();
    let placed = waves.iter().flatten().count();
    debug_assert_eq!(placed, stack.services.len());
    let last: BTreeSet<&str> = waves.last()?.iter().copied().collect();
    let step = |name: &str| {
        let mut dependencies = stack.services.get(name)?.depends_on.iter();
        dependencies.find_map(|on| last.get(on.service.as_str()).copied())
    };
    // From any service of the circle or behind it, a step back leads to another one. A service is
    // eventually visited again.
    let mut name = last.iter().copied().find(|name| step(name).is_some())?;
    let mut path = Vec::new();
    let mut positions = BTreeMap::new();
    loop {
        path.push(name.to_owned());
        if let Some(first) = positions.insert(name, path.len() - 1) {
            return Some(path.split_off(first));
        }
        name = step(name)?;
    }
}

impl Stack {
    /// Reads the files of secrets and configs.
    pub fn read_files(&mut self, outside: &dyn ProjectInputs, findings: &mut Findings) {
        for file in &mut self.files {
            let max = file.spec.kind.bytes_max() as u64;
            if let ContentSource::Path(path) = &file.content
                && let Some(bytes) = crate::variables::read(path, max, file.at, outside, findings)
            {
                file.content = ContentSource::Bytes(bytes);
            }
            files::check(file, self.dialect, findings);
        }
    }
}
