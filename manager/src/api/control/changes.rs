//! The one step between a change of services or stacks and its command: the admission, and the audit record.

use muster_core::{
    admission::{self, Denial},
    change::Change,
    command::Command,
    formats::PROVENANCE,
    host_loss::LossError,
    routing::review::RouteReview,
    state::State,
    volumes::effects::DataEffect,
};
use tonic::{Code, Status};

use super::Control;
use crate::{replica::current_call, status};

/// Maximum number of reasons in an error. gRPC carries the message in a header of limited size.
const REASONS_SHOWN_MAX: usize = 12;

/// Judges the change for the current caller, and describes it in the call's audit record. Returns warnings.
pub(super) fn admit(state: &State, change: &Change) -> Result<Vec<String>, Status> {
    admission::admit(state, change, current_call::token().as_ref())
        .map_err(|denials| denied(change.stack.is_some(), &denials))?;
    let warnings = reviewed(change.route_review(state))?;
    current_call::describe(change.summary());
    Ok(warnings)
}

pub(super) fn reviewed(review: RouteReview) -> Result<Vec<String>, Status> {
    if review.errors.is_empty() {
        Ok(Vec::from_iter(review.warnings))
    } else {
        Err(Status::failed_precondition(nothing_changed(
            &Vec::from_iter(review.errors),
        )))
    }
}

/// Like [`admit`], for the command about one object. Returns warnings about its effects.
pub(super) fn admit_command(state: &State, command: &Command) -> Result<Vec<String>, Status> {
    let change = Change::of_command(state, command);
    let of_routes = admit(state, &change)?;
    let effects = change.data_effects(state);
    let replaced = change.services().filter_map(|(before, after)| {
        let (secret, name) = (
            admission::replaced_secret(state, before, after)?,
            &after.name,
        );
        Some(format!(
            "service {name} gets back content of secret {secret} that `muster secret update` has \
             replaced; repeat that update if the content has leaked"
        ))
    });
    Ok(data_warnings(state, &effects)
        .chain(replaced)
        .chain(of_routes)
        .collect())
}

/// Describes the effects that the current caller may see.
pub(super) fn data_warnings(state: &State, effects: &[DataEffect]) -> impl Iterator<Item = String> {
    let token = current_call::token();
    let visible = effects
        .iter()
        .filter(move |effect| effect.is_visible(state, token.as_ref()));
    visible.map(ToString::to_string)
}

/// Applies the rules for everybody to a spec without its pins, so a denial does not wait for a registry.
pub(super) fn screen(state: &State, change: &Change) -> Result<(), Status> {
    admission::admit(state, change, None).map_err(|denials| denied(false, &denials))
}

pub(super) fn denied(is_stack: bool, denials: &[Denial]) -> Status {
    let code = match denials.first() {
        Some(Denial::Token { .. }) => Code::PermissionDenied,
        Some(Denial::ReservedLabel { .. } | Denial::SingleRun(_)) => Code::InvalidArgument,
        Some(
            Denial::Held(_)
            | Denial::SecondWriter { .. }
            | Denial::SecondTask { .. }
            | Denial::Privileges { .. }
            | Denial::Practice(_),
        )
        | None => Code::FailedPrecondition,
    };
    if is_stack && code != Code::PermissionDenied {
        return Status::new(code, nothing_changed(denials));
    }
    let lines = Vec::from_iter(denials.iter().map(ToString::to_string));
    Status::new(code, lines.join("\n"))
}

pub(super) fn unsurvivable(errors: &[LossError]) -> Status {
    Status::failed_precondition(nothing_changed(errors))
}

pub(super) fn nothing_changed(reasons: &[impl ToString]) -> String {
    let shown = reasons.iter().take(REASONS_SHOWN_MAX);
    let mut lines = Vec::from_iter(shown.map(ToString::to_string));
    if reasons.len() > lines.len() {
        lines.push(format!("and {} more", reasons.len() - lines.len()));
    }
    match lines.as_slice() {
        [only] => format!("nothing was changed: {only}"),
        _ => format!("nothing was changed:\n  {}", lines.join("\n  ")),
    }
}

impl Control {
    /// Begins the log format [`PROVENANCE`] if all managers read it. Returns whether they do.
    pub(super) async fn try_provenance(&self) -> Result<bool, Status> {
        let replica = &self.handle.replica;
        let is_readable = replica.read(State::log_format) >= PROVENANCE;
        if is_readable && !replica.read(State::uses_provenance) {
            let command = Command::AdoptFormat(PROVENANCE);
            self.prepare_format(&command).await?;
            let adopted = replica.propose(command).await;
            adopted.map_err(|error| status::unproposed(&error))?;
        }
        Ok(is_readable)
    }
}
