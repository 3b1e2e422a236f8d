//! Resolves the networks, secrets and configs that specs name.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_docker::ObjectIds;
use muster_types::file::FileMount;

/// The ids of the objects that specs name.
pub(crate) struct Ids<'a> {
    state: &'a State,
    networks: BTreeMap<&'a str, String>,
}

impl<'a> Ids<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let networks = state
            .networks()
            .map(|network| (network.spec.name.as_str(), network.id.to_string()));
        Self {
            state,
            networks: networks.collect(),
        }
    }
}

impl ObjectIds for Ids<'_> {
    /// Returns the name if the network is gone.
    fn network(&self, name: &str) -> String {
        self.networks
            .get(name)
            .cloned()
            .unwrap_or_else(|| name.to_owned())
    }

    fn file(&self, mount: &FileMount) -> String {
        let id = match &mount.pin {
            Some(pin) => Some(pin.file_id),
            None => self
                .state
                .file_named(mount.kind, &mount.name)
                .map(|file| file.id),
        };
        id.map_or_else(|| mount.name.clone(), |id| id.to_string())
    }
}
