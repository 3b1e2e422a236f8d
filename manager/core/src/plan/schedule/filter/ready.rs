//! Checks that the node is alive, has described itself and has a working engine.

use muster_types::{
    node::{EngineHealth, Node, NodeState},
    waiting::FilterFailure,
};

pub(super) fn check(node: &Node, state: NodeState) -> Result<(), FilterFailure> {
    match state {
        NodeState::Down => return Err(FilterFailure::NodeDown),
        NodeState::Unknown => return Err(FilterFailure::NodeUnknown),
        NodeState::Ready => {}
    }
    match node
        .description
        .as_ref()
        .map(|description| &description.engine_health)
    {
        None => Err(FilterFailure::NodeUnknown),
        Some(EngineHealth::Unavailable(why)) => Err(FilterFailure::EngineUnavailable(why.clone())),
        Some(EngineHealth::Ok) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::schedule::fixture;

    fn checked(state: NodeState, change: impl FnOnce(&mut Node)) -> Result<(), FilterFailure> {
        let mut node = fixture::node(1);
        change(&mut node);
        check(&node, state)
    }

    #[test]
    fn only_a_ready_node_with_a_working_engine_passes() {
        assert_eq!(checked(NodeState::Ready, |_| ()), Ok(()));
        assert_eq!(
            checked(NodeState::Down, |_| ()),
            Err(FilterFailure::NodeDown)
        );
        assert_eq!(
            checked(NodeState::Unknown, |_| ()),
            Err(FilterFailure::NodeUnknown)
        );
        assert_eq!(
            checked(NodeState::Ready, |node| node.description = None),
            Err(FilterFailure::NodeUnknown)
        );
    }

    #[test]
    fn an_engine_that_is_away_says_why() {
        let rejected = checked(NodeState::Ready, |node| {
            let description = node
                .description
                .as_mut()
                .expect("the fixture describes its nodes");
            description.engine_health = EngineHealth::Unavailable("no socket".into());
        });
        assert_eq!(
            rejected,
            Err(FilterFailure::EngineUnavailable("no socket".into()))
        );
    }
}
