//! Plain connections, to find out whether a host can be reached. Messages to other managers use the
//! transport, and the connections that the daemon provides as
//! [`crate::platform::connect::Connect`].

use std::{fmt::Debug, io};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::net::TcpStream;

use crate::platform::connect::Stream;

pub trait Network: Debug + Send + Sync + 'static {
    /// Connects to `host:port`, without encryption.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>>;
}

/// The host's own network.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostNetwork;

impl Network for HostNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let address = address.to_owned();
        async move {
            TcpStream::connect(address)
                .await
                .map(|stream| Box::new(stream) as Stream)
        }
        .boxed()
    }
}
