//! The reason and the next step of each problem, in words.

use super::{LastBackup, Problem, ProblemCause as Cause, ProblemSubject, data, protection};
use crate::volume::{ForeignWriter, SHARES_DATA_LABEL};
use crate::waiting::VolumeObstacle;
use crate::{endpoint::ClosedReason, show, time::Timestamp};

/// Maximum number of names in a reason. The others are counted.
const NAMES_SHOWN_MAX: usize = 4;

impl Problem {
    /// Returns what is wrong, and the next step. Both may contain output of tasks.
    #[must_use]
    pub fn reason_and_next_step(&self) -> (String, String) {
        let name = &self.subject.name;
        let affected = show::listed(self.cause.affected(), NAMES_SHOWN_MAX);
        let verb = |one, many| {
            if self.cause.affected().len() == 1 {
                one
            } else {
                many
            }
        };
        let doctor = || format!("run `muster doctor` on {name}");
        let logs = format_args!("read `muster service logs {name}`");
        let history = format_args!("read `muster stack history {name}`");
        let reset = format_args!("start empty with `muster volume reset {name}`");
        let import = format_args!("load a copy with `muster volume import {name}`");
        let restore = self.backup.advice(name, self.since);
        match &self.cause {
            Cause::NoLeader { detail } => (
                detail.clone(),
                "run `muster doctor` on each manager".to_owned(),
            ),
            Cause::QuorumAtRisk { working, managers } => (
                format!(
                    "only {working} of {managers} managers work, so the cluster stops if another \
                     one fails"
                ),
                "repair the others, or replace them with `muster node promote` and \
                 `muster node demote`"
                    .to_owned(),
            ),
            Cause::RootRotationBlocked { .. } => (
                format!(
                    "the rotation of the root certificate waits for {affected}, which {} down",
                    verb("is", "are")
                ),
                "start the daemon there, or give a node up with `muster node rm NODE`".to_owned(),
            ),
            Cause::NodeDown => (
                "it is down".to_owned(),
                format!(
                    "start its host and its daemon, or give it up with `muster node rm {name}`"
                ),
            ),
            Cause::EngineUnavailable { detail } => {
                (with("its engine is unavailable", detail), doctor())
            }
            Cause::NetworksUnavailable { detail } => {
                (with("it cannot run tasks in networks", detail), doctor())
            }
            Cause::NodeDegraded { detail } => (detail.clone(), doctor()),
            Cause::NodeUnknown => (
                "the leader or another node has not reached it yet, so its state is unknown"
                    .to_owned(),
                "repeat `muster status` in a moment".to_owned(),
            ),
            Cause::NodeCloned { .. } => (
                format!("a clone of its host, at {affected}, has its identity and runs nothing"),
                "make the clone a new node with the command that `muster join-token worker` prints, \
                 or run `muster leave` on the clone"
                    .to_owned(),
            ),
            Cause::NodeUnreachable { detail, .. } => (
                format!("{affected} cannot connect to it {detail}"),
                format!("check its address and the firewalls, and {}", doctor()),
            ),
            Cause::HostLossRisk { detail, .. } => (
                format!("without {}{affected}, {detail}", verb("", "one of ")),
                "follow the step that `muster cluster check` shows".to_owned(),
            ),
            Cause::MemoryLow { detail } => (
                detail.clone(),
                format!(
                    "find the largest tasks with `muster stats` and move or shrink them, or keep \
                     less for the host with `muster node update --system-memory SIZE {name}`"
                ),
            ),
            Cause::DiskFailed {
                detail,
                volumes,
                stops_node,
            } => {
                let mut reason = detail.clone();
                if *stops_node {
                    reason.push_str(", so the node takes no new tasks");
                }
                if !volumes.is_empty() {
                    reason = format!("{reason}; volumes on it: {}", volumes.join(", "));
                }
                (
                    reason,
                    format!(
                        "move its tasks and volumes away with `muster node update --availability drain {name}`, \
                         or repair the disk and restart the host"
                    ),
                )
            }
            Cause::DiskLow { detail, users } => (
                match users.as_slice() {
                    [] => detail.clone(),
                    users => format!("{detail}; the largest users: {}", users.join(", ")),
                },
                "free space with `muster service rm`, `muster volume rm --now` (with --former for former data) or \
                 `muster image prune --cluster`, or enlarge the disk"
                    .to_owned(),
            ),
            Cause::ServiceOffline { detail } => (
                with("no task of it is ready, so its clients get errors", detail),
                format!("follow its next task with `muster service ps {name}`"),
            ),
            Cause::ManagerLocked => (
                "its manager is locked, so the state of the cluster is unknown here".to_owned(),
                format!("run `muster unlock` on {name}"),
            ),
            Cause::ManagerUnreachable => (
                "its manager does not respond to the leader".to_owned(),
                format!("run `muster status` on {name}, or `muster node demote {name}`"),
            ),
            Cause::ManagerDiskFull => (
                "the disk of its manager is nearly full, so the manager stores no changes"
                    .to_owned(),
                format!("make room on {name}; services and volumes can still be removed"),
            ),
            Cause::CertificateNotRenewed { expires_at } => (
                format!("it has not renewed its certificate, which is valid until {expires_at}"),
                doctor(),
            ),
            Cause::DrainStuck { detail, .. } => (
                with(
                    &format!("the drain is stuck, because {affected} cannot move"),
                    detail,
                ),
                format!(
                    "fix the cause, or cancel the drain with \
                     `muster node update --availability active {name}`"
                ),
            ),
            Cause::DeploymentFailed { revision, detail } => (
                with(
                    &format!("the deployment of revision {revision} failed"),
                    detail,
                ),
                format!(
                    "{history}, then fix the cause and deploy again, or run \
                     `muster stack rollback {name}`"
                ),
            ),
            Cause::DeploymentRolledBack { revision, detail } => (
                with(
                    &format!("revision {revision} failed and was rolled back"),
                    detail,
                ),
                format!(
                    "{history}, then fix the cause and deploy again, or accept the rollback with \
                     `muster stack rollback {name}`"
                ),
            ),
            Cause::RollbackFailed { revision, detail } => (
                with(
                    &format!("the rollback of revision {revision} failed"),
                    detail,
                ),
                format!(
                    "{history}, then fix the cause and deploy again, or repeat \
                     `muster stack rollback {name}`"
                ),
            ),
            Cause::TasksUnplaced { detail, .. } => (
                with(&format!("{affected} cannot be placed"), detail),
                format!(
                    "check the nodes with `muster node ls`, or change the service with \
                     `muster service update {name}`"
                ),
            ),
            Cause::NoEligibleNode { detail } => (
                with("it runs on no node", detail),
                format!(
                    "check the nodes with `muster node ls`, or change the service with \
                     `muster service update {name}`"
                ),
            ),
            Cause::CrashLoop { detail, .. } => (
                with(
                    &format!("{affected} {} failing", verb("keeps", "keep")),
                    detail,
                ),
                logs.to_string(),
            ),
            Cause::TasksUnhealthy { detail, .. } => (
                with(
                    &format!(
                        "{affected} {} failing the health check",
                        verb("keeps", "keep")
                    ),
                    detail,
                ),
                logs.to_string(),
            ),
            Cause::TasksGivenUp { detail, .. } => (
                with(
                    &format!("{affected} failed and {} not restarted", verb("is", "are")),
                    detail,
                ),
                format!("{logs}, then restart with `muster service update --force {name}`"),
            ),
            Cause::JobFailed { detail, .. } => (
                with(
                    &format!(
                        "the job failed, because {affected} {} no attempt left",
                        verb("has", "have")
                    ),
                    detail,
                ),
                format!("{logs}, then run it again with `muster service update --force {name}`"),
            ),
            Cause::RunFailed { detail } => (
                detail.clone(),
                format!(
                    "read `muster job runs {name}`, then run it again with \
                     `muster job start {name}`"
                ),
            ),
            Cause::ImageUnavailable { detail } => (
                format!("no node that is up holds its image {detail}"),
                format!(
                    "wait while the leader fetches it from a backup store; without one, start a \
                     holder, or run `muster image push {detail}`, and after a new build \
                     `muster service update --image {detail} {name}`"
                ),
            ),
            Cause::ReplicasMissing { detail, .. } => (
                with(
                    &format!("{affected} {} still not running", verb("is", "are")),
                    detail,
                ),
                format!("read `muster service ps --no-trunc {name}`"),
            ),
            Cause::OutOfMemory { .. } => (
                format!("{affected} {} killed for lack of memory in the last hour", verb("was", "were")),
                "raise the service's memory limit, or free memory on its node".to_owned(),
            ),
            Cause::TasksUnready { detail, .. } => (
                with(
                    &format!("{affected} {} no traffic", verb("gets", "get")),
                    detail,
                ),
                logs.to_string(),
            ),
            Cause::NoPrimary => (
                "no task passes its primary check, so its name, ports and routes lead nowhere"
                    .to_owned(),
                format!(
                    "{logs}; if the members elect none, promote a task with the application's own tool"
                ),
            ),
            Cause::TwoPrimaries { .. } => (
                format!("{affected} claim to be the primary, and only the first gets the traffic"),
                "demote all but one with the application's own tool".to_owned(),
            ),
            Cause::RolloutFailed { detail } => (
                with("its rollout is paused after a failure", detail),
                format!(
                    "fix the cause and run `muster service resume {name}`, or run \
                     `muster service rollback {name}`"
                ),
            ),
            Cause::RolloutPaused => (
                "its rollout was paused by hand".to_owned(),
                format!("run `muster service resume {name}`, or `muster service rollback {name}`"),
            ),
            Cause::CanaryWaiting { detail } if !detail.is_empty() => (
                with(
                    "its canaries have no verdict, and still get requests",
                    detail,
                ),
                format!(
                    "run `muster service rollback {name}`, or check them and run `muster service promote {name}`"
                ),
            ),
            Cause::CanaryWaiting { .. } => (
                "its canaries wait for their promotion".to_owned(),
                format!("run `muster service promote {name}`, or `muster service rollback {name}`"),
            ),
            Cause::RolledBack { detail } => (
                with(
                    "its last update failed and was rolled back",
                    detail.trim_start_matches("rolled back: "),
                ),
                format!(
                    "fix the cause and update again, or keep this version with \
                     `muster service update --force {name}`"
                ),
            ),
            Cause::PortClosed { port, .. } => (
                with(
                    &format!(
                        "port {}/{} is closed on {affected}",
                        port.port, port.protocol
                    ),
                    closed_because(&port.reason),
                ),
                format!(
                    "free the port there, or publish another one with \
                     `muster service update {name}`"
                ),
            ),
            Cause::VolumeNodeDown { node, constrained } => (
                format!("it is on node {node}, which is down"),
                format!(
                    "start that host, {restore}or give up the data with \
                     `muster volume reset {name}`{}",
 before_a_move(constrained)
                ),
            ),
            Cause::VolumeNodeRemoved { node, constrained } => (
                format!("it is on node {node}, which has left the cluster"),
                format!("join that host again, {restore}{import}, or {reset}{}", before_a_move(constrained)),
            ),
            Cause::VolumeMissing { node } if crate::host_storage::is_path(name) => (
                format!("its data was removed or replaced on node {node}"),
                format!("put it back or mount its disk, {restore}or {reset}"),
            ),
            Cause::VolumeMissing { node } => (
                format!("its data was removed or replaced on node {node}"),
                format!(
                    "{restore}{import}, choose one with \
                     `muster volume adopt {name}`, or {reset}"
                ),
            ),
            Cause::VolumeSuperseded { node } => (
                format!("its data on node {node} was superseded by newer data"),
                VolumeObstacle::after_supersession(name, node, &restore),
            ),
            Cause::VolumeUnconfirmed { .. } => (
                format!(
                    "it may have newer data on nodes that have not reported since the cluster's \
                     recovery: {affected}"
                ),
                VolumeObstacle::while_unreported(name, &restore),
            ),
            Cause::VolumeInaccessible { node } => (
                format!(
                    "the daemon on node {node} has no access to its directory, so it can neither \
                     back it up nor notice a replacement"
                ),
                "run the daemon as root with that directory in ReadWritePaths= of muster.service, \
                 or give the volume the scope node"
                    .to_owned(),
            ),
            Cause::VolumeWritersUnknown { node } => (
                format!("node {node} cannot check whether other programs write to it"),
                format!(
                    "run the daemon as root with the systemd unit of its version, and check the \
                     host for a file system that hangs; or give the service the label \
                     {SHARES_DATA_LABEL}=true"
                ),
            ),
            Cause::VolumeMissedWrites {
                node,
                lost_from,
                lost_until,
            } => data::missed_writes(name, node, lost_from.zip(*lost_until)),
            Cause::StandbyMissing { standby } => standby.as_missing(),
            Cause::StandbyBehind { standby } => standby.as_behind(),
            Cause::FailoverPending { standby } => standby.as_pending(),
            Cause::FailoverBlocked { standby } => standby.as_blocked(),
            Cause::DataNotKept { node, detail } => data::not_kept(name, node, detail),
            Cause::SecondWriter { detail } => data::second_writer(detail),
            Cause::ReplicasShareData { detail } => data::replicas_share_data(detail),
            Cause::WriterStartsFirst { detail } => data::writer_starts_first(detail),
            Cause::VolumeForeignWriter {
                node,
                detail,
                process_id,
            } => {
                let writer = ForeignWriter::new(detail, *process_id);
                (
                    format!(
                        "{writer}, which node {node} does not manage, writes to it there while a \
                         task needs it"
                    ),
                    format!(
                        "{}; if both can use the data at once, give the service the label \
                         {SHARES_DATA_LABEL}=true",
                        writer.how_to_stop()
                    ),
                )
            }
            Cause::VolumeConflict { .. } => (
                format!("it has data on several nodes: {affected}"),
                format!(
                    "compare them with `muster volume inspect --pretty {name}`, and choose one \
                     with `muster volume adopt {name} --node NODE`"
                ),
            ),
            Cause::BackupFailed { store, detail } => (
                with(&format!("its last backup to store {store} failed"), detail),
                format!(
                    "fix the cause, and run `{}`",
                    backup_command(&self.subject, store)
                ),
            ),
            Cause::VerificationFailed { store, detail } => (
                with(
                    &format!("its backup in store {store} has not passed its verification"),
                    detail,
                ),
                format!(
                    "fix the cause, and run `muster volume verify {name}`, with --command if the failed one had it"
                ),
            ),
            Cause::BackupOverdue { store } => (
                format!("its backup to store {store} is overdue"),
                format!(
                    "run `{}`, which shows what prevents it",
                    backup_command(&self.subject, store)
                ),
            ),
            Cause::BackupMissing => protection::backup_missing(name),
            Cause::BackupAnnounced { store, size_bytes, begins_at } => {
                protection::backup_announced(name, store, *size_bytes, *begins_at)
            }
            Cause::StoreInherited { store } => protection::store_inherited(store),
            Cause::ClusterConfined => protection::cluster_confined(),
            Cause::TokenSuspended { token } => protection::token_suspended(token),
            Cause::PortExposed { detail, firewall, .. } => protection::exposed(detail, firewall, &affected),
            Cause::RouteClosed { route, detail } => (
                with(&format!("its route {route} is closed"), detail),
                "fix the cause, and check `muster route ls`".to_owned(),
            ),
            Cause::RouteRefused { route, detail } => (
                with(
                    &format!("its route {route} does not reach its server"),
                    detail,
                ),
                "correct the route's port and protocol, let the server listen at 0.0.0.0, or give it a \
                 health check if it starts slowly"
                    .to_owned(),
            ),
            Cause::RouteFailing { route, errors, requests, .. } => (
                format!("its route {route} has responded to {errors} of the last {requests} requests with an error"),
                logs.to_string(),
            ),
            Cause::PortRefused { detail, .. } => (
                with("it listens at none of its published ports", detail),
                logs.to_string(),
            ),
            Cause::RouteExposed { route, detail } => (
                format!("its route {route} is public despite its entry point {detail}"),
                "map each entry point with \
                 `muster cluster update --traefik-entrypoints NAME=https,NAME=none`"
                    .to_owned(),
            ),
            Cause::RoutePortClosed { port, .. } => (
                with(
                    &format!("port {} of the routes is closed on {affected}", port.port),
                    closed_because(&port.reason),
                ),
                "free the port there, or move the routes with \
                 `muster cluster update --http-port PORT --https-port PORT`"
                    .to_owned(),
            ),
            Cause::WebhookFailed { webhook, detail } => (
                format!("webhook {webhook} gets no notifications: {detail}"),
                format!("check its URL and its server with `muster notify test {webhook}`"),
            ),
            Cause::AcmeNotConfigured { route } => (
                format!(
                    "no certificate is ordered for {route}, because nobody has accepted the \
                     authority's terms"
                ),
                "run `muster cluster update --acme-email ADDRESS`, or `muster cert add`".to_owned(),
            ),
            Cause::WildcardNotCertified { route } => (
                format!(
                    "{route} gets no certificate, because its challenge needs a zone that this cluster may change"
                ),
                "run `muster dns-zone add`, or `muster cert add`".to_owned(),
            ),
            Cause::ZoneInherited { route } => (
                format!(
                    "the DNS zone {route} came with a backup, so this cluster changes no record in it"
                ),
                "run `muster cluster update --replace-original` if the original is gone for good"
                    .to_owned(),
            ),
            Cause::AddressNotUpdated { route, detail } => (
                with(&format!("the records of {route} cannot be updated"), detail),
                "the leader keeps trying, as `muster address ls` shows".to_owned(),
            ),
            Cause::AddressConflict { route, detail } => (
                with(
                    &format!("{route} has records that this cluster did not make"),
                    detail,
                ),
                format!("remove them, or replace them with `muster address add --adopt {route}`"),
            ),
            Cause::AddressUnserved { route } => (
                format!(
                    "no node can take the clients of {route}, or none by IPv4, so their records stay"
                ),
                "check `muster address ls`; for IPv6 alone, remove the A records at the provider"
                    .to_owned(),
            ),
            Cause::AddressUnreachable { route, detail } => (
                with(
                    &format!("some nodes of {route} fail the leader's check of their HTTP port"),
                    detail,
                ),
                format!(
                    "check --public-addr, the firewall and the daemon's --publish-addr, or run \
                     `muster address add --no-check {route}`"
                ),
            ),
            Cause::AddressStale { route, detail } => (
                with(
                    &format!("clients get other records of {route} than they should"),
                    detail,
                ),
                "correct that at the DNS provider".to_owned(),
            ),
            Cause::OrderFailed {
                route,
                detail,
                retry_at,
            } => (
                with(
                    &format!("the order of a certificate for {route} failed"),
                    detail,
                ),
                format!(
                    "fix the cause before the next attempt at {retry_at}, or try at once with \
                     `muster cert renew {}`",
                    show::shell_word(route)
                ),
            ),
            Cause::OwnCertificateExpires { route, expires_at } => (
                format!("the added certificate for {route} is valid only until {expires_at}"),
                format!(
                    "replace it with `muster cert add`, or remove it with \
                     `muster cert rm '{route}'`"
                ),
            ),
            Cause::LogSinkFailed { detail, .. } if detail.is_empty() => (
                format!("the log sink has not responded to {affected} yet"),
                "run `muster status` again in 30 seconds".to_owned(),
            ),
            Cause::LogSinkFailed { detail, .. } => (
                format!("{affected} cannot send logs to the sink: {detail}"),
                "fix that, or change the sink with `muster cluster update --log-sink URL`".to_owned(),
            ),
            Cause::LogsDropped { detail, .. } => (
                format!("the log sink lacks lines of {affected}: {detail}"),
                "look for them with `muster service logs`; this problem ends an hour after the last loss".to_owned(),
            ),
            Cause::KeyRotationUnfinished => (
                "the rotation of its keys is not finished, so former keys still work".to_owned(),
                "continue it with `muster cluster rotate-keys`".to_owned(),
            ),
            Cause::TokenExpires { token, expires_at } => (
                format!("token {token} is valid only until {expires_at}"),
                format!(
                    "give its user a new one from `muster token create`, and run `muster token rm {token}`"
                ),
            ),
            Cause::Unknown => (
                "it has a problem that this version of muster does not know".to_owned(),
                "run `muster status` on the leader, which has a newer version".to_owned(),
            ),
        }
    }
}

