//! Rejection reasons that clients act on. They travel in the metadata of a gRPC status, beside
//! the message for people, so no client has to compare messages.

use muster_types::id::NodeId;
use tonic::{Status, metadata::MetadataValue};

const METADATA: &str = "muster-reason";
const MANAGER_RETIRED: &str = "manager-retired";
const TASKS_STOPPING: &str = "tasks-stopping";
const STACK_DEPLOYING: &str = "stack-deploying";
const BACKUP_RUNNING: &str = "backup-running";
const VOLUMES_AT_RISK: &str = "volumes-at-risk";
const CERTIFICATE_DATES: &str = "certificate-dates";
const NODE_REMOVED: &str = "node-removed ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionReason {
    /// This node was removed from the cluster.
    NodeRemoved(NodeId),
    /// The manager of the responding host was demoted or removed. Its node may be a worker now.
    ManagerRetired,
    /// The object can be removed once its last tasks have stopped.
    TasksStopping,
    /// The change can be repeated once the deployment of its stack has finished.
    StackDeploying,
    /// The request can be repeated once the backup of one of its volumes has finished.
    BackupRunning,
    /// The node may have the only data of volumes. The message names them, and what forcing its removal costs.
    VolumesAtRisk,
    /// The responder's clock is outside of the time of the caller's certificate.
    CertificateDates,
}

impl RejectionReason {
    /// Adds the reason to a rejection.
    pub fn mark(self, rejection: &mut Status) {
        let value = match self {
            RejectionReason::NodeRemoved(node) => format!("{NODE_REMOVED}{node}"),
            RejectionReason::ManagerRetired => MANAGER_RETIRED.to_owned(),
            RejectionReason::TasksStopping => TASKS_STOPPING.to_owned(),
            RejectionReason::StackDeploying => STACK_DEPLOYING.to_owned(),
            RejectionReason::BackupRunning => BACKUP_RUNNING.to_owned(),
            RejectionReason::VolumesAtRisk => VOLUMES_AT_RISK.to_owned(),
            RejectionReason::CertificateDates => CERTIFICATE_DATES.to_owned(),
        };
        // Every value is plain ASCII.
        if let Ok(value) = MetadataValue::try_from(value) {
            rejection.metadata_mut().insert(METADATA, value);
        }
    }

    /// Returns the reason of a rejection, if it has one that this version knows.
    #[must_use]
    pub fn of(rejection: &Status) -> Option<Self> {
        let value = rejection.metadata().get(METADATA)?;
        let value = value.to_str().ok()?;
        match value.strip_prefix(NODE_REMOVED) {
            Some(node) => node.parse().ok().map(RejectionReason::NodeRemoved),
            None => match value {
                MANAGER_RETIRED => Some(RejectionReason::ManagerRetired),
                TASKS_STOPPING => Some(RejectionReason::TasksStopping),
                STACK_DEPLOYING => Some(RejectionReason::StackDeploying),
                BACKUP_RUNNING => Some(RejectionReason::BackupRunning),
                VOLUMES_AT_RISK => Some(RejectionReason::VolumesAtRisk),
                CERTIFICATE_DATES => Some(RejectionReason::CertificateDates),
                _ => None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_read_from_the_rejection_that_it_marks() {
        for reason in [
            RejectionReason::NodeRemoved(NodeId::from_bits(7)),
            RejectionReason::ManagerRetired,
            RejectionReason::TasksStopping,
            RejectionReason::BackupRunning,
            RejectionReason::VolumesAtRisk,
            RejectionReason::CertificateDates,
        ] {
            let mut rejection = Status::failed_precondition("for people");
            assert_eq!(RejectionReason::of(&rejection), None);
            reason.mark(&mut rejection);
            assert_eq!(RejectionReason::of(&rejection), Some(reason));
        }
    }

    #[test]
    fn an_unknown_reason_is_none() {
        for value in ["", "node-removed", "node-removed x", "of-a-later-version"] {
            let mut rejection = Status::failed_precondition("for people");
            rejection
                .metadata_mut()
                .insert(METADATA, MetadataValue::try_from(value).unwrap());
            assert_eq!(RejectionReason::of(&rejection), None, "{value:?}");
        }
    }
}
