//! Sends independent calls at the same time. One after another, each would cost a round trip to a remote daemon.

use futures_util::{StreamExt, stream};

/// Maximum number of calls that one step of a command has in flight. The access port allows 100 on a connection.
pub(crate) const CALLS_MAX: usize = 64;

/// Returns the outcomes in the order of the calls. A failure stops none of the others.
pub(crate) async fn together<F: Future>(calls: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    stream::iter(calls).buffered(CALLS_MAX).collect().await
}
