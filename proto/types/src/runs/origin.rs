//! What a service keeps of its time in Docker Swarm, and how a Compose file is read for such a service.
//!
//! Docker sorts most lists of a file and adds a digest to its image, so the import cannot restore the file's wording.
//! A deployment therefore takes the service's wording wherever both mean the same.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::labels;
use crate::{
    container::ContainerSpec,
    endpoint::PortConfig,
    file::FileMount,
    id::NodeId,
    mount::{Mount, MountSource},
    network::NetworkAttachment,
    pin::full_tag,
    placement::NodeField,
    rollout::{FailureAction, UpdateOrder},
    service::{Mode, Service, ServiceSpec},
    task::Slot,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SwarmOrigin {
    /// The node on whose host Swarm ran each slot.
    pub nodes: BTreeMap<u32, NodeId>,
    /// Muster's id for each node that a constraint names by its id in Swarm.
    pub node_ids: BTreeMap<String, String>,
    /// It has run to completion in Swarm. A job counts as complete, and another service has no replicas.
    pub is_complete: bool,
}

impl SwarmOrigin {
    /// Maximum number of slots in `nodes`. They have to fit into one label.
    pub const SLOTS_MAX: usize = 200;
}

/// The keys that a Compose file lacks, of those for which Swarm has other defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsetRolloutKeys {
    pub failure_action: bool,
    pub order: bool,
    pub rollback_order: bool,
}

impl Service {
    /// Returns the node on whose host Swarm ran the slot. It counts until the first change of the service.
    #[must_use]
    pub fn node_in_swarm(&self, slot: Slot) -> Option<NodeId> {
        let origin = self.spec.runs.origin()?;
        match slot {
            Slot::Number(number) if self.updated_at == self.created_at => {
                origin.nodes.get(&number).copied()
            }
            Slot::Number(_) | Slot::Node(_) => None,
        }
    }
}

impl ServiceSpec {
    pub fn set_origin(&mut self, origin: Option<&SwarmOrigin>) {
        let written = origin.and_then(|origin| serde_json::to_string(origin).ok());
        self.edit_labels(|all| match written {
            Some(written) => all.insert(labels::ORIGIN.to_owned(), written),
            None => all.remove(labels::ORIGIN),
        });
    }

    /// Keeps what Swarm has filled in for the keys of rollouts that a Compose file lacks, if `present` was imported.
    pub fn keep_swarm_defaults(&mut self, present: &Self, unset: UnsetRolloutKeys) {
        if present.runs.origin().is_none() {
            return;
        }
        if unset.failure_action && present.update.failure_action == FailureAction::Pause {
            self.update.failure_action = FailureAction::Pause;
        }
        if unset.order && present.update.order == UpdateOrder::StopFirst {
            self.update.order = UpdateOrder::StopFirst;
        }
        if unset.rollback_order && present.rollback.order == UpdateOrder::StopFirst {
            self.rollback.order = UpdateOrder::StopFirst;
        }
    }

    /// Gives a spec from a Compose file the wording and the origin of `present`, if that was imported. With
    /// `keeps_digest`, the same tag stands for the digest that Swarm ran.
    ///
    /// Returns whether a service that had completed in Swarm has changed, and needs its replicas back.
    pub fn follow_import(&mut self, present: &Self, keeps_digest: bool) -> bool {
        let Some(origin) = present.runs.origin() else {
            return false;
        };
        for constraint in &mut self.task.placement.constraints {
            if constraint.field == NodeField::Id
                && let Some(own) = origin.node_ids.get(&constraint.value)
            {
                constraint.value.clone_from(own);
            }
        }
        let old = &present.task.container;
        follow_container(&mut self.task.container, old, keeps_digest);
        adopt(
            &mut self.task.networks,
            &present.task.networks,
            is_same_network,
        );
        adopt(
            &mut self.endpoint.ports,
            &present.endpoint.ports,
            is_same_port,
        );
        let is_at_rest = origin.is_complete
            && present.mode == Mode::Replicated { replicas: 0 }
            && matches!(self.mode, Mode::Replicated { .. });
        let pinned = ContainerSpec {
            pin: old.pin.clone(),
            ..self.task.container.clone()
        };
        let runs_again = is_at_rest && pinned != *old;
        if is_at_rest && !runs_again {
            self.mode = present.mode;
        }
        self.set_origin(Some(&SwarmOrigin {
            is_complete: origin.is_complete && !runs_again,
            ..origin.clone()
        }));
        runs_again
    }
}

