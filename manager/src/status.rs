//! The one place where errors become gRPC statuses. The message is for the user: one sentence about
//! what happened and one about what to do, written where the error is defined.

use muster_ca::CaError;
use muster_core::{
    rejection::{OperationError, Rejection},
    state::CommandOutcome,
};
use muster_proto::{
    metadata::{
        ELECTING_METADATA, LEADER_METADATA, NEXT_MANAGER_METADATA, NOT_AS_SUCH_METADATA,
        REPEAT_METADATA, UNTOUCHED_METADATA,
    },
    rejection::RejectionReason,
};
use muster_raft::{consensus::leadership::Leadership, replica::ProposeError};
use muster_types::version::Version;
use tonic::{Code, Status, metadata::MetadataValue};

use crate::{
    bootstrap::BootstrapError,
    membership::{leaderless::LeaderlessReport, quorum::QuorumLost},
};

/// Returns the new version of the object that the command changed.
pub(crate) fn accepted(outcome: CommandOutcome) -> Result<Version, Status> {
    match outcome {
        CommandOutcome::Done { version } | CommandOutcome::Partly { version, .. } => Ok(version),
        CommandOutcome::Rejected(rejection) => Err(rejected(&rejection)),
    }
}

pub(crate) fn rejected(rejection: &Rejection) -> Status {
    let code = match rejection {
        Rejection::ClusterExists
        | Rejection::NameTaken { .. }
        | Rejection::NodeExists(_)
        | Rejection::AddressTaken { .. }
        | Rejection::NetworkNameTaken { .. }
        | Rejection::FileNameTaken { .. }
        | Rejection::VolumeExists(_) => Code::AlreadyExists,
        Rejection::NoSuchService(_)
        | Rejection::NoSuchNode(_)
        | Rejection::NoSuchTask(_)
        | Rejection::NoSuchNetwork(_)
        | Rejection::NoNetworkNamed(_)
        | Rejection::NoSuchFile(_)
        | Rejection::NoFileNamed { .. }
        | Rejection::NoCredentials(_) => Code::NotFound,
        Rejection::ServiceChanged { .. }
        | Rejection::NodeChanged { .. }
        | Rejection::TaskChanged
        | Rejection::SlotChanged
        | Rejection::StaleTerm { .. }
        | Rejection::StaleFence
        | Rejection::ClusterChanged { .. }
        | Rejection::AddressChanged
        | Rejection::VolumeMoved
        | Rejection::StackChanged(_)
        | Rejection::FileChanged { .. }
        | Rejection::OtherRole(..)
        | Rejection::StaleTemplate => Code::Aborted,
        Rejection::NodeRemoved(_)
        | Rejection::OtherKey(_)
        | Rejection::TokenUnknown
        | Rejection::TokenExpired { .. }
        | Rejection::TokenUsedUp { .. } => Code::PermissionDenied,
        Rejection::TooManyTokens(_)
        | Rejection::TooManyUploads
        | Rejection::NoRoomForFiles { .. }
        | Rejection::TooManyCredentials { .. } => Code::ResourceExhausted,
        Rejection::NoCluster
        | Rejection::Operation(_)
        | Rejection::Routing(_)
        | Rejection::Access(_)
        | Rejection::Image(_)
        | Rejection::Run(_)
        | Rejection::Address(_)
        | Rejection::LastManager(_)
        | Rejection::RotationUnderWay
        | Rejection::NotCertified(_)
        | Rejection::ReadsOlderLog { .. }
        | Rejection::PortTaken { .. }
        | Rejection::SubnetTaken { .. }
        | Rejection::PoolHasNode { .. }
        | Rejection::SubnetOnHost { .. }
        | Rejection::NoFreeSubnet { .. }
        | Rejection::NetworkInUse { .. }
        | Rejection::NetworkHasTasks { .. }
        | Rejection::FileInUse { .. }
        | Rejection::FileHasTask { .. }
        | Rejection::RevisionGone { .. }
        | Rejection::VolumeInUse { .. }
        | Rejection::AliasTaken { .. }
        | Rejection::AliasOfContainer { .. }
        | Rejection::NotAttachable(_)
        | Rejection::NetworkHasContainer { .. }
        | Rejection::NetworkTooSmall { .. }
        | Rejection::NoFreeAddress { .. }
        | Rejection::NoFreePort { .. }
        | Rejection::NoPreviousSpec(_)
        | Rejection::NothingToPause(_)
        | Rejection::PausedAlready(_)
        | Rejection::NothingToResume(_)
        | Rejection::WaitsForPromotion(_)
        | Rejection::NoCanary(_)
        | Rejection::CanaryNotReady(_)
        | Rejection::NoRolloutsOfJobs(_)
        | Rejection::StackDeploying(_)
        | Rejection::CannotMove
        | Rejection::NotForward => Code::FailedPrecondition,
        Rejection::ModeChanged
        | Rejection::NotAJob
        | Rejection::NameChanged(_)
        | Rejection::PortRepeated(_) => Code::InvalidArgument,
    };
    marked(Status::new(code, rejection.to_string()), rejection)
}

