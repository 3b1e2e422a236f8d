//! Finds out whether this host can have networks, and which subnets it uses itself.

use std::{future::pending, time::Duration};

use muster_network::{DesiredView, plumbing};
use muster_types::network::{Networking, Subnet};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Interval between two checks. A missing executable is usually installed within minutes, and the routes
/// of a host rarely change.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The node's ability to take tasks in networks.
#[derive(Debug)]
pub(crate) struct NetworkSupport {
    networking: watch::Sender<Networking>,
    /// Simulated containers need no networks.
    is_simulated: bool,
    /// The kernel has made the interfaces of a network once.
    has_links: bool,
    wanted: Option<watch::Receiver<DesiredView>>,
    /// Routes of the host that have overlapped with a network of this node.
    in_the_way: Vec<Subnet>,
}

impl NetworkSupport {
    /// Checks once before it returns.
    pub(crate) async fn begin(is_simulated: bool) -> Self {
        let mut support = Self {
            networking: watch::Sender::new(Networking {
                unavailable: None,
                subnets: Vec::new(),
            }),
            is_simulated,
            has_links: false,
            wanted: None,
            in_the_way: Vec::new(),
        };
        support.check().await;
        support
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Networking> {
        self.networking.subscribe()
    }

    /// Checks again whenever the node gets or loses a network. The managers then learn of a route in its
    /// way at once.
    pub(crate) fn follow(&mut self, wanted: watch::Receiver<DesiredView>) {
        self.wanted = Some(wanted);
    }

    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let checks = async {
            loop {
                let wanted = self.wanted.as_ref();
                let known = wanted.map_or(0, |wanted| wanted.borrow().view.networks.len());
                let another = async {
                    match self.wanted.clone() {
                        Some(mut wanted) => wanted
                            .wait_for(|wanted| wanted.view.networks.len() != known)
                            .await
                            .map(drop),
                        None => pending().await,
                    }
                };
                // A closed channel means that the agent is stopping.
                if let Ok(Err(_closed)) = timeout(POLL_INTERVAL, another).await {
                    return;
                }
                self.check().await;
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = checks => {}
        }
    }

    async fn check(&mut self) {
        if self.is_simulated {
            return;
        }
        let mut subnets = plumbing::routes_of_host().await.unwrap_or_default();
        let unavailable = plumbing::probe(self.has_links).await.err();
        self.has_links |= unavailable.is_none();
        // A host may have more routes than a description. Those that conflict with a network come first, and stay
        // there, because the managers would otherwise send the tasks back.
        let view = self
            .wanted
            .as_ref()
            .map(|wanted| wanted.borrow().view.clone());
        let networks = view.iter().flat_map(|view| &view.networks);
        self.in_the_way = (subnets.iter().copied())
            .filter(|route| {
                self.in_the_way.contains(route)
                    || networks
                        .clone()
                        .any(|network| route.overlaps(network.subnet))
            })
            .collect();
        subnets.sort_by_key(|route| !self.in_the_way.contains(route));
        subnets.truncate(Networking::SUBNETS_MAX);
        let next = Networking {
            unavailable,
            subnets,
        };
        self.networking.send_if_modified(|known| {
            match (&known.unavailable, &next.unavailable) {
                (_, Some(why)) if known.unavailable != next.unavailable => {
                    warn!("this host runs no tasks in networks: {why}");
                }
                (Some(_), None) => info!("this host runs tasks in networks again"),
                (Some(_) | None, Some(_)) | (None, None) => {}
            }
            let has_changed = *known != next;
            *known = next;
            has_changed
        });
    }
}
