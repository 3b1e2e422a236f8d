//! `muster network-process`: a process that the daemon starts beside itself, which carries the
//! node's networks. Users never need to start it.

use std::{io, num::NonZeroUsize, path::PathBuf, sync::Arc};

use anyhow::Context;
use futures_util::{FutureExt, future::BoxFuture};
use muster_manager::{
    ca::{Alpn, DialError, NETWORK_PREFACE, Presented},
    platform::clock::{Clock, WallClock},
};
use muster_network::{Connect, Secure, Secured};
use muster_types::id::NodeId;
use tokio::{io::AsyncReadExt, net::TcpStream};

use super::{data_dir, stored_identity::StoredIdentity};

/// Maximum number of threads.
const THREADS_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The daemon's data folder.
    pub data_dir: PathBuf,
}

/// Runs until the node needs no networks.
pub fn run(settings: &Settings) -> anyhow::Result<()> {
    muster_agent::detach(c"muster-network");
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    let identity = StoredIdentity::of_child(&settings.data_dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads())
        .enable_all()
        .build()
        .context("cannot start")?;
    runtime.block_on(async {
        // The networks must survive the terminal that the daemon was started from.
        let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
        let settings = muster_network::Settings {
            node: identity.present().node(),
            folder: data_dir::agent(&settings.data_dir),
            secure: Arc::new(identity),
        };
        muster_network::run(settings)
            .await
            .context("the networks failed")
    })
}

/// Encryption is the most work, and the host's containers need its processors, too. On a host with two
/// processors, a second thread would only slow down the first one.
fn threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (processors / 2).clamp(1, THREADS_MAX)
}

impl Connect for StoredIdentity {
    fn connect(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Secured>> {
        let (keeper, address) = (self.present(), address.to_owned());
        async move {
            let link = keeper.dial_network(&address, node, Secured::connect).await;
            let link = link.map_err(io::Error::other)?;
            if Alpn::of(link.protocol()) != Some(Alpn::Network) {
                return Err(io::Error::other(DialError::NotMuster { address }));
            }
            Ok(link)
        }
        .boxed()
    }
}

impl Secure for StoredIdentity {
    fn accept(&self, mut stream: TcpStream) -> BoxFuture<'static, io::Result<(NodeId, Secured)>> {
        let keeper = self.present();
        async move {
            if stream.read_u8().await? != NETWORK_PREFACE {
                return Err(io::Error::other("it is not for networks"));
            }
            let link = Secured::accept(stream, keeper.server_config()).await?;
            if Alpn::of(link.protocol()) != Some(Alpn::Network) {
                return Err(io::Error::other("it asked for another protocol"));
            }
            match keeper.presented(link.certificates(), WallClock.now()) {
                Presented::Certificate(peer) => Ok((peer.node_id, link)),
                Presented::Nothing | Presented::Worthless(_) => {
                    Err(io::Error::other("it has no valid certificate"))
                }
            }
        }
        .boxed()
    }
}