fn follow_container(new: &mut ContainerSpec, old: &ContainerSpec, keeps_digest: bool) {
    if !new.image.contains('@')
        && (keeps_digest || !old.image.contains('@'))
        && full_tag(&new.image) == full_tag(&old.image)
    {
        new.image.clone_from(&old.image);
    }
    adopt(&mut new.env, &old.env, PartialEq::eq);
    adopt(&mut new.cap_add, &old.cap_add, PartialEq::eq);
    adopt(&mut new.cap_drop, &old.cap_drop, PartialEq::eq);
    adopt(&mut new.ulimits, &old.ulimits, PartialEq::eq);
    adopt(&mut new.mounts, &old.mounts, is_same_mount);
    adopt(&mut new.files, &old.files, is_same_file);
}

/// Replaces `new` with `old` if both have the same entries in any order.
fn adopt<T: Clone>(new: &mut Vec<T>, old: &[T], is_same: impl Fn(&T, &T) -> bool) {
    let mut left: Vec<&T> = old.iter().collect();
    for entry in new.iter() {
        let Some(at) = left.iter().position(|other| is_same(entry, other)) else {
            return;
        };
        left.swap_remove(at);
    }
    if left.is_empty() {
        *new = old.to_vec();
    }
}

fn is_same_network(new: &NetworkAttachment, old: &NetworkAttachment) -> bool {
    new.network == old.network
        && new.aliases.iter().all(|alias| old.aliases.contains(alias))
        && old.aliases.iter().all(|alias| new.aliases.contains(alias))
}

/// The import has written down the ports that Swarm chose.
fn is_same_port(new: &PortConfig, old: &PortConfig) -> bool {
    let chosen = PortConfig {
        published: old.published,
        ..new.clone()
    };
    new == old || new.published == 0 && chosen == *old
}

/// The short form of a bind mount creates its source in Muster, and not in Swarm.
fn is_same_mount(new: &Mount, old: &Mount) -> bool {
    let mut source = new.source.clone();
    if let MountSource::Bind { options, .. } = &mut source {
        options.create_source = false;
    }
    (new.source == old.source || source == old.source)
        && new.read_only == old.read_only
        && new.is_at(&old.target)
}

fn is_same_file(new: &FileMount, old: &FileMount) -> bool {
    (new.kind, &new.name, new.path(), new.layout) == (old.kind, &old.name, old.path(), old.layout)
        && (new.uid, new.gid, new.mode) == (old.uid, old.gid, old.mode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    fn spec(image: &str, env: &[&str], networks: &[&str], node: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::new("shop_db", image);
        spec.task.container.env = env.iter().map(|&entry| entry.to_owned()).collect();
        let attach = |name: &&str| NetworkAttachment {
            network: (*name).to_owned(),
            aliases: vec!["db".to_owned()],
        };
        spec.task.networks = networks.iter().map(attach).collect();
        let constraint = parse::constraint(&format!("node.id!={node}")).expect("a constraint");
        spec.task.placement.constraints = vec![constraint];
        spec
    }

    fn imported(is_complete: bool) -> ServiceSpec {
        let mut spec = spec("db:16@sha256:aa", &["A=1", "B=2"], &["a", "b"], "own");
        if is_complete {
            spec.mode = Mode::Replicated { replicas: 0 };
        }
        spec.set_origin(Some(&SwarmOrigin {
            nodes: [(1, NodeId::from_bits(7))].into(),
            node_ids: [("swarm".to_owned(), "own".to_owned())].into(),
            is_complete,
        }));
        spec
    }

    #[test]
    fn the_origin_is_stored_as_a_label() {
        let stored = serde_json::to_string(&imported(true)).expect("JSON");
        let read: ServiceSpec = serde_json::from_str(&stored).expect("a spec");
        assert_eq!(read, imported(true));
        assert!(read.labels.is_empty() && read.runs.origin().is_some());
    }

    #[test]
    fn only_a_file_with_another_meaning_is_a_change() {
        let rows: [(&str, &[&str], bool, bool); 5] = [
            ("db:16", &["B=2", "A=1"], true, true),
            ("db:16", &["B=2", "A=1"], false, false),
            ("db:17", &["B=2", "A=1"], true, false),
            ("db:16", &["B=3", "A=1"], true, false),
            ("db:16", &["A=1"], true, false),
        ];
        for (image, env, keeps_digest, is_kept) in rows {
            for is_complete in [false, true] {
                let mut file = spec(image, env, &["b", "a"], "swarm");
                let present = imported(is_complete);
                let runs_again = file.follow_import(&present, keeps_digest);
                assert_eq!(file == present, is_kept, "{image} {env:?}");
                assert_eq!(runs_again, is_complete && !is_kept, "{image} {env:?}");
                assert_eq!(file.task.placement, present.task.placement);
            }
        }
    }

    #[test]
    fn a_service_that_was_not_imported_has_no_say() {
        let written = spec("db:16", &["B=2", "A=1"], &[], "swarm");
        let mut file = written.clone();
        file.follow_import(&spec("db:16@sha256:aa", &["A=1", "B=2"], &[], "own"), true);
        assert_eq!(file, written);
    }
}
