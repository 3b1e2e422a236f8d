//! Checks that the operator lets the node have new tasks.

use muster_types::{
    node::{Availability, Node},
    waiting::FilterFailure,
};

use crate::plan::schedule::offer::PlacementRequest;

pub(super) fn check(_: &PlacementRequest<'_>, node: &Node) -> Result<(), FilterFailure> {
    match node.spec.availability {
        Availability::Active => Ok(()),
        Availability::Pause => Err(FilterFailure::NodePaused),
        Availability::Drain => Err(FilterFailure::NodeDrained),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::schedule::fixture;

    #[test]
    fn paused_and_drained_nodes_get_nothing_new() {
        let template = fixture::template();
        let mut node = fixture::node(1);
        let mut checked = |availability| {
            node.spec.availability = availability;
            check(&fixture::want(&template), &node)
        };
        assert_eq!(checked(Availability::Active), Ok(()));
        assert_eq!(checked(Availability::Pause), Err(FilterFailure::NodePaused));
        assert_eq!(
            checked(Availability::Drain),
            Err(FilterFailure::NodeDrained)
        );
    }
}
