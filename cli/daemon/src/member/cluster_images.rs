//! This node's part of the cluster's images: it stores blobs, serves them, and fetches them from other nodes.

mod backups;
mod blobs;
mod engine_copies;
mod load;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_agent::executor::Executor;
use muster_manager::ca::{ExpectedPeer, IdentityKeeper};
use muster_proto::v1::{
    self, node_images_client::NodeImagesClient, node_images_server::NodeImages,
};
use muster_types::{cluster_image::CHUNK_BYTES, container::ContainerSpec, lock::MutexExt, parse};
use tokio::{
    io::AsyncReadExt,
    sync::{OwnedMutexGuard, mpsc},
    time::timeout,
};
use tonic::{Request, Response, Status, Streaming, transport::Channel};

use self::blobs::BlobDirectory;
use crate::{
    identity::record::Record,
    member::{MemberEnvironment, hostname},
    transport::manager_addresses::ManagerAddresses,
};

/// Maximum time for which a sender may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(crate) struct NodeImageStore {
    blobs: BlobDirectory,
    keeper: IdentityKeeper,
    managers: ManagerAddresses,
    executor: Arc<dyn Executor>,
    /// The blobs and images that are being fetched.
    turns: Arc<Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>>,
    /// The blobs that the latest backup to each store has, by its URL.
    backed_up: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
    /// The ids of images that are in a registry. Some engines show that only in an export.
    in_registry: Arc<Mutex<BTreeSet<String>>>,
}

fn failed(error: io::Error) -> Status {
    Status::failed_precondition(format!("on node {}, {error}", hostname()))
}

impl NodeImageStore {
    /// Also gives the agent what only the daemon has.
    pub(crate) fn attach(
        environment: &MemberEnvironment,
        record: &Record,
        keeper: &IdentityKeeper,
        agent: &muster_agent::Handle,
    ) -> Self {
        let store = Self {
            blobs: BlobDirectory(environment.data_dir.agent().join("blobs")),
            keeper: keeper.clone(),
            managers: ManagerAddresses::of(agent, record),
            executor: Arc::clone(&environment.executor),
            turns: Arc::default(),
            backed_up: Arc::default(),
            in_registry: Arc::default(),
        };
        agent.provide(Arc::new(store.clone()), environment.settings.idle_program);
        store
    }

