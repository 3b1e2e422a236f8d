//! The buttons. Each has a confirmation that shows its command, and makes the calls of that command.

use maud::{Markup, html};
use muster_cli::{commands::service::update::PreparedUpdate, connect::Daemon, error::Error};
use muster_proto::{rights::Rpc, v1};
use muster_types::{service::Mode, show::shell_word};
use serde::{Deserialize, Serialize};

use crate::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ActionKind {
    Scale,
    Restart,
    Promote,
    RollBack,
    RollBackStack,
    Drain,
    Activate,
    BackUp,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ActionRequest {
    kind: ActionKind,
    name: String,
    /// The replicas, the stack's revision, or the version of the service's spec that the user has seen.
    number: u64,
}

/// Renders nothing if the user lacks the right.
pub(crate) fn button(view: &View<'_>, kind: ActionKind, name: &str, number: u64) -> Markup {
    let word = shell_word(name);
    let (rpc, label, command, consequence) = match kind {
        ActionKind::Scale => (
            Rpc::UpdateService,
            "Scale",
            format!("service scale {word}="),
            "Tasks start or stop until this many run. With zero, the service is offline.",
        ),
        ActionKind::Restart => (
            Rpc::UpdateService,
            "Restart",
            format!("service update --force {word}"),
            "Every task is replaced. A service whose only task has a volume is offline meanwhile.",
        ),
        ActionKind::Promote => (
            Rpc::PromoteService,
            "Promote",
            format!("service promote {word}"),
            "The version of the canaries replaces all other tasks.",
        ),
        ActionKind::RollBack => (
            Rpc::RollbackService,
            "Roll back",
            format!("service rollback {word}"),
            "The service returns to its previous spec. The data in its volumes stays as it is.",
        ),
        ActionKind::RollBackStack => (
            Rpc::DeployStack,
            "Roll back",
            format!("stack rollback {word} {number}"),
            "Services, secrets and configs return to this revision, and later ones are removed. \
             The data in volumes stays as it is.",
        ),
        ActionKind::Drain => (
            Rpc::UpdateNode,
            "Drain",
            format!("node update --availability drain {word}"),
            "Its tasks and their volumes move to other nodes. A task with a volume stops for the \
             last part of the copy.",
        ),
        ActionKind::Activate => (
            Rpc::UpdateNode,
            "Activate",
            format!("node update --availability active {word}"),
            "The node takes new tasks again.",
        ),
        ActionKind::BackUp => (
            Rpc::BackUpVolume,
            "Back up",
            format!("volume backup {word}"),
            "The volume is copied to its store. Its backup method may pause or stop the task \
             meanwhile.",
        ),
    };
    let context = view
        .session
        .context
        .as_ref()
        .map(|context| {
            format!(
                "{} {} ",
                if context.contains("://") {
                    "-H"
                } else {
                    "--context"
                },
                shell_word(context)
            )
        })
        .unwrap_or_default();
    let request = serde_json::json!(ActionRequest {
        kind,
        name: name.to_owned(),
        number
    });
    html! { @if view.may(rpc) {
        button.primary[kind == ActionKind::Promote] data-action=(request)
            data-consequence=(consequence) data-command={ "muster " (context) (command) } {
            (label)
        }
    } }
}

/// Returns a message for the user. The page shows the progress.
#[expect(clippy::too_many_lines, reason = "one arm for each action")]
pub(crate) async fn run(
    daemon: &Daemon,
    ActionRequest { kind, name, number }: ActionRequest,
) -> Result<String, Error> {
    let (mut control, subject) = (daemon.control(), name.clone());
    let (what, warnings) = match kind {
        ActionKind::Scale | ActionKind::Restart => {
            let service = daemon.service(&name).await?;
            let mut spec = service.spec.clone();
            if kind == ActionKind::Scale {
                spec.mode = Mode::Replicated {
                    replicas: number.try_into().unwrap_or(u32::MAX),
                };
            } else {
                spec.task.force_update = spec.task.force_update.wrapping_add(1);
            }
            (
                "update",
                control
                    .update_service(PreparedUpdate::request(&service, &spec))
                    .await?
                    .into_inner()
                    .warnings,
            )
        }
        ActionKind::Promote | ActionKind::RollBack => {
            let service = daemon.service(&name).await?;
            if service.template_version != number {
                return Err(Error::Failed(
                    "the service has changed meanwhile; check its page, and try again".to_owned(),
                ));
            }
            let (id, version) = (service.id, service.version);
            if kind == ActionKind::Promote {
                (
                    "promotion",
                    control
                        .promote_service(v1::SteerRolloutRequest { id, version })
                        .await?
                        .into_inner()
                        .warnings,
                )
            } else {
                (
                    "rollback",
                    control
                        .rollback_service(v1::RollbackServiceRequest { id, version })
                        .await?
                        .into_inner()
                        .warnings,
                )
            }
        }
        ActionKind::RollBackStack => {
            let request = v1::DeployStackRequest {
                stack: name,
                target: Some(v1::deploy_stack_request::Target::RollbackTo(number)),
                restore_secrets: false,
            };
            (
                "rollback",
                daemon
                    .stacks()
                    .deploy_stack(request)
                    .await?
                    .into_inner()
                    .plan
                    .unwrap_or_default()
                    .warnings,
            )
        }
        ActionKind::Drain | ActionKind::Activate => {
            let (what, availability) = if kind == ActionKind::Drain {
                ("drain", v1::Availability::Drain)
            } else {
                ("activation", v1::Availability::Active)
            };
            let node = daemon.node(&name).await?;
            let request = v1::UpdateNodeRequest {
                node: node.id,
                version: node.version,
                availability: availability.into(),
                labels: node.labels,
                ..Default::default()
            };
            (
                what,
                control.update_node(request).await?.into_inner().warnings,
            )
        }
        ActionKind::BackUp => {
            daemon
                .volumes()
                .back_up_volume(v1::BackUpVolumeRequest {
                    name,
                    ..Default::default()
                })
                .await?;
            ("backup", Vec::new())
        }
    };
    Ok(
        [vec![format!("the {what} of {subject} has begun")], warnings]
            .concat()
            .join("; "),
    )
}