impl LastBackup {
    /// Returns an item of a list of steps with its comma, or an empty string.
    ///
    /// `since` is the start of the problem. The backup's age at that time is the period whose writes a restore loses.
    pub(crate) fn advice(self, volume: &str, since: Option<Timestamp>) -> String {
        match self {
            Self::Unknown => format!("run `muster volume restore {volume}` if it has a backup, "),
            Self::None => String::new(),
            Self::At(time) => {
                let backup = match since.filter(|since| *since > time) {
                    Some(since) => {
                        let age = show::age(since.since(time)).to_lowercase();
                        format!("its backup from {age} before the failure")
                    }
                    None => "its last backup".to_owned(),
                };
                format!("load {backup} with `muster volume restore {volume}`, ")
            }
            Self::DumpWithoutCommand(time) => format!(
                "load its dump of {time} with `muster volume restore {volume} --command COMMAND` \
                 (COMMAND reads the dump from its standard input, as psql does), "
            ),
        }
    }
}

fn before_a_move(constrained: &[String]) -> String {
    if constrained.is_empty() {
        return String::new();
    }
    let services = constrained.join(", ");
    format!(
        "; the constraints of {services} allow no other node, so first change them or a node's labels"
    )
}

fn closed_because(reason: &ClosedReason) -> &str {
    match reason {
        ClosedReason::InUse => "another process uses it and gets the requests",
        ClosedReason::Other(error) => error,
    }
}

fn backup_command(subject: &ProblemSubject, store: &str) -> String {
    if subject.kind == super::SubjectKind::Cluster {
        format!("muster backup-store backup {store}")
    } else {
        format!("muster volume backup {}", subject.name)
    }
}

fn with(reason: &str, detail: &str) -> String {
    if detail.is_empty() {
        reason.to_owned()
    } else {
        format!("{reason}: {detail}")
    }
}
