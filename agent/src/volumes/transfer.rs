//! Exports and imports the data of this node's volumes as tar archives.
//!
//! The daemon serves these calls at its port, and accepts them only from managers. An export does not change the data.
//! An upload is unpacked beside the volume's data, which stays as it is until a claim names the upload. An upload that
//! fails is removed.

use std::{
    fs,
    io::{self, BufReader, BufWriter, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use bytes::{Buf, Bytes};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_images::directory;
use muster_proto::{
    v1::{self, node_volume_data_server::NodeVolumeData},
    volume_process::SET_ASIDE,
};
use muster_types::{id::UploadId, mount::VolumeOptions, validate};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    Volumes, blocking, directory::VolumeDirectory, disk_error, former::FormerPlace,
    writers::Purpose,
};
use crate::{
    containers::{Containers, rejected},
    executor::volumes::VolumeStore,
};

/// Maximum size of one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of messages that wait for the connection or for the disk.
const CHUNKS_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct VolumeData {
    pub(crate) volumes: Volumes,
    /// Used to check that a caller is a manager.
    pub(crate) containers: Containers,
}

#[tonic::async_trait]
impl NodeVolumeData for VolumeData {
    type ExportStream = ReceiverStream<Result<v1::VolumeChunk, Status>>;
    type UploadStream = BoxStream<'static, Result<v1::UploadVolumeResponse, Status>>;

    async fn export(
        &self,
        request: Request<v1::ExportVolumeRequest>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        self.containers.manager(&request)?;
        let v1::ExportVolumeRequest {
            name,
            former_id,
            former_of,
            ..
        } = request.into_inner();
        let name = if former_id.is_empty() {
            name
        } else {
            former_of
        };
        if name.is_empty() {
            return Err(Status::failed_precondition(
                "the request names no volume; to export former data, upgrade the manager that you are connected to",
            ));
        }
        let (path, volume_directory) = self.find_exported(&name, &former_id).await?;
        if path.is_file() {
            return Err(Status::failed_precondition(format!(
                "{name} is a single file; copy it from its host"
            )));
        }
        let (chunks, stream) = mpsc::channel(CHUNKS_MAX);
        std::thread::spawn(move || {
            let output = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks.clone()));
            if let Err(error) = directory::export(&path, &SET_ASIDE, output) {
                let text = format!("volume {name} cannot be read: {}", disk_error(&error));
                let _ = chunks.blocking_send(Err(Status::failed_precondition(text)));
            } else if let Some(volume_directory) = volume_directory {
                // The user now has a copy of any writes that the current data lacks.
                volume_directory.dismiss_missed_writes(&path);
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn upload(
        &self,
        request: Request<Streaming<v1::UploadVolumeRequest>>,
    ) -> Result<Response<Self::UploadStream>, Status> {
        self.containers.manager(&request)?;
        // The upload runs in its own task, so it cleans up even if the caller disconnects.
        let upload = tokio::spawn(self.clone().receive(request.into_inner()));
        let response = async {
            upload
                .await
                .map_err(|error| Status::internal(error.to_string()))?
        };
        Ok(Response::new(stream::once(response).boxed()))
    }
}

impl VolumeData {
    /// Takes the connection of a move or a standby from another node.
    pub fn accept(&self, node: muster_types::id::NodeId, connection: crate::dial::Stream) {
        let expected = self.volumes.expected.clone();
        tokio::spawn(expected.accept(node, connection, self.volumes.grants.clone()));
    }

    fn store(&self, name: &str) -> Result<&dyn VolumeStore, Status> {
        validate::volume_or_path(name)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.volumes.executor.volumes().ok_or_else(|| {
            Status::failed_precondition(
                "the node simulates its containers, and has no data; choose another node",
            )
        })
    }

    /// Returns the path of the files, and the volume's directory if they are in it or beside it.
    async fn find_exported(
        &self,
        name: &str,
        former_id: &str,
    ) -> Result<(PathBuf, Option<VolumeDirectory>), Status> {
        let store = self.store(name)?;
        if former_id.is_empty() {
            let opened = self.volumes.open(store, name).await;
            let directory = opened.map_err(|error| rejected(&error))?.ok_or_else(|| {
                Status::not_found(format!(
                    "the node has no volume {name}, or one with a driver or options; \
                     `muster volume inspect --pretty {name}` shows where it is"
                ))
            })?;
            return Ok((directory.data().to_owned(), Some(directory)));
        }
        let missing = || {
            Status::not_found(format!(
                "the node has no such former data of volume {name}; `muster volume ls --former` lists it"
            ))
        };
        let id = former_id.parse().map_err(|_invalid| missing())?;
        let former = self.volumes.find_former(store, name, id).await;
        let former = former.map_err(|error| rejected(&error))?;
        match former.ok_or_else(missing)? {
            FormerPlace::Beside(directory, path) => Ok((path, Some(directory))),
            FormerPlace::Removed(item) => Ok((item.data(), None)),
        }
    }

    /// Unpacks an archive beside the data of the volume that its first message names, and returns the id of the upload.
    async fn receive(
        self,
        mut messages: Streaming<v1::UploadVolumeRequest>,
    ) -> Result<v1::UploadVolumeResponse, Status> {
        let v1::UploadVolumeRequest { name, bytes, .. } =
            messages.message().await?.unwrap_or_default();
        let store = self.store(&name)?;
        let written = [(name.clone(), self.volumes.on_host.storage(&name))];
        self.volumes
            .check_writers(&written, Purpose::Replacement)
            .await
            .map_err(|error| rejected(&error))?;
        let existed = self
            .volumes
            .open(store, &name)
            .await
            .map_err(|error| rejected(&error))?
            .is_some();
        let directory = self
            .volumes
            .open_to_replace(store, &name, &VolumeOptions::default())
            .await;
        let directory = directory
            .map_err(|error| rejected(&error))?
            .ok_or_else(|| remote_volume_error(&name))?;
        let id = UploadId::from_bits(rand::random());

        let (chunks, waiting) = mpsc::channel(CHUNKS_MAX);
        let input = ChunkReader {
            chunk: bytes.into(),
            waiting,
        };
        let target = directory.upload(id);
        let mut unpacked = std::pin::pin!(blocking(move || unpack(input, &target)));
        // A broken connection truncates the archive, which fails the upload.
        let forwarded = async move {
            while let Ok(Some(message)) = messages.message().await
                && chunks.send(message.bytes).await.is_ok()
            {}
        };
        let unpacked = tokio::select! {
            unpacked = &mut unpacked => unpacked,
            () = forwarded => unpacked.await,
        };
        if let Err(error) = unpacked.map_err(|error| rejected(&error))? {
            if !existed
                && blocking(move || directory.is_unused())
                    .await
                    .unwrap_or(false)
            {
                let _ = store.remove(&name).await;
            }
            return Err(unpack_error(&name, &error));
        }
        // A writer may have started during the upload.
        let checks = async {
            self.volumes
                .check_writers(&written, Purpose::Replacement)
                .await?;
            let copy = Some(directory.upload(id));
            self.volumes.check_swap(&name, &directory, copy).await
        };
        if let Err(error) = checks.await {
            let _ = blocking(move || fs::remove_dir_all(directory.upload(id))).await;
            return Err(rejected(&error));
        }
        Ok(v1::UploadVolumeResponse {
            upload_id: id.to_string(),
        })
    }
}

fn unpack_error(name: &str, error: &io::Error) -> Status {
    let reason = match error.kind() {
        ErrorKind::UnexpectedEof => {
            "the archive ends early; check the file, or export it again".to_owned()
        }
        ErrorKind::InvalidData => format!(
            "the archive is not usable: {error}; make one with `muster volume export VOLUME`, or \
             with `tar -c -C DIRECTORY .`"
        ),
        _ => format!("the archive cannot be unpacked: {}", disk_error(error)),
    };
    Status::failed_precondition(format!("volume {name} is unchanged, because {reason}"))
}

/// Unpacks the archive to `target`, and removes that again after a failure. Blocks.
fn unpack(input: ChunkReader, target: &Path) -> io::Result<()> {
    let unpacked = directory::import(BufReader::new(input), target);
    if unpacked.is_err() {
        let _ = fs::remove_dir_all(target);
    }
    unpacked
}

fn remote_volume_error(name: &str) -> Status {
    Status::failed_precondition(format!(
        "volume {name} has a driver or options; use the tools of its storage instead"
    ))
}

/// Sends what a blocking thread writes as the messages of an export.
struct ChunkWriter(mpsc::Sender<Result<v1::VolumeChunk, Status>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0
            .blocking_send(Ok(v1::VolumeChunk {
                bytes: bytes.to_vec(),
            }))
            .map_err(|_gone| ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lets a blocking thread read the messages of an upload.
struct ChunkReader {
    chunk: Bytes,
    waiting: mpsc::Receiver<Vec<u8>>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.waiting.blocking_recv() {
                Some(chunk) => self.chunk = chunk.into(),
                None => return Ok(0),
            }
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
