//! Reads which part of a stack a request deploys.

use muster_core::stacks::release::selection::DeploySelection;
use muster_proto::v1::{self, stack_service::Recreate};

pub(super) fn read(stack: &v1::StackSpec) -> DeploySelection {
    let mut selection = DeploySelection {
        is_partial: stack.partial,
        kept: stack.kept_services.iter().cloned().collect(),
        ..DeploySelection::default()
    };
    for service in &stack.services {
        let name = service.spec.as_ref().map(|spec| spec.name.clone());
        match service.recreate() {
            Recreate::IfChanged => {}
            Recreate::Always => selection.recreated.extend(name),
            Recreate::Never => selection.never_recreated.extend(name),
        }
    }
    selection
}
