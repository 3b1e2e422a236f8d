//! The user's call that the current task serves. Its commands carry it into the log, so a change and its audit record
//! are committed together, and no handler can forget the record.

use std::cell::{Cell, RefCell};

use muster_types::{access::AccessToken, audit::AuditedCall};

struct CurrentCall {
    call: RefCell<AuditedCall>,
    token: Option<AccessToken>,
    /// A command has carried the call.
    is_taken: Cell<bool>,
}

tokio::task_local! {
    static CURRENT: CurrentCall;
}

/// Runs `work` for the call. Also returns whether it has proposed a command.
pub async fn scope<T>(
    call: AuditedCall,
    token: Option<AccessToken>,
    work: impl Future<Output = T>,
) -> (T, bool) {
    let current = CurrentCall {
        call: RefCell::new(call.bounded()),
        token,
        is_taken: Cell::new(false),
    };
    let work = async { (work.await, CURRENT.with(|current| current.is_taken.get())) };
    CURRENT.scope(current, work).await
}

/// Returns the caller's token. A local user has none.
pub fn token() -> Option<AccessToken> {
    CURRENT.try_with(|current| current.token.clone()).ok()?
}

pub fn author() -> String {
    let by = CURRENT.try_with(|current| current.call.borrow().by.clone());
    by.unwrap_or_default()
}

/// Sets the detail of the call's audit record.
pub fn describe(detail: String) {
    _ = CURRENT.try_with(|current| current.call.borrow_mut().detail = detail);
}

pub fn take_for_command() -> Option<Box<AuditedCall>> {
    let taken = CURRENT.try_with(|current| {
        current.is_taken.set(true);
        Box::new(current.call.borrow().clone().bounded())
    });
    taken.ok()
}
