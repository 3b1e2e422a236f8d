//! `muster image push` sends an image from the user's machine to the cluster. Deployments call `send` for the same
//! purpose.
//!
//! A push has three steps. `BeginPush` returns the blobs that the cluster lacks, and the node that is to receive them.
//! Those blobs are uploaded together. `FinishPush` then copies them to the other nodes that hold the image, and sets
//! the name. A push that fails before the last step leaves the name as it was.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use futures_util::{StreamExt, TryStreamExt, future::try_join, stream};
use muster_archive::{ArchivedFile, LocalImage, as_blob};
use muster_proto::v1::{self, image_data_client::ImageDataClient};
use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant},
    parse, show,
};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::builder::ImageBuilder;
use crate::{
    connect::{CALLS_MAX, Daemon, together},
    context::Context,
    error::Error,
    format::progress::Progress,
    out::Out,
};

/// Maximum number of chunks of a blob that wait to be sent.
const QUEUED_CHUNKS_MAX: usize = 4;
/// Maximum total size of one chunk of each blob in flight. The uploads share the link, and a node gives up on one whose
/// next chunk takes a minute.
const CHUNK_BYTES_IN_FLIGHT_MAX: usize = 4 * CHUNK_BYTES;

/// Send an image to the cluster, from which every node gets it
///
/// It comes from docker, podman or buildah on this machine. Only the missing layers are sent.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image push myapp:1.0.0
  muster image push --archive amd64.tar --archive arm64.tar myapp:1.0.0")]
pub struct Args {
    /// Read it from this archive, or - for standard input; repeat it for several platforms
    #[arg(long, value_name = "FILE")]
    archive: Vec<PathBuf>,

    /// Name by which services use it
    #[arg(value_name = "IMAGE")]
    image: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let name = args.image;
    let reference = parse::image(&name).map_err(|error| Error::Usage(error.to_string()))?;
    if reference.digest.is_some() || reference.name == "sha256" {
        return Err(Error::Usage(format!(
            "{name} is a digest or an id, and a push needs a name; push the image as NAME:TAG"
        )));
    }
    let daemon = context.connect().await?;
    let mut image = LocalImage::default();
    for path in &args.archive {
        image = add_archive(image, path, &name).await.map_err(|error| {
            Error::Failed(format!(
                "cannot read {}: {error}; write an archive with \
                 `docker save --output FILE NAME:TAG`",
                path.display()
            ))
        })?;
    }
    // Without an archive, the image comes from the first builder that has it.
    for builder in ImageBuilder::installed(context.environment) {
        if !image.variants.is_empty() || builder.id(&name).await.is_none() {
            continue;
        }
        // A builder also finds an image by the beginning of its id, but not if a tag follows.
        let is_id =
            reference.tag.is_none() && builder.id(&format!("{name}:latest")).await.is_none();
        if is_id {
            return Err(Error::Usage(format!(
                "{name} is the id of an image; name it with `{} tag {name} NAME:TAG`, and \
                 push that name",
                builder.name
            )));
        }
        context
            .out
            .note(format_args!("exporting {name} from {}", builder.name));
        builder.save(&name, &mut image).await?;
    }
    if image.variants.is_empty() {
        return Err(Error::Failed(format!(
            "no docker, podman or buildah on this machine has the image {name}; build it, or name \
             a file with --archive"
        )));
    }
    let digest = send(&name, &image, &daemon, context.out).await?;
    context.out.line(digest)
}

/// Adds the content of an archive to the image. The path `-` stands for standard input.
async fn add_archive(mut image: LocalImage, path: &Path, name: &str) -> io::Result<LocalImage> {
    let file = if path.as_os_str() == "-" {
        File::open("/dev/stdin")?
    } else {
        File::open(path)?
    };
    let name = name.to_owned();
    let reader = tokio::task::spawn_blocking(move || {
        image.add(file, &name).map_err(io::Error::other)?;
        Ok(image)
    });
    reader.await?
}

