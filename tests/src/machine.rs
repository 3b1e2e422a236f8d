//! Lets a test have the machine to itself. Containers that other tests start can stall the disk for a second,
//! and the managers of a healthy cluster then elect a new leader.

use std::{any::Any, cell::RefCell, sync::RwLock, thread};

use muster_types::lock::RwLockExt;

static MACHINE: RwLock<()> = RwLock::new(());

thread_local! {
    /// Each test has a thread of its own, and holds the lock until that exits.
    static HELD: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Waits until the other tests with daemons have finished, and keeps further ones from starting theirs. Call it
/// before the test's first daemon.
pub fn use_alone() {
    HELD.with_borrow_mut(|held| {
        assert!(held.is_none(), "the test already has a daemon");
        *held = Some(Box::new(MACHINE.write_locked()));
    });
}

/// Waits until no other test uses the machine alone.
pub(crate) fn share() {
    // Threads that a test has spawned have no name.
    if thread::current().name().is_some() {
        HELD.with_borrow_mut(|held| {
            held.get_or_insert_with(|| Box::new(MACHINE.read_locked()));
        });
    }
}
