//! `muster volume import` fills a volume from a tar archive.
//!
//! The import has three steps. The leader checks the request and chooses a node. The archive is uploaded to that node,
//! which keeps it apart from the volume. A second request then makes the upload the volume's data. An import that fails
//! before this last request leaves the volume's data unchanged.

use std::{
    io,
    path::{Path, PathBuf},
};

use futures_util::{StreamExt, stream};
use muster_proto::v1::{self, replace_volume_request::Source};

use super::replace::{replace, replace_request};
use crate::{
    connect::Daemon,
    context::Context,
    environment::InputFile,
    error::Error,
    format::progress::Progress,
    out::Out,
    sending::{self, FileUpload},
};

/// Fill a volume from a tar archive
///
/// The archive may be compressed with gzip or zstd. The volume changes only when the whole archive
/// is on the node's disk. No task may run with the volume. One that waits for it starts afterwards.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume import shop_db db.tar
  tar -c -C /srv/uploads . | muster volume import --node host2 uploads")]
pub struct Args {
    /// Node for the data (default: the volume's node, or else this one)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Import even if the volume has data; that becomes former data
    #[arg(short, long)]
    pub force: bool,
    /// Read the archive from this file, like FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    pub input: Option<PathBuf>,
    /// Name of the volume, which is created if it does not exist
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// File with the archive (default: standard input, which - names too)
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let file = args.input.or(args.file).unwrap_or_else(|| "-".into());
    let source = context
        .environment
        .open(&file)
        .map_err(|error| unreadable(&file, &error))?;
    if source.is_terminal {
        return Err(Error::Usage(
            "standard input is a terminal; name a file, or pipe a tar archive into the command"
                .to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    // The argument may be an id, but the node knows the volume only by its name.
    let existing_volume = daemon
        .list_volumes(vec![args.name.clone()], false)
        .await?
        .pop();
    let name = existing_volume.map_or(args.name, |volume| volume.name);
    let mut request = v1::ReplaceVolumeRequest {
        force: args.force,
        default_node: daemon.own_node_id().await?.unwrap_or_default(),
        ..replace_request(&name, args.node, Source::Upload)
    };
    // Without an upload id, the request only checks the import and chooses the node.
    request.node = replace(&daemon, &request, context.out).await?.node_id;
    let first_message = v1::UploadVolumeRequest {
        name: name.clone(),
        node_id: request.node.clone(),
        bytes: Vec::new(),
    };
    request.upload_id = upload(&daemon, first_message, &file, source, context.out).await?;
    let response = replace(&daemon, &request, context.out).await?;
    context.out.line(format_args!(
        "volume {name} is imported on node {}",
        response.node_name
    ))
}

/// Sends `first_message`, which names the volume and the node, and then the archive. Returns the id of the upload.
async fn upload(
    daemon: &Daemon,
    first_message: v1::UploadVolumeRequest,
    file: &Path,
    source: InputFile,
    out: &mut Out,
) -> Result<String, Error> {
    let (mut file_upload, messages) = FileUpload::begin(source, |bytes| v1::UploadVolumeRequest {
        bytes,
        ..Default::default()
    });
    let mut responses = daemon
        .volume_data()
        .upload(stream::iter([first_message]).chain(messages))
        .await?
        .into_inner();
    let mut progress = Progress::default();
    let mut progress_ticks = sending::progress_ticks();
    let outcome = loop {
        tokio::select! {
            Ok((error, _queue)) = &mut file_upload.failed,
                if !file_upload.failed.is_terminated() => break Err(unreadable(file, &error)),
            response = responses.message() => break match response {
                Ok(Some(response)) => Ok(response.upload_id),
                Ok(None) => Err(upload_interrupted()),
                Err(status) => Err(status.into()),
            },
            _ = progress_ticks.tick() => file_upload.show(file, &mut progress, out),
        }
    };
    progress.end(out);
    outcome
}

fn upload_interrupted() -> Error {
    Error::Failed("the upload has broken off, and the volume is unchanged; try again".to_owned())
}

fn unreadable(file: &Path, error: &io::Error) -> Error {
    Error::Failed(format!(
        "cannot read {}: {error}; name a tar archive, such as one of `muster volume export`",
        file.display()
    ))
}
