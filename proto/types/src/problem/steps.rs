//! The next step of each problem.
//!
//! Each command works in the state for which it is shown, and a way that loses less comes first. A setting of a stack's
//! service is changed in the Compose file, because the next deployment would undo a command.

use super::{LastBackup, Problem, ProblemCause as Cause, SubjectKind, UnmetSetting};
use crate::{
    endpoint::{ClosedPort, ClosedReason, Protocol},
    next_step::{NextStep, RepairKind, Step, StepCommand, StepMachine, muster, name_in_file},
    project::{IMAGE_VOLUMES_LABEL, KEEP, SCRATCH},
    show,
    time::Timestamp,
    volume::{ForeignWriter, SHARES_DATA_LABEL},
    waiting::volume_steps,
};

/// Maximum number of names in the words of a step. The others are counted.
const NAMES_SHOWN_MAX: usize = 4;
const IF_ORIGINAL_IS_GONE: &str = "if the original is gone for good";

impl Problem {
    #[must_use]
    pub fn next_step(&self) -> NextStep {
        let name = self.subject.name.as_str();
        let restore = self.backup.restore_step(name, self.since);
        match &self.cause {
            Cause::NoLeader { .. } => Step::outside("start the managers that are down").or(Step::read(
                "run",
                muster("doctor").on(StepMachine::EachManager),
            )
            .then(Step::outside("fix what it finds"))),
            Cause::QuorumAtRisk { .. } => {
                Step::outside("repair the others").or(Step::run("replace one with", muster("node promote WORKER"))
                    .then(Step::run("run", muster("node demote MANAGER"))))
            }
            Cause::RootRotationBlocked { nodes } => Step::outside("start the daemon there")
                .or(Step::run("give up those nodes with", volume_steps::removal(nodes))),
            Cause::NodeDown => Step::outside("start its host and its daemon").or(self.node_removal()),
            Cause::ClockDiffers { node, .. } => Step::outside("correct the clock of its host")
                .or(Step::outside(format!("correct that of {node}"))),
            Cause::ClockRejected { .. } => Step::outside("correct the clock of its host")
                .or(Step::outside("correct that of the leader")),
            Cause::CertificateExpired { .. } => {
                let rejoin = Step::run("else run", muster("leave --force").on_node(name))
                    .then(self.node_removal())
                    .then(Step::read("get a command from", muster("join-token worker")))
                    .then(Step::outside("run that on its host"));
                Step::outside("if the hosts' date is wrong, correct it").or(rejoin)
            }
            Cause::SessionRejected { .. } => {
                Step::outside("remove that reason").or(self.node_removal())
            }
            Cause::NodeCloned { nodes } => {
                let clone = nodes.first().map_or("the clone", String::as_str);
                Step::read("get a command from", muster("join-token worker"))
                    .then(Step::outside("run it on the clone to make that a new node"))
                    .or(Step::run("run", muster("leave").on_node(clone)))
            }
            Cause::EngineUnavailable { .. } | Cause::NetworksUnavailable { .. } => {
                Step::read("run", muster("doctor").on_node(name)).then(Step::outside("fix what it finds"))
            }
            Cause::NodeDegraded { .. } => {
                Step::outside("fix that on its host").or(Step::read("look for the cause with", daemon_log(name)))
            }
            Cause::NodeUnknown => Step::read("repeat", muster("status")).note("in a moment").into(),
            Cause::NodeUnreachable {
                nodes, is_udp: true, ..
            } => Step::outside(format!(
                "let the firewalls between it and {} pass UDP at the nodes' port, which is 7377 by default",
                show::listed(nodes, NAMES_SHOWN_MAX)
            ))
            .or(Step::read("check the MTU with", muster("doctor").on_node(name))),
            Cause::NodeUnreachable { .. } => Step::read("run", muster("doctor").on_node(name))
                .then(Step::outside("correct its address, its MTU or the firewalls")),
            Cause::HostLossRisk { .. } => {
                Step::read("run", muster("cluster check")).then(Step::outside("take the step that it shows"))
            }
            Cause::MemoryLow { .. } => Step::read("find the largest tasks with", muster("stats --no-stream"))
                .then(Step::outside("move or shrink them"))
                .or(Step::run(
                    "keep less for the host with",
                    muster("node update --system-memory SIZE").arg(name),
                )),
            // The node's other tasks are healthy, and a drain would move them.
            Cause::DiskFailed {
                stops_node: false,
                volumes,
                ..
            } if !volumes.is_empty() => {
                let relocation = match volumes.as_slice() {
                    [volume] => muster("volume move").arg(volume),
                    _ => muster("volume move VOLUME"),
                };
                Step::run("move each of those volumes away with", relocation)
                    .or(Step::outside("repair the disk"))
                    .or(Step::run("move everything away with", RepairKind::DrainNode.of(name)))
            }
            Cause::DiskFailed { .. } => {
                Step::run("move its tasks and volumes away with", RepairKind::DrainNode.of(name))
                    .or(Step::outside("repair the disk and restart the host"))
            }
            Cause::DiskLow { .. } => Step::outside("enlarge the disk")
                .or(Step::run("move a volume away with", muster("volume move VOLUME")))
                .or(Step::run("remove unused images with", muster("image prune --cluster")))
                .or(Step::run(
                    "delete former data with",
                    muster("volume rm --former --now VOLUME"),
                ))
                .or(Step::run("remove a service with", muster("service rm SERVICE"))),
            Cause::ManagerLocked => Step::run("run", muster("unlock").on_node(name)).into(),
            Cause::ManagerUnreachable => Step::read("run", muster("status").on_node(name))
                .then(Step::outside("take the step that it shows"))
                .or(Step::run("make it a worker with", muster("node demote").arg(name))),
            Cause::ManagerDiskFull => Step::outside(format!("make room on {name}"))
                .or(Step::run("remove a service with", muster("service rm SERVICE")))
                .or(Step::run("delete a volume with", muster("volume rm --now VOLUME"))),
            Cause::CertificateNotRenewed { .. } => {
                Step::read("run", muster("info").on_node(name)).then(Step::outside("fix what it shows"))
            }
            Cause::DrainStuck { .. } => {
                Step::outside("fix the cause").or(Step::run("cancel the drain with", RepairKind::ActivateNode.of(name)))
            }
            Cause::DeploymentFailed { .. } => self.after_deployment("run"),
            Cause::DeploymentRolledBack { .. } => self.after_deployment("accept the rollback with"),
            Cause::RollbackFailed { .. } => self.after_deployment("repeat"),
            Cause::TasksUnplaced { .. } | Cause::NoEligibleNode { .. } => {
                Step::read("check the nodes with", muster("node ls"))
                    .then(Step::outside("make one of them fit"))
                    .or_maybe(
                        self.facts
                            .unmet_setting
                            .as_ref()
                            .map(|setting| self.relaxation(setting)),
                    )
            }
            Cause::ServiceOffline { .. } => {
                Step::read("follow its next task with", muster("service ps").arg(name)).into()
            }
            Cause::ReplicasMissing { .. } => {
                Step::read("read", muster("service ps --no-trunc").arg(name)).then(Step::outside("fix the cause"))
            }
            Cause::CrashLoop { .. } | Cause::TasksUnhealthy { .. } | Cause::TasksUnready { .. } => self.rollback_or(
                self.facts.is_after_update,
                self.logs().then(Step::outside("fix the cause")),
            ),
            Cause::TasksGivenUp { .. } => self
                .logs()
                .then(Step::run("restart with", RepairKind::RestartService.of(name))),
            Cause::JobFailed { .. } => self
                .logs()
                .then(Step::run("run it again with", RepairKind::RestartService.of(name))),
            Cause::RunFailed { .. } => Step::read("read", muster("job runs").arg(name))
                .then(Step::run("run it again with", RepairKind::StartJob.of(name))),
            Cause::ImageUnavailable { detail } => {
                let push = muster("image push").arg(detail);
                let new_build = match &self.stack {
                    Some(stack) => Step::outside(format!("build and deploy stack {stack} again")).into(),
                    None => Step::run("send a new build with", push.clone())
                        .then(Step::run("run", muster("service update --image").arg(detail).arg(name))),
                };
                Step::wait("wait if a backup store has it")
                    .or(Step::outside("start a node that holds it"))
                    .or(Step::run("send the same build with", push))
                    .or(new_build)
            }
            Cause::OutOfMemory { .. } => self
                .change(
                    "raise its memory limit with",
                    "deploy.resources.limits.memory",
                    muster("service update --limit-memory SIZE"),
                )
                .or(Step::outside("free memory on its node")),
            Cause::NoPrimary => self.logs().then(Step::outside(
                "promote a task with the application's own tool if the members elect none",
            )),
            Cause::TwoPrimaries { .. } => Step::outside("demote all but one with the application's own tool").into(),
            Cause::RolloutFailed { .. } => Step::outside("fix the cause")
                .then(Step::run("run", RepairKind::ResumeService.of(name)))
                .or_maybe(self.service_rollback()),
            Cause::RolloutPaused => {
                NextStep::from(Step::run("run", RepairKind::ResumeService.of(name))).or_maybe(self.service_rollback())
            }
            Cause::CanaryWaiting { detail } if detail.is_empty() => {
                Step::run("run", RepairKind::PromoteService.of(name))
                    .or(Step::run("run", RepairKind::RollBackService.of(name)))
            }
            Cause::CanaryWaiting { .. } => Step::run("run", RepairKind::RollBackService.of(name))
                .or(Step::run("check them and run", RepairKind::PromoteService.of(name))),
            Cause::RolledBack { .. } => Step::outside("fix the cause and update again")
                .or(Step::run("keep this version with", RepairKind::RestartService.of(name))),
            Cause::PortClosed { port, nodes } => freeing(port, nodes).or(self.change(
                "publish another one with",
                "ports",
                muster("service update --publish-rm TARGET --publish-add PORT:TARGET"),
            )),
            Cause::PortExposed { .. } => self
                .change(
                    "publish it in ingress mode with",
                    "ports",
                    muster("service update --publish-rm TARGET --publish-add PORT:TARGET"),
                )
                .or(Step::outside("allow it in that firewall if it is meant to be public")),
            Cause::PortRefused { .. } => {
                let correction = Step::outside("let the server listen at 0.0.0.0 and at the target port").or(self
                    .change(
                        "correct the port with",
                        "ports",
                        muster("service update --publish-rm TARGET --publish-add PORT:NEW_TARGET"),
                    ));
                self.rollback_or(self.facts.is_after_update, correction)
            }
            Cause::RouteFailing { .. } => {
                self.rollback_or(self.facts.is_after_update, self.logs().then(Step::outside("fix the cause")))
            }
            // No other node could run the tasks on restored or empty data.
            Cause::VolumeNodeDown { constrained, .. } if !constrained.is_empty() => {
                Step::outside("start that host").or(self.release(constrained))
            }
            Cause::VolumeNodeRemoved { constrained, .. } if !constrained.is_empty() => {
                Step::outside("join that host again").or(self.release(constrained))
            }
            Cause::VolumeNodeDown { .. } => volume_steps::on_down_node(name, restore),
            Cause::VolumeNodeRemoved { .. } => volume_steps::on_removed_node(name, restore),
            Cause::VolumeMissing { .. } => volume_steps::missing(name, restore),
            Cause::VolumeSuperseded { node } => volume_steps::superseded(name, node, restore),
            Cause::VolumeUnconfirmed { nodes } => volume_steps::unreported(name, nodes, restore),
            Cause::VolumeConflict { .. } => volume_steps::conflict(name),
            Cause::VolumeInaccessible { .. } => {
                Step::outside("run the daemon as root with that directory in ReadWritePaths= of muster.service")
                    .or(Step::outside("give the volume the scope node"))
            }
            Cause::VolumeWritersUnknown { .. } => Step::outside(
                "run the daemon as root with the systemd unit of its version, and check the host for a file system \
                 that hangs",
            )
            .or(self.sharing()),
            Cause::VolumeForeignWriter {
                node,
                detail,
                process_id,
            } => {
                let stop = match ForeignWriter::new(detail, *process_id) {
                    ForeignWriter::Container(container) => {
                        let command = StepCommand::program("docker").words("stop").arg(container);
                        Step::run("stop it with", command.on_node(node))
                            .or(Step::outside("without Docker Engine restart that host"))
                    }
                    ForeignWriter::Process(..) | ForeignWriter::Unknown => {
                        Step::outside("stop that program there").into()
                    }
                };
                stop.or(self.sharing())
            }
            Cause::VolumeMissedWrites { node, .. } => {
                let export = muster("volume export --former --node")
                    .arg(node)
                    .arg(name)
                    .words("FILE");
                let removal = muster("volume rm --former --node").arg(node).arg(name);
                Step::run("save them with", export).or(Step::run("dismiss them with", removal))
            }
            Cause::StandbyMissing { standby }
            | Cause::StandbyBehind { standby }
            | Cause::FailoverPending { standby }
            | Cause::FailoverBlocked { standby } => standby.next_step(self.stack.as_deref()),
            Cause::DataNotKept { .. } => {
                let keep = muster("service update --label-add")
                    .arg(format!("{IMAGE_VOLUMES_LABEL}={KEEP}"))
                    .words("--accept empty-volume");
                let scratch = format!("{IMAGE_VOLUMES_LABEL}={SCRATCH}");
                Step::outside("fix the cause")
                    .or(Step::run("save the data with", muster("cp SERVICE:PATH DIRECTORY")))
                    .then(self.change("give it a volume with", "volumes", keep))
                    .then(Step::run("copy it back with", muster("cp DIRECTORY/. SERVICE:PATH")))
                    .or(self.label_if("it does not need that data", &scratch))
            }
            Cause::SecondWriter { .. } => Step::outside("remove one of them")
                .or(Step::outside("mount the data read-only"))
                .or(self.sharing()),
            Cause::ReplicasShareData { .. } => self
                .change(
                    "keep one replica with",
                    "deploy.replicas",
                    muster("service update --replicas 1"),
                )
                .or(Step::outside("give each its own data"))
                .or(self.sharing()),
            Cause::WriterStartsFirst { .. } => self
                .change(
                    "choose the order stop-first with",
                    "deploy.update_config.order",
                    muster("service update --update-order stop-first --rollback-order stop-first"),
                )
                .or(self.sharing()),
            Cause::BackupFailed { store, .. } => {
                Step::outside("fix the cause").then(Step::run("run", self.backup_command(store)))
            }
            Cause::BackupOverdue { store } => Step::run("run", self.backup_command(store))
                .note("to make it now or to see what prevents it")
                .into(),
            Cause::VerificationFailed { store, .. } => {
                let verification = in_store(RepairKind::VerifyVolume, name, store);
                let with_command = verification.clone().words("--command COMMAND");
                Step::outside("fix the cause")
                    .then(Step::run("run", verification))
                    .or(Step::run("if the failed one had its own command, run", with_command))
            }
            Cause::BackupMissing => Step::run("add one with", muster("backup-store add NAME URL"))
                .or(self.without_backups())
                .or(Step::run(
                    "make all backups optional with",
                    muster("cluster update --backups optional"),
                )),
            Cause::BackupAnnounced { store, .. } => {
                Step::run("make the first one now with", self.backup_command(store)).or(self.without_backups())
            }
            Cause::StoreInherited { store } => {
                Step::run("run", muster("backup-store update --replace-original").arg(store))
                    .note(IF_ORIGINAL_IS_GONE)
                    .or(Step::run("run", muster("backup-store update --read-only").arg(store)).note("for a rehearsal"))
            }
            Cause::ClusterConfined => replacement_of_original().or(Step::outside("leave a rehearsal as it is")),
            Cause::ZoneInherited { .. } => replacement_of_original().into(),
            Cause::TokenSuspended { token } => Step::run("run", muster("token confirm").arg(token))
                .note("if it is still meant to work")
                .or(Step::run("else", muster("token rm").arg(token))),
            Cause::TokenExpires { token, .. } => {
                Step::run("give its user a new one from", muster("token create NAME --role ROLE"))
                    .then(Step::run("run", muster("token rm").arg(token)))
            }
            Cause::KeyRotationUnfinished => Step::run("continue it with", muster("cluster rotate-keys")).into(),
            Cause::RouteClosed { .. } => Step::outside("fix the cause").then(Step::read("check", muster("route ls"))),
            Cause::RouteRefused { .. } => self
                .change(
                    "correct the route's port and protocol with",
                    "x-muster.routes",
                    muster("service update --route-add ROUTE"),
                )
                .or(Step::outside("let the server listen at 0.0.0.0"))
                .or(Step::outside("give it a health check if it starts slowly")),
            Cause::RouteExposed { .. } => Step::run(
                "map each entry point with",
                muster("cluster update --traefik-entrypoints MAPPINGS"),
            )
            .note("in the form NAME=https,NAME=none")
            .into(),
            Cause::RoutePortClosed { port, nodes } => freeing(port, nodes).or(Step::run(
                "move the routes with",
                muster("cluster update --http-port HTTP_PORT --https-port HTTPS_PORT"),
            )),
            Cause::WebhookFailed { webhook, .. } => Step::outside("repair its server")
                .then(Step::run("check it with", muster("notify test").arg(webhook)))
                .or(Step::run("remove it with", muster("notify rm").arg(webhook))),
            Cause::AcmeNotConfigured { .. } => {
                Step::run("accept them with", muster("cluster update --acme-email ADDRESS"))
                    .or(Step::run("add your own with", muster("cert add CERTIFICATE KEY")))
            }
            Cause::WildcardNotCertified { .. } => Step::run(
                "add the zone with",
                muster("dns-zone add ZONE --provider PROVIDER --credentials SECRET"),
            )
            .or(Step::run(
                "add your own certificate with",
                muster("cert add CERTIFICATE KEY"),
            )),
            Cause::OrderFailed { route, retry_at, .. } => Step::outside("fix the cause").then(
                Step::run("run", muster("cert renew").arg(route))
                    .note(format!("or wait for the next attempt at {retry_at}")),
            ),
            Cause::OwnCertificateExpires { route, .. } => Step::run(
                "replace it with",
                muster("cert add CERTIFICATE KEY"),
            )
            .or(Step::run("remove it with", muster("cert rm").arg(route)).note("if its hosts can get automatic ones")),
            Cause::AddressNotUpdated { .. } => Step::outside("fix the cause").then(Step::read(
                "follow the leader's next attempt with",
                muster("address ls"),
            )),
            Cause::AddressConflict { route, .. } => Step::outside("remove them")
                .or(Step::run("replace them with", muster("address add --adopt").arg(route))),
            Cause::AddressUnserved { .. } => Step::read("check the nodes with", muster("address ls"))
                .then(Step::outside("bring one back"))
                .or(Step::outside("for IPv6 alone, remove the A records at the provider")),
            Cause::AddressUnreachable { route, .. } => {
                Step::outside("correct their public address, their firewall or the address at which they publish").or(
                    Step::run("skip the check with", muster("address add --no-check").arg(route)),
                )
            }
            Cause::AddressStale { .. } => {
                Step::outside("correct that at the DNS provider").then(Step::read("check", muster("address ls")))
            }
            Cause::LogSinkFailed { detail, .. } if detail.is_empty() => {
                Step::read("run", muster("status")).note("again in 30 seconds").into()
            }
            Cause::LogSinkFailed { .. } => Step::outside("fix that").or(Step::run(
                "change the sink with",
                muster("cluster update --log-sink URL"),
            )),
            Cause::LogsDropped { .. } => Step::read("look for them with", muster("service logs SERVICE"))
                .then(Step::wait("wait until this problem ends, an hour after the last loss")),
            Cause::Unknown => Step::read("run", muster("status").on(StepMachine::Leader))
                .note("to see what its newer version says")
                .into(),
        }
    }

