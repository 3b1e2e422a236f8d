//! The builds of a stack, each after those of its base images. A build in the wrong order would take the previous base.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use muster_types::pin::full_tag;

use super::BuildCommand;
use crate::{Findings, ProjectInputs, Stack, stack::StackService};

/// The names of the images with their commands, in order.
pub type Builds = Vec<(String, BuildCommand)>;

struct PendingBuild<'a> {
    key: &'a str,
    service: &'a StackService,
    command: BuildCommand,
    /// Full tags.
    bases: BTreeSet<String>,
    /// If it may, the build waits for all that come before it.
    may_use_other_images: bool,
}

fn image(service: &StackService) -> &str {
    &service.spec.task.container.image
}

/// Returns the stack with the unselected services that build an image or an additional context of a selected one.
fn with_builders(stack: &Stack) -> Stack {
    let mut stack = stack.clone();
    while let Some(key) = missing_builder(&stack) {
        stack.services.extend(stack.unselected.remove_entry(&key));
    }
    stack
}

fn missing_builder(stack: &Stack) -> Option<String> {
    let mut contexts = BTreeSet::new();
    let mut used_images = BTreeSet::new();
    let mut built_images = BTreeSet::new();
    for service in stack.services.values() {
        used_images.insert(full_tag(image(service)));
        if let Some(build) = &service.build {
            built_images.insert(full_tag(image(service)));
            contexts.extend(build.context_services());
        }
    }
    for (key, service) in &stack.unselected {
        let tag = full_tag(image(service));
        let builds_missing_image =
            service.build.is_some() && used_images.contains(&tag) && !built_images.contains(&tag);
        if builds_missing_image || contexts.contains(key.as_str()) {
            return Some(key.clone());
        }
    }
    None
}

/// `depends_on` orders the builds whose Dockerfiles do not show their bases. `dir` is that of the first Compose file.
pub fn ordered(
    stack: &Stack,
    dir: &Path,
    inputs: &dyn ProjectInputs,
    findings: &mut Findings,
) -> Builds {
    let stack = &with_builders(stack);
    let mut pending: Vec<PendingBuild<'_>> = Vec::new();
    let mut unbuilt: BTreeMap<String, BuildCommand> = BTreeMap::new();
    for key in stack.waves().into_iter().flatten() {
        let service = &stack.services[key];
        let Some(build) = &service.build else {
            continue;
        };
        let path = format!("services.{key}.build");
        let name = image(service);
        let command = build.command(stack, dir, &path, findings);
        match unbuilt.insert(full_tag(name), command.clone()) {
            Some(other) if other != command => {
                let text = format!(
                    "another service builds {name} differently; give each image its own name"
                );
                findings.error(service.at, &path, text);
            }
            Some(_) if pending.iter().any(|other| image(other.service) == name) => continue,
            Some(_) | None => {}
        }
        let of_file = build.bases(dir, inputs).unwrap_or_default();
        let of_contexts = build.context_services();
        let of_contexts = of_contexts.filter_map(|key| stack.services.get(key).map(image));
        let bases = of_file.iter().map(String::as_str).chain(of_contexts);
        // An image may extend the one that a registry has under its name.
        let bases = bases.map(full_tag).filter(|base| *base != full_tag(name));
        let bases = bases.collect();
        pending.push(PendingBuild {
            key,
            service,
            command,
            bases,
            may_use_other_images: build.may_use_other_images(dir, inputs),
        });
    }
    let mut builds = Builds::new();
    while let Some(first) = pending.first() {
        let is_ready = |pending_build: &PendingBuild<'_>| {
            pending_build
                .bases
                .iter()
                .all(|base| !unbuilt.contains_key(base))
        };
        let Some(at) = pending.iter().position(is_ready) else {
            let keys: Vec<&str> = pending
                .iter()
                .map(|pending_build| pending_build.key)
                .collect();
            let text = format!(
                "the images of {} are bases of each other; change one of their Dockerfiles",
                keys.join(", ")
            );
            findings.error(
                first.service.at,
                &format!("services.{}.build", first.key),
                text,
            );
            break;
        };
        let mut next = pending.remove(at);
        next.command.after = next.bases;
        if next.may_use_other_images {
            let earlier = builds.iter().map(|(name, _)| full_tag(name));
            next.command.after.extend(earlier);
        }
        unbuilt.remove(&full_tag(image(next.service)));
        builds.push((image(next.service).to_owned(), next.command));
    }
    builds
}
