//! Messages on the control socket of an ingress process.
//!
//! The process sends a [`Greeting`], and then each new status. The daemon sends [`Request`]s. A message is a
//! length of 4 bytes and JSON. A greeting or a request is followed by its file descriptors: their number in
//! 4 bytes, and one byte for each, which carries it (`SCM_RIGHTS`).

use std::{
    collections::BTreeMap,
    io::{self, Read},
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

use muster_process::{descriptor, message};
use muster_types::{id::TaskId, route::table::RouteTableDelta};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::unix::{ReadHalf, WriteHalf},
};

use crate::view::{LocalBackend, SocketName, Sockets, View};

/// The part of the process's state that the next daemon continues with.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// Identifies the executable of the process.
    pub(super) program: String,
    /// Time since the host booted.
    pub(super) started_at: Duration,
    pub(crate) offers: BTreeMap<TaskId, LocalBackend>,
    /// The names of the descriptors.
    pub(super) sockets: Vec<SocketName>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Follow {
        view: Arc<View>,
        /// The names of the descriptors. `None` keeps the sockets of the last request.
        sockets: Option<Vec<SocketName>>,
        /// The change since the last request on this connection.
        #[serde(default)]
        routes: Option<Box<RouteTableDelta>>,
    },
    /// The descriptor is a connection from another node, before its TLS handshake.
    Hop,
}

pub(super) fn named(names: Vec<SocketName>, descriptors: Vec<OwnedFd>) -> Sockets {
    (names.into_iter().zip(descriptors.into_iter().map(Arc::new))).collect()
}

pub(super) async fn send(
    stream: &mut WriteHalf<'_>,
    message: &impl Serialize,
    descriptors: impl ExactSizeIterator<Item = impl AsFd>,
) -> io::Result<()> {
    message::send(stream, message).await?;
    let count = u32::try_from(descriptors.len()).map_err(io::Error::other)?;
    stream.write_u32(count).await?;
    let stream = stream.as_ref();
    for one in descriptors {
        let one = one.as_fd();
        (stream.async_io(Interest::WRITABLE, || descriptor::send(stream, one))).await?;
    }
    Ok(())
}

pub(super) async fn receive(stream: &mut ReadHalf<'_>) -> io::Result<(Request, Vec<OwnedFd>)> {
    let request = message::receive(stream).await?;
    let count = stream.read_u32().await?;
    let stream = stream.as_ref();
    let mut descriptors = Vec::new();
    for _ in 0..count {
        let one = stream.async_io(Interest::READABLE, || descriptor::receive(stream));
        descriptors.push(one.await?);
    }
    Ok((request, descriptors))
}

/// Like [`receive`], for a blocking stream.
pub(super) fn read<T: DeserializeOwned>(
    mut stream: &std::os::unix::net::UnixStream,
) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut number = [0; 4];
    stream.read_exact(&mut number)?;
    let mut text = Vec::new();
    let length = u32::from_be_bytes(number);
    stream.take(length.into()).read_to_end(&mut text)?;
    stream.read_exact(&mut number)?;
    let descriptors = (0..u32::from_be_bytes(number)).map(|_| descriptor::receive(stream));
    Ok((
        message::parse(&text)?,
        descriptors.collect::<io::Result<_>>()?,
    ))
}