    fn logs(&self) -> Step {
        Step::read("read", muster("service logs").arg(&self.subject.name))
    }

    /// Returns the change of a setting of the service: its `key` in a stack's file, or else the command `update`.
    fn change(&self, words: &str, key: &str, update: StepCommand) -> Step {
        let service = &self.subject.name;
        match &self.stack {
            Some(stack) => Step::edit_service(words, stack, service, key),
            None => Step::run(words, update.arg(service)),
        }
    }

    /// Returns the step that gives the service a label if `condition` holds. A volume's problem names no service.
    fn label_if(&self, condition: &str, label: &str) -> Step {
        let service =
            (self.subject.kind == SubjectKind::Service).then_some(self.subject.name.as_str());
        if let Some(stack) = &self.stack {
            let words = format!("if {condition}, add {label} to");
            return Step::edit_service(words, stack, service.unwrap_or("SERVICE"), "deploy.labels");
        }
        let update = muster("service update --label-add").arg(label);
        let update = match service {
            Some(service) => update.arg(service),
            None => update.words("SERVICE"),
        };
        Step::run(format!("if {condition}, run"), update)
    }

    fn sharing(&self) -> Step {
        self.label_if(
            "the program can share its data",
            &format!("{SHARES_DATA_LABEL}=true"),
        )
    }

