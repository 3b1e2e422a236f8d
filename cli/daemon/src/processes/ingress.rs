//! `muster ingress-process DATA_DIR SLOT`: the process beside the daemon that carries the traffic of
//! published ports. The daemon starts it, and passes the node's key on standard input.
//!
//! This module gives the process the node's identity, and the part of the node's port that serves hops.

use std::{collections::BTreeSet, ffi::OsString, io, path::PathBuf, process::ExitCode, sync::Arc};

use anyhow::Context;
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use muster_agent::{
    dial::{DialNode, IdleGrace, Stream},
    ingress::process::{Process, Slot},
};
use muster_manager::api::authorization::{MemberList, NodeMembership};
use muster_types::id::NodeId;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

pub use crate::engine::INGRESS_PROCESS as PROCESS;
use crate::{
    identity::stored_identity::StoredIdentity,
    storage::data_dir,
    transport::{
        dial::TlsDialer,
        port::{Options, Port, RelayTarget},
    },
};

/// Runs the process with the arguments after [`PROCESS`].
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    muster_agent::detach(c"muster-ingress");
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .init();
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(mut args: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    let mut parse = || {
        Some((
            PathBuf::from(args.next()?),
            args.next()?.to_str()?.parse().ok()?,
        ))
    };
    let (data_dir, slot) =
        parse().context("only the daemon starts this process; run `muster daemon`")?;
    let identity = StoredIdentity::of_child(&data_dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(serve(identity, data_dir::agent(&data_dir), slot));
    // The daemon treats a closed connection as the exit of this process, so all sockets close together.
    std::mem::forget(runtime);
    result
}

async fn serve(identity: StoredIdentity, directory: PathBuf, slot: Slot) -> anyhow::Result<()> {
    // Published ports must survive the terminal that the daemon was started from.
    let _hangup = signal(SignalKind::hangup())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let keeper = identity.present();
    let dial = Dialer {
        identity: identity.clone(),
        secured: TlsDialer::new(keeper.clone()),
    };
    let (process, incoming) = Process::new(keeper.node(), Arc::new(dial));
    let proxy = process.proxy();
    let networks = directory.clone();
    let options = Options {
        keeper,
        roll: Arc::new(RemovedNodes(process.removed_nodes())),
        services: None,
        volumes: None,
        access: None,
        hops: RelayTarget::Serve(Arc::new(move |node, stream, grace| {
            proxy.accept_relay(node, stream, &grace)
        })),
        network: Arc::new(move |stream| muster_agent::pass_to_network_process(&networks, &stream)),
    };
    let incoming = ReceiverStream::new(incoming).map(move |stream| {
        identity.present();
        Ok(stream)
    });
    let shutdown = CancellationToken::new();
    tokio::spawn(Port::of_connections(options, incoming.boxed()).run(shutdown.clone()));
    let terminated = shutdown.clone();
    tokio::spawn(async move {
        terminate.recv().await;
        terminated.cancel();
    });
    let running = process.run(&directory, slot, shutdown);
    running.await.context("the ingress failed")
}

/// Connects to other nodes with the latest certificate on disk.
#[derive(Debug)]
struct Dialer {
    identity: StoredIdentity,
    /// Shares its keeper with `identity`.
    secured: TlsDialer,
}

impl DialNode for Dialer {
    fn access(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.identity.present();
        self.secured.access(node, address)
    }

    fn node(
        &self,
        node: NodeId,
        address: &str,
        grace: IdleGrace,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        self.identity.present();
        self.secured.node(node, address, grace)
    }
}

/// The process knows only which nodes were removed, like a worker.
#[derive(Debug)]
struct RemovedNodes(watch::Receiver<BTreeSet<NodeId>>);

impl MemberList for RemovedNodes {
    fn membership(&self, node: NodeId) -> NodeMembership {
        if self.0.borrow().contains(&node) {
            NodeMembership::Removed
        } else {
            NodeMembership::Unlisted
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut removed = self.0.clone();
        removed.mark_unchanged();
        async move {
            if removed.changed().await.is_err() {
                std::future::pending().await
            }
        }
        .boxed()
    }
}
