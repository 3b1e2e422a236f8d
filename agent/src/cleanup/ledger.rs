//! The images that this node's tasks have used, and the choice of those to remove. Pure.
//!
//! An image that is not in the ledger belongs to somebody else, and is never removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{container::ContainerSpec, pin};
use serde::{Deserialize, Serialize};

use crate::executor::images::ImageSummary;

/// Maximum number of tags, and of digests, that are recorded for one image. Without its tag an image is kept,
/// and without its digest it is pulled again.
const NAMES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageLedger {
    /// By the id of the image. An entry is deleted with its image.
    images: BTreeMap<String, LedgerEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LedgerEntry {
    /// The digests that tasks were pinned to.
    digests: BTreeSet<String>,
    /// The tags in the specs of these tasks.
    tags: BTreeSet<String>,
    /// This node pulled the image for a task, so a registry has had it.
    was_pulled: bool,
    /// Sum of the intervals between the passes that found no need for the image. A wrong clock cannot shorten it.
    unneeded_for: Duration,
}

/// The images that one pass may remove.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemovalRule {
    pub(super) unneeded_min: Duration,
    /// Includes images that were on the host before a task used them. They may be the only copy.
    pub(super) includes_unpulled: bool,
}

impl ImageLedger {
    pub(super) fn is_empty(&self) -> bool {
        self.images.is_empty()
    }

    /// Records that a task with this spec uses the image.
    pub(super) fn record(&mut self, id: &str, spec: &ContainerSpec, was_pulled: bool) {
        let entry = self.images.entry(id.to_owned()).or_default();
        entry.was_pulled |= was_pulled;
        entry.unneeded_for = Duration::ZERO;
        let names = [
            (&mut entry.digests, pin::digest_of(spec)),
            (&mut entry.tags, Some(pin::full_tag(&spec.image))),
        ];
        for (known, name) in names {
            known.extend(name);
            if known.len() > NAMES_MAX {
                known.pop_first();
            }
        }
    }

    /// Adds `elapsed` to the age of unneeded images, and returns those to remove. `present` are the engine's
    /// images. `needed` has ids, digests and full tags.
    pub(super) fn expire(
        &mut self,
        present: Vec<ImageSummary>,
        needed: &BTreeSet<String>,
        elapsed: Duration,
        rule: RemovalRule,
    ) -> Vec<ImageSummary> {
        let ids: BTreeSet<&String> = present.iter().map(|image| &image.id).collect();
        self.images
            .retain(|id, _| ids.contains(id) || needed.contains(id));
        let is_expired = |image: &ImageSummary| {
            let Some(entry) = self.images.get_mut(&image.id) else {
                return false;
            };
            // Containerd's store lists digests among the tags.
            let tags = image.tags.iter().filter(|tag| {
                !tag.contains('@') && !tag.starts_with(&muster_types::cluster_image::engine_tag(""))
            });
            let tags: BTreeSet<String> = tags.map(|tag| pin::full_tag(tag)).collect();
            let mut names = [&image.id].into_iter().chain(&entry.digests).chain(&tags);
            if image.is_used || names.any(|name| needed.contains(name)) {
                entry.unneeded_for = Duration::ZERO;
                return false;
            }
            // Another tag shows that somebody has a use for the image.
            let is_ours = tags.is_subset(&entry.tags);
            if is_ours && entry.was_pulled {
                entry.unneeded_for = entry.unneeded_for.saturating_add(elapsed);
            }
            is_ours
                && (entry.was_pulled || rule.includes_unpulled)
                && entry.unneeded_for >= rule.unneeded_min
        };
        present.into_iter().filter(is_expired).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_types::pin::ImagePin;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const NOW: RemovalRule = RemovalRule {
        unneeded_min: Duration::ZERO,
        includes_unpulled: false,
    };

    fn spec(name: &str) -> ContainerSpec {
        ContainerSpec {
            pin: Some(ImagePin::Digest(format!("digest-of-{name}"))),
            ..ContainerSpec::new(format!("{name}:1"))
        }
    }

    fn image(id: &str, tags: &[&str]) -> ImageSummary {
        ImageSummary {
            id: id.to_owned(),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..ImageSummary::default()
        }
    }

    fn expired(
        ledger: &mut ImageLedger,
        present: &[ImageSummary],
        needed: &[&str],
        rule: RemovalRule,
    ) -> Vec<String> {
        let needed = needed.iter().map(|name| (*name).to_owned()).collect();
        let expired = ledger.expire(present.to_vec(), &needed, HOUR, rule);
        expired.into_iter().map(|image| image.id).collect()
    }

    #[test]
    fn only_unneeded_images_that_this_node_pulled_are_removed() {
        let mut ledger = ImageLedger::default();
        for id in ["old", "pinned", "local", "named", "running", "retagged"] {
            ledger.record(id, &spec(id), true);
            // The second task finds the image on the host.
            ledger.record(id, &spec(id), false);
        }
        ledger.record("loaded", &spec("loaded"), false);
        let present = [
            image("old", &["docker.io/library/old:1", "old@sha256:aa"]),
            image("pinned", &[]),
            image("local", &[]),
            image("named", &["named:1"]),
            ImageSummary {
                is_used: true,
                ..image("running", &[])
            },
            image("retagged", &["retagged:1", "mine:1"]),
            image("loaded", &["loaded:1"]),
            image("foreign", &[]),
        ];
        let needed = ["digest-of-pinned", "local", "docker.io/named:1"];
        assert_eq!(expired(&mut ledger, &present, &needed, NOW), ["old"]);
        let all = RemovalRule {
            includes_unpulled: true,
            ..NOW
        };
        assert_eq!(
            expired(&mut ledger, &present, &needed, all),
            ["old", "loaded"]
        );
        expired(&mut ledger, &[], &[], NOW);
        assert!(ledger.is_empty(), "entries go with their images");
    }

    #[tokio::test]
    async fn the_next_daemon_reads_the_ledger() {
        let directory = tempfile::tempdir().unwrap();
        let open = || crate::store::kept::open::<ImageLedger>(directory.path(), "i.json").unwrap();
        let (kept, keeper) = open();
        let mut ledger = ImageLedger::default();
        ledger.record("web", &spec("web"), true);
        kept.set(ledger.clone());
        let stopped = tokio_util::sync::CancellationToken::new();
        stopped.cancel();
        keeper.run(stopped).await;
        assert_eq!(open().0.get(), ledger);
    }

    #[test]
    fn each_need_restarts_the_age() {
        let rule = RemovalRule {
            unneeded_min: 2 * HOUR,
            ..NOW
        };
        let mut ledger = ImageLedger::default();
        let present = [image("web", &[])];
        ledger.record("web", &spec("web"), true);
        assert!(expired(&mut ledger, &present, &[], rule).is_empty());
        assert!(expired(&mut ledger, &present, &["digest-of-web"], rule).is_empty());
        assert!(expired(&mut ledger, &present, &[], rule).is_empty());
        ledger.record("web", &spec("web"), false);
        assert!(expired(&mut ledger, &present, &[], rule).is_empty());
        assert_eq!(expired(&mut ledger, &present, &[], rule), ["web"]);
    }
}