    fn relaxation(&self, setting: &UnmetSetting) -> Step {
        match setting {
            UnmetSetting::Constraint(constraint) => self.change(
                "drop the constraint with",
                "deploy.placement.constraints",
                muster("service update --constraint-rm").arg(constraint),
            ),
            UnmetSetting::ReservedMemory => self.change(
                "reserve less with",
                "deploy.resources.reservations.memory",
                muster("service update --reserve-memory SIZE"),
            ),
            UnmetSetting::ReservedCpu => self.change(
                "reserve less with",
                "deploy.resources.reservations.cpus",
                muster("service update --reserve-cpu CPUS"),
            ),
            UnmetSetting::ReplicasPerNode => self.change(
                "allow more replicas on a node with",
                "deploy.placement.max_replicas_per_node",
                muster("service update --replicas-max-per-node COUNT"),
            ),
        }
    }

    /// Returns the ways that let the services of a lost volume run on another node.
    fn release(&self, constrained: &[String]) -> NextStep {
        let words = "allow another node with";
        let change = match (&self.stack, constrained) {
            (Some(stack), [service]) => {
                Step::edit_service(words, stack, service, "deploy.placement.constraints")
            }
            (Some(stack), _) => Step::edit(
                words,
                stack,
                "services.SERVICE.deploy.placement.constraints",
            ),
            (None, [service]) => Step::run(
                words,
                muster("service update --constraint-rm CONSTRAINT").arg(service),
            ),
            (None, _) => Step::run(
                words,
                muster("service update --constraint-rm CONSTRAINT SERVICE"),
            ),
        };
        Step::run(
            "let another node meet them with",
            muster("node update --label-add KEY=VALUE NODE"),
        )
        .or(change)
    }

