//! Applies the commands about the cluster's images.
//!
//! An image that a service needs is never removed. It may lose its name, and then stays under its digest.

use std::sync::Arc;

use muster_types::{cluster_image::ClusterImage, pin, version::Version};

use super::EntryStamp;
use crate::{
    command::ImageCommand,
    images::{self, UNTAGGED},
    rejection::ImageError,
    state::State,
};

/// Number of the latest images of one name that stay without a user.
const KEPT_OF_NAME: usize = 5;
/// Number of the latest images of one repository that stay without a user.
const KEPT_OF_REPOSITORY: usize = 30;
/// Maximum number of images. It keeps the snapshot small.
const IMAGES_MAX: usize = 5_000;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &ImageCommand,
) -> Result<Version, ImageError> {
    match command {
        ImageCommand::Push(image) => state.images = Arc::new(after_push(state, image)?),
        ImageCommand::ChangeHolders {
            digest,
            added,
            removed,
        } => {
            for image in Arc::make_mut(&mut state.images)
                .iter_mut()
                .filter(|image| image.digest == *digest)
            {
                image.holders = &(&image.holders | added) - removed;
            }
        }
        ImageCommand::Prune(scope) => {
            state.images = Arc::new(images::unused::pruned(state, *scope))
        }
        ImageCommand::Remove { names } => state.images = Arc::new(after_removal(state, names)?),
    }
    Ok(stamp.version())
}

/// Returns the images that remain when these names are removed.
fn after_removal(state: &State, names: &[String]) -> Result<Vec<ClusterImage>, ImageError> {
    let users = images::users(state);
    let mut kept = state.images().to_vec();
    for name in names {
        let tag = pin::full_tag(name);
        let removed: Vec<_> = kept.extract_if(.., |image| image.name == tag).collect();
        if removed.is_empty() {
            return Err(ImageError::NoImage(name.clone()));
        }
        // The name is free at once. The image stays under its digest for the services that need it.
        let needed = removed
            .into_iter()
            .filter(|image| users.contains_key(image.digest.as_str()));
        let untagged = needed.map(|image| ClusterImage {
            name: format!("{}:{UNTAGGED}", image.repository()),
            ..image
        });
        kept.splice(..0, untagged);
    }
    kept.retain(|image| {
        !image.name.ends_with(UNTAGGED) || users.contains_key(image.digest.as_str())
    });
    Ok(kept)
}

/// Returns the images after a push. The pushed one comes last, and old ones without a user are dropped.
fn after_push(state: &State, pushed: &ClusterImage) -> Result<Vec<ClusterImage>, ImageError> {
    let users = images::users(state);
    let mut kept = vec![pushed.clone()];
    let mut count_in_repository = 0;
    let mut count_with_name = 0;
    let mut dropped_names = std::collections::BTreeSet::new();
    for image in state.images().iter().rev().filter(|image| {
        (&image.name, &image.digest, &image.copy_of)
            != (&pushed.name, &pushed.digest, &pushed.copy_of)
    }) {
        let is_related = image.repository() == pushed.repository();
        count_in_repository += usize::from(is_related);
        count_with_name += usize::from(image.name == pushed.name);
        let is_old = is_related && count_in_repository >= KEPT_OF_REPOSITORY
            || image.name == pushed.name && count_with_name >= KEPT_OF_NAME
            || image.name.ends_with(UNTAGGED);
        if !is_old || users.contains_key(image.digest.as_str()) {
            let holders = if image.digest == pushed.digest {
                &pushed.holders
            } else {
                &image.holders
            };
            kept.push(ClusterImage {
                holders: holders.clone(),
                // A name must not fall back to an earlier image.
                name: if dropped_names.contains(&image.name) {
                    format!("{}:{UNTAGGED}", image.repository())
                } else {
                    image.name.clone()
                },
                ..image.clone()
            });
        } else {
            dropped_names.insert(&image.name);
        }
    }
    kept.reverse();
    if kept.len() > IMAGES_MAX {
        return Err(ImageError::TooMany(IMAGES_MAX));
    }
    Ok(kept)
}
