//! Finds the ports in host mode that a firewall of this host denies. They are open all the same, because the kernel
//! forwards their packets to the container, and the rules for incoming connections never see those.

use std::{collections::BTreeSet, time::Duration};

use muster_network::plumbing::Firewalls;
use muster_types::{endpoint::Protocol, id::ServiceId, observation::ExposedPort};
use tokio::time::{Instant, sleep};

use super::HostMonitor;

/// Interval between two checks of the tasks' ports.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two checks of the firewalls while those ports stay the same. Each runs several commands.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(10);

type HostPorts = BTreeSet<(ServiceId, Protocol, u16)>;

impl HostMonitor {
    pub(super) async fn watch_exposed_ports(&self) {
        let mut checked = HostPorts::new();
        let mut checked_at = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let ports = self.ports_at_all_addresses();
            if ports == checked && checked_at.elapsed() < FIREWALL_INTERVAL {
                continue;
            }
            self.publish(|all| &mut all.exposed_ports, exposed(&ports).await);
            checked = ports;
            checked_at = Instant::now();
        }
    }

    fn ports_at_all_addresses(&self) -> HostPorts {
        let mut found = HostPorts::new();
        for (assignment, _) in self.directory.running() {
            for port in &assignment.template.host_ports {
                if port.host_ip.is_none_or(|address| address.is_unspecified()) {
                    found.insert((assignment.service_id, port.protocol, port.published));
                }
            }
        }
        found
    }
}

async fn exposed(ports: &HostPorts) -> BTreeSet<ExposedPort> {
    if ports.is_empty() {
        return BTreeSet::new();
    }
    let firewalls = match Firewalls::read().await {
        Ok(firewalls) => firewalls,
        // `doctor` reports a daemon without the rights or without `nft`.
        Err(error) => {
            tracing::debug!(%error, "cannot read the firewalls of this host");
            return BTreeSet::new();
        }
    };
    let exposed = ports.iter().filter_map(|&(service, protocol, port)| {
        Some(ExposedPort {
            service,
            port,
            protocol,
            firewall: firewalls.denying(protocol, port)?,
        })
    });
    exposed.collect()
}
