//! Stored state and log entries whose format is older than [`PREVIOUS_LOG_FORMAT`].
//!
//! A data directory of any release opens: its snapshot is read, and the tail of its log is applied by the rules of the
//! version that wrote it, which are in [`replay`]. A cluster can also still use an old format under version 0.3, which
//! adopted format 16 only on demand.
//!
//! A leader proposes [`first_command`] before any other command, and before the planner runs or a request is admitted.
//! So only `apply`, and the functions that it calls, need the rules of old formats.

pub(crate) mod replay;

use muster_types::{
    node::Node, route::settings::RoutingSettings, runs::ServiceRole, stack::Release,
};

use crate::{
    command::{Command, ImageCommand, VolumeCommand},
    formats::PREVIOUS_LOG_FORMAT,
    state::State,
};

/// The state records the formats of its entries from this one on. The formats 1 to 3 all mean the same.
const FIRST_RECORDED_FORMAT: u16 = 4;
/// From this format on, the short names of stacks' services reserve nothing in a network.
const SHARED_SHORT_NAMES_FORMAT: u16 = 9;
/// From this format on, placements pin volumes.
const PINNED_VOLUMES_FORMAT: u16 = 10;

/// Returns the command that raises the cluster to [`PREVIOUS_LOG_FORMAT`], or `None` if the cluster needs none.
///
/// The entry's own format does the raising. A cluster that has never pinned a volume must also hold back tasks with
/// volumes until the nodes have reported which ones they have.
#[must_use]
pub fn first_command(state: &State) -> Option<Command> {
    if state.cluster().is_none() || state.newest_entry >= PREVIOUS_LOG_FORMAT {
        None
    } else if state.newest_entry < PINNED_VOLUMES_FORMAT {
        Some(Command::Volumes(VolumeCommand::Begin))
    } else {
        // A manager of version 0.3 whose disk is full stores only removals.
        Some(ImageCommand::Remove { names: Vec::new() }.into())
    }
}

/// Returns whether this manager last reported a version before the previous release. Such a version stops at the first
/// entry that this one writes. A manager reports its version to the leader, so the answer can be outdated while the
/// cluster has none.
#[must_use]
pub fn predates_previous_release(manager: &Node) -> bool {
    manager.log_format < PREVIOUS_LOG_FORMAT
}

/// Returns whether routers at an unmapped entry point of Traefik are served, instead of closed.
///
/// Version 0.2 served them all, and stored no mapping. A cluster that turned the labels on under that version keeps
/// serving them until its first mapping. No migration can choose for it: closing takes public sites down, and a mapping
/// to HTTPS hides that a private one is public. So each such route is a problem, and a further one needs consent.
pub(crate) fn serves_unmapped_entry_points(settings: &RoutingSettings) -> bool {
    settings.entry_points.is_none()
}

/// Returns whether a stack's release has a service that Docker Swarm still runs. Only earlier versions recorded
/// revisions with held services, and a rollback skips those revisions.
pub(crate) fn has_held_service(release: &Release) -> bool {
    release
        .services
        .values()
        .any(|service| service.spec.role == ServiceRole::Held)
}

/// Returns whether the state records that it has an entry of this format.
pub(crate) fn is_recorded(format: u16) -> bool {
    format >= FIRST_RECORDED_FORMAT
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        apply::apply,
        command::CommandEntry,
        formats::LOG_FORMAT,
        plan::schedule::fixture::{self, NOW},
        state::LogPosition,
    };

    fn cluster_of_format(format: u16) -> State {
        let (mut state, _) = fixture::cluster([fixture::node(1)], []);
        state.cluster = Some(muster_types::cluster::Cluster {
            id: muster_types::id::ClusterId::from_bits(1),
            version: muster_types::version::Version(1),
            created_at: NOW,
            spec: muster_types::cluster::ClusterSpec::default(),
            next_raft_id: muster_types::version::RaftId(2),
            former_lease: None,
            incarnation: 1,
            unlock_key: None,
        });
        state.newest_entry = format;
        state
    }

    #[test]
    fn one_command_raises_a_cluster_of_each_old_format() {
        for format in 0..PREVIOUS_LOG_FORMAT {
            let mut state = cluster_of_format(format);
            let command = first_command(&state).expect("the format is old");
            let position = LogPosition {
                index: state.applied().index + 1,
                ..state.applied()
            };
            apply(&mut state, position, &CommandEntry::new(NOW, None, command));
            assert_eq!(state.newest_entry, PREVIOUS_LOG_FORMAT, "from {format}");
            assert_eq!(first_command(&state), None);
            assert_eq!(
                state.volumes().is_unconfirmed(),
                format < PINNED_VOLUMES_FORMAT,
                "from {format}"
            );
        }
    }

    #[test]
    fn a_cluster_of_the_last_two_formats_needs_no_command() {
        assert_eq!(first_command(&cluster_of_format(PREVIOUS_LOG_FORMAT)), None);
        assert_eq!(first_command(&cluster_of_format(LOG_FORMAT)), None);
    }
}
