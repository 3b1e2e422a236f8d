//! Practices that the cluster requires of new and changed services.

use std::collections::BTreeSet;

use muster_core::state::State;
use muster_types::{
    practice::{self, Practice},
    service::ServiceSpec,
};
use tonic::Status;

pub(super) fn required(state: &State) -> BTreeSet<Practice> {
    let cluster = state.cluster();
    cluster
        .map(|cluster| cluster.spec.required.clone())
        .unwrap_or_default()
}

/// Rejects a service with one sentence for each point that it breaks. `before` is the spec that an
/// update replaces.
pub(super) fn check(
    required: &BTreeSet<Practice>,
    before: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), Status> {
    let rejections = practice::rejections(required, before, spec);
    if rejections.is_empty() {
        return Ok(());
    }
    let sentences: Vec<String> = rejections.iter().map(ToString::to_string).collect();
    Err(Status::failed_precondition(sentences.join("\n")))
}
