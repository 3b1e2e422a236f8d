//! Versions of services that clients have read.
//!
//! Each step of a rollout gives its service a new version. A client that has read the service before the step
//! could not change it, although its spec is still the one that the client has read.

use std::{collections::HashMap, sync::Mutex};

use muster_core::state::State;
use muster_types::{
    id::ServiceId, lock::MutexExt, service::Service, time::Timestamp, version::Version,
};

/// For each service, the first version with the present spec that a client has read.
#[derive(Debug, Default)]
pub(crate) struct SpecVersions(Mutex<HashMap<ServiceId, VersionSpan>>);

#[derive(Clone, Copy, Debug)]
struct VersionSpan {
    since: Version,
    /// Time at which the spec was changed last.
    updated_at: Timestamp,
}

impl SpecVersions {
    /// Notes that a client reads these services, and forgets those that are gone.
    pub(super) fn note<'a>(&self, services: impl IntoIterator<Item = &'a Service>, state: &State) {
        let mut spans = self.0.locked();
        let known = spans.len();
        for service in services {
            let now = VersionSpan {
                since: service.version,
                updated_at: service.updated_at,
            };
            let span = spans.entry(service.id).or_insert(now);
            if span.updated_at != service.updated_at {
                *span = now;
            }
        }
        // Counting takes time in a large cluster, and clients request the same service again and again.
        if spans.len() > known && spans.len() > state.services().count() {
            spans.retain(|id, _| state.service(*id).is_some());
        }
    }

    /// Returns whether the service still has the spec that a client read at this version.
    pub(super) fn is_current(&self, service: &Service, read: Version) -> bool {
        if read == service.version {
            return true;
        }
        let spans = self.0.locked();
        spans.get(&service.id).is_some_and(|span| {
            span.updated_at == service.updated_at && (span.since..service.version).contains(&read)
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_types::service::ServiceSpec;

    use super::*;
    use crate::services::tests::state;

    #[test]
    fn steps_of_a_rollout_do_not_overtake_a_client() {
        let state = state(ServiceSpec::new("web", "web:1"));
        let read = state.services().next().expect("a service");
        let seen = SpecVersions::default();
        seen.note([read], &state);
        let mut later = read.clone();
        later.version.0 += 5;
        assert!(seen.is_current(&later, read.version));
        assert!(!seen.is_current(&later, Version(read.version.0 - 1)));
        assert!(!seen.is_current(&later, Version(later.version.0 + 1)));
        later.updated_at = Timestamp::from_millis(later.updated_at.millis() + 1);
        assert!(!seen.is_current(&later, read.version));
    }
}
