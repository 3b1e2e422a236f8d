//! Relays the datagrams of one client between a task on this node and the node that the client has contacted.
//!
//! The two nodes exchange the datagrams as frames on a stream. An error of the stream closes the flow. An error of the
//! task's socket does not, because UDP may lose datagrams anyway.

use std::io;

use tokio::{io::split, net::UdpSocket};

use super::{frame, socket::receive_from_task};
use crate::{nodes::Stream, rotation::BackendClaim};

/// Relays datagrams in both directions. `claim` is the flow's claim on the task, and signals when to stop.
///
/// The function returns in three cases:
///
/// - The task is about to stop. The result is `Ok`, and the other node sends the next datagrams to another task.
/// - The port is no longer published, or leads to another service or container port. The result is `Ok`.
/// - The stream fails, or the other node closes it. The result is an error in both cases.
pub(crate) async fn serve(
    stream: Stream,
    task: &UdpSocket,
    claim: &BackendClaim,
) -> io::Result<()> {
    let (mut reader, mut writer) = split(stream);
    let to_task = async {
        loop {
            let bytes = frame::read(&mut reader).await?;
            // A failed send drops this datagram. The usual cause is an ICMP error for an earlier datagram, for example
            // because the task does not listen yet.
            let _ = task.send(&bytes).await;
        }
    };
    let from_task = async {
        loop {
            // A receive can report an ICMP error too. The kernel reports each one only once, so the next receive waits
            // and the loop does not spin.
            if let Ok(bytes) = receive_from_task(task).await {
                frame::write(&mut writer, &bytes).await?;
            }
        }
    };
    tokio::select! {
        () = claim.leaving.cancelled() => Ok(()),
        () = claim.unpublished.cancelled() => Ok(()),
        finished = to_task => finished,
        finished = from_task => finished,
    }
}
