//! `muster image push`: sends the blobs that the cluster lacks, and then names the image.

use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
};

use futures_util::future::try_join;
use muster_archive::{ArchivedFile, LocalImage, as_blob};
use muster_proto::v1::{self, image_data_client::ImageDataClient};
use muster_types::{cluster_image::CHUNK_BYTES, parse, show};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::builder::ImageBuilder;
use crate::{
    connect::Daemon, context::Context, error::Error, format::progress::Progress, out::Out,
};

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
    let mut image = LocalImage::default();
    let reference = parse::image(&name).map_err(|error| Error::Usage(error.to_string()))?;
    if reference.digest.is_some() || reference.name == "sha256" {
        return Err(Error::Usage(format!(
            "{name} is a digest or an id, and a push needs a name; push the image as NAME:TAG"
        )));
    }
    let daemon = context.connect().await?;
    for path in &args.archive {
        let file = File::open(if path.as_os_str() == "-" {
            "/dev/stdin".as_ref()
        } else {
            path.as_path()
        });
        let name = name.clone();
        let mut taken = image;
        let added = tokio::task::spawn_blocking(move || {
            taken
                .add(file?, &name)
                .map_err(io::Error::other)
                .map(|()| taken)
        })
        .await
        .map_err(io::Error::from)
        .flatten();
        image = added.map_err(|error| {
            Error::Failed(format!(
                "cannot read {}: {error}; write an archive with \
                 `docker save --output FILE NAME:TAG`",
                path.display()
            ))
        })?;
    }
    for builder in ImageBuilder::installed(context.environment) {
        if image.variants.is_empty() && builder.id(&name).await.is_some() {
            // A builder also finds an image by the beginning of its id, but not with a tag after it.
            if reference.tag.is_none() && builder.id(&format!("{name}:latest")).await.is_none() {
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

/// Returns the digest.
pub(crate) async fn send(
    name: &str,
    image: &LocalImage,
    daemon: &Daemon,
    out: &mut Out,
) -> Result<String, Error> {
    let mut progress = Progress::default();
    let mut client = daemon.cluster_images();
    let mut request = v1::PushRequest {
        name: name.to_owned(),
        variants: image.variants.iter().map(Into::into).collect(),
        node_id: String::new(),
    };
    let begun = client.begin_push(request.clone()).await?.into_inner();
    let missing: Vec<_> = begun
        .missing
        .iter()
        .filter_map(|digest| image.blobs.get_key_value(digest))
        .collect();
    let total = missing.iter().map(|(_, file)| file.size).sum::<u64>();
    let (read, mut position) = watch::channel(0);
    request.node_id = begun.node_id;
    let uploads = async {
        let read = read;
        let mut sent = 0;
        for (digest, file) in &missing {
            let first = v1::BlobChunk {
                digest: (*digest).clone(),
                node_id: request.node_id.clone(),
                bytes: Vec::new(),
            };
            sent += upload(daemon, first, (*file).clone(), read.clone()).await?;
        }
        Ok::<_, Error>(sent)
    };
    let shown = async {
        while position.changed().await.is_ok() {
            progress.show(
                &format!(
                    "pushing {name} ({} %)",
                    *position.borrow() * 100 / total.max(1)
                ),
                out,
            );
        }
        Ok(())
    };
    let pushed = match try_join(uploads, shown).await {
        Ok((sent, ())) => {
            progress.show(&format!("copying {name} to its holders"), out);
            client
                .finish_push(request)
                .await
                .map(|stored| (sent, stored.into_inner()))
                .map_err(Error::from)
        }
        Err(error) => Err(error),
    };
    progress.end(out);
    let (sent, stored) = pushed?;
    out.note(format_args!(
        "pushed {name} to {}: sent {} of {} blobs, {}",
        show::counted(stored.holders.len(), "node"),
        missing.len(),
        image.blobs.len(),
        show::bytes(sent)
    ));
    if stored.holders.len() == 1 && daemon.nodes().await?.len() > 1 {
        out.warn(&[format!(
            "only one node has image {name} until another one is up; keep it on this machine too"
        )]);
    }
    Ok(stored.digest)
}

struct CountingReader<R>(R, watch::Sender<u64>);

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0
            .read(buffer)
            .inspect(|count| self.1.send_modify(|sum| *sum += *count as u64))
    }
}

/// Returns the number of bytes that were sent.
async fn upload(
    daemon: &Daemon,
    mut chunk: v1::BlobChunk,
    file: ArchivedFile,
    read: watch::Sender<u64>,
) -> Result<u64, Error> {
    let (sender, chunks) = mpsc::channel(4);
    let compressor = tokio::task::spawn_blocking(move || {
        let mut input = as_blob(CountingReader(file.open()?, read))?;
        let mut sent = 0;
        while sender.blocking_send(std::mem::take(&mut chunk)).is_ok()
            && input
                .by_ref()
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut chunk.bytes)?
                > 0
        {
            sent += chunk.bytes.len() as u64;
        }
        io::Result::Ok(sent)
    });
    ImageDataClient::new(daemon.transport())
        .put_blob(ReceiverStream::new(chunks))
        .await?
        .into_inner()
        .message()
        .await?;
    compressor
        .await
        .map_err(io::Error::from)
        .flatten()
        .map_err(|error| {
            Error::Failed(format!(
                "cannot read a layer: {error}; export the image again"
            ))
        })
}
