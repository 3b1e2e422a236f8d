//! The rules of `apply` that logs of old formats lack.
//!
//! Every manager must derive the same state from an entry as the version that wrote it. Each function here names one
//! rule, and returns whether it applies to the next entry. All of them apply once the cluster has been raised by
//! [`super::first_command`], so code that only a leader runs needs none of them.

use super::SHARED_SHORT_NAMES_FORMAT;
use crate::state::State;

/// Heartbeats in a second above which leases grew before format 16.
const HEARTBEATS_PER_SECOND_BEFORE_16: u32 = 5_000;

fn has_format_16(state: &State) -> bool {
    state.newest_entry >= 16
}

/// The labels with fixed addresses, reserved addresses and shared aliases count. A command with such a label has format
/// 17, so this rule needs no command that raises the cluster.
pub(crate) fn follows_network_labels(state: &State) -> bool {
    state.newest_entry >= 17
}

/// Several stacks in one network can each have a service with the same short name.
pub(crate) fn shares_short_names(state: &State) -> bool {
    state.newest_entry >= SHARED_SHORT_NAMES_FORMAT
}

/// Returns the limit of heartbeats in a second if an old format has another one than this version.
pub(crate) fn former_heartbeat_limit(state: &State) -> Option<u32> {
    (!has_format_16(state)).then_some(HEARTBEATS_PER_SECOND_BEFORE_16)
}

/// Bind mounts, and volumes on a path or a device, are pinned like other volumes.
pub(crate) fn pins_host_storage(state: &State) -> bool {
    has_format_16(state)
}

/// Volumes store their backup settings, so the settings outlive the service with the labels.
pub(crate) fn stores_backup_settings(state: &State) -> bool {
    has_format_16(state)
}

/// The state records which stack has mounted a volume that is not pinned.
pub(crate) fn records_owners_of_volumes(state: &State) -> bool {
    has_format_16(state)
}

/// The cluster keeps its copy of an engine's image while a service is pinned to that image.
pub(crate) fn keeps_copies_of_engine_images(state: &State) -> bool {
    has_format_16(state)
}

/// A deployment records the images that were rolled back in its stack.
pub(crate) fn records_rolled_back_images(state: &State) -> bool {
    has_format_16(state)
}

/// New content of a secret marks the earlier content as rotated.
pub(crate) fn marks_rotated_secrets(state: &State) -> bool {
    has_format_16(state)
}

/// A scheduled run records the slots that have begun and not finished.
pub(crate) fn tracks_unfinished_slots(state: &State) -> bool {
    has_format_16(state)
}

/// The last jobs of `before_update` keep their tasks, and with them their logs.
pub(crate) fn keeps_finished_hooks(state: &State) -> bool {
    has_format_16(state)
}

/// An update cannot release a service that waits for its switch from Swarm.
pub(crate) fn protects_held_services(state: &State) -> bool {
    has_format_16(state)
}

/// The removal or demotion of a node is noted for the rotation of keys.
pub(crate) fn notes_departures_for_keys(state: &State) -> bool {
    has_format_16(state)
}

/// A move or a backup waits for the jobs that use its volumes.
pub(crate) fn operations_wait_for_jobs(state: &State) -> bool {
    has_format_16(state)
}

/// The copy that a move leaves behind records whether it is the latest, and whether a task has written to it.
pub(crate) fn tracks_copies_left_behind(state: &State) -> bool {
    has_format_16(state)
}

/// A store's check whose prune has failed goes on to the next part of the store.
pub(crate) fn repeats_failed_prunes(state: &State) -> bool {
    has_format_16(state)
}

/// New data of a volume makes the backups of the state outdated.
pub(crate) fn outdates_stored_states(state: &State) -> bool {
    has_format_16(state)
}

/// A later generation of a volume that appears after a restore can be a conflict.
pub(crate) fn detects_diverged_copies(state: &State) -> bool {
    has_format_16(state)
}

/// A service with a volume for each slot has a disruption budget of one task.
pub(crate) fn budgets_slot_volumes(state: &State) -> bool {
    has_format_16(state)
}
