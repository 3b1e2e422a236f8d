//! The steps of one pull: finds the manifest for this host, fetches the missing layers, and records the image.
//!
//! Several layers are downloaded at the same time, but they enter the store in order, base layer first. A layer takes
//! files and metadata from the layers below it, so those must be in the store before it. The image is recorded last.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_util::future::{pending, try_join_all};
use tokio::{
    sync::{Semaphore, oneshot},
    time::sleep,
};

use super::download::Download;
use crate::{
    config::{Config, ConfigFile},
    digest,
    error::{ContentError, PullError, RegistryError},
    layer,
    manifest::{Descriptor, Document, Index, Manifest, check_platform},
    name::{Name, Version},
    registry::{Credentials, Repository, Sources, verify_digest},
    store::{Image, Scratch, Store, blocking},
};

/// Maximum number of layers of one image that are fetched at the same time.
const CONCURRENT_DOWNLOADS_MAX: usize = 3;

/// An image in a registry.
struct RemoteImage {
    /// The digest that the name resolves to. If the image has an index, this is the digest of the index.
    digest: String,
    /// The digest of `config`.
    id: String,
    config: Arc<[u8]>,
    /// The layers, base layer first. `diff_ids[i]` and `layer_names[i]` belong to `layers[i]`.
    layers: Vec<Descriptor>,
    /// The digests of the uncompressed layers.
    diff_ids: Vec<String>,
    /// The names of the layers' directories in the store.
    layer_names: Vec<String>,
}