    fn node_removal(&self) -> Step {
        let name = &self.subject.name;
        if self.facts.is_dispensable {
            return Step::run("give it up with", muster("node rm").arg(name));
        }
        let removal = Step::run("give it up with", muster("node rm --force").arg(name));
        if self.facts.has_data {
            return removal.note("and lose the data that only it has");
        }
        removal
    }

    /// `words` introduce the rollback.
    fn after_deployment(&self, words: &str) -> NextStep {
        let stack = &self.subject.name;
        let way_back = if self.facts.lacks_earlier_version {
            Step::run("remove the stack with", muster("stack rm").arg(stack))
        } else {
            Step::run(words, RepairKind::RollBackStack.of(stack))
        };
        Step::read("read", muster("stack history").arg(stack))
            .then(Step::outside("fix the cause and deploy again"))
            .or(way_back)
    }

    fn service_rollback(&self) -> Option<Step> {
        let rollback = RepairKind::RollBackService.of(&self.subject.name);
        (!self.facts.lacks_earlier_version).then(|| Step::run("run", rollback))
    }

    /// Puts the rollback before the `other` ways if the problem has come with an update.
    fn rollback_or(&self, is_after_update: bool, other: NextStep) -> NextStep {
        if !is_after_update {
            return other;
        }
        let rollback = match &self.stack {
            Some(stack) => RepairKind::RollBackStack.of(stack),
            None => RepairKind::RollBackService.of(&self.subject.name),
        };
        Step::run("undo the update with", rollback).or(other)
    }

