//! One effect of the loss of a host, with its sentence and the step that closes the gap.

use std::time::Duration;

use muster_types::{
    problem::{StandbyGap, StandbyObstacle},
    show,
    time::Timestamp,
    waiting::{FilterFailure, WaitingOn},
};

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
        has_store: bool,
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
    /// Has the words for the copy, which no manager can promote.
    StandbyWithoutQuorum(String),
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
        let (reason, next) = self
            .cause
            .as_ref()
            .map(|cause| (cause.reason(now), cause.next_step(name)))
            .unzip();
        let lacks_standby = self.stack.is_some()
            && matches!(
                self.cause,
                Some(LossCause::Unplaced(WaitingOn::Volume { .. }))
            );
        let next = next.flatten().map(|step| {
            if lacks_standby {
                format!("give its stack a standby copy with `{TURN_ON_FAILOVER}`, {step}")
            } else {
                step
            }
        });
        let allowed = if self.may_stop && self.outcome == Outcome::Stops {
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
            next.filter(|_| !self.may_stop),
        )
    }
}

fn rejections(waiting: &WaitingOn) -> impl Iterator<Item = &FilterFailure> {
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

const ADD_NODE: &str = "add a node with `muster join-token worker`";
const TURN_ON_FAILOVER: &str = "muster cluster update --standby 2m";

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
                "it has --on-isolation stop, and no node reaches a leader".to_owned()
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
            Self::StandbyWithoutQuorum(copy) => {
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

    fn next_step(&self, name: &str) -> Option<String> {
        let name = show::shell_word(name);
        Some(match self {
            Self::Quorum { nodes: ..3, .. } => {
                "join hosts with `muster join-token manager` until there are three".to_owned()
            }
            Self::Quorum { .. } => {
                "run three managers that work and fail separately, with `muster node promote NODE`"
                    .to_owned()
            }
            Self::TooLarge => {
                "check zones instead, with `muster cluster check --by node.labels.zone`".to_owned()
            }
            Self::NodeUnseen(_) | Self::Unprobed { .. } => {
                "repeat the command in a moment".to_owned()
            }
            Self::Unplaced(waiting) => for_unplaced(waiting, &name),
            Self::NoOtherNode => format!(
                "let it use a second node with `muster service update {name}`, or {ADD_NODE}"
            ),
            Self::NoMajority => {
                "run three members that fail separately; `muster volume move` moves one".to_owned()
            }
            Self::ImageMissing(image) | Self::ImageUnverified { image, .. } => {
                let image = show::shell_word(image);
                format!(
                    "run `muster image push {image}`, then `muster service update --image {image} {name}`"
                )
            }
            Self::PathUnverified { .. } => {
                "check that the path exists there, or send the files along with `muster up`"
                    .to_owned()
            }
            Self::Unmeasured { .. } => {
                "repeat the command when they run on upgraded nodes, or give them --reserve-memory"
                    .to_owned()
            }
            Self::OtherFiles(_) => {
                "if they matter, give the mount the scope cluster and back it up".to_owned()
            }
            Self::Memory { .. } => format!("add memory, or {ADD_NODE}"),
            Self::Strained { .. } | Self::Unreachable { .. } => {
                "solve that problem, which `muster status` shows".to_owned()
            }
            Self::PortAddress(_) => format!(
                "publish it at a second address with `muster service update --publish-add PORT {name}`"
            ),
            Self::NoBackup { has_store: false } => {
                format!(
                    "run `muster backup-store add NAME URL`, then `muster volume backup {name}`"
                )
            }
            Self::NoBackup { has_store: true } => {
                format!(
                    "run `muster volume backup {name}`, and make sure that the volume has a schedule"
                )
            }
            Self::BackupOnSameHost(_) => format!(
                "add a store on S3 or on a network file system with `muster backup-store add NAME URL`, and make it \
                 the store of {name}"
            ),
            Self::BackupDamaged => format!(
                "back it up to another store with `muster volume backup --store STORE {name}`"
            ),
            Self::NoStandby(None) => "repeat the command in a moment".to_owned(),
            Self::NoStandby(Some(gap)) => gap.describe().1,
            Self::NoFailover(gap) => for_no_failover(gap),
            Self::StandbyLost(_) => {
                "keep backups in a store outside of these nodes; `muster backup-store ls` shows the stores".to_owned()
            }
            Self::StandbyWithoutQuorum(_) => {
                "after such a loss, follow the steps in docs/runbook/two-hosts.md".to_owned()
            }
            Self::NoLeader
            | Self::Failover(_)
            | Self::AwaitsPromotion(_)
            | Self::Frozen(_)
            | Self::Isolation
            | Self::Member { .. }
            | Self::Dependency(_)
            | Self::Backup { .. } => return None,
        })
    }
}

/// The steps of `muster status` promote the copy, and so do not fit while the primary is up.
fn for_no_failover(gap: &StandbyGap) -> String {
    match gap.obstacle {
        StandbyObstacle::NoConsent => format!(
            "allow a failover with `{TURN_ON_FAILOVER}`, or run `muster volume promote {}` after such a loss",
            show::shell_word(&gap.volume)
        ),
        StandbyObstacle::KeepsVolumes => format!(
            "end the drain with `muster node update --availability active {}`",
            gap.primary
        ),
        StandbyObstacle::NoCopy
        | StandbyObstacle::NoFence
        | StandbyObstacle::AgeUnknown
        | StandbyObstacle::TooOld(_)
        | StandbyObstacle::LacksVolume(_) => {
            "wait for the next round; `muster status` shows why if it is late".to_owned()
        }
        StandbyObstacle::NotUpgraded
        | StandbyObstacle::SingleNode
        | StandbyObstacle::NoNode(_)
        | StandbyObstacle::Unusable(_)
        | StandbyObstacle::NodeDown
        | StandbyObstacle::Rounds(_)
        | StandbyObstacle::Slow
        | StandbyObstacle::StillServing
        | StandbyObstacle::Waiting(_)
        | StandbyObstacle::Promoting => gap.describe().1,
    }
}

fn for_unplaced(waiting: &WaitingOn, name: &str) -> String {
    if matches!(waiting, WaitingOn::Volume { .. }) {
        return format!(
            "replicate it as in docs/members.md, or accept the stop with \
             `muster service update --label-add muster.may_stop=true {name}`"
        );
    }
    let other_way = rejections(waiting).find_map(|rejection| {
        let update = |flag: &str| Some(format!("service update {flag} {name}"));
        match rejection {
            FilterFailure::Memory { .. } => update("--reserve-memory SIZE"),
            FilterFailure::Cpu { .. } => update("--reserve-cpu CPUS"),
            FilterFailure::MaxReplicas(max) => update(&format!(
                "--replicas-max-per-node {}",
                max.saturating_add(1)
            )),
            FilterFailure::Constraint(one) => update(&format!(
                "--constraint-rm {}",
                show::shell_word(&one.to_string())
            )),
            FilterFailure::NodePaused | FilterFailure::NodeDrained => {
                Some("node update --availability active NODE".to_owned())
            }
            FilterFailure::NodeDown
            | FilterFailure::NodeUnknown
            | FilterFailure::EngineUnavailable(_)
            | FilterFailure::HostPort(_)
            | FilterFailure::Device(_)
            | FilterFailure::DevicesTaken(_)
            | FilterFailure::NetworksUnavailable(_)
            | FilterFailure::TooOld
            | FilterFailure::Platform(_)
            | FilterFailure::Path(_)
            | FilterFailure::NetworkOwner(_) => None,
        }
    });
    other_way.map_or_else(
        || ADD_NODE.to_owned(),
        |command| format!("run `muster {command}`, or {ADD_NODE}"),
    )
}
