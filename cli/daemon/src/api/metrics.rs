//! Metrics for Prometheus, at the sockets of Docker's API and at `--metrics-addr`.
//!
//! Each node reports about itself, and the leader about the whole cluster. The sum over all nodes therefore
//! counts nothing twice. No metric needs a leader, another node or the container engine to respond.

mod backups;
mod cluster;
mod exposition;
mod listener;
mod node;
mod problems;
mod raft;
mod routes;
mod services;
mod standbys;
mod tally;

use std::{future::pending, net::SocketAddr, sync::Arc};

use anyhow::Context;
use exposition::Exposition;
use muster_core::{cluster::liveness::ClusterView, state::State};
use muster_raft::platform::{Platform, Space};
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::host::Host;

#[derive(Clone, Debug)]
pub(crate) struct Exporter {
    host: Arc<Host>,
    tally: tally::Tally,
}

/// Begins to count, and opens the address that the settings name. Stops on `shutdown`.
pub(crate) fn start(
    host: &Arc<Host>,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> anyhow::Result<Exporter> {
    let exporter = Exporter {
        host: Arc::clone(host),
        tally: tally::Tally::default(),
    };
    if let Some(address) = host.settings().metrics_addr {
        let listener = listen(address)?;
        tasks.spawn(listener::serve(
            listener,
            exporter.clone(),
            shutdown.clone(),
        ));
    }
    let counting = exporter.clone();
    let shutdown = shutdown.clone();
    tasks.spawn(async move { shutdown.run_until_cancelled(counting.follow()).await });
    Ok(exporter)
}

fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = std::net::TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    bound.with_context(|| {
        format!("cannot serve metrics at {address}; name another address with --metrics-addr")
    })
}

impl Exporter {
    /// Counts for whichever manager runs here.
    async fn follow(&self) {
        let mut changes = self.host.changes();
        loop {
            let announced = changes.borrow_and_update().clone();
            let manager = announced.and_then(|membership| membership.manager);
            let counting = async {
                match &manager {
                    Some(manager) => self.tally.follow(manager).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = counting => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }

    pub(crate) async fn text(&self) -> String {
        let mut out = Exposition::default();
        node::write_host(&mut out, env!("CARGO_PKG_VERSION"), self.disk().await);
        let Some(membership) = self.host.changes().borrow().clone() else {
            return out.into_text();
        };
        if let Some(agent) = membership.agent() {
            node::write(&mut out, &agent.metrics());
        }
        if let Some(manager) = &membership.manager {
            let raft = raft::read(manager);
            raft::write(&mut out, &raft);
            // This copy is as old as the manager's last contact with the leader.
            let state = manager.replica().read(State::clone);
            self.tally.write(&mut out, &state);
            if raft.is_leader {
                let liveness = manager.leases().liveness();
                cluster::write(&mut out, &state, &liveness);
                let view = ClusterView {
                    state: &state,
                    liveness: &liveness,
                    now: crate::clock::now(),
                };
                standbys::write(&mut out, view);
                problems::write(&mut out, &manager.present_problems(&state));
                backups::write(&mut out, &state, crate::clock::now());
                routes::write_certificates(
                    &mut out,
                    &state,
                    &manager.route_table(&state),
                    crate::clock::now(),
                );
            }
        }
        out.into_text()
    }

    async fn disk(&self) -> Option<Space> {
        let dir = self.host.settings().data_dir.clone();
        let read = tokio::task::spawn_blocking(move || Platform::space(&dir));
        read.await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests;
