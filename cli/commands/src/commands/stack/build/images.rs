//! Gets the results of a stack's builds out of the builder, and pushes them to the cluster.
//!
//! Only the missing layers leave a builder that reaches the [`Endpoint`]. Any other builder exports the whole image.
//! In both cases, an id that several builds share is read once.

use std::collections::BTreeMap;

use muster_archive::{ArchivedFile, LocalImage};

use crate::{
    commands::image::{
        builder::ImageBuilder,
        endpoint::{Endpoint, PushedImage},
        push::Push,
    },
    connect::{Daemon, together},
    error::Error,
    out::Out,
};

#[derive(Debug)]
pub(super) struct BuiltImages<'a> {
    builder: &'a ImageBuilder,
    endpoint: Option<Endpoint<'a>>,
    has_tried_endpoint: bool,
    /// The images that the endpoint has described, by the ids of their builds.
    described: BTreeMap<String, PushedImage>,
    /// The images that were exported, by the ids of their builds.
    exported: BTreeMap<String, LocalImage>,
    /// All blobs that have left the builder, by their digests.
    blobs: BTreeMap<String, ArchivedFile>,
}

impl<'a> BuiltImages<'a> {
    pub(super) fn new(builder: &'a ImageBuilder) -> Self {
        Self {
            builder,
            endpoint: None,
            has_tried_endpoint: false,
            described: BTreeMap::new(),
            exported: BTreeMap::new(),
            blobs: BTreeMap::new(),
        }
    }

    /// Finds out whether the builder reaches the endpoint, unless that is known. Cancel-safe.
    pub(super) async fn open_endpoint(&mut self) {
        if !self.has_tried_endpoint {
            self.endpoint = Endpoint::open(self.builder).await;
            self.has_tried_endpoint = true;
        }
    }

    /// Returns the image of a build, perhaps without its layers. It must keep its name in the builder until its push.
    pub(super) async fn describe(&mut self, name: &str, id: &str) -> Result<LocalImage, Error> {
        if let Some(described) = self.described.get(id) {
            return Ok(described.image.clone());
        }
        self.open_endpoint().await;
        if let Some(endpoint) = &mut self.endpoint
            && let Some(described) = endpoint.describe(name, id).await
            && described.image.ids.contains(id)
        {
            let image = described.image.clone();
            self.blobs.extend(image.blobs.clone());
            self.described.insert(id.to_owned(), described);
            return Ok(image);
        }
        self.export(name, id).await
    }

    /// Returns the image of a build with all its layers.
    pub(super) async fn export(&mut self, name: &str, id: &str) -> Result<LocalImage, Error> {
        if let Some(image) = self.exported.get(id) {
            return Ok(image.clone());
        }
        let mut image = LocalImage::default();
        self.builder.save(name, &mut image).await?;
        if !image.ids.contains(id) {
            return Err(Error::Failed(format!(
                "the image {name} that {} has is not the one that was just built; repeat the \
                 command while nothing else builds that name",
                self.builder.name
            )));
        }
        self.blobs.extend(image.blobs.clone());
        self.exported.insert(id.to_owned(), image.clone());
        Ok(image)
    }

    /// Pushes images under their names. Each consists of results of [`Self::describe`] or [`Self::export`].
    pub(super) async fn push(
        mut self,
        images: &BTreeMap<String, LocalImage>,
        daemon: &Daemon,
        out: &mut Out,
    ) -> Result<(), Error> {
        let requests = images
            .iter()
            .map(|(name, image)| Push::begin(name, &image.variants, daemon));
        let responses = together(requests).await;
        let pushes: Vec<Push> = responses.into_iter().collect::<Result<_, Error>>()?;
        for ((name, image), push) in images.iter().zip(&pushes) {
            let described = self
                .described
                .values()
                .find(|described| described.image.variants == image.variants);
            if let Some(described) = described.cloned() {
                self.fetch(name, &described, &push.missing).await?;
            }
        }
        // The builder removes the endpoint's tag during the uploads.
        drop(self.endpoint);
        Push::finish_all(pushes, &self.blobs, daemon, out).await?;
        Ok(())
    }

    /// Gets those of the `missing` blobs from the builder that have not left it yet.
    async fn fetch(
        &mut self,
        name: &str,
        described: &PushedImage,
        missing: &[String],
    ) -> Result<(), Error> {
        let wanted = self.absent(missing);
        if wanted.is_empty() {
            return Ok(());
        }
        // A cluster without the lowest layer needs about the whole image. The classic store exports that faster than it
        // pushes, because a push compresses. The containerd store pushes its files as they are, and exports slowly.
        let needs_base = described
            .base_layer()
            .is_some_and(|layer| wanted.contains(layer));
        let prefers_export = needs_base && !described.is_from_containerd_store;
        if !prefers_export
            && let Some(endpoint) = &mut self.endpoint
            && let Some(fetched) = endpoint.fetch(name, described, &wanted).await
            && fetched.image.variants == described.image.variants
        {
            self.blobs.extend(fetched.image.blobs);
        }
        if !self.absent(missing).is_empty() {
            self.export(name, &described.image.variants[0].config)
                .await?;
        }
        Ok(())
    }

    fn absent(&self, digests: &[String]) -> Vec<String> {
        let mut absent = digests.to_vec();
        absent.retain(|digest| !self.blobs.contains_key(digest));
        absent
    }
}
