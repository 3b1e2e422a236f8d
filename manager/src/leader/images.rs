//! Computes the digest of a pushed image, and converts the image to its message, which has the addresses of its
//! holders. The API and the backups of the cluster's state both use this.

use muster_core::{state::State, volumes::node_name};
use muster_proto::{digest::digest_of, v1};
use muster_types::{
    cluster_image::{self, ClusterImage, ImageVariant},
    id::NodeId,
};

/// Returns the digest of an image with these variants, which are in order of platform.
pub(crate) fn digest(variants: &[ImageVariant]) -> String {
    if let [only] = variants {
        return only.config.clone();
    }
    let configs: String = variants
        .iter()
        .map(|variant| variant.config.as_str())
        .collect();
    format!("sha256:{}", digest_of(configs.as_bytes()))
}

pub(crate) fn holders_of(
    state: &State,
    nodes: impl IntoIterator<Item = NodeId>,
) -> Vec<v1::ImageHolder> {
    nodes
        .into_iter()
        .filter_map(|id| state.node(id))
        .map(|node| v1::ImageHolder {
            node_id: node.id.to_string(),
            name: node_name(state, node.id),
            address: node.address.clone(),
        })
        .collect()
}

pub(crate) fn show(state: &State, image: &ClusterImage) -> v1::ClusterImage {
    v1::ClusterImage {
        name: cluster_image::short_name(&image.name).to_owned(),
        digest: image.digest.clone(),
        variants: image.variants.iter().map(Into::into).collect(),
        size_bytes: image.size_bytes,
        holders: holders_of(state, image.holders.clone()),
        pushed_at: image.pushed_at.millis(),
        services: Vec::new(),
    }
}
