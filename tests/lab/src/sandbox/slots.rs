//! Limits the sandboxes of one executable that run at once. Under nextest, `.config/nextest.toml` does that.

use std::{
    sync::{Condvar, Mutex, PoisonError},
    thread,
};

/// More sandboxes exhaust limits that the kernel has for the whole machine, such as that of inotify instances.
const SLOTS_MAX: usize = 8;

/// The test that is next holds this lock while it waits, so smaller ones cannot starve it.
static NEXT: Mutex<()> = Mutex::new(());
static USED: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

#[derive(Debug)]
pub(super) struct SlotGuard(usize);

/// Waits for one slot, or for all. There are three for two cores, because a test often waits for timers.
pub(super) fn acquire(all: bool) -> SlotGuard {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let slots = (cores + cores / 2).min(SLOTS_MAX);
    let needed = if all { slots } else { 1 };
    let _next = NEXT.lock();
    let used = USED.lock().unwrap_or_else(PoisonError::into_inner);
    let free = RELEASED.wait_while(used, |used| *used + needed > slots);
    *free.unwrap_or_else(PoisonError::into_inner) += needed;
    SlotGuard(needed)
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        *USED.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        RELEASED.notify_all();
    }
}
