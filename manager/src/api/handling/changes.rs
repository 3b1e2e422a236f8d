//! The one step between a change of services or stacks and its command: the admission, and the audit record.

use std::collections::BTreeSet;

use muster_core::{
    admission,
    admission::{Denial, change::Change},
    cluster::host_loss::LossError,
    command::Command,
    routing::review::RouteReview,
    state::State,
    volumes::effects::DataEffect,
};
use muster_proto::metadata::NEEDS_CONSENT_METADATA;
use muster_raft::replica::current_call;
use muster_types::{
    consent::{Loss, LossKind, LossKinds},
    obstacles,
};
use tonic::{Code, Status};

use crate::api::consent;

/// Maximum number of reasons in an error. gRPC carries the message in a header of limited size.
const REASONS_SHOWN_MAX: usize = 12;

/// Maximum number of warnings about the data of one change.
const EFFECTS_SHOWN_MAX: usize = 20;

/// What the earlier steps of an admission have found.
#[derive(Debug, Default)]
pub(in crate::api) struct Remarks {
    /// Messages for the user, one sentence each.
    pub(in crate::api) warnings: Vec<String>,
    pub(in crate::api) losses: Vec<Loss>,
}

impl Remarks {
    pub(in crate::api) fn of_losses(losses: Vec<Loss>) -> Self {
        Self {
            warnings: Vec::new(),
            losses,
        }
    }
}

/// Judges the change for the current caller, and describes it in the call's audit record. A rejection has all reasons.
///
/// Returns the warnings besides the `effects`. An accepted loss is one of them.
pub(in crate::api) fn admit(
    state: &State,
    change: &Change,
    effects: &[DataEffect],
    remarks: Remarks,
) -> Result<Vec<String>, Status> {
    let is_stack = change.stack.is_some();
    let token = current_call::token();
    let denials = admission::admit(state, change, token.as_ref()).err();
    let denials = denials.unwrap_or_default();
    // The other reasons may name objects that the token does not see.
    if matches!(denials.first(), Some(Denial::Token { .. })) {
        return Err(denied(is_stack, &denials));
    }
    let routes = change.route_review(state);
    let mut losses = admission::losses::of_change(state, change, effects, &routes);
    losses.extend(remarks.losses);
    let (accepted, refused): (Vec<_>, Vec<_>) = losses
        .into_iter()
        .partition(|loss| consent::is_given(loss.kind));
    if !denials.is_empty() && (!is_stack || routes.errors.is_empty() && refused.is_empty()) {
        return Err(denied(is_stack, &denials));
    }
    let errors = denials.iter().map(ToString::to_string).chain(routes.errors);
    reject(errors.collect(), &refused)?;
    current_call::describe(change.summary());

    let mut warnings: Vec<_> = routes.warnings.into_iter().collect();
    let of_effects: BTreeSet<String> = effects.iter().map(ToString::to_string).collect();
    let descriptions = accepted.into_iter().map(|loss| loss.description);
    warnings.extend(descriptions.filter(|description| !of_effects.contains(description)));
    warnings.extend(remarks.warnings);
    Ok(warnings)
}

/// Like [`admit`], for a change of the cluster's settings for routes.
pub(in crate::api) fn reviewed(review: RouteReview) -> Result<Vec<String>, Status> {
    let opened = review.opened.into_iter();
    let losses = opened.map(|(_, description)| Loss::new(LossKind::OpenRoute, description));
    let mut warnings: Vec<_> = review.warnings.into_iter().collect();
    warnings.extend(settle(
        review.errors.into_iter().collect::<Vec<_>>(),
        losses,
    )?);
    Ok(warnings)
}

/// Fails unless the caller accepts these losses. Returns them as warnings.
pub(in crate::api) fn require_consent(
    losses: impl IntoIterator<Item = Loss>,
) -> Result<Vec<String>, Status> {
    settle(Vec::new(), losses)
}

fn settle(
    errors: Vec<String>,
    losses: impl IntoIterator<Item = Loss>,
) -> Result<Vec<String>, Status> {
    let (accepted, refused): (Vec<_>, Vec<_>) = losses
        .into_iter()
        .partition(|loss| consent::is_given(loss.kind));
    reject(errors, &refused)?;
    Ok(accepted.into_iter().map(|loss| loss.description).collect())
}

/// Fails if there is any reason. If consent settles all of them, the status says so, and the client can ask for it.
fn reject(mut errors: Vec<String>, refused: &[Loss]) -> Result<(), Status> {
    if errors.is_empty() && refused.is_empty() {
        return Ok(());
    }
    // Nobody may consent to a loss that the message leaves out.
    let needs_only_consent = errors.is_empty() && refused.len() <= REASONS_SHOWN_MAX;
    errors.extend(refused.iter().map(ToString::to_string));
    let mut status = Status::failed_precondition(nothing_changed(&errors));
    if needs_only_consent && let Ok(kinds) = LossKinds::of(refused).to_string().parse() {
        status.metadata_mut().insert(NEEDS_CONSENT_METADATA, kinds);
    }
    Err(status)
}

/// Like [`admit`], for the command about one object. The warnings include its effects.
pub(in crate::api) fn admit_command(
    state: &State,
    command: &Command,
    remarks: Remarks,
) -> Result<Vec<String>, Status> {
    let change = Change::of_command(state, command);
    let effects = change.data_effects(state);
    let warnings = admit(state, &change, &effects, remarks)?;
    Ok(data_warnings(state, &effects).chain(warnings).collect())
}

/// Describes the effects that the current caller may see.
pub(in crate::api) fn data_warnings(
    state: &State,
    effects: &[DataEffect],
) -> impl Iterator<Item = String> {
    let token = current_call::token();
    let visible = effects
        .iter()
        .filter(move |effect| effect.is_visible(state, token.as_ref()));
    visible.take(EFFECTS_SHOWN_MAX).map(ToString::to_string)
}

/// Applies the rules for everybody to a spec without its pins, so a denial does not wait for a registry.
pub(in crate::api) fn screen(state: &State, change: &Change) -> Result<(), Status> {
    admission::admit(state, change, None).map_err(|denials| denied(false, &denials))
}

pub(in crate::api) fn denied(is_stack: bool, denials: &[Denial]) -> Status {
    let code = match denials.first() {
        Some(Denial::Token { .. }) => Code::PermissionDenied,
        Some(Denial::ReservedLabel { .. } | Denial::SingleRun(_) | Denial::Standby { .. }) => {
            Code::InvalidArgument
        }
        Some(
            Denial::Held(_)
            | Denial::SecondWriter { .. }
            | Denial::SecondTask { .. }
            | Denial::KeptForOneReplica { .. }
            | Denial::Privileges { .. }
            | Denial::Practice(_),
        )
        | None => Code::FailedPrecondition,
    };
    if is_stack && code != Code::PermissionDenied {
        return Status::new(code, nothing_changed(denials));
    }
    let lines: Vec<_> = denials.iter().map(ToString::to_string).collect();
    Status::new(code, lines.join("\n"))
}

pub(in crate::api) fn unsurvivable(errors: &[LossError]) -> Status {
    Status::failed_precondition(nothing_changed(errors))
}

pub(in crate::api) fn nothing_changed(reasons: &[impl ToString]) -> String {
    let shown = reasons.iter().take(REASONS_SHOWN_MAX);
    let mut lines: Vec<_> = shown.map(ToString::to_string).collect();
    if reasons.len() > lines.len() {
        lines.push(format!("and {} more", reasons.len() - lines.len()));
    }
    obstacles::message(&lines)
}
