//! One client's datagrams, at the task's node, which gets them from another node.

use std::io;

use tokio::{io::split, net::UdpSocket};

use super::{frame, socket::receive_from_task};
use crate::{nodes::Stream, rotation::BackendClaim};

/// Returns when the other node closes the flow, or as soon as the task is about to stop. The other node
/// then sends the client's next datagrams to another task.
pub(crate) async fn serve(
    stream: Stream,
    task: &UdpSocket,
    lease: &BackendClaim,
) -> io::Result<()> {
    let (mut reader, mut writer) = split(stream);
    let up = async {
        loop {
            let bytes = frame::read(&mut reader).await?;
            // An error is a report that an earlier datagram was not accepted.
            let _ = task.send(&bytes).await;
        }
    };
    let down = async {
        loop {
            if let Ok(bytes) = receive_from_task(task).await {
                frame::write(&mut writer, &bytes).await?;
            }
        }
    };
    tokio::select! {
        () = lease.leaving.cancelled() => Ok(()),
        () = lease.unpublished.cancelled() => Ok(()),
        finished = up => finished,
        finished = down => finished,
    }
}
