//! `muster image push` sends an image from the user's machine to the cluster. Deployments call `send` for the same
//! purpose.
//!
//! A push has three steps. `BeginPush` returns the blobs that the cluster lacks, and the node that is to receive them.
//! Those blobs are uploaded one after another. `FinishPush` then copies them to the other nodes that hold the image,
//! and sets the name. A push that fails before the last step leaves the name as it was.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use futures_util::future::try_join;
use muster_archive::{ArchivedFile, LocalImage, as_blob};
use muster_proto::v1::{self, image_data_client::ImageDataClient};
use muster_types::{
    cluster_image::{CHUNK_BYTES, ImageVariant},
    parse, show,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::builder::ImageBuilder;
use crate::{
    connect::Daemon, context::Context, error::Error, format::progress::Progress, out::Out,
};

/// Maximum number of chunks of a blob that wait to be sent.
const QUEUED_CHUNKS_MAX: usize = 4;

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
        let request = self.request;
        let name = request.name.clone();
        let mut progress = Progress::default();
        let mut client = daemon.cluster_images();
        let missing_blobs: Vec<_> = self
            .missing
            .iter()
            .filter_map(|digest| blobs.get_key_value(digest))
            .collect();
        let total_bytes = missing_blobs.iter().map(|(_, file)| file.size).sum::<u64>();

        // The channel has the number of bytes that were read from the blobs. It closes when the uploads have finished.
        let (read_bytes_sender, mut read_bytes) = watch::channel(0);
        let uploads = upload_blobs(daemon, &request.node_id, &missing_blobs, read_bytes_sender);
        let show_progress = async {
            while read_bytes.changed().await.is_ok() {
                let percent = *read_bytes.borrow() * 100 / total_bytes.max(1);
                progress.show(&format!("pushing {name} ({percent} %)"), out);
            }
            Ok(())
        };
        let uploaded = try_join(uploads, show_progress).await;
        let pushed = match uploaded {
            Ok((sent_bytes, ())) => {
                progress.show(
                    &format!("copying {name} to the other nodes that store images"),
                    out,
                );
                match client.finish_push(request).await {
                    Ok(response) => Ok((sent_bytes, response.into_inner())),
                    Err(status) => Err(Error::from(status)),
                }
            }
            Err(error) => Err(error),
        };
        progress.end(out);
        let (sent_bytes, stored) = pushed?;
        out.note(format_args!(
            "pushed {name} to {}: sent {} of {} blobs, {}",
            show::counted(stored.holders.len(), "node"),
            missing_blobs.len(),
            self.blob_count,
            show::bytes(sent_bytes)
        ));
        if stored.holders.len() == 1 && daemon.nodes().await?.len() > 1 {
            out.warn(&[format!(
            "only one node has image {name} until another one is up; keep it on this machine too"
        )]);
        }
        Ok(stored.digest)
    }
}

/// Uploads the blobs to a node, one after another. Each blob is a digest and its file. Returns the number of bytes that
/// were sent.
async fn upload_blobs(
    daemon: &Daemon,
    node_id: &str,
    blobs: &[(&String, &ArchivedFile)],
    read_bytes: watch::Sender<u64>,
) -> Result<u64, Error> {
    let mut sent_bytes = 0;
    for &(digest, file) in blobs {
        let first_chunk = v1::BlobChunk {
            digest: digest.clone(),
            node_id: node_id.to_owned(),
            bytes: Vec::new(),
        };
        sent_bytes += upload_blob(daemon, first_chunk, file.clone(), read_bytes.clone()).await?;
    }
    Ok(sent_bytes)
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
