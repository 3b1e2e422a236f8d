//! `extends`: merges a service over another one, of the same project or of another file.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use super::{ProjectLoader, ProjectScope};
use crate::{
    finding::Location,
    merge::{MergeContext, merge},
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

fn base(name: &str, service: &Node) -> Option<BaseService> {
    let extends = service.get("extends")?;
    Some(BaseService {
        path: format!("services.{name}.extends"),
        service: extends.text_of("service").unwrap_or_default().to_owned(),
        file: extends.text_of("file").map(PathBuf::from),
        at: extends.at,
    })
}

impl<'a> ProjectLoader<'a> {
    /// Resolves every `extends` of a project, which consists of the files `own`.
    pub(super) fn extend(&mut self, root: &mut Node, scope: &ProjectScope<'a>, own: &[PathBuf]) {
        let services = root.as_map_mut().and_then(|root| root.get_mut("services"));
        let Some(services) = services.and_then(Node::as_map_mut) else {
            return;
        };
        let names: Vec<String> = services
            .iter()
            .filter(|(_, service)| service.get("extends").is_some())
            .map(|(name, _)| name.clone())
            .collect();
        // A service can name its own file, too.
        for service in services.values_mut() {
            let extends = service.as_map_mut().and_then(|map| map.get_mut("extends"));
            if let Some(extends) = extends.and_then(Node::as_map_mut)
                && extends
                    .get("file")
                    .and_then(Node::as_text)
                    .is_some_and(|file| own.iter().any(|own| own == Path::new(file)))
            {
                extends.remove("file");
            }
        }
        // Files that were read for an earlier service.
        let mut files = BTreeMap::new();
        for name in names {
            self.extend_one(&name, services, &mut files, scope);
        }
    }

    /// Follows the chain of a service to its end, and merges from there. Services of the chain are
    /// complete afterwards.
    fn extend_one(
        &mut self,
        name: &str,
        services: &mut Map,
        files: &mut BTreeMap<PathBuf, Node>,
        scope: &ProjectScope<'a>,
    ) {
        let mut chain = vec![name.to_owned()];
        let mut seen = BTreeSet::from([name.to_owned()]);
        let mut below = loop {
            let last = chain.last().expect("it begins with a name").clone();
            let Some(base) = services.get(&last).and_then(|service| base(&last, service)) else {
                break None;
            };
            if let Some(file) = &base.file {
                break self.other_file(file, &base, files, scope);
            }
            if !services.contains_key(&base.service) {
                self.unknown(&base, services);
                break None;
            }
            if !seen.insert(base.service.clone()) {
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
            service.as_map_mut().and_then(|map| map.remove("extends"));
            if let Some(base) = below.take() {
                service = merge(base, service, MergeContext::Service);
            }
            let (nodes, bytes) = yaml::size(&service);
            if self.budget.take(nodes, bytes) {
                below = Some(service.clone());
            } else {
                let text =
                    "the services that extend others are too large together; shorten the chain";
                self.findings.error(service.at, "extends", text);
            }
            services.insert(name, service);
        }
    }

    fn other_file(
        &mut self,
        file: &Path,
        base: &BaseService,
        files: &mut BTreeMap<PathBuf, Node>,
        scope: &ProjectScope<'a>,
    ) -> Option<Node> {
        if !files.contains_key(file) {
            let dir = file.parent().unwrap_or(Path::new("/")).to_path_buf();
            let inner = ProjectScope {
                dir,
                variables: scope.variables.clone(),
            };
            let root = self.enter(file, base.at, |loader| {
                loader.files(&[(file.to_path_buf(), base.at)], &inner)
            })?;
            files.insert(file.to_path_buf(), root);
        }
        let empty = Map::new();
        let services = files[file]
            .get("services")
            .and_then(Node::as_map)
            .unwrap_or(&empty);
        let found = services.get(&base.service).cloned();
        if found.is_none() {
            self.unknown(base, services);
        }
        found
    }

    fn unknown(&mut self, base: &BaseService, services: &Map) {
        let name = &base.service;
        let known = services.keys().map(String::as_str);
        let advice = match nearest(name, known) {
            Some(near) => format!("did you mean {near}?"),
            None => "check the name".to_owned(),
        };
        let text = format!("there is no service {name} to extend; {advice}");
        self.findings.error(base.at, &base.path, text);
    }
}
