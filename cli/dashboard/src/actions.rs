//! The buttons. Each has a confirmation that shows its plan and its command, and makes the calls of that command.

mod call;
mod plan;

use maud::{Markup, html};
use muster_cli::{connect::Daemon, error::Error};
use muster_proto::rights::Rpc;
use muster_types::{
    next_step::{Repair, RepairKind},
    show::shell_word,
};
use serde::{Deserialize, Serialize};

use self::call::ActionCall;
use crate::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ActionKind {
    Scale,
    Restart,
    Resume,
    Promote,
    RollBack,
    RollBackStack,
    Drain,
    Activate,
    BackUp,
    Verify,
    Restore,
    RestoreStack,
    PromoteCopy,
    /// The same, with the confirmation that the volume's host is off.
    PromoteCopyOfHostOff,
    StartJob,
    StopJob,
    PauseJob,
    ResumeJob,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ActionRequest {
    kind: ActionKind,
    name: String,
    /// The replicas, the stack's revision, or the version of the service's spec that the user has seen.
    /// Zero stands for the previous revision, or for any version.
    number: u64,
    /// The id of the backup to restore. Empty for the latest one.
    #[serde(default)]
    backup: String,
    /// The digest of the plan that the user has confirmed.
    basis: Option<String>,
}

/// Renders nothing if the user lacks the right.
pub(crate) fn button(view: &View<'_>, kind: ActionKind, name: &str, number: u64) -> Markup {
    ActionRequest {
        kind,
        name: name.to_owned(),
        number,
        backup: String::new(),
        basis: None,
    }
    .button(view)
}

pub(crate) fn restore_button(
    view: &View<'_>,
    kind: ActionKind,
    name: &str,
    backup: &str,
) -> Markup {
    ActionRequest {
        kind,
        name: name.to_owned(),
        number: 0,
        backup: backup.to_owned(),
        basis: None,
    }
    .button(view)
}

/// Renders the button for a next step of a problem.
pub(crate) fn repair_button(view: &View<'_>, repair: &Repair) -> Markup {
    button(view, ActionKind::of_repair(repair.kind), &repair.subject, 0)
}

impl ActionKind {
    fn of_repair(kind: RepairKind) -> Self {
        match kind {
            RepairKind::RestartService => Self::Restart,
            RepairKind::ResumeService => Self::Resume,
            RepairKind::PromoteService => Self::Promote,
            RepairKind::RollBackService => Self::RollBack,
            RepairKind::RollBackStack => Self::RollBackStack,
            RepairKind::RestoreStack => Self::RestoreStack,
            RepairKind::ActivateNode => Self::Activate,
            RepairKind::DrainNode => Self::Drain,
            RepairKind::BackUpVolume => Self::BackUp,
            RepairKind::VerifyVolume => Self::Verify,
            RepairKind::RestoreVolume => Self::Restore,
            RepairKind::PromoteVolume => Self::PromoteCopy,
            RepairKind::PromoteVolumeOfHostOff => Self::PromoteCopyOfHostOff,
            RepairKind::StartJob => Self::StartJob,
        }
    }

    /// Returns the RPC, the label and the command.
    fn names(self) -> (Rpc, &'static str, &'static str) {
        match self {
            Self::Scale => (Rpc::UpdateService, "Scale", "service scale"),
            Self::Restart => (Rpc::UpdateService, "Restart", "service update --force"),
            Self::Resume => (Rpc::ResumeRollout, "Resume", "service resume"),
            Self::Promote => (Rpc::PromoteService, "Promote", "service promote"),
            Self::RollBack => (Rpc::RollbackService, "Roll back", "service rollback"),
            Self::RollBackStack => (Rpc::DeployStack, "Roll back stack", "stack rollback"),
            Self::Drain => (Rpc::UpdateNode, "Drain", "node update --availability drain"),
            Self::Activate => (
                Rpc::UpdateNode,
                "Activate",
                "node update --availability active",
            ),
            Self::BackUp => (Rpc::BackUpVolume, "Back up", "volume backup"),
            Self::Verify => (Rpc::VerifyVolume, "Verify", "volume verify"),
            Self::Restore => (Rpc::RestoreVolume, "Restore", "volume restore"),
            Self::RestoreStack => (Rpc::RestoreStack, "Restore stack", "stack restore"),
            Self::PromoteCopy => (Rpc::PromoteVolume, "Promote", "volume promote"),
            Self::PromoteCopyOfHostOff => (
                Rpc::PromoteVolume,
                "Promote",
                "volume promote --host-is-off",
            ),
            Self::StartJob => (Rpc::StartJob, "Run now", "job start"),
            Self::StopJob => (Rpc::StopJob, "Stop", "job stop"),
            Self::PauseJob => (Rpc::PauseJob, "Pause", "job pause"),
            Self::ResumeJob => (Rpc::ResumeJob, "Resume", "job resume"),
        }
    }

    /// Returns what holds whatever the plan is.
    fn consequence(self) -> &'static str {
        match self {
            Self::Scale => "With zero replicas, the service is offline.",
            Self::Restart => "A service whose only task has a volume is offline meanwhile.",
            Self::Resume => "The rollout continues with the same version.",
            Self::Promote => "The version of the canaries replaces all other tasks.",
            Self::RollBack => {
                "This undoes only the service's last change. The data in volumes stays as it is."
            }
            Self::RollBackStack => "The data in volumes stays as it is.",
            Self::Drain => "A task whose volume moves stops for the last part of the copy.",
            Self::Activate => "The node takes new tasks again.",
            Self::BackUp => {
                "Other volumes of its tasks are included. The method may pause or stop those tasks."
            }
            Self::Verify => {
                "The service's image starts on a scratch copy, without a network. The volume is untouched."
            }
            Self::Restore => {
                "The backup replaces the volume's data, including everything written since."
            }
            Self::RestoreStack => {
                "The backup replaces the data of all these volumes, including everything written since."
            }
            Self::PromoteCopy => {
                "The stack continues on its standby copy, and loses the writes that the copy lacks."
            }
            Self::PromoteCopyOfHostOff => {
                "Switch the volume's host off first. If it is only cut off, it keeps taking writes, which are lost too."
            }
            Self::StartJob | Self::StopJob => "The schedule stays as it is.",
            Self::PauseJob => "A run that is in progress continues.",
            Self::ResumeJob => "The schedule continues at its next time.",
        }
    }
}

