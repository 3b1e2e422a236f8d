//! The volumes that one slot needs on its node, with those of the sidecars in its network.

use muster_types::{service::Service, task::Slot, volume::Pinning};

use crate::{state::State, volumes};

/// Returns the volumes of each slot that may be pinned by some.
pub(super) fn slots<'a>(state: &'a State) -> Vec<(&'a Service, Vec<String>)> {
    let sidecars = &volumes::sidecars::by_owner(state);
    let of_service = move |service: &'a Service| {
        volumes::distinct_slots(service).map(move |slot| {
            let mut names = names_of(state, service, slot);
            let owner = volumes::sidecars::owner_name(&service.spec);
            let beside = sidecars.get(owner).filter(|_| slot == Slot::Number(1));
            names.extend(
                beside
                    .into_iter()
                    .flatten()
                    .flat_map(|one| names_of(state, one, slot)),
            );
            (service, names)
        })
    };
    state
        .services()
        .flat_map(of_service)
        .filter(|(_, names)| !names.is_empty())
        .collect()
}

fn names_of(state: &State, service: &Service, slot: Slot) -> Vec<String> {
    let mounted = volumes::of_slot(state, service, &service.template, slot);
    mounted
        .filter(|one| one.pinning != Pinning::Never)
        .map(|one| one.name.into_owned())
        .collect()
}