    fn backup_command(&self, store: &str) -> StepCommand {
        if self.subject.kind == SubjectKind::Cluster {
            muster("backup-store backup").arg(store)
        } else {
            in_store(RepairKind::BackUpVolume, &self.subject.name, store)
        }
    }

    /// A path of a host and a volume with a name of its own have no key that the cluster knows.
    fn without_backups(&self) -> Step {
        let volume = self.subject.name.as_str();
        match self.stack.as_deref() {
            Some(stack) if name_in_file(stack, volume) != volume => {
                let key = format!("volumes.{}.x-muster.backup", name_in_file(stack, volume));
                Step::edit("decline its backups by setting", stack, key).note("to none")
            }
            Some(_) | None => Step::run(
                "decline its backups with",
                muster("volume update --backup-schedule none").arg(volume),
            ),
        }
    }
}

impl LastBackup {
    /// Returns the step that loads the backup, if there may be one.
    ///
    /// `since` is the start of the problem. The backup's age at that time is the period whose writes a restore loses.
    pub(crate) fn restore_step(self, volume: &str, since: Option<Timestamp>) -> Option<Step> {
        let restore = RepairKind::RestoreVolume.of(volume);
        match self {
            Self::Unknown => Some(Step::run("run", restore).note("if it has a backup")),
            Self::None => None,
            Self::At(time) => {
                let words = match since.filter(|since| *since > time) {
                    Some(since) => {
                        let age = show::age(since.since(time)).to_lowercase();
                        format!("load its backup from {age} before the failure with")
                    }
                    None => "load its last backup with".to_owned(),
                };
                Some(Step::run(words, restore))
            }
            Self::DumpWithoutCommand(time) => Some(
                Step::run(
                    format!("load its dump of {time} with"),
                    restore.words("--command COMMAND"),
                )
                .note("(COMMAND reads the dump from its standard input, as psql does)"),
            ),
        }
    }
}