/// Adds the marks by which clients recognize the rejection.
fn marked(mut status: Status, rejection: &Rejection) -> Status {
    if matches!(
        rejection,
        Rejection::NodeRemoved(_) | Rejection::OtherKey(_) | Rejection::NodeExists(_)
    ) {
        status
            .metadata_mut()
            .insert(NOT_AS_SUCH_METADATA, MetadataValue::from_static("1"));
    }
    if matches!(
        rejection,
        Rejection::NetworkHasTasks { .. } | Rejection::FileHasTask { .. }
    ) {
        RejectionReason::TasksStopping.mark(&mut status);
    }
    if matches!(rejection, Rejection::StackDeploying(_)) {
        RejectionReason::StackDeploying.mark(&mut status);
    }
    // `operation` is the noun of the running operation's spec.
    if let Rejection::Operation(OperationError::Busy { operation, .. }) = rejection
        && operation == "backup"
    {
        RejectionReason::BackupRunning.mark(&mut status);
    }
    status
}

pub(crate) fn untouched(mut rejection: Status) -> Status {
    rejection
        .metadata_mut()
        .insert(UNTOUCHED_METADATA, MetadataValue::from_static("1"));
    rejection
}

pub(crate) fn elsewhere(mut rejection: Status) -> Status {
    rejection
        .metadata_mut()
        .insert(REPEAT_METADATA, MetadataValue::from_static("1"));
    rejection
}

pub(crate) fn unproposed(error: &ProposeError) -> Status {
    let code = match error {
        ProposeError::NotLeader { .. }
        | ProposeError::NoLeader
        | ProposeError::Busy
        | ProposeError::Stopping => Code::Unavailable,
        ProposeError::OlderManager { .. } => Code::FailedPrecondition,
        ProposeError::DiskFull => Code::ResourceExhausted,
        ProposeError::TooLarge { .. } => Code::InvalidArgument,
        // Not `Unavailable`, because a caller that repeats the call blindly could make the change
        // twice.
        ProposeError::Unconfirmed => Code::DeadlineExceeded,
        ProposeError::Failed(_) => Code::Internal,
    };
    let mut status = Status::new(code, error.to_string());
    if let ProposeError::NotLeader { leader } = error
        && let Ok(leader) = leader.parse()
    {
        status.metadata_mut().insert(LEADER_METADATA, leader);
    }
    match error {
        ProposeError::NotLeader { .. }
        | ProposeError::NoLeader
        | ProposeError::Stopping
        | ProposeError::DiskFull => elsewhere(status),
        ProposeError::Busy
        | ProposeError::OlderManager { .. }
        | ProposeError::TooLarge { .. }
        | ProposeError::Unconfirmed
        | ProposeError::Failed(_) => status,
    }
}

/// Rejects a call that only the leader serves.
pub(crate) fn not_leading(now: &Leadership) -> Status {
    unproposed(&match now {
        Leadership::Other { leader, .. } => ProposeError::NotLeader {
            leader: leader.address.clone(),
        },
        Leadership::Nobody | Leadership::Me { .. } => ProposeError::NoLeader,
    })
}

/// Rejects a call because no manager leads.
pub(crate) fn leaderless(report: &LeaderlessReport) -> Status {
    electing(elsewhere(Status::unavailable(report.to_string())), report)
}

/// Marks a rejection if a leader can be expected.
pub(crate) fn electing(mut rejection: Status, report: &LeaderlessReport) -> Status {
    if report.has_quorum() {
        let metadata = rejection.metadata_mut();
        metadata.insert(ELECTING_METADATA, MetadataValue::from_static("1"));
    }
    rejection
}

/// Rejects a call before anything was done, because this manager is stopping.
pub(crate) fn stopping() -> Status {
    unproposed(&ProposeError::Stopping)
}

/// This manager is stopping and has done nothing. After `muster recover` the next manager on this
/// host can serve the call.
pub(crate) fn replaced() -> Status {
    let mut rejection = untouched(stopping());
    rejection
        .metadata_mut()
        .insert(NEXT_MANAGER_METADATA, MetadataValue::from_static("1"));
    rejection
}

/// Reports a certificate that could not be signed.
pub(crate) fn unsigned(error: &BootstrapError) -> Status {
    match error {
        BootstrapError::Ca(CaError::PublicKey(_)) => Status::invalid_argument(error.to_string()),
        BootstrapError::Ca(_)
        | BootstrapError::Seal(_)
        | BootstrapError::NoAuthority
        | BootstrapError::Text(_) => Status::internal(error.to_string()),
    }
}

pub(crate) fn quorum(error: &QuorumLost) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Rejects a message that lacks required fields or has invalid ones, from any sender.
pub(crate) fn malformed(error: &impl std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}
