//! Reason why this manager cannot continue: the first failure, in words for the user. Openraft's
//! own error keeps the cause, but it is written for programmers.

use std::sync::{Arc, OnceLock};

#[derive(Clone, Debug, Default)]
pub struct Failure(Arc<OnceLock<Arc<str>>>);

impl Failure {
    /// Keeps the first reason. Later reasons follow from it and are dropped.
    pub(crate) fn note(&self, why: String) {
        self.0.get_or_init(|| why.into());
    }

    pub fn get(&self) -> Option<Arc<str>> {
        self.0.get().cloned()
    }
}
