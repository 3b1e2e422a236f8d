//! Decides when to remove the images that no service or revision needs, such as those of a removed stack.
//!
//! An image that is in use is never removed. While any image of a name stays, the latest one of that name stays too.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{cluster_image::ClusterImage, task::TaskSpec, time::Timestamp};

use super::{UNTAGGED, cluster_digest, users};
use crate::{command::PruneScope, state::State};

/// Time for which an unused image stays. The cluster may have the only copy, so this outlasts a holiday.
pub const KEPT_FOR: Duration = Duration::from_hours(30 * 24);

/// The leader checks every few minutes. If it finds an image this long past its time, then the clock has jumped or the
/// cluster was off, and the time begins again.
const LATENESS_MAX: Duration = Duration::from_hours(1);

/// Returns the images that remain after pruning.
#[must_use]
pub fn pruned(state: &State, scope: PruneScope) -> Vec<ClusterImage> {
    let users = users(state);
    let is_used = |image: &ClusterImage| users.contains_key(image.digest.as_str());
    let is_named = |image: &ClusterImage| !image.name.ends_with(UNTAGGED);
    let mut images = state.images().to_vec();
    if let PruneScope::Expired(now) = scope {
        for image in &mut images {
            let since = image.unused_since.unwrap_or(now).min(now);
            image.unused_since = (!is_used(image)).then_some(since);
        }
        if state.uses_current_format() {
            restart_after_gap(&mut images, now);
        }
    }
    let latest: BTreeMap<&str, usize> = (state.images().iter().enumerate())
        .filter(|(_, image)| is_named(image))
        .map(|(index, image)| (image.name.as_str(), index))
        .collect();
    let is_latest =
        |index: usize, image: &ClusterImage| latest.get(image.name.as_str()) == Some(&index);
    let stays = |index: usize, image: &ClusterImage| match scope {
        _ if is_used(image) => true,
        PruneScope::Expired(now) => image
            .unused_since
            .is_some_and(|since| now.since(since) < KEPT_FOR),
        PruneScope::Unnamed => is_latest(index, image),
        PruneScope::All => false,
    };
    let numbered = || images.iter().enumerate();
    let names: BTreeSet<&String> = numbered()
        .filter(|(index, image)| stays(*index, image))
        .map(|(_, image)| &image.name)
        .collect();
    // A name must not fall back to an earlier image.
    numbered()
        .filter(|(index, image)| {
            stays(*index, image) || is_latest(*index, image) && names.contains(&image.name)
        })
        .map(|(_, image)| image.clone())
        .collect()
}

/// Restarts the time of the images whose end no pass has seen. The latest image of a name waits for the others, so the
/// images of a name are judged together.
fn restart_after_gap(images: &mut [ClusterImage], now: Timestamp) {
    let is_on_time = |since: Timestamp| now.since(since) <= KEPT_FOR + LATENESS_MAX;
    let names_on_time: BTreeSet<String> = images
        .iter()
        .filter(|image| image.unused_since.is_some_and(is_on_time))
        .map(|image| image.name.clone())
        .collect();
    for image in images {
        if image.unused_since.is_some() && !names_on_time.contains(&image.name) {
            image.unused_since = Some(now);
        }
    }
}

/// Restarts the time for which the image of a removed service counts as unused. The service may have been created and
/// removed between two passes of the leader.
pub(crate) fn note_use(state: &mut State, task: &TaskSpec) {
    let is_marked_unused = |image: &ClusterImage| {
        image.unused_since.is_some() && cluster_digest(task) == Some(&image.digest)
    };
    if state.images().iter().any(is_marked_unused) {
        for image in Arc::make_mut(&mut state.images).iter_mut() {
            if is_marked_unused(image) {
                image.unused_since = None;
            }
        }
    }
}
