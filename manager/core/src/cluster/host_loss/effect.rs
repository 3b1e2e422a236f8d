//! One effect of the loss of a host, with its sentence.

use std::time::Duration;

use muster_types::{
    next_step::NextStep,
    problem::StandbyGap,
    show,
    time::Timestamp,
    waiting::{FilterFailure, WaitingOn},
};

use super::advice::{self, GapSubject};

/// Maximum number of routes in the sentence about a failover.
const NAMES_MAX: usize = 3;
/// Times from this one on are shown in minutes and hours.
const SECONDS_SHOWN_MAX: u64 = 300;

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// Other replicas serve while the lost ones restart.
    Continues,
    /// All replicas are lost, and restart.
    Restarts,
    Fewer,
    DataUnavailable,
    /// It runs, but a service that it depends on stops.
    Impaired,
    Unknown,
    /// Its tasks are placed on a node that lacks the memory for them.
    Overloads,
    Stops,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossSubject {
    Cluster,
    /// The standby of the stack's volumes.
    Stack(String),
    Service(String),
    Volume(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossCause {
    Quorum {
        left: usize,
        voters: usize,
        nodes: usize,
        /// Empty if there is a choice.
        workers_to_promote: Vec<String>,
    },
    TooLarge,
    NodeUnseen(String),
    /// Nothing is rescheduled without a quorum.
    NoLeader,
    Isolation,
    /// The planner's reason.
    Unplaced(WaitingOn),
    /// A global service has no other node.
    NoOtherNode,
    /// Each replica has a volume of its own.
    Member {
        is_primary: bool,
    },
    NoMajority,
    ImageMissing(String),
    ImageUnverified {
        image: String,
        node: String,
    },
    PathUnverified {
        path: String,
        node: String,
    },
    /// The mount is not pinned.
    OtherFiles(String),
    Unmeasured {
        node: String,
    },
    Memory {
        node: String,
        missing: u64,
    },
    Strained {
        node: String,
    },
    /// A task on the node has missed the deadline of a step.
    Stalled {
        node: String,
    },
    Unreachable {
        node: String,
        source: String,
    },
    Unprobed {
        node: String,
    },
    PortAddress(u16),
    Dependency(String),
    NoBackup {
        /// A store that can take one.
        store: Option<String>,
    },
    BackupDamaged,
    /// Has the name of the store.
    BackupOnSameHost(String),
    Backup {
        at: Timestamp,
        is_directory: bool,
    },
    Failover(Box<FailoverForecast>),
    /// The stack wants a standby, and has none. Has the reason if no node can keep it.
    NoStandby(Option<Box<StandbyGap>>),
    NoFailover(Box<StandbyGap>),
    /// The node with this name has the copy, and is lost too.
    StandbyLost(String),
    /// No manager can promote the copy.
    StandbyWithoutQuorum {
        /// The words for the copy.
        copy: String,
        nodes: usize,
    },
    /// The service waits for the volume with this name. The effect on its stack says why.
    AwaitsPromotion(String),
    /// The service's node reaches no leader. Has the name of the standby's node, which it does not reach either.
    Frozen(String),
}

/// How a stack continues on its standby copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverForecast {
    /// What comes back: the routes of the stack, the stack itself, or only its data.
    pub names: Vec<String>,
    pub primary: String,
    /// The node with the copy.
    pub node: String,
    /// The present age of the copy.
    pub age: Duration,
    /// Estimated time from the loss until the tasks serve again.
    pub outage: Duration,
    /// The longest time whose writes a power cut loses.
    pub loss: Duration,
    /// The same for a host that is cut off, and takes writes until it freezes.
    pub loss_if_cut_off: Duration,
}

impl FailoverForecast {
    fn describe(&self) -> String {
        let (is, loses) = if self.names.len() == 1 {
            ("is", "loses")
        } else {
            ("are", "lose")
        };
        format!(
            "{} {is} back after about {}, and {loses} up to {} ({} if node {} is only cut off); the standby copy on \
             node {} is {} old",
            show::listed(&self.names, NAMES_MAX),
            seconds(self.outage),
            seconds(self.loss),
            seconds(self.loss_if_cut_off),
            self.primary,
            self.node,
            seconds(self.age)
        )
    }
}

/// Rounds up to whole seconds.
fn seconds(duration: Duration) -> String {
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    if seconds < SECONDS_SHOWN_MAX {
        format!("{seconds} s")
    } else {
        show::duration(Duration::from_secs(seconds))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossEffect {
    pub subject: LossSubject,
    pub stack: Option<String>,
    pub outcome: Outcome,
    pub cause: Option<LossCause>,
    /// The replicas of a service before and after the loss.
    pub replicas: [u32; 2],
    pub may_stop: bool,
    /// Some replicas find too little memory or CPU, whatever happens to the others.
    pub(super) lacks_room: bool,
}

impl LossEffect {
    pub(super) fn of_cluster(outcome: Outcome, cause: LossCause) -> Self {
        Self {
            subject: LossSubject::Cluster,
            stack: None,
            outcome,
            cause: Some(cause),
            replicas: [0; 2],
            may_stop: false,
            lacks_room: false,
        }
    }

    /// Replicas that are bound to their nodes by design are no gap while one of them runs.
    pub(super) fn certain_gap(&self) -> Option<Outcome> {
        let failure = Some(self.outcome).filter(|outcome| {
            *outcome >= Outcome::Overloads || self.cause == Some(LossCause::NoMajority)
        });
        failure
            .or(self.lacks_room.then_some(Outcome::Fewer))
            .filter(|_| !self.may_stop)
    }

    /// Returns what happens, and the next step if there is a gap.
    #[must_use]
    pub fn describe(&self, now: Timestamp) -> (String, Option<String>) {
        let [before, after] = self.replicas;
        let (subject, name) = match &self.subject {
            LossSubject::Cluster => (None, ""),
            // The sentence of a failover has a subject of its own.
            LossSubject::Stack(name) if self.outcome == Outcome::Restarts => (None, name.as_str()),
            LossSubject::Stack(name) => (Some("the data of stack"), name.as_str()),
            LossSubject::Service(name) => (Some("service"), name.as_str()),
            LossSubject::Volume(name) => (Some("volume"), name.as_str()),
        };
        let outcome = match self.outcome {
            Outcome::Continues => "continues, and its lost replicas restart elsewhere",
            Outcome::Restarts => "restarts elsewhere",
            Outcome::Fewer => &format!("runs {after} of {before}"),
            Outcome::DataUnavailable => "is unavailable",
            Outcome::Impaired => "is impaired",
            Outcome::Unknown => "may fail",
            Outcome::Overloads => "overloads another node",
            Outcome::Stops => "stops",
        };
        let reason = self.cause.as_ref().map(|cause| cause.reason(now));
        let allowed = if self.may_stop && self.outcome >= Outcome::Unknown {
            ", as may_stop allows"
        } else {
            ""
        };
        let parts = subject
            .map(|kind| format!("{kind} {name} {outcome}{allowed}"))
            .into_iter()
            .chain(reason);
        (
            parts.into_iter().collect::<Vec<_>>().join(": "),
            self.next_step().map(|step| step.to_string()),
        )
    }

    pub(super) fn gap_subject(&self) -> GapSubject<'_> {
        let name = match &self.subject {
            LossSubject::Cluster => "",
            LossSubject::Stack(name) | LossSubject::Service(name) | LossSubject::Volume(name) => {
                name.as_str()
            }
        };
        let stack = self.stack.as_deref();
        GapSubject { name, stack }
    }

    /// Returns the step that closes the gap. There is none for a stop that the user has accepted.
    #[must_use]
    pub fn next_step(&self) -> Option<NextStep> {
        let cause = self.cause.as_ref().filter(|_| !self.may_stop)?;
        advice::next_step(cause, self.gap_subject())
    }
}

pub(super) fn rejections(waiting: &WaitingOn) -> impl Iterator<Item = &FilterFailure> {
    let all = if let WaitingOn::NoSuitableNode { rejections, .. } = waiting {
        rejections.as_slice()
    } else {
        &[]
    };
    all.iter().map(|(_, rejection)| rejection)
}

pub(super) fn lacks_resources(waiting: &WaitingOn) -> bool {
    rejections(waiting).any(|one| {
        matches!(
            one,
            FilterFailure::Memory { .. } | FilterFailure::Cpu { .. }
        )
    })
}

impl LossCause {
    fn reason(&self, now: Timestamp) -> String {
        match self {
            Self::Quorum { left, voters, .. } => format!(
                "the managers lose their quorum with {left} of {voters}, so no task restarts, and \
                 names still lead to the lost tasks"
            ),
            Self::TooLarge => "the cluster is too large to check every loss".to_owned(),
            Self::NodeUnseen(node) => format!("the leader has not seen node {node} yet"),
            Self::NoLeader => "no manager can replace its tasks".to_owned(),
            Self::Isolation => {
                "it must not run in isolation, and no node reaches a leader".to_owned()
            }
            Self::Unplaced(WaitingOn::Volume { name, .. }) | Self::AwaitsPromotion(name) => {
                format!("it waits for volume {name}")
            }
            Self::Unplaced(waiting) => waiting.to_string(),
            Self::NoOtherNode => "no other node runs it".to_owned(),
            Self::Member { is_primary: false } => {
                "the lost members wait for their volumes".to_owned()
            }
            Self::Member { is_primary: true } => {
                "the other members have to elect a primary".to_owned()
            }
            Self::NoMajority => {
                "no majority of its members is left, in case it needs one".to_owned()
            }
            Self::ImageMissing(image) => format!("no other node that fits has the image {image}"),
            Self::ImageUnverified { image, node } => {
                format!("it is unknown whether node {node} has the image {image}")
            }
            Self::PathUnverified { path, node } => {
                format!("it is unknown whether node {node} has {path}")
            }
            Self::OtherFiles(name) => format!("it gets the files that the next node has in {name}"),
            Self::Unmeasured { node } => {
                format!("it moves to node {node}, where the memory of some tasks is unknown")
            }
            Self::Memory { node, missing } => format!(
                "node {node} lacks {} of memory (estimated)",
                show::bytes(*missing)
            ),
            Self::Strained { node } => {
                format!("it moves to node {node}, which is short of memory or disk space")
            }
            Self::Stalled { node } => {
                format!("it moves to node {node}, where another task makes no progress")
            }
            Self::Unreachable { node, source } => {
                format!("it needs node {node}, which node {source} cannot reach")
            }
            Self::Unprobed { node } => {
                format!("it needs node {node}, which other nodes have not reached yet")
            }
            Self::PortAddress(port) => {
                format!("port {port} is published only at one address, in a lost host's network")
            }
            Self::Dependency(name) => format!("it depends on service {name}"),
            Self::NoBackup { .. } => {
                "it has no backup, so its data would be lost with the disk".to_owned()
            }
            Self::Failover(forecast) => forecast.describe(),
            Self::NoStandby(None) => "it has no standby copy yet".to_owned(),
            Self::NoStandby(Some(gap)) => {
                format!("it has no standby copy, because {}", gap.describe().0)
            }
            Self::NoFailover(gap) if gap.age.is_none() => gap.describe().0,
            Self::NoFailover(gap) => format!("{}, but {}", gap.describe_copy(), gap.describe().0),
            Self::StandbyLost(node) => {
                format!("its standby copy is on node {node}, which is lost too")
            }
            Self::StandbyWithoutQuorum { copy, .. } => {
                format!("{copy}, but the managers have no quorum to promote it")
            }
            Self::Frozen(node) => format!(
                "max_loss makes it freeze, because its node reaches neither a leader nor the standby on node {node}"
            ),
            Self::BackupDamaged => "its backups are damaged".to_owned(),
            Self::BackupOnSameHost(store) => {
                format!(
                    "store {store} is a directory of the same host, so its backups would be lost with it"
                )
            }
            Self::Backup { at, is_directory } => {
                let place = if *is_directory {
                    "; its store is a directory, so check that this is not on the same host's disk"
                } else {
                    ""
                };
                format!(
                    "its last backup is {} old{place}",
                    show::age(now.since(*at)).to_lowercase()
                )
            }
        }
    }
}