pub(super) async fn pull(
    store: &Store,
    name: &Name,
    credentials: Option<&Credentials>,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> Result<Image, PullError> {
    let sources = Sources::of(store, name, credentials);
    sources
        .first_success(|repository| pull_from(repository, store, name, progress))
        .await
}

impl Store {
    /// Returns the settings of `name[:tag]` or `name@digest` from its registry, without a pull. They are those of
    /// another architecture if the image lacks this host's.
    ///
    /// # Errors
    /// If the registry does not provide them.
    pub async fn remote_config(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Config, PullError> {
        let name = &Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let read = |repository| read_config(repository, name.version.clone());
        Sources::of(self, name, credentials)
            .first_success(read)
            .await
    }
}

async fn read_config(repository: Repository, mut version: Version) -> Result<Config, PullError> {
    for _ in 0..Index::DOCUMENTS_MAX {
        let (_, document) = read_document(&repository, &version).await?;
        match document {
            Document::Index(index) => {
                version = Version::Digest(index.nearest_to_host()?.digest.clone())
            }
            Document::Image(manifest) => {
                let config = repository.config(&manifest.config.digest).await?;
                return Ok(Config::parse(&config)?);
            }
        }
    }
    Err(ContentError::Damaged("its index leads to no image".to_owned()).into())
}

async fn pull_from(
    repository: Repository,
    store: &Store,
    name: &Name,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> Result<Image, PullError> {
    let image = match RemoteImage::read(&repository, &name.version).await {
        // The failure may be temporary, so there is one more attempt.
        Err(PullError::Registry(RegistryError::Unreachable(_) | RegistryError::Unknown(_))) => {
            sleep(store.shared.retry_policy.delay).await;
            RemoteImage::read(&repository, &name.version).await?
        }
        result => result?,
    };
    let image = Arc::new(image);
    let reserved = image.clone();
    let scratch = blocking(store, move |store| {
        let scratch = Scratch::new(store)?;
        scratch.reserve_layers(store, &reserved.id, &reserved.config)?;
        Ok(scratch)
    })
    .await?;
    let fetched = LayerFetcher::new(store, &repository, &scratch, &image, progress)
        .fetch_all()
        .await;
    let names = match &name.version {
        Version::Tag(_) => vec![name.with_digest(&image.digest), name.clone()],
        Version::Digest(_) => vec![name.clone()],
    };
    let recorded = match fetched {
        Ok(()) => {
            let record = move |store: &Store| store.record(&image.id, &image.config, &names);
            blocking(store, record).await.map_err(PullError::from)
        }
        Err(error) => Err(error),
    };
    blocking(store, move |_| scratch.remove()).await?;
    recorded
}

impl RemoteImage {
    /// Finds the image for this host's platform.
    ///
    /// The entries of an index are tried in turn, the best one first. An entry need not name a platform, and then
    /// only its configuration shows whether it is for another one.
    async fn read(repository: &Repository, version: &Version) -> Result<Self, PullError> {
        // A stack, so the best candidate is last.
        let mut candidates = vec![version.clone()];
        let mut top_digest = None;
        let mut rejection = ContentError::Damaged("its index leads to no image".to_owned());
        for _ in 0..Index::DOCUMENTS_MAX {
            let Some(version) = candidates.pop() else {
                break;
            };
            let (digest, document) = read_document(repository, &version).await?;
            let top_digest = top_digest.get_or_insert(digest);
            match document {
                Document::Index(index) => {
                    if let Err(mismatch) = index.best_for_host() {
                        rejection = mismatch;
                    }
                    let entries = index.candidates().into_iter().rev();
                    candidates.extend(entries.map(|entry| Version::Digest(entry.digest.clone())));
                }
                Document::Image(manifest) => {
                    match Self::from_manifest(repository, top_digest.clone(), manifest).await {
                        Err(PullError::Content(mismatch @ ContentError::Platform { .. })) => {
                            rejection = mismatch;
                        }
                        result => return result,
                    }
                }
            }
        }
        Err(rejection.into())
    }

    async fn from_manifest(
        repository: &Repository,
        digest: String,
        manifest: Manifest,
    ) -> Result<Self, PullError> {
        let config = repository.config(&manifest.config.digest).await?;
        let file = ConfigFile::parse(&config)?;
        check_platform(&file.config.os, &file.config.architecture)?;
        let layers = manifest.layers;
        let diff_ids = file.diff_ids;
        if layers.len() != diff_ids.len() {
            let in_manifest = layers.len();
            let in_config = diff_ids.len();
            let reason =
                format!("its manifest has {in_manifest} layers, and its configuration {in_config}");
            return Err(ContentError::Damaged(reason).into());
        }
        Ok(Self {
            digest,
            id: manifest.config.digest,
            config,
            layers,
            layer_names: layer::names(&diff_ids),
            diff_ids,
        })
    }
}

/// Returns the digest and the content of a manifest or index. If `version` is a digest, the content must have it.
async fn read_document(
    repository: &Repository,
    version: &Version,
) -> Result<(String, Document), PullError> {
    let bytes = repository.manifest(version).await?;
    let digest = digest::of(&bytes);
    if let Version::Digest(expected) = version {
        verify_digest(expected, &digest, "manifest")?;
    }
    Ok((digest, Document::parse(&bytes)?))
}

/// Fetches the layers of an image that are not here yet.
struct LayerFetcher<'a> {
    store: &'a Store,
    repository: &'a Repository,
    scratch: &'a Scratch,
    image: &'a RemoteImage,
    download_slots: Semaphore,
    received: AtomicU64,
    progress: &'a (dyn Fn(u64) + Send + Sync),
}

impl<'a> LayerFetcher<'a> {
    fn new(
        store: &'a Store,
        repository: &'a Repository,
        scratch: &'a Scratch,
        image: &'a RemoteImage,
        progress: &'a (dyn Fn(u64) + Send + Sync),
    ) -> Self {
        Self {
            store,
            repository,
            scratch,
            image,
            download_slots: Semaphore::new(CONCURRENT_DOWNLOADS_MAX),
            received: AtomicU64::new(0),
            progress,
        }
    }

    async fn fetch_all(&self) -> Result<(), PullError> {
        let mut fetches = Vec::new();
        let mut lower_stored = None;
        for index in 0..self.image.layers.len() {
            let (stored_sender, stored_receiver) = oneshot::channel();
            fetches.push(self.fetch_layer(index, lower_stored, stored_sender));
            lower_stored = Some(stored_receiver);
        }
        try_join_all(fetches).await?;
        Ok(())
    }

    /// Downloads one layer unless the store has it, and moves it into the store.
    ///
    /// `lower_stored` signals that the layer below is in the store. The base layer has no such signal. `stored` passes
    /// the same signal on to the layer above.
    async fn fetch_layer(
        &self,
        index: usize,
        lower_stored: Option<oneshot::Receiver<()>>,
        stored: oneshot::Sender<()>,
    ) -> Result<(), PullError> {
        let name = &self.image.layer_names[index];
        let layer = &self.image.layers[index];
        // The pull of another image may be fetching the same layer.
        let layer_lock = self.store.layer_lock(name);
        let _layer_guard = layer_lock.lock().await;
        let mut unpacked = None;
        if self.store.has_layer(name) {
            self.add_progress(layer.size);
        } else {
            let _slot = self.download_slots.acquire().await;
            let dir = self.scratch.path().join(index.to_string());
            let on_bytes = |bytes| self.add_progress(bytes);
            let download = Download::start(self.store, self.repository, layer, dir, &on_bytes)?;
            unpacked = Some(download.finish(&self.image.diff_ids[index]).await?);
        }
        if let Some(lower_stored) = lower_stored
            && lower_stored.await.is_err()
        {
            // The layer below has failed. Its error stops the pull, which drops this future.
            return pending().await;
        }
        if let Some(unpacked) = unpacked {
            let name = name.clone();
            let lower_names = self.image.layer_names[..index].to_vec();
            blocking(self.store, move |store| {
                unpacked.commit(store, &name, &lower_names)
            })
            .await?;
        }
        let _ = stored.send(());
        Ok(())
    }

    /// Counts more bytes as received, and reports the percentage of the whole image.
    fn add_progress(&self, bytes: u64) {
        let received = self
            .received
            .fetch_add(bytes, Ordering::Relaxed)
            .saturating_add(bytes);
        let sizes = self.image.layers.iter().map(|layer| layer.size);
        let total = sizes.fold(0, u64::saturating_add).max(1);
        (self.progress)((received.saturating_mul(100) / total).min(100));
    }
}
