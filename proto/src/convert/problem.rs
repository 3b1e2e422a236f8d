//! Problems. Each field of a cause travels in the wire field of the same name.

mod facts;
mod standby;

use muster_types::{
    endpoint::ClosedPort,
    problem::{LastBackup, Problem, ProblemCause, ProblemSubject, StandbyGap},
    time::Timestamp,
};

use super::{ConvertError, Result, field};
use crate::v1;

/// A field of a cause whose wire type is `W`.
trait CauseField<W>: Sized {
    fn to_wire(&self) -> W;
    fn from_wire(name: &str, wire: W) -> Result<Self>;
}

impl<T: Clone> CauseField<T> for T {
    fn to_wire(&self) -> T {
        self.clone()
    }
    fn from_wire(_: &str, wire: T) -> Result<Self> {
        Ok(wire)
    }
}

impl CauseField<u64> for Timestamp {
    fn to_wire(&self) -> u64 {
        self.millis()
    }
    fn from_wire(name: &str, wire: u64) -> Result<Self> {
        field::timestamp(name, wire)
    }
}

impl CauseField<Option<v1::ClosedPort>> for ClosedPort {
    fn to_wire(&self) -> Option<v1::ClosedPort> {
        Some(self.into())
    }
    fn from_wire(name: &str, wire: Option<v1::ClosedPort>) -> Result<Self> {
        field::required(name, wire)
    }
}

impl CauseField<Option<u64>> for Option<Timestamp> {
    fn to_wire(&self) -> Option<u64> {
        self.map(Timestamp::millis)
    }
    fn from_wire(name: &str, wire: Option<u64>) -> Result<Self> {
        wire.map(|wire| field::timestamp(name, wire)).transpose()
    }
}

impl CauseField<Option<v1::StandbyGap>> for Box<StandbyGap> {
    fn to_wire(&self) -> Option<v1::StandbyGap> {
        Some(v1::StandbyGap::from(&**self))
    }
    fn from_wire(name: &str, wire: Option<v1::StandbyGap>) -> Result<Self> {
        let gap: StandbyGap = field::required(name, wire)?;
        Ok(Box::new(gap))
    }
}

macro_rules! causes {
    ($($variant:ident { $($field:ident),* })*) => {
        fn cause_to_wire(cause: &ProblemCause) -> v1::Problem {
            match cause {
                $(ProblemCause::$variant { $($field),* } => v1::Problem {
                    kind: v1::ProblemKind::$variant.into(),
                    $($field: CauseField::to_wire($field),)*
                    ..v1::Problem::default()
                },)*
                ProblemCause::Unknown => v1::Problem::default(),
            }
        }

        fn cause_from_wire(wire: v1::Problem) -> Result<ProblemCause> {
            Ok(match wire.kind() {
                $(v1::ProblemKind::$variant => ProblemCause::$variant {
                    $($field: CauseField::from_wire(stringify!($field), wire.$field)?,)*
                },)*
                v1::ProblemKind::Unspecified => ProblemCause::Unknown,
            })
        }
    };
}

