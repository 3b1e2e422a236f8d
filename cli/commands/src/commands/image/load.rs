//! `muster image load` streams an archive of images to the daemon, which loads it into this host's engine.
//!
//! No other node gets the images. This module does not parse the archive.

use std::{
    io,
    path::{Path, PathBuf},
};

use muster_proto::v1::{self, load_images_response::Message};

use super::pull::daemon_stopped;
use crate::{
    connect::Daemon,
    context::Context,
    environment::InputFile,
    error::Error,
    format::{progress::Progress, text::one_line},
    out::Out,
    sending::{self, FileUpload},
};

/// Load images from an archive into this host's engine
///
/// The archive is a file of `docker save` or an OCI archive. It may be compressed with gzip or zstd,
/// and for Docker Engine also with bzip2 or xz. It waits in the daemon's data directory until it is
/// loaded, so the disk needs room for it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster image load myapp.tar
  docker save myapp:1.0.0 | muster image load -
  ssh host1 docker save myapp:1.0.0 | muster image load -")]
pub struct Args {
    /// Read the images from this file, like FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    pub input: Option<PathBuf>,
    /// File with the images (default: standard input, which - names too)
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
            "standard input is a terminal; name a file, or pipe an archive like \
             `docker save myapp:1.0.0 | muster image load -`"
                .to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    for name in daemon.load_images(&file, source, context.out).await? {
        context.out.line(one_line(&name))?;
    }
    Ok(())
}

impl Daemon {
    /// Loads an archive into the engine of this host, and returns the names of its images.
    pub async fn load_images(
        &self,
        file: &Path,
        source: InputFile,
        out: &mut Out,
    ) -> Result<Vec<String>, Error> {
        let (mut file_upload, messages) =
            FileUpload::begin(source, |bytes| v1::LoadImagesRequest { bytes });
        let mut responses = self.images().load(messages).await?.into_inner();
        let mut progress = Progress::default();
        let mut progress_ticks = sending::progress_ticks();
        let outcome = loop {
            tokio::select! {
                Ok((error, _queue)) = &mut file_upload.failed, if !file_upload.failed.is_terminated() => {
                    break Err(unreadable(file, &error));
                }
                response = responses.message() => match response {
                    Ok(Some(response)) => match response.message {
                        Some(Message::Progress(text)) => progress.show(&text, out),
                        Some(Message::Loaded(loaded)) => break Ok(loaded.names),
                        None => {}
                    },
                    Ok(None) => break Err(daemon_stopped()),
                    Err(status) => break Err(status.into()),
                },
                _ = progress_ticks.tick(), if !file_upload.is_complete() => {
                    file_upload.show(file, &mut progress, out);
                }
            }
        };
        progress.end(out);
        outcome
    }
}

fn unreadable(file: &Path, error: &io::Error) -> Error {
    let next_step = match error.kind() {
        io::ErrorKind::NotFound => "write one with `docker save --output FILE NAME:TAG`",
        io::ErrorKind::IsADirectory => "name a file in it",
        io::ErrorKind::PermissionDenied => "run the command as a user who may read it",
        _ => "check the file and its disk",
    };
    Error::Failed(format!(
        "cannot read {}: {error}; {next_step}",
        file.display()
    ))
}
