//! One image: from its name to its layers.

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
    registry::{Credentials, Repository, Sources, compare},
    store::{Image, Scratch, Store, blocking},
};

/// Maximum number of layers of one image that are fetched at the same time.
const LAYERS_AT_ONCE: usize = 3;

/// An image in a registry.
struct Plan {
    /// Digest that the name stands for: of the index, if there is one.
    digest: String,
    id: String,
    config: Arc<[u8]>,
    /// Lowest first, like the two below.
    layers: Vec<Descriptor>,
    diff_ids: Vec<String>,
    /// Names in the store.
    names: Vec<String>,
}

pub(super) async fn pull(
    store: &Store,
    name: &Name,
    access: Option<&Credentials>,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> Result<Image, PullError> {
    let sources = Sources::of(store, name, access);
    sources
        .first(|repository| pull_from(repository, store, name, progress))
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
        access: Option<&Credentials>,
    ) -> Result<Config, PullError> {
        let name = &Name::parse(reference).map_err(|error| PullError::Name(error.to_string()))?;
        let read = |repository| read_config(repository, name.version.clone());
        Sources::of(self, name, access).first(read).await
    }
}

async fn read_config(repository: Repository, mut version: Version) -> Result<Config, PullError> {
    for _ in 0..Index::DOCUMENTS_MAX {
        match Plan::document(&repository, &version).await?.1 {
            Document::Index(index) => version = Version::Digest(index.nearest()?.digest.clone()),
            Document::Image(manifest) => {
                return Ok(Config::parse(
                    &repository.document(&manifest.config.digest).await?,
                )?);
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
    let plan = match Plan::read(&repository, &name.version).await {
        // Connections that were closed meanwhile are found out only when they are used.
        Err(PullError::Registry(RegistryError::Unreachable(_) | RegistryError::Unknown(_))) => {
            sleep(store.shared.retry_policy.delay).await;
            Plan::read(&repository, &name.version).await?
        }
        result => result?,
    };
    let plan = Arc::new(plan);
    let wanted = plan.clone();
    let scratch = blocking(store, move |store| {
        let scratch = Scratch::new(store)?;
        scratch.want(store, &wanted.id, &wanted.config)?;
        Ok(scratch)
    })
    .await?;
    let fetched = LayerFetcher::new(store, &repository, &scratch, &plan, progress)
        .all()
        .await;
    let names = match &name.version {
        Version::Tag(_) => vec![name.at(&plan.digest), name.clone()],
        Version::Digest(_) => vec![name.clone()],
    };
    let recorded = match fetched {
        Ok(()) => {
            let record = move |store: &Store| store.record(&plan.id, &plan.config, &names);
            blocking(store, record).await.map_err(PullError::from)
        }
        Err(error) => Err(error),
    };
    blocking(store, move |_| scratch.remove()).await?;
    recorded
}

impl Plan {
    /// Tries the members of an index in turn, because one without a platform may be for another.
    async fn read(repository: &Repository, version: &Version) -> Result<Self, PullError> {
        let mut left = vec![version.clone()];
        let mut named = None;
        let mut rejection = ContentError::Damaged("its index leads to no image".to_owned());
        for _ in 0..Index::DOCUMENTS_MAX {
            let Some(version) = left.pop() else { break };
            let (digest, document) = Self::document(repository, &version).await?;
            let named = named.get_or_insert(digest);
            match document {
                Document::Index(index) => {
                    rejection = index.own().err().unwrap_or(rejection);
                    let members = index.candidates().into_iter().rev();
                    left.extend(members.map(|member| Version::Digest(member.digest.clone())));
                }
                Document::Image(manifest) => {
                    match Self::of(repository, named.clone(), manifest).await {
                        Err(PullError::Content(other @ ContentError::Platform { .. })) => {
                            rejection = other
                        }
                        result => return result,
                    }
                }
            }
        }
        Err(rejection.into())
    }

    async fn of(
        repository: &Repository,
        digest: String,
        manifest: Manifest,
    ) -> Result<Self, PullError> {
        let config = repository.document(&manifest.config.digest).await?;
        let file = ConfigFile::parse(&config)?;
        check_platform(&file.config.os, &file.config.architecture)?;
        let layers = manifest.layers;
        let diff_ids = file.diff_ids;
        if layers.len() != diff_ids.len() {
            let here = layers.len();
            let there = diff_ids.len();
            let wrong = format!("its manifest has {here} layers, and its configuration {there}");
            return Err(ContentError::Damaged(wrong).into());
        }
        Ok(Self {
            digest,
            id: manifest.config.digest,
            config,
            layers,
            names: layer::names(&diff_ids),
            diff_ids,
        })
    }

    async fn document(
        repository: &Repository,
        version: &Version,
    ) -> Result<(String, Document), PullError> {
        let bytes = repository.manifest(version).await?;
        let digest = digest::of(&bytes);
        if let Version::Digest(promised) = version {
            compare(promised, &digest, "manifest")?;
        }
        Ok((digest, Document::parse(&bytes)?))
    }
}

/// Fetches the layers of an image that are not here yet.
struct LayerFetcher<'a> {
    store: &'a Store,
    repository: &'a Repository,
    scratch: &'a Scratch,
    plan: &'a Plan,
    turns: Semaphore,
    received: AtomicU64,
    progress: &'a (dyn Fn(u64) + Send + Sync),
}

impl<'a> LayerFetcher<'a> {
    fn new(
        store: &'a Store,
        repository: &'a Repository,
        scratch: &'a Scratch,
        plan: &'a Plan,
        progress: &'a (dyn Fn(u64) + Send + Sync),
    ) -> Self {
        Self {
            store,
            repository,
            scratch,
            plan,
            turns: Semaphore::new(LAYERS_AT_ONCE),
            received: AtomicU64::new(0),
            progress,
        }
    }

    async fn all(&self) -> Result<(), PullError> {
        let mut below = None;
        let layers = (0..self.plan.layers.len()).map(|index| {
            let (kept, next) = oneshot::channel();
            self.layer(index, below.replace(next), kept)
        });
        try_join_all(layers).await.map(drop)
    }

    /// Fetches one layer and names it after the layer `below` has its name. Then reports `kept`.
    async fn layer(
        &self,
        index: usize,
        below: Option<oneshot::Receiver<()>>,
        kept: oneshot::Sender<()>,
    ) -> Result<(), PullError> {
        let name = &self.plan.names[index];
        let layer = &self.plan.layers[index];
        // Other images may have the same layer.
        let fetching = self.store.fetching(name);
        let _fetching = fetching.lock().await;
        let mut unpacked = None;
        if self.store.has_layer(name) {
            self.count(layer.size);
        } else {
            let _turn = self.turns.acquire().await;
            let dir = self.scratch.path().join(index.to_string());
            let count = |bytes| self.count(bytes);
            let download = Download::start(self.store, self.repository, layer, dir, &count)?;
            unpacked = Some(download.finish(&self.plan.diff_ids[index]).await?);
        }
        if let Some(below) = below
            && below.await.is_err()
        {
            // The error of that layer stops the pull.
            return pending().await;
        }
        if let Some(unpacked) = unpacked {
            let names = self.plan.names[..=index].to_vec();
            let keep = move |store: &Store| unpacked.keep(store, &names[index], &names[..index]);
            blocking(self.store, keep).await?;
        }
        let _ = kept.send(());
        Ok(())
    }

    fn count(&self, bytes: u64) {
        let received = self
            .received
            .fetch_add(bytes, Ordering::Relaxed)
            .saturating_add(bytes);
        let sizes = self.plan.layers.iter().map(|layer| layer.size);
        let total = sizes.fold(0, u64::saturating_add).max(1);
        (self.progress)((received.saturating_mul(100) / total).min(100));
    }
}
