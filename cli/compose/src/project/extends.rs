//! Resolves `extends`, which merges a service over a base service of the same project or of another file.
//!
//! Afterwards, no service has that key any more. A cycle or a missing base becomes a finding, and the service then
//! keeps only what could be merged. The merged services count against the project's size limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use super::{Dialect, ProjectLoader, ProjectScope, services_map};
use crate::{
    finding::{FindingKind, Findings, Location},
    merge::{self, MergeContext, merge},
    similar::nearest,
    yaml::{self, Map, Node},
};

/// The service that another one extends.
struct BaseService {
    /// Path of the key, for messages.
    path: String,
    service: String,
    file: Option<PathBuf>,
    at: Location,
}

/// Returns the base of the service `name`, or `None` if it extends nothing.
fn base_of(name: &str, service: &Node) -> Option<BaseService> {
    let extends = service.get("extends")?;
    Some(BaseService {
        path: format!("services.{name}.extends"),
        service: extends.text_of("service").unwrap_or_default().to_owned(),
        file: extends.text_of("file").map(PathBuf::from),
        at: extends.at,
    })
}

/// For each service of a project's earlier files that extends a base in its own file, the key of that base.
#[derive(Debug, Default)]
pub(super) struct EarlierBases(BTreeMap<String, String>);

impl EarlierBases {
    /// Warns of mounts that `document` gives a base, and that do not reach the services which extend it. Then records
    /// the bases of `document`.
    pub(super) fn check_and_add(&mut self, document: &Node, findings: &mut Findings) {
        let Some(services) = document.get("services").and_then(Node::as_map) else {
            return;
        };
        for (name, base) in &self.0 {
            let has_mounts = services
                .get(name)
                .is_some_and(|service| service.get("volumes").is_some());
            if !has_mounts
                && let Some(mounts) = services.get(base).and_then(|base| base.get("volumes"))
            {
                let text = format!(
                    "service {name} does not get these mounts, because it has extended {base} in an earlier \
                     file; add them to {name} if its data is there"
                );
                let path = format!("services.{base}.volumes");
                findings.warning_of(FindingKind::DataLoss, mounts.key, &path, text);
            }
        }
        for (name, service) in services {
            if let Some(base) = base_of(name, service).filter(|base| base.file.is_none()) {
                self.0.insert(name.clone(), base.service);
            }
        }
    }
}

impl<'a> ProjectLoader<'a> {
    /// Resolves every `extends` of a project. `project_files` has the absolute paths of the project's own files.
    /// `earlier` has the files that were merged before `root`.
    pub(super) fn resolve_extends(
        &mut self,
        root: &mut Node,
        earlier: Option<&Node>,
        scope: &ProjectScope<'a>,
        project_files: &[PathBuf],
    ) {
        let Some(services) = services_map(root) else {
            return;
        };
        let names: Vec<String> = services
            .iter()
            .filter(|(_, service)| service.get("extends").is_some())
            .map(|(name, _)| name.clone())
            .collect();
        // A base in one of the project's own files is treated like a base without a file.
        for service in services.values_mut() {
            let extends = service.as_map_mut().and_then(|map| map.get_mut("extends"));
            if let Some(extends) = extends.and_then(Node::as_map_mut)
                && let Some(file) = extends.get("file").and_then(Node::as_text)
                && project_files
                    .iter()
                    .any(|project_file| project_file == Path::new(file))
            {
                extends.remove("file");
            }
        }
        let mut loaded_files = BTreeMap::new();
        for name in names {
            if self.budget.is_exceeded() {
                return;
            }
            self.extend_service(&name, services, earlier, &mut loaded_files, scope);
        }
    }

