//! The mark of a service that was deployed without being started, by `muster run` or `muster up --no-start`.
//!
//! Such a service is stopped. But no user has stopped it, so it starts as soon as another service depends on it.

use crate::service::ServiceSpec;

/// Label of a stopped service that has never been started. Its value is `true`.
pub const CREATED_LABEL: &str = "muster.created";

impl ServiceSpec {
    /// Returns whether the service is stopped only because nothing has started it yet.
    #[must_use]
    pub fn is_only_created(&self) -> bool {
        self.is_stopped() && self.labels.contains_key(CREATED_LABEL)
    }

    /// Marks a new service as stopped until something starts it.
    pub fn create_only(&mut self) {
        self.stop();
        self.labels
            .insert(CREATED_LABEL.to_owned(), "true".to_owned());
    }
}