/// Pushes the image under this name, and shows the progress. Returns the image's digest in the cluster.
pub(crate) async fn send(
    name: &str,
    image: &LocalImage,
    daemon: &Daemon,
    out: &mut Out,
) -> Result<String, Error> {
    let push = Push::begin(name, &image.variants, daemon).await?;
    push.finish(&image.blobs, daemon, out).await
}

/// A push for which the cluster has named the blobs that it lacks.
#[derive(Debug)]
pub(crate) struct Push {
    request: v1::PushRequest,
    /// The number of distinct blobs in the image.
    blob_count: usize,
    pub(crate) missing: Vec<String>,
}

impl Push {
    pub(crate) async fn begin(
        name: &str,
        variants: &[ImageVariant],
        daemon: &Daemon,
    ) -> Result<Self, Error> {
        let mut request = v1::PushRequest {
            name: name.to_owned(),
            variants: variants.iter().map(Into::into).collect(),
            node_id: String::new(),
        };
        let mut client = daemon.cluster_images();
        let plan = client.begin_push(request.clone()).await?.into_inner();
        request.node_id = plan.node_id;
        let mut digests: BTreeSet<&String> = BTreeSet::new();
        for variant in variants {
            digests.extend(&variant.layers);
            digests.insert(&variant.config);
        }
        Ok(Self {
            request,
            blob_count: digests.len(),
            missing: plan.missing,
        })
    }

    /// Uploads the missing blobs, which must be among `blobs`, and sets the name. Returns the image's digest.
    pub(crate) async fn finish(
        self,
        blobs: &BTreeMap<String, ArchivedFile>,
        daemon: &Daemon,
        out: &mut Out,
    ) -> Result<String, Error> {
        let mut digests = Self::finish_all(vec![self], blobs, daemon, out).await?;
        Ok(digests.remove(0))
    }

    /// Finishes the pushes together, and returns the digests of their images. A blob that several of them lack is
    /// uploaded once. No name is set unless all uploads succeed.
    pub(crate) async fn finish_all(
        pushes: Vec<Self>,
        blobs: &BTreeMap<String, ArchivedFile>,
        daemon: &Daemon,
        out: &mut Out,
    ) -> Result<Vec<String>, Error> {
        let subject = match pushes.as_slice() {
            [] => return Ok(Vec::new()),
            [only] => only.request.name.clone(),
            several => show::counted(several.len(), "image"),
        };
        let uploads = plan_uploads(&pushes, blobs);
        let total_bytes: u64 = uploads.iter().map(|upload| upload.file.size).sum();

        // The channel has the number of bytes that were read from the blobs. It closes when the uploads have finished.
        let (read_bytes_sender, mut read_bytes) = watch::channel(0);
        let mut progress = Progress::default();
        let show_progress = async {
            while read_bytes.changed().await.is_ok() {
                let percent = *read_bytes.borrow() * 100 / total_bytes.max(1);
                progress.show(&format!("pushing {subject} ({percent} %)"), out);
            }
            Ok(())
        };
        let uploaded = try_join(
            upload_blobs(daemon, &uploads, read_bytes_sender),
            show_progress,
        )
        .await;
        let sent = match uploaded {
            Ok((sent, ())) => sent,
            Err(error) => {
                progress.end(out);
                return Err(error);
            }
        };
        progress.show(
            &format!("copying {subject} to the other nodes that store images"),
            out,
        );
        let responses = together(pushes.iter().map(|push| push.set_name(daemon))).await;
        progress.end(out);

        let mut results = Vec::new();
        for (index, (push, response)) in pushes.iter().zip(responses).enumerate() {
            if let Ok(stored) = &response {
                let blobs = sent.iter().filter(|blob| blob.push_index == index);
                let sizes: Vec<u64> = blobs.map(|blob| blob.bytes).collect();
                push.report(stored, &sizes, out);
            }
            results.push(response);
        }
        let images: Vec<v1::ClusterImage> = results.into_iter().collect::<Result<_, Error>>()?;
        let mut warnings = Vec::new();
        for (push, stored) in pushes.iter().zip(&images) {
            if stored.holders.len() == 1 {
                warnings.push(format!(
                    "only one node has image {} until another one is up; keep it on this machine too",
                    push.request.name
                ));
            }
        }
        if !warnings.is_empty() && daemon.nodes().await?.len() > 1 {
            out.warn(&warnings);
        }
        Ok(images.into_iter().map(|image| image.digest).collect())
    }

