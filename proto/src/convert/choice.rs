//! Enums. On the wire, the value zero means that the field was not set, and is rejected.

use muster_types::runs;
use muster_types::{
    access, audit, endpoint, event, file, isolation, mount, node, practice, progress, restart,
    rollout, task_state, waiting,
};

use super::ConvertError;
use crate::v1;

macro_rules! same_variants {
    ($($domain:path => $wire:ident { $($variant:ident),* $(,)? })*) => {$(
        impl From<$domain> for v1::$wire {
            fn from(domain: $domain) -> Self {
                use $domain as Domain;
                match domain {
                    $(Domain::$variant => Self::$variant,)*
                }
            }
        }

        impl TryFrom<v1::$wire> for $domain {
            type Error = ConvertError;
            fn try_from(wire: v1::$wire) -> Result<Self, ConvertError> {
                match wire {
                    v1::$wire::Unspecified => Err(ConvertError::new("", "is not set")),
                    $(v1::$wire::$variant => Ok(Self::$variant),)*
                }
            }
        }
    )*};
}

same_variants! {
    access::AccessRole => AccessRole { Viewer, Operator, Deployer, Admin }
    access::WebhookFormat => WebhookFormat { Json, Slack, Ntfy, Heartbeat, Discord, Teams }
    muster_types::dns::DnsProvider => DnsProvider { Rfc2136, Cloudflare, Desec, DigitalOcean }
    muster_types::dns::IpHealth => IpHealth {
        Serving, Returning, DaemonAway, Unconfirmed, Checking, Down, Unreachable, Unhealthy, ShuttingDown, Drained,
    }
    runs::RunResult => RunResult {
        Running, Succeeded, Failed, TimedOut, Replaced, Skipped, Missed, Stopped,
    }
    access::GrantKind => GrantKind {
        Route, Port, Bind, Network, Volume, Secret, Config, Capability, BackupStore, Setting, Device, Image,
    }
    audit::AuditResult => AuditResult { Ok, Denied, Failed }
    restart::RestartCondition => RestartCondition { None, OnFailure, Any }
    isolation::OnIsolation => OnIsolation { Keep, Stop }
    endpoint::PublishMode => PublishMode { Ingress, Host }
    file::FileKind => FileKind { Secret, Config }
    mount::Propagation => Propagation {
        Private, RecursivePrivate, Shared, RecursiveShared, Slave, RecursiveSlave,
    }
    practice::Practice => Practice {
        PinnedImages, HealthChecks, MemoryLimits, NonRoot, NoPlainPasswords,
    }
    event::TaskEventReason => EventReason {
        ServiceRemoved, ScaledDown, NewVersion, RolledBack, NodeDrained, NodeDown, NodeRemoved, Rebalanced, Failed,
        Ended, Superseded,
    }
    endpoint::Protocol => Protocol { Tcp, Udp }
    rollout::UpdateOrder => UpdateOrder { Auto, StartFirst, StopFirst }
    rollout::FailureAction => FailureAction { Pause, Continue, Rollback }
    task_state::TaskState => TaskState {
        New, Pending, Assigned, Accepted, Preparing, Ready, Starting, Running, Complete, Shutdown, Failed, Rejected,
        Orphaned,
    }
    task_state::DesiredState => DesiredState { Ready, Running, Shutdown, Remove }
    node::Role => Role { Worker, Manager }
    muster_types::problem::SubjectKind => SubjectKind { Cluster, Node, Stack, Service, Volume }
    node::Availability => Availability { Active, Pause, Drain }
    node::NodeState => NodeState { Unknown, Ready, Down }
    waiting::WaitingReason => WaitingReason {
        NoSuitableNode, NoNodes, RestartDelay, Predecessor, RestartsUsedUp, Isolation, Turn, Outage, NoAddress, Volume,
        Budget,
    }
    muster_types::members::MemberRole => MemberRole { Primary, Standby, Unready }
    progress::ProgressState => ProgressState { Underway, Waiting, Converged, Stuck }
    progress::SlotPhase => SlotPhase { Missing, Underway, Restarting, Blocked, Running, Complete, GivenUp }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_types::task_state::TaskState;

    #[test]
    fn every_task_state_returns() {
        for state in TaskState::ALL {
            assert_eq!(TaskState::try_from(v1::TaskState::from(state)), Ok(state));
        }
    }

    #[test]
    fn unset_is_rejected() {
        let error = TaskState::try_from(v1::TaskState::Unspecified).expect_err("nobody set it");
        assert_eq!(error.within("state").to_string(), "state is not set");
    }
}
