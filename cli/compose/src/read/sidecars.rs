//! `network_mode: service:KEY`, by which a sidecar shares the network of its owner.

use muster_types::rollout::UpdateOrder;

use super::{DeclaredObjects, fields::FieldReader};
use crate::{stack::Stack, yaml::Node};

/// Returns the key of the service's owner.
pub(super) fn owner<'a>(service: &FieldReader<'a>, known: &'a DeclaredObjects) -> Option<&'a str> {
    match service
        .get("network_mode")
        .and_then(Node::as_text)?
        .split_once(':')?
    {
        ("service", key) => Some(key),
        ("container", name) => known.containers.get(name).map(String::as_str),
        (_, _) => None,
    }
}

/// Adds the placement constraints of each sidecar to its owner. The owner's updates and rollbacks stop the old task
/// first, unless the file sets their order.
pub(super) fn attach(stack: &mut Stack) {
    // The sidecar of a sidecar comes first, and passes its constraints on.
    let keys: Vec<_> = stack
        .waves()
        .into_iter()
        .flatten()
        .rev()
        .map(str::to_owned)
        .collect();
    for key in keys {
        let task = &stack.services[&key].spec.task;
        let Some(name) = task.container.options.network_of.clone() else {
            continue;
        };
        let constraints = task.placement.constraints.clone();
        let Some(owner) = stack
            .services
            .values_mut()
            .find(|service| service.spec.name == name && !service.spec.mode.is_job())
        else {
            continue;
        };
        let owner_constraints = &mut owner.spec.task.placement.constraints;
        owner_constraints.extend(
            constraints
                .into_iter()
                .filter(|new| !owner_constraints.contains(new))
                .collect::<Vec<_>>(),
        );
        // A sidecar has one network at a time, and the owner may need it to become ready.
        if std::mem::take(&mut owner.unset.order) {
            owner.spec.update.order = UpdateOrder::StopFirst;
        }
        if std::mem::take(&mut owner.unset.rollback_order) {
            owner.spec.rollback.order = UpdateOrder::StopFirst;
        }
    }
}
