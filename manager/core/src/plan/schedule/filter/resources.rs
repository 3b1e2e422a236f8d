//! Checks that the node has enough free resources for the task's reservations. Limits are not
//! reserved: their sum may exceed what the node has.

use muster_types::waiting::FilterFailure;

use crate::plan::schedule::{
    offer::{NodeOffer, PlacementRequest},
    seats,
};

pub(super) fn check(
    want: &PlacementRequest<'_>,
    offer: &NodeOffer<'_>,
) -> Result<(), FilterFailure> {
    let requested = &want.template.spec.resources.reservations;
    if requested.nano_cpus == 0 && requested.memory_bytes == 0 {
        return Ok(());
    }
    let free = seats::free(offer.node, offer.in_use);
    if requested.nano_cpus > free.nano_cpus {
        return Err(FilterFailure::Cpu {
            requested: requested.nano_cpus,
            free_max: free.nano_cpus,
        });
    }
    if requested.memory_bytes > free.memory_bytes {
        return Err(FilterFailure::Memory {
            requested: requested.memory_bytes,
            free_max: free.memory_bytes,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use muster_types::resources::Resources;

    use super::*;
    use crate::{plan::schedule::fixture, state::counts::NodeUse};

    fn checked(requested: (u64, u64), reserved: (u128, u128)) -> Result<(), FilterFailure> {
        let resources = |(nano_cpus, memory_bytes)| Resources {
            nano_cpus,
            memory_bytes,
        };
        let mut template = fixture::template();
        template.spec.resources.reservations = resources(requested);
        let mut node = fixture::node(1);
        node.description
            .as_mut()
            .expect("the fixture describes its nodes")
            .resources = resources((100, 1_000));
        let in_use = NodeUse {
            nano_cpus: reserved.0,
            memory_bytes: reserved.1,
            ..NodeUse::default()
        };
        check(
            &fixture::want(&template),
            &fixture::offer(&node, &in_use, 0),
        )
    }

    #[test]
    fn the_last_bit_may_be_taken() {
        assert_eq!(checked((100, 1_000), (0, 0)), Ok(()));
        assert_eq!(checked((40, 300), (60, 700)), Ok(()));
    }

    #[test]
    fn a_rejection_says_what_is_free() {
        assert_eq!(
            checked((41, 0), (60, 0)),
            Err(FilterFailure::Cpu {
                requested: 41,
                free_max: 40
            })
        );
        assert_eq!(
            checked((0, 301), (0, 700)),
            Err(FilterFailure::Memory {
                requested: 301,
                free_max: 300
            })
        );
    }

    #[test]
    fn a_node_that_shrank_still_takes_tasks_without_reservations() {
        assert_eq!(
            checked((1, 0), (200, 2_000)),
            Err(FilterFailure::Cpu {
                requested: 1,
                free_max: 0
            })
        );
        assert_eq!(checked((0, 0), (200, 2_000)), Ok(()));
    }
}
