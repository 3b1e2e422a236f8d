//! This node's part in the images that the cluster stores itself, without a registry.
//!
//! An image consists of blobs, which are its layers and configurations. The nodes that keep them are the image's
//! holders. This module serves the gRPC service `NodeImages`, through which the leader and other nodes store, fetch
//! and remove blobs here. The leader decides which node keeps which blob.
//!
//! Each blob is verified against its digest before it is stored, wherever it came from.

mod backups;
mod blobs;
mod engine_copies;
mod load;
mod loaded_layers;

use std::{
    collections::{BTreeMap, BTreeSet},
    io, iter,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use muster_proto::v1::{
    self, node_images_client::NodeImagesClient, node_images_server::NodeImages,
};
use muster_types::{
    cluster_image::CHUNK_BYTES, container::ContainerSpec, id::NodeId, lock::MutexExt, parse,
};
use tokio::{
    io::AsyncReadExt,
    sync::{OwnedMutexGuard, mpsc},
    time::timeout,
};
use tonic::{Request, Response, Status, Streaming, transport::Channel};

use self::blobs::BlobDirectory;
use crate::{agent::Handle, executor::Executor};

/// Maximum number of received chunks that wait to be written to the disk.
const CHUNKS_QUEUED_MAX: usize = 4;
/// Maximum time to wait for the next message of a blob's sender.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The store's way to the managers and to other nodes. The daemon provides it, because it has the node's certificate.
#[async_trait::async_trait]
pub trait ImagePeers: std::fmt::Debug + Send + Sync {
    /// Returns a channel that reaches only this node. `address` is `host:port`.
    fn channel(&self, node: NodeId, address: &str) -> io::Result<Channel>;

    /// Requests an image's variants and holders from any manager.
    async fn find_image(&self, digest: &str) -> io::Result<v1::ClusterImage>;
}

#[derive(Clone, Debug)]
pub struct NodeImageStore {
    blobs: BlobDirectory,
    peers: Arc<dyn ImagePeers>,
    /// Names this node in the errors that other nodes receive.
    hostname: String,
    executor: Arc<dyn Executor>,
    /// The locks of [`Self::lock`] that are held or waited for, by their keys.
    locks: Arc<Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>>,
    /// For the URL of each backup store, the digests of the blobs in this node's latest backup to it.
    backed_up: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
    /// The ids of images that are in a registry. Some engines show that only in an export.
    in_registry: Arc<Mutex<BTreeSet<String>>>,
}

/// Converts an error for the caller of an RPC, and names this node in it.
fn node_error(hostname: &str, error: io::Error) -> Status {
    Status::failed_precondition(format!("on node {hostname}, {error}"))
}

impl NodeImageStore {
    /// Creates the store in the agent's directory. The agent loads images from it after [`Handle::provide`].
    #[must_use]
    pub fn new(agent: &Handle, peers: Arc<dyn ImagePeers>, hostname: String) -> Self {
        Self {
            blobs: BlobDirectory(agent.dir.join("blobs")),
            peers,
            hostname,
            executor: Arc::clone(&agent.containers.executor),
            locks: Arc::default(),
            backed_up: Arc::default(),
            in_registry: Arc::default(),
        }
    }

    /// Runs blocking work on the blob directory in another thread. The work starts at once, before the returned future
    /// is polled.
    fn on_disk<T: Send + 'static, F: FnOnce(BlobDirectory) -> io::Result<T> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let blobs = self.blobs.clone();
        let task = tokio::task::spawn_blocking(|| work(blobs));
        async { task.await? }
    }

    /// Waits until no other task holds the lock with this key. A key is the digest of a blob, the tag of an image, or
    /// the name of an operation that must not run twice at the same time.
    async fn lock(&self, key: String) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.locked();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(key, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    fn client(&self, node: &v1::ImageHolder) -> io::Result<NodeImagesClient<Channel>> {
        let node_id: NodeId = node.node_id.parse().map_err(io::Error::other)?;
        let channel = self.peers.channel(node_id, &node.address)?;
        Ok(NodeImagesClient::new(channel))
    }

    /// Downloads a blob from one holder. With `verify`, the holder first checks its copy, and removes a damaged one.
    async fn download(
        &self,
        digest: &str,
        source: &v1::ImageHolder,
        verify: bool,
    ) -> io::Result<()> {
        let mut client = self.client(source)?;
        let request = v1::BlobRequest {
            digest: digest.to_owned(),
            verify,
        };
        let response = timeout(RECEIVE_TIMEOUT, client.get_blob(request)).await?;
        let messages = response.map_err(io::Error::other)?.into_inner();
        receive(self.blobs.clone(), digest.to_owned(), Vec::new(), messages).await
    }

    /// Returns the size of a blob on this node. Fails if the node does not have it.
    async fn blob_size(&self, digest: &str) -> io::Result<u64> {
        let digest = digest.to_owned();
        self.on_disk(move |blobs| blobs.size(&digest)).await
    }

    /// Removes this node's copy of a blob if it is damaged, so the next fetch replaces it.
    async fn discard_if_damaged(&self, digest: &str) {
        let digest = digest.to_owned();
        drop(self.on_disk(move |blobs| blobs.verify(&digest)).await);
    }

    /// Fetches all blobs that this node lacks. A blob that cannot be fetched is listed in the result, and does not stop
    /// the others.
    async fn fetch_all(
        self,
        digests: Vec<String>,
        mut sources: Vec<v1::ImageHolder>,
    ) -> v1::BlobStatus {
        let mut status = v1::BlobStatus::default();
        for digest in digests {
            match self.fetch(&digest, &mut sources).await {
                Ok(size) => status.size_bytes += size,
                Err(error) => {
                    status.error = node_error(&self.hostname, error).message().to_owned();
                    status.missing.push(digest);
                }
            }
        }
        status.free_bytes = self.on_disk(|blobs| blobs.free_bytes()).await.unwrap_or(0);
        status
    }

    /// Fetches a blob unless this node has it, and returns its size.
    ///
    /// A source that fails moves to the end of `sources`, so the next blob is requested from a working one first.
    async fn fetch(&self, digest: &str, sources: &mut [v1::ImageHolder]) -> io::Result<u64> {
        let _guard = self.lock(digest.to_owned()).await;
        if let Ok(size) = self.blob_size(digest).await {
            return Ok(size);
        }
        for _ in 0..sources.len() {
            let mut result = self.download(digest, &sources[0], false).await;
            // The damage may be in the source's own copy, so the source verifies that before it sends it again.
            let is_damaged = result
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
            if is_damaged {
                result = self.download(digest, &sources[0], true).await;
            }
            match result {
                Ok(()) => return self.blob_size(digest).await,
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

/// Stores a blob that arrives as a stream of chunks.
///
/// Fails with `TimedOut` if the stream stalls before the blob is complete. A stream that ends early or fails leaves a
/// blob that is cut off, which is `InvalidData`.
async fn receive(
    blobs: BlobDirectory,
    digest: String,
    first_chunk: Vec<u8>,
    mut messages: impl Stream<Item = Result<v1::BlobChunk, Status>> + Unpin,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let stored = tokio::task::spawn_blocking(move || {
        let later_chunks = iter::from_fn(|| receiver.blocking_recv());
        blobs.store(&digest, iter::once(first_chunk).chain(later_chunks))
    });
    let has_stalled = loop {
        let message = match timeout(RECEIVE_TIMEOUT, messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(_)) | None) => break false,
            Err(_elapsed) => break true,
        };
        if sender.send(message.bytes).await.is_err() {
            // Writing has failed, and `stored` has the error.
            break false;
        }
    };
    drop(sender);
    match stored.await? {
        Err(error) if has_stalled && error.kind() == io::ErrorKind::InvalidData => {
            let seconds = RECEIVE_TIMEOUT.as_secs();
            let message = format!(
                "the transfer of a layer stalled for {seconds} s; check the network and try again"
            );
            Err(io::Error::new(io::ErrorKind::TimedOut, message))
        }
        result => result,
    }
}

/// Returns the next chunk of a blob together with its file, or `None` at the end of the file.
async fn read_chunk(
    mut file: tokio::fs::File,
) -> io::Result<Option<(v1::BlobChunk, tokio::fs::File)>> {
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    if file.read_buf(&mut bytes).await? == 0 {
        return Ok(None);
    }
    let chunk = v1::BlobChunk {
        bytes,
        ..v1::BlobChunk::default()
    };
    Ok(Some((chunk, file)))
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
        receive(self.blobs.clone(), first.digest, first.bytes, chunks)
            .await
            .map_err(|error| node_error(&self.hostname, error))?;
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
            .map_err(|error| node_error(&self.hostname, error))?;
        let hostname = self.hostname.clone();
        let chunks = stream::try_unfold(tokio::fs::File::from(file), read_chunk)
            .map_err(move |error| node_error(&hostname, error));
        Ok(Response::new(chunks.boxed()))
    }

    async fn copy_blobs(
        &self,
        request: Request<v1::BlobList>,
    ) -> Result<Response<v1::BlobStatus>, Status> {
        let v1::BlobList {
            digests,
            sources,
            removed: _,
        } = request.into_inner();
        // The task goes on if the caller gives up. A large layer then still arrives, and a repeated push gets further.
        let task = tokio::spawn(self.clone().fetch_all(digests, sources));
        let status = task
            .await
            .map_err(|error| node_error(&self.hostname, error.into()))?;
        Ok(Response::new(status))
    }

    async fn retain_blobs(
        &self,
        request: Request<v1::BlobList>,
    ) -> Result<Response<v1::BlobStatus>, Status> {
        let list = request.into_inner();
        let freed = self.on_disk(move |blobs| blobs.retain(&list.digests, &list.removed));
        let freed_bytes = freed
            .await
            .map_err(|error| node_error(&self.hostname, error))?;
        Ok(Response::new(v1::BlobStatus {
            freed_bytes: Some(freed_bytes),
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
        // The response has the id for each name, or an empty string if the engine has no such image.
        let mut ids = Vec::new();
        for name in request.into_inner().names {
            parse::image(&name).map_err(|error| Status::invalid_argument(error.to_string()))?;
            let id = store.held(&ContainerSpec::new(&*name)).await;
            let id = id.map_err(|error| Status::unavailable(error.to_string()))?;
            ids.push(id.unwrap_or_default());
        }
        Ok(Response::new(v1::ImageNames { names: ids }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_sender_is_not_reported_as_a_damaged_layer() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = BlobDirectory(dir.path().to_owned());
        let digest = format!("sha256:{}", "0".repeat(64));

        let stalled = receive(blobs.clone(), digest.clone(), vec![1], stream::pending());
        // The paused clock does not advance by itself while a blocking task runs.
        let (stalled, ()) = tokio::join!(stalled, tokio::time::advance(RECEIVE_TIMEOUT * 2));
        assert_eq!(stalled.unwrap_err().kind(), io::ErrorKind::TimedOut);

        let damaged = receive(blobs, digest, vec![1], stream::empty()).await;
        assert_eq!(damaged.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