    async fn set_name(&self, daemon: &Daemon) -> Result<v1::ClusterImage, Error> {
        let response = daemon
            .cluster_images()
            .finish_push(self.request.clone())
            .await?;
        Ok(response.into_inner())
    }

    /// `sizes` has the number of bytes of each blob that was sent for this push.
    fn report(&self, stored: &v1::ClusterImage, sizes: &[u64], out: &mut Out) {
        let sent_bytes: u64 = sizes.iter().sum();
        out.note(format_args!(
            "pushed {} to {}: sent {} of {} blobs, {}",
            self.request.name,
            show::counted(stored.holders.len(), "node"),
            sizes.len(),
            self.blob_count,
            show::bytes(sent_bytes)
        ));
    }
}

/// A blob on its way to a node.
struct BlobUpload<'a> {
    /// The first push that needs it there.
    push_index: usize,
    node_id: &'a str,
    digest: &'a str,
    file: &'a ArchivedFile,
}

struct SentBlob {
    push_index: usize,
    bytes: u64,
}

/// Returns one upload for each blob and each node that lacks it.
fn plan_uploads<'a>(
    pushes: &'a [Push],
    blobs: &'a BTreeMap<String, ArchivedFile>,
) -> Vec<BlobUpload<'a>> {
    let mut planned = BTreeSet::new();
    let mut uploads = Vec::new();
    for (push_index, push) in pushes.iter().enumerate() {
        let node_id = &push.request.node_id;
        for digest in &push.missing {
            if let Some(file) = blobs.get(digest)
                && planned.insert((node_id, digest))
            {
                uploads.push(BlobUpload {
                    push_index,
                    node_id,
                    digest,
                    file,
                });
            }
        }
    }
    uploads
}

/// Uploads many small blobs or a few large ones at a time. The first failure stops the others.
async fn upload_blobs(
    daemon: &Daemon,
    uploads: &[BlobUpload<'_>],
    read_bytes: watch::Sender<u64>,
) -> Result<Vec<SentBlob>, Error> {
    let room = Semaphore::new(CHUNK_BYTES_IN_FLIGHT_MAX);
    let transfers =
        stream::iter(uploads).map(|upload| upload.send(daemon, &room, read_bytes.clone()));
    transfers.buffer_unordered(CALLS_MAX).try_collect().await
}

impl BlobUpload<'_> {
    /// Waits until `room` has a permit for each byte of one chunk, and uploads the blob.
    async fn send(
        &self,
        daemon: &Daemon,
        room: &Semaphore,
        read_bytes: watch::Sender<u64>,
    ) -> Result<SentBlob, Error> {
        let chunk_bytes =
            u32::try_from(self.file.size.min(CHUNK_BYTES as u64)).expect("a chunk is small");
        let _permits = room
            .acquire_many(chunk_bytes)
            .await
            .expect("it is never closed");
        let first_chunk = v1::BlobChunk {
            digest: self.digest.to_owned(),
            node_id: self.node_id.to_owned(),
            bytes: Vec::new(),
        };
        let bytes = upload_blob(daemon, first_chunk, self.file.clone(), read_bytes).await?;
        Ok(SentBlob {
            push_index: self.push_index,
            bytes,
        })
    }
}

