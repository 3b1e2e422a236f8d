//! `muster volume export` receives a tar archive of a volume from the node that has the data, and writes it to a file
//! or to standard output.
//!
//! A regular file is replaced atomically, so a failed export leaves an existing archive as it was. The archive is never
//! written to a terminal. With `--from`, the archive is that of a [temporary copy](super::backup_copy) of a backup.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};

use muster_proto::v1::{self, volume::State};
use muster_types::show;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

use super::{backup_copy::BackupCopy, former, is_pinned};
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
/// first: files that change during the export may not fit together. With --from, the files come from a
/// backup. A node restores them to a temporary volume, which is removed afterwards.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume export shop_db db.tar
  muster volume export shop_db | zstd > db.tar.zst
  muster volume export shop_uploads --from latest --path 2027/invoice.pdf | tar -xO > invoice.pdf")]
pub struct Args {
    /// Export the copy on this node (default: the current data); with --from, restore to this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Export former data; VOLUME@ID names one item of `muster volume ls --former`
    #[arg(long)]
    pub former: bool,
    /// Export a backup: an id from `muster volume backups`, or latest
    #[arg(
        long,
        value_name = "BACKUP",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub from: Option<String>,
    /// Export only this file or directory of the backup; the path begins at the root of the volume
    #[arg(long, value_name = "PATH", requires = "from")]
    pub path: Option<String>,
    /// Store of the backup (default: the volume's, or the only one)
    #[arg(long, value_name = "STORE", requires = "from")]
    pub store: Option<String>,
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
    crate::flags::apart(
        ("--former", args.former),
        &[("--from", args.from.is_some())],
    )?;
    let file = args
        .output
        .as_deref()
        .or(args.file.as_deref())
        .filter(|file| *file != Path::new("-"));
    if file.is_none() && io::stdout().is_terminal() {
        return Err(Error::Usage(
            "standard output is a terminal; name a file, or redirect the archive".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    if args.from.is_some() {
        return export_backup(&daemon, &args, file, context).await;
    }
    let node = args.node.as_deref();
    let source = if args.former {
        find_former_data(&daemon, &args.name, node, context.out).await?
    } else {
        find_volume_data(&daemon, &args.name, node, context.out).await?
    };
    write_archive(&daemon, &args.name, source, file, context.out).await
}

/// Exports a temporary copy of a backup, and removes that copy however the export ends.
async fn export_backup(
    daemon: &Daemon,
    args: &Args,
    file: Option<&Path>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let backup_id = args.from.clone().filter(|backup| backup != "latest");
    let request = v1::RestoreVolumeRequest {
        name: args.name.clone(),
        store: args.store.clone().unwrap_or_default(),
        backup_id: backup_id.unwrap_or_default(),
        node: args.node.clone().unwrap_or_default(),
        ..v1::RestoreVolumeRequest::default()
    };
    let copy = BackupCopy::begin(daemon, request, args.path.as_deref()).await?;
    let export = async {
        copy.wait(daemon, context).await?;
        let source = find_volume_data(daemon, &copy.name, None, context.out).await?;
        write_archive(daemon, &args.name, source, file, context.out).await
    };
    let outcome = tokio::select! {
        outcome = export => outcome,
        _ = interrupt.recv() => Err(Error::Failed("interrupted".to_owned())),
        _ = terminate.recv() => Err(Error::Failed("terminated".to_owned())),
    };
    context.out.leave_live(&[]);
    copy.remove(daemon, context.out).await;
    outcome
}

/// Receives the archive, and writes it to `file`, or else to standard output.
async fn write_archive(
    daemon: &Daemon,
    name: &str,
    source: ExportSource,
    file: Option<&Path>,
    out: &mut Out,
) -> Result<(), Error> {
    let response = daemon.volume_data().export(source.request).await?;
    let export = Export {
        name,
        expected_bytes: source.size_bytes,
        chunks: response.into_inner(),
    };
    let Some(path) = file else {
        export.copy(out, |bytes, out| out.bytes(bytes)).await?;
        return out.flush();
    };
    let is_device_or_pipe = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    if is_device_or_pipe {
        write_directly(export, path, out).await
    } else {
        write_atomically(export, path, out).await
    }
}

async fn write_directly(export: Export<'_>, path: &Path, out: &mut Out) -> Result<(), Error> {
    let to_error = |error| unwritable(path, &error);
    let mut file = File::create(path).map_err(to_error)?;
    export
        .copy(out, |bytes, _| file.write_all(bytes).map_err(to_error))
        .await
}

/// Writes a temporary file beside the target, and renames it once the archive is complete and on the disk.
async fn write_atomically(export: Export<'_>, path: &Path, out: &mut Out) -> Result<(), Error> {
    let to_error = |error| unwritable(path, &error);
    // If the path is a symbolic link, the file behind it is replaced. A new file has no canonical path yet.
    let target = fs::canonicalize(path)
        .or_else(|_| std::path::absolute(path))
        .map_err(to_error)?;
    let directory = target.parent().unwrap_or(&target);
    let mut file = tempfile::Builder::new()
        .prefix(".muster-export-")
        .tempfile_in(directory)
        .map_err(to_error)?;
    export
        .copy(out, |bytes, _| file.write_all(bytes).map_err(to_error))
        .await?;
    file.as_file().sync_all().map_err(to_error)?;
    file.persist(&target)
        .map_err(|failure| to_error(failure.error))?;
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(to_error)
}

fn unwritable(path: &Path, error: &io::Error) -> Error {
    Error::Failed(format!(
        "cannot write {}: {error}; choose another file, or make room",
        path.display()
    ))
}

/// The data to export.
struct ExportSource {
    request: v1::ExportVolumeRequest,
    /// The size of the files, if the node has measured it.
    size_bytes: Option<u64>,
}

/// Selects the volume's copy on `node`, or its current data if no node is named.
async fn find_volume_data(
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
    let size_bytes = volume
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
    Ok(ExportSource {
        request,
        size_bytes,
    })
}

/// Selects the item of former data that `name` refers to.
async fn find_former_data(
    daemon: &Daemon,
    name: &str,
    node: Option<&str>,
    out: &mut Out,
) -> Result<ExportSource, Error> {
    let mut items = daemon.former_data_of(name, node, out).await?;
    // `muster status` recommends this command for data with missed writes, so that data is preferred.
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
    Ok(ExportSource {
        request,
        size_bytes: item.size_bytes,
    })
}

/// Returns the id of the node to export from if the user has named none.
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
        (_, [only_copy]) => Ok(only_copy.node_id.clone()),
        (_, copies) => {
            let nodes: Vec<&str> = copies.iter().map(|copy| copy.node_name.as_str()).collect();
            Err(Error::Failed(format!(
                "several nodes have volume {name} ({}); choose one with --node",
                nodes.join(", ")
            )))
        }
    }
}

/// An archive that a node is sending.
struct Export<'a> {
    name: &'a str,
    /// The size of the files, if it is known. The archive is slightly larger.
    expected_bytes: Option<u64>,
    chunks: Streaming<v1::VolumeChunk>,
}

impl Export<'_> {
    /// Passes each chunk of the archive to `write`, and shows the progress meanwhile.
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
                    let line = self.progress_line(received, out.screen);
                    progress.show(&line, out);
                }
            }
        };
        progress.end(out);
        outcome
    }

    fn progress_line(&self, received_bytes: u64, screen: Screen) -> String {
        let name = self.name;
        let percent = self
            .expected_bytes
            .and_then(|expected_bytes| (received_bytes * 100).checked_div(expected_bytes));
        match (percent, screen) {
            (Some(percent), _) => format!("exporting {name} ({} %)", percent.min(99)),
            (None, Screen::Terminal) => {
                format!("exporting {name} ({})", show::bytes(received_bytes))
            }
            (None, Screen::Lines) => format!("exporting {name}"),
        }
    }
}
