//! `muster volume export`.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};

use muster_proto::v1::{self, volume::State};
use muster_types::show;
use tonic::Streaming;

use super::former;
use super::is_pinned;
use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::progress::Progress,
    out::{Out, Screen},
    sending,
};

/// Write the files of a volume as a tar archive
///
/// The archive has numeric owners, modes, times, links and extended attributes. Stop a database
/// first: files that change during the export may not fit together.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume export shop_db db.tar
  muster volume export shop_db | zstd > db.tar.zst")]
pub struct Args {
    /// Export the copy on this node (default: the current data)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Export former data; VOLUME@ID names one item of `muster volume ls --former`
    #[arg(long)]
    pub former: bool,
    /// Write the archive to this file, like FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    pub output: Option<PathBuf>,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
    /// File for the archive (default: standard output, which - names too)
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let file = args
        .output
        .or(args.file)
        .filter(|file| file != Path::new("-"));
    if file.is_none() && io::stdout().is_terminal() {
        return Err(Error::Usage(
            "standard output is a terminal; name a file, or redirect the archive".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    let node = args.node.as_deref();
    let (request, expected) = if args.former {
        of_former_data(&daemon, &args.name, node, context.out).await?
    } else {
        of_volume(&daemon, &args.name, node, context.out).await?
    };
    let name = args.name.clone();
    let export = Export {
        name: &name,
        expected,
        chunks: daemon.volume_data().export(request).await?.into_inner(),
    };
    let Some(path) = file else {
        export
            .copy(context.out, |bytes, out| out.bytes(bytes))
            .await?;
        return context.out.flush();
    };
    let unwritable = |error: io::Error| {
        Error::Failed(format!(
            "cannot write {}: {error}; choose another file, or make room",
            path.display()
        ))
    };
    // A device or a pipe is written directly.
    if fs::metadata(&path).is_ok_and(|there| !there.is_file()) {
        let mut file = File::create(&path).map_err(unwritable)?;
        return export
            .copy(context.out, |bytes, _| {
                file.write_all(bytes).map_err(unwritable)
            })
            .await;
    }
    // An earlier archive stays until the new one is complete.
    let target = fs::canonicalize(&path)
        .or_else(|_new| std::path::absolute(&path))
        .map_err(unwritable)?;
    let directory = target.parent().unwrap_or(&target);
    let mut file = tempfile::Builder::new()
        .prefix(".muster-export-")
        .tempfile_in(directory)
        .map_err(unwritable)?;
    export
        .copy(context.out, |bytes, _| {
            file.write_all(bytes).map_err(unwritable)
        })
        .await?;
    file.as_file().sync_all().map_err(unwritable)?;
    file.persist(&target)
        .map_err(|failed| unwritable(failed.error))?;
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(unwritable)
}

/// The request, and the expected size of the files.
type ExportSource = (v1::ExportVolumeRequest, Option<u64>);

async fn of_volume(
    daemon: &Daemon,
    name: &str,
    node: Option<&str>,
    out: &mut Out,
) -> Result<ExportSource, Error> {
    let volume = daemon.volume(name).await?;
    let node_id = match node {
        Some(node) => daemon.node(node).await?.id,
        None => node_with_data(&volume)?,
    };
    let expected = volume
        .copies
        .iter()
        .find(|copy| copy.node_id == node_id)
        .and_then(|copy| copy.size_bytes);
    if volume.is_mounted {
        let warning = format!(
            "a task runs with volume {}, so its files may not fit together; stop it first for a consistent archive",
            volume.name
        );
        out.warn(&[warning]);
    }
    let request = v1::ExportVolumeRequest {
        name: volume.name.clone(),
        node_id,
        ..v1::ExportVolumeRequest::default()
    };
    Ok((request, expected))
}

async fn of_former_data(
    daemon: &Daemon,
    name: &str,
    node: Option<&str>,
    out: &mut Out,
) -> Result<ExportSource, Error> {
    let mut items = daemon.former_data_of(name, node, out).await?;
    // `muster status` names this command for them.
    if items.iter().any(|item| item.has_missed_writes) {
        items.retain(|item| item.has_missed_writes);
    }
    let item = former::choose(name, items)?;
    let mut request = v1::ExportVolumeRequest {
        node_id: item.node_id.clone(),
        ..v1::ExportVolumeRequest::default()
    };
    if former::is_copy_of_node(&item) {
        request.name = item.volume;
    } else {
        request.former_of = item.volume;
        request.former_id = item.id;
    }
    Ok((request, item.size_bytes))
}

fn node_with_data(volume: &v1::Volume) -> Result<String, Error> {
    let name = &volume.name;
    match (volume.state(), volume.copies.as_slice()) {
        (State::NodeDown | State::NodeRemoved | State::Superseded | State::Missing, _) => {
            Err(Error::Failed(volume.problem.clone()))
        }
        (State::New, _) => Err(Error::Failed(format!(
            "volume {name} has no data yet; start a task with it first"
        ))),
        _ if is_pinned(volume) && !volume.node_id.is_empty() => Ok(volume.node_id.clone()),
        (_, [only]) => Ok(only.node_id.clone()),
        (_, copies) => {
            let nodes: Vec<&str> = copies.iter().map(|copy| copy.node_name.as_str()).collect();
            Err(Error::Failed(format!(
                "several nodes have volume {name} ({}); choose one with --node",
                nodes.join(", ")
            )))
        }
    }
}

struct Export<'a> {
    name: &'a str,
    /// Size of the files.
    expected: Option<u64>,
    chunks: Streaming<v1::VolumeChunk>,
}

impl Export<'_> {
    async fn copy(
        mut self,
        out: &mut Out,
        mut write: impl FnMut(&[u8], &mut Out) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut progress = Progress::default();
        let mut progress_ticks = sending::progress_ticks();
        let mut received = 0;
        let outcome = loop {
            tokio::select! {
                chunk = self.chunks.message() => match chunk {
                    Ok(Some(chunk)) => {
                        received += chunk.bytes.len() as u64;
                        if let Err(error) = write(&chunk.bytes, out) {
                            break Err(error);
                        }
                    }
                    Ok(None) => break Ok(()),
                    Err(status) => break Err(status.into()),
                },
                _ = progress_ticks.tick() => {
                    let done = match (
                        self.expected.and_then(|expected| (received * 100).checked_div(expected)),
                        out.screen
                    ) {
                        (Some(percent), _) => format!(" ({} %)", percent.min(99)),
                        (None, Screen::Terminal) => format!(" ({})", show::bytes(received)),
                        (None, Screen::Lines) => String::new(),
                    };
                    progress.show(&format!("exporting {}{done}", self.name), out);
                }
            }
        };
        progress.end(out);
        outcome
    }
}