causes! {
    NoLeader { detail }
    QuorumAtRisk { working, managers }
    RootRotationBlocked { nodes }
    NodeDown {}
    ClockDiffers { node, detail }
    ClockRejected { detail }
    CertificateExpired { expires_at }
    SessionRejected { detail }
    NodeUnknown {}
    NodeCloned { nodes }
    NodeUnreachable { nodes, detail, is_outbound, is_udp }
    MemoryLow { detail }
    HostLossRisk { nodes, detail }
    DiskLow { detail, users }
    DiskFailed { detail, volumes, stops_node }
    ServiceOffline { detail }
    EngineUnavailable { detail }
    NetworksUnavailable { detail }
    NodeDegraded { detail }
    ManagerLocked {}
    ManagerUnreachable {}
    ManagerDiskFull {}
    CertificateNotRenewed { expires_at }
    DrainStuck { tasks, detail }
    DeploymentFailed { revision, detail }
    DeploymentRolledBack { revision, detail }
    RollbackFailed { revision, detail }
    TasksUnplaced { tasks, detail }
    NoEligibleNode { detail }
    CrashLoop { tasks, detail }
    TasksUnhealthy { tasks, detail }
    TasksGivenUp { tasks, detail }
    JobFailed { tasks, detail }
    ReplicasMissing { tasks, detail }
    TasksUnready { tasks, detail }
    OutOfMemory { tasks }
    NoPrimary {}
    TwoPrimaries { tasks }
    RolloutFailed { detail }
    RolloutPaused {}
    CanaryWaiting { detail }
    RolledBack { detail }
    PortClosed { port, nodes }
    VolumeNodeDown { node, constrained }
    VolumeNodeRemoved { node, constrained }
    VolumeMissing { node }
    VolumeConflict { nodes }
    VolumeUnconfirmed { nodes }
    BackupFailed { store, detail }
    BackupOverdue { store }
    StoreInherited { store }
    BackupMissing {}
    BackupAnnounced { store, size_bytes, begins_at }
    ClusterConfined {}
    TokenSuspended { token }
    PortExposed { nodes, detail, firewall }
    VerificationFailed { store, detail }
    VolumeSuperseded { node }
    VolumeInaccessible { node }
    VolumeWritersUnknown { node }
    VolumeMissedWrites { node, lost_from, lost_until }
    StandbyMissing { standby }
    StandbyBehind { standby }
    FailoverPending { standby }
    FailoverBlocked { standby }
    DataNotKept { node, detail }
    SecondWriter { detail }
    ReplicasShareData { detail }
    WriterStartsFirst { detail }
    VolumeForeignWriter { node, detail, process_id }
    RouteClosed { route, detail }
    RouteExposed { route, detail }
    RouteRefused { route, detail }
    RouteFailing { route, errors, requests }
    PortRefused { detail }
    RoutePortClosed { port, nodes }
    WebhookFailed { webhook, detail }
    RunFailed { detail }
    ImageUnavailable { detail }
    AcmeNotConfigured { route }
    WildcardNotCertified { route }
    ZoneInherited { route }
    AddressNotUpdated { route, detail }
    AddressConflict { route, detail }
    AddressUnserved { route }
    AddressUnreachable { route, detail }
    AddressStale { route, detail }
    OrderFailed { route, detail, retry_at }
    OwnCertificateExpires { route, expires_at }
    TokenExpires { token, expires_at }
    KeyRotationUnfinished {}
    LogSinkFailed { nodes, detail }
    LogsDropped { nodes, detail }
}

impl From<&Problem> for v1::Problem {
    fn from(domain: &Problem) -> Self {
        Self {
            subject_kind: v1::SubjectKind::from(domain.subject.kind).into(),
            subject_name: domain.subject.name.clone(),
            stack: domain.stack.clone(),
            since: domain.since.map(Timestamp::millis),
            caused_by: domain.caused_by.clone(),
            offline: domain.offline.clone(),
            impaired: domain.impaired.clone(),
            backup_at: match domain.backup {
                LastBackup::Unknown => None,
                LastBackup::None => Some(0),
                LastBackup::At(time) | LastBackup::DumpWithoutCommand(time) => Some(time.millis()),
            },
            lacks_restore_command: matches!(domain.backup, LastBackup::DumpWithoutCommand(_)),
            facts: Some((&domain.facts).into()),
            ..cause_to_wire(&domain.cause)
        }
    }
}

impl TryFrom<v1::Problem> for Problem {
    type Error = ConvertError;
    fn try_from(wire: v1::Problem) -> Result<Self> {
        let since = wire.since.map(|since| field::timestamp("since", since));
        Ok(Self {
            subject: ProblemSubject {
                kind: field::choice::<v1::SubjectKind, _>("subject_kind", wire.subject_kind)?,
                name: wire.subject_name.clone(),
            },
            stack: wire.stack.clone(),
            since: since.transpose()?,
            caused_by: wire.caused_by.clone(),
            offline: wire.offline.clone(),
            impaired: wire.impaired.clone(),
            backup: match wire.backup_at {
                None => LastBackup::Unknown,
                Some(0) => LastBackup::None,
                Some(time) if wire.lacks_restore_command => {
                    LastBackup::DumpWithoutCommand(field::timestamp("backup_at", time)?)
                }
                Some(time) => LastBackup::At(field::timestamp("backup_at", time)?),
            },
            facts: wire.facts.clone().unwrap_or_default().into(),
            cause: cause_from_wire(wire)?,
        })
    }
}