    fn on_disk<T: Send + 'static, F: FnOnce(BlobDirectory) -> io::Result<T> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let blobs = self.blobs.clone();
        let task = tokio::task::spawn_blocking(|| work(blobs));
        async { task.await? }
    }

    async fn turn(&self, key: String) -> OwnedMutexGuard<()> {
        let lock = {
            let mut turns = self.turns.locked();
            turns.retain(|_, lock| lock.strong_count() > 0);
            let lock = turns.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(key, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    async fn receive(
        &self,
        digest: String,
        first: Vec<u8>,
        mut rest: Streaming<v1::BlobChunk>,
    ) -> io::Result<()> {
        let (sender, mut chunks) = mpsc::channel(4);
        let stored = self.on_disk(move |blobs| {
            blobs.store(
                &digest,
                std::iter::successors(Some(first), |_| chunks.blocking_recv()),
            )
        });
        while let Ok(Ok(Some(chunk))) = timeout(SILENCE_MAX, rest.message()).await
            && sender.send(chunk.bytes).await.is_ok()
        {}
        drop(sender);
        stored.await
    }

    fn client(&self, node: &v1::ImageHolder) -> io::Result<NodeImagesClient<Channel>> {
        let peer = ExpectedPeer::Node(node.node_id.parse().map_err(io::Error::other)?);
        let channel = self.keeper.channel(&node.address, peer);
        channel.map(NodeImagesClient::new).map_err(io::Error::other)
    }

    async fn download(
        &self,
        digest: &str,
        source: &v1::ImageHolder,
        verify: bool,
    ) -> io::Result<()> {
        let mut client = self.client(source)?;
        let chunks = timeout(
            SILENCE_MAX,
            client.get_blob(v1::BlobRequest {
                digest: digest.to_owned(),
                verify,
            }),
        )
        .await?;
        self.receive(
            digest.to_owned(),
            Vec::new(),
            chunks.map_err(io::Error::other)?.into_inner(),
        )
        .await
    }

    /// Fetches the blob unless this node has it, and returns its size. A source that fails goes to the end of the list.
    async fn fetch(&self, digest: &str, sources: &mut [v1::ImageHolder]) -> io::Result<u64> {
        let _turn = self.turn(digest.to_owned()).await;
        let size = || {
            let digest = digest.to_owned();
            self.on_disk(move |blobs| Ok(blobs.open(&digest)?.metadata()?.len()))
        };
        if let Ok(size) = size().await {
            return Ok(size);
        }
        for _ in 0..sources.len() {
            let mut result = self.download(digest, &sources[0], false).await;
            if result
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
            {
                result = self.download(digest, &sources[0], true).await;
            }
            match result {
                Ok(()) => return size().await,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(error),
                Err(error) => {
                    tracing::debug!(digest, source = sources[0].name, %error, "cannot fetch a blob")
                }
            }
            sources.rotate_left(1);
        }
        Err(io::Error::other(
            "no holder that responds has an intact copy of a layer; wait while the leader fetches \
             it from a backup store, start the holders, or push the image again",
        ))
    }
}

#[tonic::async_trait]
impl NodeImages for NodeImageStore {
    type GetBlobStream = BoxStream<'static, Result<v1::BlobChunk, Status>>;

    async fn put_blob(
        &self,
        request: Request<Streaming<v1::BlobChunk>>,
    ) -> Result<Response<v1::BlobStatus>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.unwrap_or_default();
        self.receive(first.digest, first.bytes, chunks)
            .await
            .map_err(failed)?;
        Ok(Response::new(v1::BlobStatus::default()))
    }

    async fn get_blob(
        &self,
        request: Request<v1::BlobRequest>,
    ) -> Result<Response<Self::GetBlobStream>, Status> {
        let v1::BlobRequest { digest, verify } = request.into_inner();
        let file = self
            .on_disk(move |blobs| {
                if verify {
                    blobs.verify(&digest)?;
                }
                blobs.open(&digest)
            })
            .await
            .map_err(failed)?;
        let chunks = stream::try_unfold(tokio::fs::File::from(file), |mut file| async move {
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            let count = file.read_buf(&mut bytes).await.map_err(failed)?;
            Ok((count > 0).then(|| {
                (
                    v1::BlobChunk {
                        bytes,
                        ..Default::default()
                    },
                    file,
                )
            }))
        });
        Ok(Response::new(chunks.boxed()))
    }

    async fn copy_blobs(
        &self,
        request: Request<v1::BlobList>,
    ) -> Result<Response<v1::BlobStatus>, Status> {
        let v1::BlobList {
            digests,
            mut sources,
            removed: _,
        } = request.into_inner();
        let this = self.clone();
        // A large layer arrives even if the caller gives up, so a repeated push gets further.
        let copied = tokio::spawn(async move {
            let mut status = v1::BlobStatus::default();
            for digest in digests {
                match this.fetch(&digest, &mut sources).await {
                    Ok(size) => status.size_bytes += size,
                    Err(error) => {
                        failed(error).message().clone_into(&mut status.error);
                        status.missing.push(digest);
                    }
                }
            }
            status.free_bytes = this.on_disk(|blobs| blobs.free_bytes()).await.unwrap_or(0);
            status
        });
        copied
            .await
            .map(Response::new)
            .map_err(|error| failed(error.into()))
    }

    async fn retain_blobs(
        &self,
        request: Request<v1::BlobList>,
    ) -> Result<Response<v1::BlobStatus>, Status> {
        let list = request.into_inner();
        let freed = self.on_disk(move |blobs| blobs.retain(&list.digests, &list.removed));
        Ok(Response::new(v1::BlobStatus {
            freed_bytes: Some(freed.await.map_err(failed)?),
            ..v1::BlobStatus::default()
        }))
    }

    async fn copy_engine_image(
        &self,
        request: Request<v1::EngineImage>,
    ) -> Result<Response<v1::EngineImageCopy>, Status> {
        let copy = self.copy_from_engine(request.into_inner()).await;
        copy.map(Response::new)
    }

    async fn identify_images(
        &self,
        request: Request<v1::ImageNames>,
    ) -> Result<Response<v1::ImageNames>, Status> {
        let store = self
            .executor
            .images()
            .ok_or_else(|| Status::unimplemented("this node simulates its containers"))?;
        let mut names = request.into_inner().names;
        for name in &mut names {
            parse::image(name).map_err(|error| Status::invalid_argument(error.to_string()))?;
            *name = store
                .held(&ContainerSpec::new(&*name))
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?
                .unwrap_or_default();
        }
        Ok(Response::new(v1::ImageNames { names }))
    }
}
