//! `muster network-process`: a process that the daemon starts beside itself, which carries the
//! node's networks. Users never need to start it.

use std::{io, num::NonZeroUsize, path::PathBuf, sync::Arc};

use anyhow::Context;
use futures_util::{FutureExt, future::BoxFuture};
use muster_ca::{Alpn, DialError, NETWORK_PREFACE, PresentedCertificate};
use muster_network::{LinkAcceptor, LinkConnector, TlsLink, limit_unsent_bytes};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::id::NodeId;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{io::AsyncReadExt, net::TcpStream};

use crate::{identity::stored_identity::StoredIdentity, storage::data_dir};

/// Maximum number of threads.
const THREADS_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The daemon's data directory.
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
            dir: data_dir::agent(&settings.data_dir),
            secure: Arc::new(identity),
        };
        muster_network::run(settings)
            .await
            .context("the networks failed")
    })
}

/// Encryption is the most work, and the host's containers need its CPUs, too. On a host with two
/// CPUs, a second thread would only slow down the first one.
fn threads() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (cpus / 2).clamp(1, THREADS_MAX)
}

async fn secure(
    stream: TcpStream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TlsLink> {
    limit_unsent_bytes(&stream)?;
    TlsLink::connect(stream, config, name).await
}

impl LinkConnector for StoredIdentity {
    fn connect(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<TlsLink>> {
        let keeper = self.present();
        let address = address.to_owned();
        async move {
            let link = keeper.dial_network(&address, node, secure).await;
            let link = link.map_err(io::Error::other)?;
            if Alpn::of(link.protocol()) != Some(Alpn::Network) {
                return Err(io::Error::other(DialError::NotMuster { address }));
            }
            Ok(link)
        }
        .boxed()
    }
}

impl LinkAcceptor for StoredIdentity {
    fn accept(&self, mut stream: TcpStream) -> BoxFuture<'static, io::Result<(NodeId, TlsLink)>> {
        let keeper = self.present();
        async move {
            if stream.read_u8().await? != NETWORK_PREFACE {
                return Err(io::Error::other("it is not for networks"));
            }
            limit_unsent_bytes(&stream)?;
            let link = TlsLink::accept(stream, keeper.server_config()).await?;
            if Alpn::of(link.protocol()) != Some(Alpn::Network) {
                return Err(io::Error::other("it requested another protocol"));
            }
            match keeper.presented(link.certificates(), WallClock.now()) {
                PresentedCertificate::Certificate(peer) => Ok((peer.node_id, link)),
                PresentedCertificate::Nothing
                | PresentedCertificate::Invalid(_)
                | PresentedCertificate::NotYetValid(_)
                | PresentedCertificate::LongExpired(_) => {
                    Err(io::Error::other("it has no valid certificate"))
                }
            }
        }
        .boxed()
    }
}