    /// Follows the chain of bases from a service to its end, and merges from there back to the service. That resolves
    /// all services of the chain. `loaded_files` has the other files that have been read so far.
    fn extend_service(
        &mut self,
        name: &str,
        services: &mut Map,
        earlier: Option<&Node>,
        loaded_files: &mut BTreeMap<PathBuf, Node>,
        scope: &ProjectScope<'a>,
    ) {
        let mut chain = vec![name.to_owned()];
        let mut visited = BTreeSet::from([name.to_owned()]);
        let mut merged_base = loop {
            let last = chain.last().expect("it begins with a name").clone();
            let Some(base) = services
                .get(&last)
                .and_then(|service| base_of(&last, service))
            else {
                break None;
            };
            if let Some(file) = &base.file {
                break self.base_in_other_file(file, &base, loaded_files, scope);
            }
            if !services.contains_key(&base.service) {
                break self.base_in_earlier_file(&base, services, earlier);
            }
            if !visited.insert(base.service.clone()) {
                let text = format!(
                    "the services extend each other: {} -> {}; remove one of the steps",
                    chain.join(" -> "),
                    base.service
                );
                self.findings.error(base.at, &base.path, text);
                break None;
            }
            chain.push(base.service);
        };
        for name in chain.into_iter().rev() {
            let Some(mut service) = services.remove(&name) else {
                continue;
            };
            if let Some(keys) = service.as_map_mut() {
                keys.remove("extends");
            }
            if let Some(base) = merged_base.take() {
                service = self.merged_over_base(&name, service, base);
            }
            let (nodes, bytes) = yaml::size(&service);
            if self.budget.take(nodes, bytes) {
                merged_base = Some(service.clone());
            } else {
                let text =
                    "the services that extend others are too large together; shorten the chain";
                self.findings.error(service.at, "extends", text);
            }
            services.insert(name, service);
        }
    }

    fn merged_over_base(&mut self, name: &str, mut service: Node, mut base: Node) -> Node {
        if self.dialect == Dialect::Swarm {
            return merge(base, service, MergeContext::Service, self.dialect);
        }
        // The tags of the base, and one on the service as a whole, only concern the earlier files.
        merge::settle(&mut base);
        let mark = std::mem::take(&mut service.mark);
        let path = format!("services.{name}");
        Node {
            mark,
            ..self.merged(base, service, MergeContext::Service, &path)
        }
    }

    /// Returns a base without `file` that is not among the `services` of its own file.
    fn base_in_earlier_file(
        &mut self,
        base: &BaseService,
        services: &Map,
        earlier: Option<&Node>,
    ) -> Option<Node> {
        let service = earlier.and_then(|root| root.get("services")?.get(&base.service));
        if service.is_some() {
            let text = "muster takes this base from an earlier file, but `docker compose` rejects it; add file:";
            self.findings.warning(base.at, &base.path, text);
        } else {
            self.report_missing_base(base, services);
        }
        service.cloned()
    }

    /// Returns a base service from another file, with its own `extends` resolved.
    fn base_in_other_file(
        &mut self,
        file: &Path,
        base: &BaseService,
        loaded_files: &mut BTreeMap<PathBuf, Node>,
        scope: &ProjectScope<'a>,
    ) -> Option<Node> {
        if !loaded_files.contains_key(file) {
            let dir = file.parent().unwrap_or(Path::new("/")).to_path_buf();
            let file_scope = ProjectScope {
                dir,
                variables: scope.variables.clone(),
            };
            let root = self.enter(file, base.at, |loader| {
                loader.load_files(&[(file.to_path_buf(), base.at)], &file_scope)
            })?;
            loaded_files.insert(file.to_path_buf(), root);
        }
        let empty = Map::new();
        let services = loaded_files[file]
            .get("services")
            .and_then(Node::as_map)
            .unwrap_or(&empty);
        let service = services.get(&base.service).cloned();
        if service.is_none() {
            self.report_missing_base(base, services);
        }
        service
    }

    fn report_missing_base(&mut self, base: &BaseService, services: &Map) {
        let name = &base.service;
        let service_names = services.keys().map(String::as_str);
        let advice = match nearest(name, service_names) {
            Some(similar) => format!("did you mean {similar}?"),
            None if self.dialect == Dialect::Compose && base.file.is_none() => {
                "check the name, or add file: if it is in another file".to_owned()
            }
            None => "check the name".to_owned(),
        };
        let text = format!("there is no service {name} to extend; {advice}");
        self.findings.error(base.at, &base.path, text);
    }
}
