//! Lists the volumes that each slot needs on its node.
//!
//! The first slot of a service also needs the volumes of the sidecars in its network. Volumes that can never be pinned
//! are left out, and so are slots that have no other volume.

use muster_types::{service::Service, task::Slot, volume::Pinning};

use crate::{state::State, volumes};

/// Returns each slot that has volumes which may pin it, as its service and the names of those volumes.
pub(super) fn slots(state: &State) -> Vec<(&Service, Vec<String>)> {
    let sidecars_by_owner = volumes::sidecars::by_owner(state);
    let mut slots = Vec::new();
    for service in state.services() {
        let owner = volumes::sidecars::owner_name(&service.spec);
        for slot in volumes::distinct_slots(service) {
            let mut names = pinning_volumes(state, service, slot);
            if slot == Slot::Number(1)
                && let Some(sidecars) = sidecars_by_owner.get(owner)
            {
                for sidecar in sidecars {
                    names.extend(pinning_volumes(state, sidecar, slot));
                }
            }
            if !names.is_empty() {
                slots.push((service, names));
            }
        }
    }
    slots
}

fn pinning_volumes(state: &State, service: &Service, slot: Slot) -> Vec<String> {
    let mounted = volumes::of_slot(state, service, &service.template, slot);
    mounted
        .filter(|volume| volume.pinning != Pinning::Never)
        .map(|volume| volume.name.into_owned())
        .collect()
}
