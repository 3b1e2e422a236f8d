//! The losses that the author of the current call accepts.

use http::HeaderMap;
use muster_proto::metadata::ACCEPT_METADATA;
use muster_types::consent::{LossKind, LossKinds};
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static ACCEPTED: LossKinds;
}

pub(crate) fn of_headers(headers: &HeaderMap) -> LossKinds {
    let list = headers
        .get(ACCEPT_METADATA)
        .and_then(|value| value.to_str().ok());
    LossKinds::parse(list.unwrap_or_default())
}

pub(crate) fn scope<F: Future>(accepted: LossKinds, call: F) -> TaskLocalFuture<LossKinds, F> {
    ACCEPTED.scope(accepted, call)
}

/// Outside of a call, nothing is accepted.
pub(crate) fn is_given(kind: LossKind) -> bool {
    let is_accepted = ACCEPTED.try_with(|accepted| accepted.contains(kind));
    is_accepted.unwrap_or_default()
}
