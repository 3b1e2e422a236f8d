//! The step that closes each gap of a loss.
//!
//! No step silences the check, so none names `may_stop`. For a part of a stack, a step names the key in the Compose
//! file, because the next deployment would undo the change of a command.

use muster_types::{
    host_storage::is_path,
    next_step::{NextStep, RepairKind, Step, StepCommand, muster, name_in_file},
    problem::{StandbyGap, StandbyObstacle},
    waiting::{FilterFailure, WaitingOn},
};

use super::effect::{LossCause, rejections};

const MAX_LOSS_KEY: &str = "x-muster.standby.max_loss";
const CONSTRAINTS_KEY: &str = "deploy.placement.constraints";
const MEMORY_KEY: &str = "deploy.resources.reservations.memory";

/// The service or volume that has the gap.
#[derive(Clone, Copy)]
pub(super) struct GapSubject<'a> {
    pub(super) name: &'a str,
    pub(super) stack: Option<&'a str>,
}

impl<'a> GapSubject<'a> {
    /// Returns the change of a service: of `key` in its stack's file, or else by `update`, which lacks only its name.
    fn change(self, words: &str, key: &str, update: StepCommand) -> Step {
        match self.stack {
            Some(stack) => Step::edit_service(words, stack, self.name, key),
            None => Step::run("run", update.arg(self.name)),
        }
    }

    /// Returns the path of a key below the volume, if a stack's file has that volume.
    fn volume_key(self, volume: &str, key: &str) -> Option<(&'a str, String)> {
        let stack = self.stack.filter(|_| !is_path(volume))?;
        Some((
            stack,
            format!("volumes.{}.{key}", name_in_file(stack, volume)),
        ))
    }
}

fn add_node() -> Step {
    Step::read("add a node with", muster("join-token worker"))
}

fn node_promotion(workers: &[String]) -> StepCommand {
    if workers.is_empty() {
        return muster("node promote NODE");
    }
    workers
        .iter()
        .fold(muster("node promote"), StepCommand::arg)
}

fn add_store(words: &str) -> Step {
    Step::run(words, muster("backup-store add NAME URL"))
}

fn allow_failover(stack: &str) -> Step {
    Step::edit("set", stack, MAX_LOSS_KEY).note("to 2m")
}

fn repeat() -> NextStep {
    Step::wait("repeat the command in a moment").into()
}

/// Returns `None` if the cause is no gap, or follows from another effect of the same loss.
pub(super) fn next_step(cause: &LossCause, subject: GapSubject<'_>) -> Option<NextStep> {
    let name = subject.name;
    Some(match cause {
        LossCause::Quorum { nodes: ..3, .. } => {
            Step::read("join hosts with", muster("join-token manager"))
                .note("until there are three")
                .into()
        }
        LossCause::Quorum {
            workers_to_promote, ..
        } => Step::run(
            "run three managers that work and fail separately, with",
            node_promotion(workers_to_promote),
        )
        .into(),
        LossCause::TooLarge => Step::read(
            "check zones instead, with",
            muster("cluster check --by node.labels.zone"),
        )
        .into(),
        LossCause::NodeUnseen(_) | LossCause::Unprobed { .. } | LossCause::NoStandby(None) => {
            repeat()
        }
        LossCause::Unplaced(WaitingOn::Volume { name, .. }) => for_volume(name, subject),
        LossCause::Unplaced(waiting) => for_unplaced(waiting, subject),
        LossCause::NoOtherNode => {
            let update = muster("service update --constraint-rm CONSTRAINT");
            subject
                .change("allow a second node in", CONSTRAINTS_KEY, update)
                .or(add_node())
        }
        LossCause::NoMajority => {
            let scale = muster("service update --replicas 3");
            let separate = muster("volume move VOLUME --to NODE");
            subject
                .change("run three members with", "deploy.replicas", scale)
                .or(Step::run(
                    "give each member a node of its own with",
                    separate,
                ))
        }
        LossCause::ImageMissing(image) | LossCause::ImageUnverified { image, .. } => {
            let push = Step::run("run", muster("image push").arg(image));
            push.then(match subject.stack {
                Some(stack) => Step::outside(format!("deploy stack {stack} again")),
                None => Step::run("run", muster("service update --image").arg(image).arg(name)),
            })
        }
        LossCause::PathUnverified { path, node } => {
            Step::outside(format!("check that node {node} has {path}"))
                .or(Step::run("send the files along with", muster("up")))
        }
        LossCause::Unmeasured { .. } => {
            let update = muster("service update --reserve-memory SIZE");
            Step::wait("repeat the command when they run on upgraded nodes")
                .or(subject.change("set", MEMORY_KEY, update))
        }
        LossCause::OtherFiles(volume) => match subject.volume_key(volume, "x-muster.scope") {
            Some((stack, key)) => Step::edit("if they matter, set", stack, key)
                .note("to cluster")
                .into(),
            None => {
                Step::outside("if they matter, give the mount the scope cluster and back it up")
                    .into()
            }
        },
        LossCause::Memory { .. } => Step::outside("add memory").or(add_node()),
        LossCause::Strained { .. } | LossCause::Stalled { .. } | LossCause::Unreachable { .. } => {
            Step::read("solve that problem; see", muster("status")).into()
        }
        LossCause::PortAddress(_) => {
            let update = muster("service update --publish-add PORT");
            subject
                .change("add a second address to", "ports", update)
                .into()
        }
        LossCause::NoBackup { store: None } => {
            add_store("run").then(Step::run("run", RepairKind::BackUpVolume.of(name)))
        }
        LossCause::NoBackup { store: Some(store) } => {
            Step::run("run", muster("volume backup --store").arg(store).arg(name)).into()
        }
        LossCause::BackupOnSameHost(_) => {
            let choice = match subject.volume_key(name, "x-muster.backup.store") {
                Some((stack, key)) => Step::edit("name it in", stack, key),
                None => Step::run("run", muster("volume update --backup-store NAME").arg(name)),
            };
            add_store("add a store on S3 or on a network file system with").then(choice)
        }
        LossCause::BackupDamaged => Step::run(
            "back it up to another store with",
            muster("volume backup --store STORE").arg(name),
        )
        .into(),
        LossCause::NoStandby(Some(gap)) => gap.next_step(subject.stack),
        LossCause::NoFailover(gap) => for_no_failover(gap, name),
        LossCause::StandbyLost(_) => Step::read(
            "keep backups in a store outside of these nodes; see",
            muster("backup-store ls"),
        )
        .into(),
        LossCause::StandbyWithoutQuorum { nodes: ..3, .. } => {
            Step::outside("after such a loss, follow the steps in docs/runbook/two-hosts.md").into()
        }
        LossCause::StandbyWithoutQuorum { .. } => {
            Step::outside("after such a loss, follow the steps in docs/runbook/managers.md").into()
        }
        LossCause::NoLeader
        | LossCause::Failover(_)
        | LossCause::AwaitsPromotion(_)
        | LossCause::Frozen(_)
        | LossCause::Isolation
        | LossCause::Member { .. }
        | LossCause::Dependency(_)
        | LossCause::Backup { .. } => return None,
    })
}

