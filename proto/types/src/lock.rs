//! Takes locks whether or not they are poisoned.
//!
//! The data behind Muster's locks is consistent after every statement. A panic in one thread therefore
//! cannot corrupt it, and must not spread to the other users of the lock.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub trait MutexExt<T> {
    /// Like [`Mutex::lock`], but ignores poisoning.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> MutexExt<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub trait RwLockExt<T> {
    /// Like [`RwLock::read`], but ignores poisoning.
    fn read_locked(&self) -> RwLockReadGuard<'_, T>;

    /// Like [`RwLock::write`], but ignores poisoning.
    fn write_locked(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T> RwLockExt<T> for RwLock<T> {
    fn read_locked(&self) -> RwLockReadGuard<'_, T> {
        self.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_locked(&self) -> RwLockWriteGuard<'_, T> {
        self.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn poisoned_locks_keep_their_data() {
        let mutex = Mutex::new(1);
        let rw_lock = RwLock::new(2);
        let panicked = catch_unwind(|| {
            let _guards = (mutex.locked(), rw_lock.write_locked());
            panic!("poisons both locks");
        });
        assert!(panicked.is_err() && mutex.is_poisoned() && rw_lock.is_poisoned());
        *rw_lock.write_locked() += *mutex.locked();
        assert_eq!(*rw_lock.read_locked(), 3);
    }
}
