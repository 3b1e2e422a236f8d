//! The reason of each problem, in words.

use super::{Problem, ProblemCause as Cause};
use crate::{endpoint::ClosedReason, show, volume::ForeignWriter};

/// Maximum number of names in a reason. The others are counted.
const NAMES_SHOWN_MAX: usize = 4;

impl Problem {
    /// Returns the reason, and the sentence of the next step.
    #[must_use]
    pub fn reason_and_next_step(&self) -> (String, String) {
        (self.reason(), self.next_step().to_string())
    }

    /// Returns what is wrong. It may contain output of tasks.
    #[must_use]
    pub fn reason(&self) -> String {
        let affected = show::listed(self.cause.affected(), NAMES_SHOWN_MAX);
        let verb = |one, many| {
            if self.cause.affected().len() == 1 {
                one
            } else {
                many
            }
        };
        match &self.cause {
            Cause::NoLeader { detail } => detail.clone(),
            Cause::QuorumAtRisk { working, managers } => format!(
                "only {working} of {managers} managers work, so the cluster stops if another \
                 one fails"
            ),
            Cause::RootRotationBlocked { .. } => format!(
                "the rotation of the root certificate waits for {affected}, which {} down",
                verb("is", "are")
            ),
            Cause::NodeDown => "it is down".to_owned(),
            Cause::ClockDiffers { node, detail } => format!("its clock is {detail} that of {node}"),
            Cause::ClockRejected { detail } => with("its clock or the leader's is wrong, so it is down", detail),
            Cause::CertificateExpired { expires_at } => format!(
                "the leader rejects its certificate, which expired at {expires_at}, too long ago to be renewed"
            ),
            Cause::SessionRejected { detail } => with("its daemon runs, and the leader rejects it", detail),
            Cause::EngineUnavailable { detail } => with("its engine is unavailable", detail),
            Cause::NetworksUnavailable { detail } => with("it cannot run tasks in networks", detail),
            Cause::NodeDegraded { detail } => detail.clone(),
            Cause::NodeUnknown => {
                "the leader or another node has not reached it yet, so its state is unknown".to_owned()
            }
            Cause::NodeCloned { .. } => {
                format!("a clone of its host, at {affected}, has its identity and runs nothing")
            }
            Cause::NodeUnreachable {
                detail,
                is_outbound: true,
                ..
            } => format!("it cannot connect to {affected} {detail}"),
            Cause::NodeUnreachable { detail, .. } => format!("{affected} cannot connect to it {detail}"),
            Cause::HostLossRisk { detail, .. } => format!("without {}{affected}, {detail}", verb("", "one of ")),
            Cause::MemoryLow { detail } => detail.clone(),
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
                reason
            }
            Cause::DiskLow { detail, users } => match users.as_slice() {
                [] => detail.clone(),
                users => format!("{detail}; the largest users: {}", users.join(", ")),
            },
            Cause::ServiceOffline { detail } => with("no task of it is ready, so its clients get errors", detail),
            Cause::ManagerLocked => {
                "its manager is locked, so the state of the cluster is unknown here".to_owned()
            }
            Cause::ManagerUnreachable => "its manager does not respond to the leader".to_owned(),
            Cause::ManagerDiskFull => {
                "the disk of its manager is nearly full, so the manager stores no changes".to_owned()
            }
            Cause::CertificateNotRenewed { expires_at } => {
                format!("it has not renewed its certificate, which is valid until {expires_at}")
            }
            Cause::DrainStuck { detail, .. } => {
                with(&format!("the drain is stuck, because {affected} cannot move"), detail)
            }
            Cause::DeploymentFailed { revision, detail } => {
                with(&format!("the deployment of revision {revision} failed"), detail)
            }
            Cause::DeploymentRolledBack { revision, detail } => {
                with(&format!("revision {revision} failed and was rolled back"), detail)
            }
            Cause::RollbackFailed { revision, detail } => {
                with(&format!("the rollback of revision {revision} failed"), detail)
            }
            Cause::TasksUnplaced { detail, .. } => with(&format!("{affected} cannot be placed"), detail),
            Cause::NoEligibleNode { detail } => with("it runs on no node", detail),
            Cause::CrashLoop { detail, .. } => {
                with(&format!("{affected} {} failing", verb("keeps", "keep")), detail)
            }
            Cause::TasksUnhealthy { detail, .. } => with(
                &format!("{affected} {} failing the health check", verb("keeps", "keep")),
                detail,
            ),
            Cause::TasksGivenUp { detail, .. } => with(
                &format!("{affected} failed and {} not restarted", verb("is", "are")),
                detail,
            ),
            Cause::JobFailed { detail, .. } => with(
                &format!(
                    "the job failed, because {affected} {} no attempt left",
                    verb("has", "have")
                ),
                detail,
            ),
            Cause::RunFailed { detail } => detail.clone(),
            Cause::ImageUnavailable { detail } => format!("no node that is up holds its image {detail}"),
            Cause::ReplicasMissing { detail, .. } => {
                with(&format!("{affected} {} still not running", verb("is", "are")), detail)
            }
            Cause::OutOfMemory { .. } => format!(
                "{affected} {} killed for lack of memory in the last hour",
                verb("was", "were")
            ),
            Cause::TasksUnready { detail, .. } => {
                with(&format!("{affected} {} no traffic", verb("gets", "get")), detail)
            }
            Cause::NoPrimary => {
                "no task passes its primary check, so its name, ports and routes lead nowhere".to_owned()
            }
            Cause::TwoPrimaries { .. } => {
                format!("{affected} claim to be the primary, and only the first gets the traffic")
            }
            Cause::RolloutFailed { detail } => with("its rollout is paused after a failure", detail),
            Cause::RolloutPaused => "its rollout was paused by hand".to_owned(),
            Cause::CanaryWaiting { detail } if !detail.is_empty() => {
                with("its canaries have no verdict, and still get requests", detail)
            }
            Cause::CanaryWaiting { .. } => "its canaries wait for their promotion".to_owned(),
            Cause::RolledBack { detail } => with(
                "its last update failed and was rolled back",
                detail.trim_start_matches("rolled back: "),
            ),
            Cause::PortClosed { port, .. } => with(
                &format!("port {}/{} is closed on {affected}", port.port, port.protocol),
                closed_because(&port.reason),
            ),
            Cause::VolumeNodeDown { node, constrained } => {
                format!("it is on node {node}, which is down{}", without_other_node(constrained))
            }
            Cause::VolumeNodeRemoved { node, constrained } => {
                format!(
                    "it is on node {node}, which has left the cluster{}",
                    without_other_node(constrained)
                )
            }
            Cause::VolumeMissing { node } => format!("its data was removed or replaced on node {node}"),
            Cause::VolumeSuperseded { node } => format!("its data on node {node} was superseded by newer data"),
            Cause::VolumeUnconfirmed { .. } => format!(
                "it may have newer data on nodes that have not reported since the cluster's \
                 recovery: {affected}"
            ),
            Cause::VolumeInaccessible { node } => format!(
                "the daemon on node {node} has no access to its directory, so it can neither \
                 back it up nor notice a replacement"
            ),
            Cause::VolumeWritersUnknown { node } => {
                format!("node {node} cannot check whether other programs write to it")
            }
            Cause::VolumeMissedWrites {
                node,
                lost_from: Some(from),
                lost_until: Some(until),
            } => format!(
                "its promoted standby copy lacks the writes between {from} and {until}, which node {node} keeps as \
                 former data"
            ),
            Cause::VolumeMissedWrites { node, .. } => format!(
                "node {node} was away while it got other data, and has former data with writes that exist nowhere else"
            ),
            Cause::StandbyMissing { standby } => standby.as_missing(),
            Cause::StandbyBehind { standby } => standby.as_behind(),
            Cause::FailoverPending { standby } => standby.as_pending(),
            Cause::FailoverBlocked { standby } => standby.as_blocked(),
            Cause::DataNotKept { node, detail } => {
                format!("node {node} cannot pin its data in {detail}, so that data is deleted when its task stops")
            }
            Cause::SecondWriter { detail } => format!("it writes to {detail}, and none of them declares that"),
            Cause::ReplicasShareData { detail } => {
                format!("several of its tasks write to {detail}, and it does not declare that")
            }
            Cause::WriterStartsFirst { detail } => format!(
                "it writes to {detail}, so its old task stops first despite start-first, and its next deployment is \
                 rejected"
            ),
            Cause::VolumeForeignWriter {
                node,
                detail,
                process_id,
            } => format!(
                "{}, which node {node} does not manage, writes to it there while a task needs it",
                ForeignWriter::new(detail, *process_id)
            ),
            Cause::VolumeConflict { .. } => format!("it has data on several nodes: {affected}"),
            Cause::BackupFailed { store, detail } => {
                with(&format!("its last backup to store {store} failed"), detail)
            }
            Cause::VerificationFailed { store, detail } => with(
                &format!("its backup in store {store} has not passed its verification"),
                detail,
            ),
            Cause::BackupOverdue { store } => format!("its backup to store {store} is overdue"),
            Cause::BackupMissing => {
                "it gets no backups, because the cluster has no store to write them to".to_owned()
            }
            Cause::BackupAnnounced {
                store,
                size_bytes,
                begins_at,
            } => {
                let size = size_bytes.map(|bytes| format!(" of {}", show::bytes(bytes)));
                format!(
                    "it has no schedule, so its data{} gets a daily backup to store {store} from {begins_at} on",
                    size.unwrap_or_default()
                )
            }
            Cause::StoreInherited { store } => format!(
                "it was restored, and makes no scheduled backups to store {store} while the original may still run"
            ),
            Cause::ClusterConfined => {
                "it was restored, so its schedules and webhooks rest, and its containers reach nothing outside of \
                 their networks"
                    .to_owned()
            }
            Cause::TokenSuspended { token } => {
                format!("token {token} is suspended, because it may have been removed after the restored backup")
            }
            Cause::PortExposed { detail, firewall, .. } => format!(
                "its port {detail} is open to everybody on {affected}, because host mode bypasses {firewall}, which \
                 denies it"
            ),
            Cause::RouteClosed { route, detail } => with(&format!("its route {route} is closed"), detail),
            Cause::RouteRefused { route, detail } => {
                with(&format!("its route {route} does not reach its server"), detail)
            }
            Cause::RouteFailing {
                route,
                errors,
                requests,
                ..
            } => format!(
                "its route {route} has responded to {errors} of the last {requests} requests with an error"
            ),
            Cause::PortRefused { detail, .. } => with("it listens at none of its published ports", detail),
            Cause::RouteExposed { route, detail } => {
                format!("its route {route} is public despite its entry point {detail}")
            }
            Cause::RoutePortClosed { port, .. } => with(
                &format!("port {} of the routes is closed on {affected}", port.port),
                closed_because(&port.reason),
            ),
            Cause::WebhookFailed { webhook, detail } => {
                format!("webhook {webhook} gets no notifications: {detail}")
            }
            Cause::AcmeNotConfigured { route } => format!(
                "no certificate is ordered for {route}, because nobody has accepted the \
                 authority's terms"
            ),
            Cause::WildcardNotCertified { route } => {
                format!(
                    "{route} gets no certificate, because its challenge needs a zone that this cluster may change"
                )
            }
            Cause::ZoneInherited { route } => {
                format!("the DNS zone {route} came with a backup, so this cluster changes no record in it")
            }
            Cause::AddressNotUpdated { route, detail } => {
                with(&format!("the records of {route} cannot be updated"), detail)
            }
            Cause::AddressConflict { route, detail } => {
                with(&format!("{route} has records that this cluster did not make"), detail)
            }
            Cause::AddressUnserved { route } => {
                format!("no node can take the clients of {route}, or none by IPv4, so their records stay")
            }
            Cause::AddressUnreachable { route, detail } => with(
                &format!("some nodes of {route} fail the leader's check of their HTTP port"),
                detail,
            ),
            Cause::AddressStale { route, detail } => with(
                &format!("clients get other records of {route} than they should"),
                detail,
            ),
            Cause::OrderFailed { route, detail, .. } => {
                with(&format!("the order of a certificate for {route} failed"), detail)
            }
            Cause::OwnCertificateExpires { route, expires_at } => {
                format!("the added certificate for {route} is valid only until {expires_at}")
            }
            Cause::LogSinkFailed { detail, .. } if detail.is_empty() => {
                format!("the log sink has not responded to {affected} yet")
            }
            Cause::LogSinkFailed { detail, .. } => format!("{affected} cannot send logs to the sink: {detail}"),
            Cause::LogsDropped { detail, .. } => format!("the log sink lacks lines of {affected}: {detail}"),
            Cause::KeyRotationUnfinished => {
                "the rotation of its keys is not finished, so former keys still work".to_owned()
            }
            Cause::TokenExpires { token, expires_at } => format!("token {token} is valid only until {expires_at}"),
            Cause::Unknown => "it has a problem that this version of muster does not know".to_owned(),
        }
    }
}

fn without_other_node(constrained: &[String]) -> String {
    if constrained.is_empty() {
        return String::new();
    }
    format!(
        ", and the constraints of {} allow no other node",
        constrained.join(", ")
    )
}

fn closed_because(reason: &ClosedReason) -> &str {
    match reason {
        ClosedReason::InUse => "another process uses it and gets the requests",
        ClosedReason::Other(error) => error,
    }
}

fn with(reason: &str, detail: &str) -> String {
    if detail.is_empty() {
        reason.to_owned()
    } else {
        format!("{reason}: {detail}")
    }
}
