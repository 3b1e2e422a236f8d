//! Decides when the images go that no service or revision needs, such as those of a removed stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use muster_types::{cluster_image::ClusterImage, task::TaskSpec};

use super::{UNTAGGED, digest_in, users};
use crate::{command::PruneScope, state::State};

/// The cluster may have the only copy, so this outlasts a holiday.
pub const KEPT_FOR: Duration = Duration::from_hours(30 * 24);

/// Returns the images that remain.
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
    }
    let latest: BTreeMap<&str, usize> = (state.images().iter().enumerate())
        .filter(|(_, image)| is_named(image))
        .map(|(at, image)| (image.name.as_str(), at))
        .collect();
    let is_latest = |at: usize, image: &ClusterImage| latest.get(image.name.as_str()) == Some(&at);
    let stays = |at: usize, image: &ClusterImage| match scope {
        _ if is_used(image) => true,
        PruneScope::Expired(now) => image
            .unused_since
            .is_some_and(|since| now.since(since) < KEPT_FOR),
        PruneScope::Unnamed => is_latest(at, image),
        PruneScope::All => false,
    };
    let numbered = || images.iter().enumerate();
    let names: BTreeSet<&String> = numbered()
        .filter(|(at, image)| stays(*at, image))
        .map(|(_, image)| &image.name)
        .collect();
    // A name must not fall back to an earlier image.
    numbered()
        .filter(|(at, image)| {
            stays(*at, image) || is_latest(*at, image) && names.contains(&image.name)
        })
        .map(|(_, image)| image.clone())
        .collect()
}

/// Starts the time of a removed service's image again. The service may have come and gone between two passes of the
/// leader.
pub(crate) fn note_use(state: &mut State, task: &TaskSpec) {
    let is_noted = |image: &ClusterImage| {
        image.unused_since.is_some() && digest_in(task) == Some(&image.digest)
    };
    if state.images().iter().any(is_noted) {
        let images = Arc::make_mut(&mut state.images).iter_mut();
        images
            .filter(|image| is_noted(image))
            .for_each(|image| image.unused_since = None);
    }
}
