//! What keeps a stack from having a current standby copy or from continuing on it, and the words for that.

use std::time::Duration;

use super::steps::daemon_log;
use crate::{
    next_step::{NextStep, RepairKind, Step, muster},
    show,
    standby::StandbyFailure,
};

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
    /// Returns the obstacle in words, and the sentence of the next step.
    #[must_use]
    pub fn describe(&self) -> (String, String) {
        (self.reason(), self.next_step(None).to_string())
    }

    fn reason(&self) -> String {
        let Self { primary, node, .. } = self;
        match &self.obstacle {
            StandbyObstacle::NotUpgraded => "some nodes still run the previous release".to_owned(),
            StandbyObstacle::SingleNode => "the cluster has no second node".to_owned(),
            StandbyObstacle::NoNode(reasons) => {
                format!("no other node can run its tasks: {reasons}")
            }
            StandbyObstacle::Unusable(sentence) => halves(sentence).0.to_owned(),
            StandbyObstacle::NodeDown => format!("node {node} is down"),
            StandbyObstacle::Rounds(failure) => failure.describe(primary, node).0,
            StandbyObstacle::Slow => "the changes are not copied fast enough".to_owned(),
            StandbyObstacle::NoCopy => format!("node {node} has no complete copy"),
            StandbyObstacle::NoConsent => "it has no max_loss that allows a failover".to_owned(),
            StandbyObstacle::NoFence => {
                format!("nothing is known to stop the tasks on node {primary}")
            }
            StandbyObstacle::KeepsVolumes => {
                format!("node {primary} is drained with --keep-volumes")
            }
            StandbyObstacle::AgeUnknown => {
                format!(
                    "node {node} has rebooted since the last round, so the age of the copy rests on its clock"
                )
            }
            StandbyObstacle::TooOld(loss) => format!(
                "a failover could lose the writes of {}, which is more than max_loss",
                whole_seconds(*loss)
            ),
            StandbyObstacle::StillServing => {
                format!("node {primary} still reaches node {node}, and so keeps serving")
            }
            StandbyObstacle::LacksVolume(name) => format!("the copy lacks volume {name}"),
            StandbyObstacle::Waiting(remaining) => {
                format!(
                    "node {primary} has {} left to return",
                    whole_seconds(*remaining)
                )
            }
            StandbyObstacle::Promoting => "the promotion has begun".to_owned(),
        }
    }

    /// Returns the next step. With the name of the `stack`, a setting is named by its key in the Compose file.
    #[must_use]
    pub fn next_step(&self, stack: Option<&str>) -> NextStep {
        let Self {
            primary,
            node,
            volume,
            ..
        } = self;
        let return_of_primary = Step::outside(format!("bring back node {primary}"));
        match &self.obstacle {
            StandbyObstacle::NotUpgraded => Step::outside("upgrade them").into(),
            StandbyObstacle::SingleNode => joining(),
            StandbyObstacle::NoNode(_) => {
                Step::outside("make room or change the constraints").or(joining())
            }
            StandbyObstacle::Unusable(sentence) => Step::outside(halves(sentence).1).into(),
            StandbyObstacle::NodeDown => Step::outside("start that host and its daemon").into(),
            StandbyObstacle::Rounds(StandbyFailure::PauseTooLong) => {
                raising("max_pause", stack).or(Step::outside("let the database replicate itself"))
            }
            StandbyObstacle::Rounds(StandbyFailure::Other(_)) => {
                Step::read("read", daemon_log(primary)).or(Step::read("read", daemon_log(node)))
            }
            StandbyObstacle::Rounds(failure) => {
                Step::outside(failure.describe(primary, node).1).into()
            }
            StandbyObstacle::Slow => Step::outside(format!(
                "check the disks of nodes {primary} and {node} and the link between them"
            ))
            .or(raising("max_loss", stack)),
            StandbyObstacle::NoCopy => return_of_primary.into(),
            StandbyObstacle::NoConsent | StandbyObstacle::NoFence => {
                return_of_primary.or(Step::run(
                    "make sure that its host is off and accept the loss with",
                    RepairKind::PromoteVolumeOfHostOff.of(volume),
                ))
            }
            StandbyObstacle::KeepsVolumes
            | StandbyObstacle::AgeUnknown
            | StandbyObstacle::TooOld(_)
            | StandbyObstacle::LacksVolume(_) => return_of_primary.or(Step::run(
                "accept the loss with",
                RepairKind::PromoteVolume.of(volume),
            )),
            StandbyObstacle::StillServing => Step::outside(format!(
                "repair the network between node {primary} and the managers"
            ))
            .into(),
            StandbyObstacle::Waiting(_) => Step::wait("wait").or(Step::run(
                "if that host is off, continue at once with",
                RepairKind::PromoteVolumeOfHostOff.of(volume),
            )),
            StandbyObstacle::Promoting => Step::read("repeat", muster("status"))
                .note("in a moment")
                .into(),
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

    pub(super) fn as_missing(&self) -> String {
        format!(
            "its volumes on node {} have no standby copy, because {}",
            self.primary,
            self.reason()
        )
    }

    pub(super) fn as_behind(&self) -> String {
        let limit = if self.age > Some(self.age_max) {
            format!(" (at most {} is allowed)", show::duration(self.age_max))
        } else {
            String::new()
        };
        format!("{}{limit}: {}", self.describe_copy(), self.reason())
    }

    pub(super) fn as_blocked(&self) -> String {
        let copy = match self.age {
            Some(_) => format!("{}, but ", self.describe_copy()),
            None => String::new(),
        };
        format!(
            "{copy}it does not fail over from node {}: {}",
            self.primary,
            self.reason()
        )
    }

    pub(super) fn as_pending(&self) -> String {
        format!(
            "{}, and it is about to continue there: {}",
            self.describe_copy(),
            self.reason()
        )
    }
}

/// Splits the sentence of a rule into its reason and its next step.
fn halves(sentence: &str) -> (&str, &str) {
    sentence
        .rsplit_once("; ")
        .unwrap_or((sentence, "change that first"))
}

fn joining() -> NextStep {
    Step::read(
        "join a host with the command from",
        muster("join-token worker"),
    )
    .then(Step::outside("run that on the host"))
}

fn raising(setting: &str, stack: Option<&str>) -> Step {
    match stack {
        Some(stack) => Step::edit("raise", stack, format!("x-muster.standby.{setting}")),
        None => Step::outside(format!("raise {setting}")),
    }
}

/// Rounds up, so a time above a limit is never shown as that limit.
fn whole_seconds(duration: Duration) -> String {
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    show::duration(Duration::from_secs(seconds))
}
