//! Commands about the settings and certificates of routes, and about canaries.

use muster_types::{
    canary::AnalysisState, id::ServiceId, route::settings::RoutingSettings, time::Timestamp,
    version::Version,
};
use serde::{Deserialize, Serialize};

use super::{Command, ReleasePart, ReleaseSource, StackCommand};
use crate::state::{AcmeAccount, ManagedCertificate, StoredCertificate};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RoutingCommand {
    /// Rejected if the settings are no longer at `version`.
    Configure {
        version: Version,
        settings: RoutingSettings,
    },
    /// Rejected if the settings are no longer at `version`.
    SetAccount {
        version: Version,
        account: Option<AcmeAccount>,
    },
    /// Has no effect if there is a root.
    CreateRoot(StoredCertificate),
    /// Rejected if the host's row is no longer at the version of `row`. A host without a row has version zero.
    PutManaged {
        host: String,
        row: Box<ManagedCertificate>,
    },
    ForgetManaged {
        host: String,
        version: Version,
    },
    Renew {
        host: String,
    },
    AddOwn(StoredCertificate),
    RemoveOwn {
        name: String,
    },
    /// Rejected unless the rollout that started at this time still waits for a verdict.
    JudgeCanaries {
        service: ServiceId,
        rollout: Timestamp,
        verdict: AnalysisState,
    },
}

impl From<RoutingCommand> for Command {
    fn from(command: RoutingCommand) -> Self {
        Command::Routing(Box::new(command))
    }
}

/// Returns whether a spec in the command needs the log format [`super::ROUTES`].
pub(super) fn are_in(command: &Command) -> bool {
    let in_parts = |parts: &[ReleasePart]| {
        parts.iter().any(
            |part| matches!(part, ReleasePart::Service(service) if service.spec.uses_routing()),
        )
    };
    if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } = command {
        return spec.uses_routing();
    }
    if let Command::Stack(StackCommand::Begin(begin)) = command {
        return matches!(&begin.source, ReleaseSource::New { parts, .. } if in_parts(parts));
    }
    matches!(command, Command::Stack(StackCommand::Upload { parts, .. }) if in_parts(parts))
}