impl ActionRequest {
    fn button(&self, view: &View<'_>) -> Markup {
        let (rpc, label, command) = self.kind.names();
        let context = view.session.context.as_ref().map(|context| {
            format!(
                "{} {} ",
                if context.contains("://") {
                    "-H"
                } else {
                    "--context"
                },
                shell_word(context)
            )
        });
        let has_backup = !self.backup.is_empty();
        let argument = match self.kind {
            ActionKind::Scale => "=".to_owned(),
            ActionKind::RollBackStack if self.number > 0 => format!(" {}", self.number),
            ActionKind::Restore if has_backup => format!(" --from {}", shell_word(&self.backup)),
            ActionKind::RestoreStack if has_backup => {
                format!(" --backup {}", shell_word(&self.backup))
            }
            _ => String::new(),
        };
        let command = format!(
            "muster {}{command} {}{argument}",
            context.unwrap_or_default(),
            shell_word(&self.name)
        );
        let confirmation = if self.kind == ActionKind::PromoteCopyOfHostOff {
            "The host is off: promote"
        } else {
            label
        };
        html! { @if view.may(rpc) {
            button.primary[self.kind == ActionKind::Promote] data-action=(serde_json::json!(self))
                data-consequence=(self.kind.consequence()) data-command=(command)
                data-confirmation=(confirmation) { (label) }
        } }
    }
}

/// Returns the plan, and the digest with which the user confirms it.
pub(crate) async fn plan(
    daemon: &Daemon,
    request: ActionRequest,
) -> Result<(Markup, String), Error> {
    let planned = async || plan::of(daemon, &ActionCall::prepare(daemon, &request).await?).await;
    let plan = match planned().await {
        // A rollout changes the version of its service.
        Err(error) if error.code() == Some(tonic::Code::Aborted) => planned().await?,
        other => other?,
    };
    Ok((plan.render(), plan.basis()))
}

/// Returns a message for the user. The page shows the progress.
pub(crate) async fn run(daemon: &Daemon, request: ActionRequest) -> Result<String, Error> {
    let call = ActionCall::prepare(daemon, &request).await?;
    if let Some(confirmed) = &request.basis
        && *confirmed != plan::of(daemon, &call).await?.basis()
    {
        return Err(Error::Failed(
            "the plan has changed meanwhile, and nothing was done; read the new one".to_owned(),
        ));
    }
    call.make(daemon, &request.name).await
}
