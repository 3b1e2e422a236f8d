//! Messages between the daemon and its network process, over a Unix socket.
//!
//! Both directions are level-triggered: each message has the whole state of its sender. A message is
//! a length of 4 bytes and JSON. The ingress process uses the same framing.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use muster_types::id::{NetworkId, TaskId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::view::View;

/// Maximum size of a message. It fits networks with many thousands of tasks.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;

/// Maximum number of repairs in a message. One check of the host rarely finds more.
const REPAIRS_MAX: usize = 16;

/// Request from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DaemonRequest {
    /// Acts on this view until the next one. `number` grows with every view and every request to
    /// check the host again.
    Follow { number: u64, view: Arc<View> },
    /// Exits and leaves everything as it is, because another process has taken over.
    #[serde(rename = "End")]
    Exit,
}

/// State of the node's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Identifies the executable of the process.
    pub(crate) program: String,
    /// Number of the last view that was carried out.
    pub number: u64,
    /// Networks that containers can be attached to.
    pub ready: BTreeSet<NetworkId>,
    /// Reasons why networks do not work completely, each with the next step.
    pub problems: BTreeMap<NetworkId, String>,
    /// Reasons why names or traffic between hosts fail, each with the next step.
    pub other_problems: Vec<String>,
    /// Those of the other problems that are caused by this host's settings.
    pub host_problems: Vec<String>,
    /// Number of connections that hold up each leaving task.
    pub connections: BTreeMap<TaskId, usize>,
    /// Leaving tasks that get no new connections, and whose address carries none for other tasks.
    #[serde(default)]
    pub out_of_rotation: BTreeSet<TaskId>,
    pub(crate) repairs: Repairs,
}

/// The latest things that the process has repaired, for the daemon's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repairs {
    /// Number of all repairs since the process began.
    count: usize,
    /// Sentences about the last ones.
    latest: VecDeque<String>,
}

impl Repairs {
    pub(crate) fn note(&mut self, sentences: Vec<String>) {
        for sentence in sentences {
            tracing::info!("repaired: {sentence}");
            self.count += 1;
            self.latest.push_back(sentence);
            if self.latest.len() > REPAIRS_MAX {
                self.latest.pop_front();
            }
        }
    }

    /// Returns the sentences that an earlier state of the same process lacks.
    pub(crate) fn since(&self, earlier: &Self) -> impl Iterator<Item = &String> {
        let new = self.count.saturating_sub(earlier.count);
        self.latest
            .iter()
            .skip(self.latest.len().saturating_sub(new))
    }
}

/// The part of [`Status`] that processes of all versions report.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct BriefStatus {
    pub(crate) program: String,
    /// Zero until the process has carried out a view.
    pub(crate) number: u64,
}

pub(crate) fn socket(dir: &Path) -> PathBuf {
    dir.join("network.sock")
}

/// Socket that takes the connections of other nodes.
pub(crate) fn peers_socket(dir: &Path) -> PathBuf {
    dir.join("network-peers.sock")
}

/// Identifies the executable of this process, also after the file was replaced. The daemon replaces a
/// process of another file.
#[must_use]
pub fn program() -> String {
    use std::os::unix::fs::MetadataExt;

    std::fs::metadata("/proc/self/exe").map_or_else(
        |_| String::new(),
        |file| {
            format!(
                "{}:{}:{}:{}",
                file.dev(),
                file.ino(),
                file.size(),
                file.mtime_nsec()
            )
        },
    )
}

pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let text = serde_json::to_vec(message).map_err(io::Error::other)?;
    let length = u32::try_from(text.len())
        .ok()
        .filter(|length| *length <= MESSAGE_BYTES_MAX)
        .ok_or_else(|| io::Error::other("the message is too long"))?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&text).await?;
    stream.flush().await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    parse(&receive_text(stream).await?)
}

pub fn parse<T: DeserializeOwned>(text: &[u8]) -> io::Result<T> {
    serde_json::from_slice(text).map_err(io::Error::other)
}

pub(crate) async fn receive_text(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too long"));
    }
    let mut text = Vec::new();
    stream.take(length.into()).read_to_end(&mut text).await?;
    if text.len() < usize::try_from(length).unwrap_or(usize::MAX) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use muster_types::id::NodeId;

    use super::*;

    #[tokio::test]
    async fn messages_arrive_as_they_were_sent() {
        let (mut here, mut there) = tokio::io::duplex(64);
        let order = DaemonRequest::Follow {
            number: 7,
            view: Arc::new(View::empty(NodeId::from_bits(1))),
        };
        let (sent, received) = tokio::join!(
            send(&mut here, &order),
            receive::<DaemonRequest>(&mut there)
        );
        sent.unwrap();
        assert_eq!(received.unwrap(), order);
        here.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        assert!(receive::<DaemonRequest>(&mut there).await.is_err());
        drop(here);
        assert!(receive::<DaemonRequest>(&mut there).await.is_err());
    }
}
