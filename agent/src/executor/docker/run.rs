//! Detects containers that exited because the engine stopped. A run of the engine lasts from its
//! start to its stop.
//!
//! An engine that stops also stops its containers. Their exit codes do not show this: a process
//! that handles SIGTERM exits with 0, like a finished job. The API reports neither when the engine
//! started nor why a container exited. However, the engine creates its default network again at each
//! start, unless containers of its last run are still running (moby, `initNetworkController`). A
//! container keeps the id of the network in which it was started. A container with a different
//! network id was therefore started by an earlier run, and stopped with that run. Containers in
//! networks of the cluster are not in the default network. They have its id in a label.
//!
//! A container that exited by itself looks the same if the engine restarted before Muster saw the
//! exit, because Muster or the engine was down. Such a container counts as stopped by the engine. A
//! finished job may therefore run twice, as after the loss of a node. The alternative would leave
//! services down permanently after each restart of a host.

use std::collections::HashMap;

use bollard::{Docker as Client, models::EndpointSettings, query_parameters::ListNetworksOptions};
use tracing::warn;

use super::failure;
use crate::executor::{ExecutorError, Result};

/// Name of the engine's default network.
pub(super) const DEFAULT_NETWORK: &str = "bridge";
const LABEL_RUN: &str = "muster.engine-run";

/// A run of the engine, identified by the id of its default network. None if the id is unknown, for
/// example because the engine is configured without a default network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EngineRun(Option<String>);

impl EngineRun {
    pub(super) async fn present(client: &Client) -> Result<Self> {
        let filter = |key: &str, value: &str| (key.to_owned(), vec![value.to_owned()]);
        let filters = HashMap::from([filter("name", DEFAULT_NETWORK), filter("type", "builtin")]);
        match client
            .list_networks(Some(ListNetworksOptions {
                filters: Some(filters),
            }))
            .await
        {
            // The filter also finds names that only contain this name.
            Ok(networks) => {
                let network = networks
                    .into_iter()
                    .find(|network| network.name.as_deref() == Some(DEFAULT_NETWORK));
                Ok(Self(network.and_then(|network| network.id)))
            }
            Err(error) => match failure::of_engine(error) {
                away @ ExecutorError::Unavailable(_) => Err(away),
                // The exit of a task must not wait for this response.
                error => {
                    warn!(%error, "cannot list the engine's networks; its restart may look like the exit of a task");
                    Ok(Self(None))
                }
            },
        }
    }

    /// Returns the run in which a container was started.
    pub(super) fn of(
        networks: Option<&HashMap<String, EndpointSettings>>,
        labels: Option<&HashMap<String, String>>,
    ) -> Self {
        let network =
            networks.and_then(|networks| networks.get(DEFAULT_NETWORK)?.network_id.clone());
        let network = network.or_else(|| labels?.get(LABEL_RUN).cloned());
        Self(network.filter(|id| !id.is_empty()))
    }

    /// Returns the label for a container that is created in this run.
    pub(super) fn label(&self) -> Option<(String, String)> {
        let id = self.0.clone()?;
        Some((LABEL_RUN.to_owned(), id))
    }

    /// Returns true if `earlier` is known to have finished.
    pub(super) fn has_followed(&self, earlier: &Self) -> bool {
        self.0.is_some() && earlier.0.is_some() && self != earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_container_of_a_known_earlier_run_was_stopped_by_the_engine() {
        let run = |id: &str| {
            let endpoint = EndpointSettings {
                network_id: Some(id.to_owned()),
                ..EndpointSettings::default()
            };
            EngineRun::of(
                Some(&HashMap::from([(DEFAULT_NETWORK.to_owned(), endpoint)])),
                None,
            )
        };
        let labelled = HashMap::from([run("a").label().expect("a known run")]);
        assert!(run("b").has_followed(&EngineRun::of(None, Some(&labelled))));
        assert!(run("b").has_followed(&run("a")));
        assert!(!run("a").has_followed(&run("a")));
        // A container that was never started is in no network yet, and an engine may have no
        // default network.
        for (now, then) in [
            (run("a"), run("")),
            (run(""), run("a")),
            (run("a"), EngineRun::of(None, None)),
        ] {
            assert!(!now.has_followed(&then), "{now:?} {then:?}");
        }
    }
}