/// Returns the ways in which a service gets its data on another node.
pub(super) fn for_volume(volume: &str, subject: GapSubject<'_>) -> NextStep {
    let words = "for plain files such as uploads, mount storage that all nodes reach";
    match subject.stack {
        Some(stack) => {
            let share = Step::edit_service(format!("{words} in"), stack, subject.name, "volumes");
            allow_failover(stack).or(share)
        }
        None => {
            Step::outside("deploy it in a stack with a standby copy, as in docs/host-failure.md")
                .or(Step::outside(format!(
                    "{words} in place of volume {volume}"
                )))
        }
    }
}

/// The steps of `muster status` promote the copy, and so do not fit while the primary is up.
fn for_no_failover(gap: &StandbyGap, stack: &str) -> NextStep {
    match gap.obstacle {
        StandbyObstacle::NoConsent => {
            let promotion = RepairKind::PromoteVolumeOfHostOff.of(&gap.volume);
            allow_failover(stack).or(Step::run("run", promotion).note("after such a loss"))
        }
        StandbyObstacle::KeepsVolumes => Step::run(
            "end the drain with",
            RepairKind::ActivateNode.of(&gap.primary),
        )
        .into(),
        StandbyObstacle::NoCopy
        | StandbyObstacle::NoFence
        | StandbyObstacle::AgeUnknown
        | StandbyObstacle::TooOld(_)
        | StandbyObstacle::LacksVolume(_) => Step::wait("wait for the next round")
            .or(Step::read("if it is late, see", muster("status"))),
        StandbyObstacle::NotUpgraded
        | StandbyObstacle::SingleNode
        | StandbyObstacle::NoNode(_)
        | StandbyObstacle::Unusable(_)
        | StandbyObstacle::NodeDown
        | StandbyObstacle::Rounds(_)
        | StandbyObstacle::Slow
        | StandbyObstacle::StillServing
        | StandbyObstacle::Waiting(_)
        | StandbyObstacle::Promoting => gap.next_step(Some(stack)),
    }
}

fn for_unplaced(waiting: &WaitingOn, subject: GapSubject<'_>) -> NextStep {
    match rejections(waiting).find_map(|rejection| for_rejection(rejection, subject)) {
        Some(step) => step.or(add_node()),
        None => add_node().into(),
    }
}

/// Returns the change after which the rejected nodes take the task, if there is one.
fn for_rejection(rejection: &FilterFailure, subject: GapSubject<'_>) -> Option<Step> {
    let update = muster("service update");
    match rejection {
        FilterFailure::Memory { .. } => {
            Some(subject.change("lower", MEMORY_KEY, update.words("--reserve-memory SIZE")))
        }
        FilterFailure::Cpu { .. } => {
            let key = "deploy.resources.reservations.cpus";
            Some(subject.change("lower", key, update.words("--reserve-cpu CPUS")))
        }
        FilterFailure::MaxReplicas(max) => {
            let key = "deploy.placement.max_replicas_per_node";
            let higher = max.saturating_add(1).to_string();
            Some(subject.change(
                "raise",
                key,
                update.words("--replicas-max-per-node").arg(higher),
            ))
        }
        FilterFailure::Constraint(constraint) => {
            let words = format!("remove {constraint} from");
            let update = update.words("--constraint-rm").arg(constraint.to_string());
            Some(subject.change(&words, CONSTRAINTS_KEY, update))
        }
        FilterFailure::NodePaused | FilterFailure::NodeDrained => Some(Step::run(
            "run",
            muster("node update --availability active NODE"),
        )),
        FilterFailure::EngineUnavailable(_) | FilterFailure::NetworksUnavailable(_) => {
            Some(Step::read("repair the other nodes; see", muster("status")))
        }
        // The lost node is among those that are down.
        FilterFailure::NodeDown
        | FilterFailure::NodeUnknown
        | FilterFailure::HostPort(_)
        | FilterFailure::Device(_)
        | FilterFailure::DevicesTaken(_)
        | FilterFailure::TooOld
        | FilterFailure::Platform(_)
        | FilterFailure::Path(_)
        | FilterFailure::NetworkOwner(_) => None,
    }
}
