//! Reads the labels of containers that earlier releases have created. They keep running through an upgrade.

use std::collections::BTreeMap;

/// Returns what stands for the image's name in a container that lacks the label with that name. It is the image's id.
pub(super) fn image_name(labels: &BTreeMap<String, String>) -> String {
    labels
        .get(super::define::IMAGE)
        .cloned()
        .unwrap_or_default()
}