/// Names the store, because a volume without settings has none of its own.
fn in_store(kind: RepairKind, volume: &str, store: &str) -> StepCommand {
    let command = kind.of(volume);
    StepCommand {
        repair: command.repair.clone(),
        ..command.words("--store").arg(store)
    }
}

fn replacement_of_original() -> Step {
    Step::run("run", muster("cluster update --replace-original")).note(IF_ORIGINAL_IS_GONE)
}

/// Returns the command that shows the end of the daemon's log.
pub(super) fn daemon_log(node: &str) -> StepCommand {
    StepCommand::program("journalctl")
        .words("--unit muster --lines 100")
        .on_node(node)
}

fn freeing(port: &ClosedPort, nodes: &[String]) -> NextStep {
    let (ClosedReason::InUse, Some(node)) = (&port.reason, nodes.first()) else {
        return Step::outside("fix that there").into();
    };
    let flags = match port.protocol {
        Protocol::Tcp => "-lnpt",
        Protocol::Udp => "-lnpu",
    };
    let sockets = StepCommand::program("ss")
        .words(flags)
        .arg(format!("sport = :{}", port.port));
    Step::read("find that process with", sockets.on_node(node))
        .then(Step::outside("free the port there"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_out_of_a_missing_backup_is_one_clause() {
        let problem = Problem::new(SubjectKind::Volume, "db", Cause::BackupMissing);
        assert_eq!(
            problem.next_step().to_string(),
            "add one with `muster backup-store add NAME URL`, decline its backups with \
             `muster volume update --backup-schedule none db`, or make all backups optional with \
             `muster cluster update --backups optional`"
        );
    }
}
