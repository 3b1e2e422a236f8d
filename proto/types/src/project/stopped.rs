//! The mark of `muster stop`.
//!
//! A stopped service is [dormant](crate::service::Service::is_dormant): it has no tasks, and its schedule starts no
//! runs. The mark is a label, and the rest of the spec stays as it is. So the service keeps its mode, its number of
//! replicas, its ports and its volumes, and a start only removes the label.
//!
//! The mark belongs to no version of the service. A rollback leaves it as it is.

use std::time::Duration;

use crate::{service::ServiceSpec, validate::TASK_WAIT_MAX};

/// Label of a stopped service. Its value is `true`.
pub const STOPPED_LABEL: &str = "muster.stopped";
/// Label of a stopped service with the seconds that its tasks have to exit, in place of their stop grace period.
pub const STOP_TIMEOUT_LABEL: &str = "muster.stop_timeout";

impl ServiceSpec {
    /// Returns whether the service is stopped. A single run is never stopped, even if it has its service's labels.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let mark = self.labels.get(STOPPED_LABEL);
        mark.is_some_and(|mark| mark == "true") && self.role.run_kind().is_none()
    }

    /// Marks the service as stopped.
    pub fn stop(&mut self) {
        self.labels
            .insert(STOPPED_LABEL.to_owned(), "true".to_owned());
    }

    /// Like [`Self::stop`]. The timeout replaces the stop grace period, for this stop only.
    pub fn stop_within(&mut self, timeout: Option<Duration>) {
        self.stop();
        self.labels.remove(STOP_TIMEOUT_LABEL);
        if let Some(timeout) = timeout {
            let seconds = timeout.as_secs().to_string();
            self.labels.insert(STOP_TIMEOUT_LABEL.to_owned(), seconds);
        }
    }

    /// Returns the timeout of [`Self::stop_within`].
    #[must_use]
    pub fn stop_timeout(&self) -> Option<Duration> {
        let seconds = self.labels.get(STOP_TIMEOUT_LABEL)?.parse().ok()?;
        self.is_stopped()
            .then_some(Duration::from_secs(seconds).min(TASK_WAIT_MAX))
    }

    /// Removes the mark of [`Self::stop`].
    pub fn start(&mut self) {
        if self.is_stopped() {
            self.labels.remove(STOPPED_LABEL);
            self.labels.remove(STOP_TIMEOUT_LABEL);
            self.labels.remove(super::created::CREATED_LABEL);
        }
    }

    /// Stops or starts the service, so that it is stopped exactly if `other` is.
    pub fn copy_stop_from(&mut self, other: &Self) {
        if other.is_stopped() {
            self.stop_within(other.stop_timeout());
        } else {
            self.start();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ServiceId,
        runs::{RunKind, ServiceRole},
        service::Mode,
    };

    #[test]
    fn a_start_undoes_any_number_of_stops() {
        for mode in [Mode::Replicated { replicas: 3 }, Mode::Global] {
            let mut spec = ServiceSpec::new("web", "app:1");
            spec.mode = mode;
            let original = spec.clone();
            assert!(!spec.is_stopped());
            spec.stop();
            spec.stop_within(Some(Duration::from_secs(3)));
            assert_eq!(spec.stop_timeout(), Some(Duration::from_secs(3)));
            assert!(spec.is_stopped());
            assert_eq!(spec.template(), original.template());
            spec.start();
            assert_eq!(spec, original);
        }
    }

    #[test]
    fn a_single_run_of_a_stopped_service_is_not_stopped() {
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.stop();
        spec.role = ServiceRole::Run {
            of: ServiceId::from_bits(1),
            kind: RunKind::Attached,
        };
        assert!(!spec.is_stopped());
    }
}
