//! Streams a backup of the cluster.

use futures_util::StreamExt as _;
use muster_core::state::State;
use muster_proto::v1;
use muster_raft::storage::backup;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::ClusterApi;
use crate::api::Streamed;

/// Maximum chunks of a backup between the writer and the connection.
const PIECES_WAITING_MAX: usize = 4;

impl ClusterApi {
    pub(in crate::api) async fn stream_backup(&self) -> Result<Streamed<v1::BackupChunk>, Status> {
        self.handle.up_to_date().await?;
        let place = self.handle.streams.admit()?;
        let (out, pieces) = mpsc::channel(PIECES_WAITING_MAX);
        let state = self.handle.replica.read(State::clone);
        let key = self.handle.config.cluster_key.clone();
        let now = self.handle.platform.clock.now();
        // The task exits when the stream closes, because sending then fails.
        tokio::task::spawn_blocking(move || {
            if let Err(why) =
                backup::write(backup::ChunkWriter::new(out.clone()), &state, &key, now)
            {
                tracing::info!(error = %why, "a backup broke off");
                // The receiver must not take the backup for complete. If the stream has closed,
                // there is no receiver and the error is dropped.
                let _ = out.blocking_send(Err(why));
            }
            drop(place);
        });
        let chunks = ReceiverStream::new(pieces).map(|piece| match piece {
            Ok(bytes) => Ok(v1::BackupChunk { bytes }),
            Err(why) => Err(Status::internal(format!(
                "the backup broke off ({why}); take it again"
            ))),
        });
        Ok(Box::pin(self.handle.streams.until_stopped(chunks)))
    }
}