/// Sends `first_chunk`, which names the blob and the node, and then the blob's content. Returns the number of bytes
/// that were sent.
async fn upload_blob(
    daemon: &Daemon,
    first_chunk: v1::BlobChunk,
    file: ArchivedFile,
    read_bytes: watch::Sender<u64>,
) -> Result<u64, Error> {
    let (queue, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let producer =
        tokio::task::spawn_blocking(move || queue_chunks(first_chunk, &file, read_bytes, &queue));
    let mut client = ImageDataClient::new(daemon.transport());
    let mut responses = client
        .put_blob(ReceiverStream::new(chunks))
        .await?
        .into_inner();
    responses.message().await?;
    let sent_bytes = producer.await.map_err(io::Error::from).flatten();
    sent_bytes.map_err(|error| {
        Error::Failed(format!(
            "cannot read a layer: {error}; export the image again"
        ))
    })
}

/// Reads the file as a blob, and puts its chunks into the queue. Returns the number of bytes in those chunks.
///
/// This function blocks. It stops early and without an error if the queue is closed, because the response to the upload
/// then has the reason.
fn queue_chunks(
    first_chunk: v1::BlobChunk,
    file: &ArchivedFile,
    read_bytes: watch::Sender<u64>,
    queue: &mpsc::Sender<v1::BlobChunk>,
) -> io::Result<u64> {
    let mut blob = as_blob(CountingReader {
        inner: file.open()?,
        read_bytes,
    })?;
    let mut queued_bytes = 0;
    let mut chunk = first_chunk;
    while queue.blocking_send(chunk).is_ok() {
        chunk = v1::BlobChunk::default();
        let length = blob
            .by_ref()
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut chunk.bytes)?;
        if length == 0 {
            break;
        }
        queued_bytes += length as u64;
    }
    Ok(queued_bytes)
}

/// Adds the number of bytes that are read through it to a shared counter.
struct CountingReader<R> {
    inner: R,
    read_bytes: watch::Sender<u64>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.read_bytes.send_modify(|total| *total += count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Arc, time::Duration};

    use http_body_util::BodyExt;
    use tokio::{sync::Barrier, time::timeout};
    use tonic::{Status, body::Body};

    use super::*;
    use crate::connect::HttpService;

    fn push(node_id: &str, missing: &[String]) -> Push {
        Push {
            request: v1::PushRequest {
                node_id: node_id.to_owned(),
                ..v1::PushRequest::default()
            },
            blob_count: missing.len(),
            missing: missing.to_vec(),
        }
    }

    fn empty_blobs(count: usize) -> BTreeMap<String, ArchivedFile> {
        let file = ArchivedFile::whole(tempfile::tempfile().unwrap()).unwrap();
        (0..count)
            .map(|number| (number.to_string(), file.clone()))
            .collect()
    }

    #[test]
    fn a_blob_that_several_images_share_goes_to_a_node_once() {
        let blobs = empty_blobs(3);
        let digests: Vec<String> = blobs.keys().cloned().collect();
        let pushes = [
            push("a", &digests[..2]),
            push("a", &digests[1..]),
            push("b", &digests[..1]),
        ];
        let uploads = plan_uploads(&pushes, &blobs);
        let planned: Vec<_> = uploads
            .iter()
            .map(|upload| (upload.push_index, upload.digest))
            .collect();
        assert_eq!(planned, [(0, "0"), (0, "1"), (1, "2"), (2, "0")]);
    }

    #[tokio::test]
    async fn small_blobs_are_in_flight_together() {
        let blobs = empty_blobs(20);
        let all_arrived = Arc::new(Barrier::new(blobs.len()));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let all_arrived = Arc::clone(&all_arrived);
            async move {
                drop(request.into_body().collect().await);
                all_arrived.wait().await;
                Ok::<http::Response<Body>, Infallible>(Status::ok("").into_http())
            }
        });
        let daemon = Daemon::of_service(HttpService::new(service));
        let digests: Vec<String> = blobs.keys().cloned().collect();
        let pushes = [push("a", &digests)];
        let uploads = plan_uploads(&pushes, &blobs);
        let (read_bytes, _progress) = watch::channel(0);
        let sent = timeout(
            Duration::from_mins(1),
            upload_blobs(&daemon, &uploads, read_bytes),
        )
        .await;
        assert_eq!(sent.expect("the uploads overlap").unwrap().len(), 20);
    }
}
