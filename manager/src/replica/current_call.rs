//! The user's call that the current task serves. Its commands carry it into the log, so a change and its audit record
//! are committed together, and no handler can forget the record.

use std::cell::Cell;

use muster_types::audit::AuditedCall;

tokio::task_local! {
    /// The call, and whether a command has carried it.
    static CURRENT: (AuditedCall, Cell<bool>);
}

/// Runs `work` for the call. Also returns whether it has proposed a command.
pub(crate) async fn scope<T>(call: AuditedCall, work: impl Future<Output = T>) -> (T, bool) {
    CURRENT
        .scope((call.bounded(), Cell::new(false)), async {
            (work.await, CURRENT.with(|(_, is_taken)| is_taken.get()))
        })
        .await
}

pub(crate) fn take_for_command() -> Option<Box<AuditedCall>> {
    CURRENT
        .try_with(|(call, is_taken)| {
            is_taken.set(true);
            Box::new(call.clone())
        })
        .ok()
}
