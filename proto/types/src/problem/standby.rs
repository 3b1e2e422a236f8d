//! What keeps a stack from having a current standby copy or from continuing on it, and the words for that.

use std::time::Duration;

use crate::{show, standby::StandbyFailure};

/// The facts of a problem with the standby of the volumes that a stack has on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyGap {
    /// The name of the node that has the volumes.
    pub primary: String,
    /// The name of the node for the copy. It is empty without a standby.
    pub node: String,
    /// One of the volumes. A promotion of it takes the others along.
    pub volume: String,
    /// How far the copy is behind the primary, up to the moment at which that fell silent. `None` without a copy.
    pub age: Option<Duration>,
    /// The age above which the copy is behind.
    pub age_max: Duration,
    pub obstacle: StandbyObstacle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyObstacle {
    NotUpgraded,
    SingleNode,
    /// Has the reasons of the other nodes.
    NoNode(String),
    /// The settings or the copy cannot be used. Has the sentence of the rule, with its next step after a semicolon.
    Unusable(String),
    /// The node for the copy is down.
    NodeDown,
    /// The latest round has failed.
    Rounds(StandbyFailure),
    /// The rounds do not fail, but they take too long.
    Slow,
    NoCopy,
    /// The stack has no `max_loss`.
    NoConsent,
    /// Nothing is known to stop the primary.
    NoFence,
    /// The primary is drained with `--keep-volumes`.
    KeepsVolumes,
    /// The host with the copy has rebooted since its last round.
    AgeUnknown,
    /// A failover could lose the writes of this time, which is more than `max_loss`.
    TooOld(Duration),
    /// Only the managers have lost the primary.
    StillServing,
    /// The copy lacks the volume with this name.
    LacksVolume(String),
    /// The primary may serve or return for this time.
    Waiting(Duration),
    /// A promotion has begun, and the primary has stopped.
    Promoting,
}

impl StandbyGap {
    /// Returns the obstacle in words, and the next step.
    #[must_use]
    pub fn describe(&self) -> (String, String) {
        let Self { primary, node, .. } = self;
        match &self.obstacle {
            StandbyObstacle::NotUpgraded => (
                "some nodes still run the previous release".to_owned(),
                "upgrade them".to_owned(),
            ),
            StandbyObstacle::SingleNode => (
                "the cluster has no second node".to_owned(),
                "join a host with the command that `muster join-token worker` prints".to_owned(),
            ),
            StandbyObstacle::NoNode(reasons) => (
                format!("no other node can run its tasks: {reasons}"),
                "make room, change the constraints, or add a node with `muster join-token worker`"
                    .to_owned(),
            ),
            StandbyObstacle::Unusable(sentence) => match sentence.rsplit_once("; ") {
                Some((reason, next_step)) => (reason.to_owned(), next_step.to_owned()),
                None => (sentence.clone(), "change that first".to_owned()),
            },
            StandbyObstacle::NodeDown => (
                format!("node {node} is down"),
                "start that host and its daemon".to_owned(),
            ),
            StandbyObstacle::Rounds(failure) => failure.describe(primary, node),
            StandbyObstacle::Slow => (
                "the changes are not copied fast enough".to_owned(),
                format!(
                    "check the disks of nodes {primary} and {node} and the link between them, or raise max_loss"
                ),
            ),
            StandbyObstacle::NoCopy => (
                format!("node {node} has no complete copy"),
                format!("bring back node {primary}"),
            ),
            StandbyObstacle::NoConsent => (
                "it has no max_loss that allows a failover".to_owned(),
                self.promotion_without_fence(),
            ),
            StandbyObstacle::NoFence => (
                format!("nothing is known to stop the tasks on node {primary}"),
                self.promotion_without_fence(),
            ),
            StandbyObstacle::KeepsVolumes => (
                format!("node {primary} is drained with --keep-volumes"),
                self.promotion(),
            ),
            StandbyObstacle::AgeUnknown => (
                format!(
                    "node {node} has rebooted since the last round, so the age of the copy rests on its clock"
                ),
                self.promotion(),
            ),
            StandbyObstacle::TooOld(loss) => (
                format!(
                    "a failover could lose the writes of {}, which is more than max_loss",
                    whole_seconds(*loss)
                ),
                self.promotion(),
            ),
            StandbyObstacle::StillServing => (
                format!("node {primary} still reaches node {node}, and so keeps serving"),
                format!("repair the network between node {primary} and the managers"),
            ),
            StandbyObstacle::LacksVolume(name) => {
                (format!("the copy lacks volume {name}"), self.promotion())
            }
            StandbyObstacle::Waiting(remaining) => (
                format!(
                    "node {primary} has {} left to return",
                    whole_seconds(*remaining)
                ),
                format!(
                    "wait, or if that host is off, continue at once with `muster volume promote --host-is-off {}`",
                    show::shell_word(&self.volume)
                ),
            ),
            StandbyObstacle::Promoting => (
                "the promotion has begun".to_owned(),
                "repeat `muster status` in a moment".to_owned(),
            ),
        }
    }

    /// Returns words such as `its standby copy on node host2 is 12s behind`.
    #[must_use]
    pub fn describe_copy(&self) -> String {
        let node = &self.node;
        match self.age {
            Some(age) => format!(
                "its standby copy on node {node} is {} behind",
                whole_seconds(age)
            ),
            None => format!("it has no complete standby copy on node {node}"),
        }
    }

    fn promotion(&self) -> String {
        format!(
            "bring back node {}, or accept the loss with `muster volume promote {}`",
            self.primary,
            show::shell_word(&self.volume)
        )
    }

    fn promotion_without_fence(&self) -> String {
        format!(
            "bring back node {}, or make sure that its host is off and accept the loss with \
             `muster volume promote --host-is-off {}`",
            self.primary,
            show::shell_word(&self.volume)
        )
    }

    pub(super) fn as_missing(&self) -> (String, String) {
        let (reason, next_step) = self.describe();
        (
            format!(
                "its volumes on node {} have no standby copy, because {reason}",
                self.primary
            ),
            next_step,
        )
    }

    pub(super) fn as_behind(&self) -> (String, String) {
        let (reason, next_step) = self.describe();
        let limit = if self.age > Some(self.age_max) {
            format!(" (at most {} is allowed)", show::duration(self.age_max))
        } else {
            String::new()
        };
        (
            format!("{}{limit}: {reason}", self.describe_copy()),
            next_step,
        )
    }

    pub(super) fn as_blocked(&self) -> (String, String) {
        let (reason, next_step) = self.describe();
        let copy = match self.age {
            Some(_) => format!("{}, but ", self.describe_copy()),
            None => String::new(),
        };
        (
            format!(
                "{copy}it does not fail over from node {}: {reason}",
                self.primary
            ),
            next_step,
        )
    }

    pub(super) fn as_pending(&self) -> (String, String) {
        let (reason, next_step) = self.describe();
        (
            format!(
                "{}, and it is about to continue there: {reason}",
                self.describe_copy()
            ),
            next_step,
        )
    }
}

/// Rounds up, so a time above a limit is never shown as that limit.
fn whole_seconds(duration: Duration) -> String {
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    show::duration(Duration::from_secs(seconds))
}
