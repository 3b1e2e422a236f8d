//! The managers' ingress list, put together from a complete list and the differences after it.
//! Pure.

use std::collections::BTreeMap;

use muster_types::{assignment::IngressService, id::ServiceId};
use serde::{Deserialize, Serialize};

/// The ingress list as stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IngressList {
    services: Vec<IngressService>,
    /// The services that publish a port at a single address. The file lists them apart from the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    at_addresses: Vec<IngressService>,
}

impl IngressList {
    pub(crate) fn new(all: &[IngressService]) -> Self {
        let has_address =
            |service: &IngressService| service.ports.iter().any(|port| port.host_ip.is_some());
        let (at_addresses, services) = all.iter().cloned().partition(has_address);
        Self {
            services,
            at_addresses,
        }
    }

    pub(crate) fn into_services(self) -> Vec<IngressService> {
        [self.services, self.at_addresses].concat()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Routes {
    services: BTreeMap<ServiceId, IngressService>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The complete set. Items that it does not name are gone.
    Complete,
    Difference,
}

impl Routes {
    /// Returns the whole list after the change, or `None` if nothing changed.
    pub(crate) fn apply(
        &mut self,
        extent: Extent,
        changed: Vec<IngressService>,
        gone: &[ServiceId],
    ) -> Option<Vec<IngressService>> {
        if extent == Extent::Difference && changed.is_empty() && gone.is_empty() {
            return None;
        }
        if extent == Extent::Complete {
            self.services.clear();
        }
        for id in gone {
            self.services.remove(id);
        }
        self.services.extend(
            changed
                .into_iter()
                .map(|service| (service.service_id, service)),
        );
        Some(self.services.values().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(number: u128) -> IngressService {
        IngressService {
            service_id: ServiceId::from_bits(number),
            ports: Vec::new(),
            backends: Vec::new(),
            is_primary: false,
        }
    }

    #[test]
    fn differences_add_up_and_a_complete_list_replaces() {
        let mut routes = Routes::default();
        assert_eq!(
            routes.apply(Extent::Complete, vec![service(1)], &[]),
            Some(vec![service(1)])
        );
        let both = Some(vec![service(1), service(2)]);
        assert_eq!(
            routes.apply(Extent::Difference, vec![service(2)], &[]),
            both
        );
        assert_eq!(routes.apply(Extent::Difference, vec![], &[]), None);
        assert_eq!(
            routes.apply(Extent::Difference, vec![], &[ServiceId::from_bits(1)]),
            Some(vec![service(2)])
        );
        assert_eq!(routes.apply(Extent::Complete, vec![], &[]), Some(vec![]));
    }
}
