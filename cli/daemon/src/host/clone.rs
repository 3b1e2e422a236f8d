//! A host that began with a copy of another node's data directory, while that node runs at its recorded address.
//!
//! The leader finds a clone when it requests a session. A manager also checks by itself before it starts, because two
//! managers with one Raft id could vote twice, and the clone of the only manager would lead a second cluster.
//!
//! A clone runs no part of a member and no container. It only reports itself to the leader, until `leave` or `join`
//! removes the identity from this host. The verdict is kept on disk. Otherwise the clone would take over, with outdated
//! data, during a reboot of the original.

use std::{
    fs,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use muster_agent::{challenge, ingress::process};
use muster_ca::{ExpectedPeer, IdentityKeeper};
use muster_proto::v1::{self, node_doctor_client::NodeDoctorClient};
use muster_types::lock::MutexExt;
use tokio::{
    net::lookup_host,
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Host, membership::Membership};
use crate::{
    identity::record::Record,
    storage::files::write_durably,
    transitions::leave,
    transport::{advertise, manager_addresses::ManagerAddresses, managers::Managers},
};

/// The file in the member's directory that has the original's address.
const VERDICT_FILE: &str = "clone-of";
/// Maximum time by which the check delays the start of a manager whose address is not on one of its interfaces.
const CHECK_MAX: Duration = Duration::from_secs(1);
/// Time between two reports to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum wait for the last report. Without it, the leader forgets the clone a little later.
const LAST_REPORT_MAX: Duration = Duration::from_secs(3);

/// The identity that this host has copied.
#[derive(Clone, Debug)]
pub(super) struct ClonedIdentity {
    record: Record,
    /// The address of the host that is the node.
    original: String,
}

impl ClonedIdentity {
    /// Returns the cause and the next step, for commands on this host.
    pub(super) fn notice(&self) -> String {
        format!(
            "this host is a clone of node {}, which runs at {}, so it runs nothing; make it a new node with the \
             command that `muster join-token worker` prints on a manager, or run `muster leave`",
            self.record.node_id, self.original
        )
    }
}

/// Stops this host's node if it turns out to be a clone, and then keeps reporting it.
pub(crate) async fn follow(host: Arc<Host>, stop: CancellationToken) {
    let following = async {
        loop {
            host.await_verdict().await;
            host.stay_idle().await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = following => {}
    }
}

impl Host {
    /// Returns `None` unless this host knows that it is a clone.
    pub(super) fn cloned_identity(&self) -> Option<ClonedIdentity> {
        self.cloned.locked().clone()
    }

    /// Checks a member before its parts start, and records the verdict. Returns whether it is a clone.
    pub(super) async fn detect_clone(&self, record: &Record) -> bool {
        let stored = fs::read_to_string(self.data_dir.member().join(VERDICT_FILE));
        let original = match stored {
            Ok(original) => original,
            Err(_) if record.raft_id.is_some() && runs_elsewhere(record).await => {
                record.advertise_addr.clone()
            }
            Err(_) => return false,
        };
        self.record_verdict(record.clone(), original);
        true
    }

    /// Gives up the original's claim to the volumes, and notifies the leader.
    pub(super) async fn part_as_clone(&self) -> anyhow::Result<()> {
        let Some(cloned) = self.cloned_identity() else {
            return Ok(());
        };
        let executor = self.executor(&cloned.record).await?;
        muster_agent::remove_volume_markers(&*executor, self.data_dir.host_volumes())
            .await
            .context("cannot mark the volumes of this clone as copies")?;
        let reported = timeout(LAST_REPORT_MAX, self.report_clone(&cloned, true)).await;
        if !matches!(reported, Ok(Ok(()))) {
            tracing::info!("the leader was not notified that this clone leaves");
        }
        Ok(())
    }

    fn record_verdict(&self, record: Record, original: String) {
        let path = self.data_dir.member().join(VERDICT_FILE);
        if let Err(error) = write_durably(&path, original.as_bytes()) {
            tracing::warn!("cannot write {}: {error}", path.display());
        }
        let cloned = ClonedIdentity { record, original };
        tracing::error!("{}", cloned.notice());
        *self.cloned.locked() = Some(cloned);
        self.reject_calls_of_clone();
    }

    fn reject_calls_of_clone(&self) {
        if let Some(cloned) = self.cloned_identity() {
            self.proxy.reject(&cloned.notice(), None);
        }
    }

    /// Returns once this host is a clone without a running member.
    async fn await_verdict(&self) {
        let mut changes = self.changes();
        while self.cloned_identity().is_none() {
            let verdicts = changes
                .borrow_and_update()
                .as_ref()
                .and_then(Membership::agent)
                .map(muster_agent::Handle::original);
            tokio::select! {
                _ = changes.changed() => {}
                Some(original) = first_verdict(verdicts) => self.stop_clone(original).await,
            }
        }
    }

    async fn stop_clone(&self, original: String) {
        let mut slot = self.member.lock().await;
        // The membership may have changed meanwhile.
        let rejected = slot.take_if(|member| member.agent().original().borrow().is_some());
        let Some(mut member) = rejected else {
            return;
        };
        self.record_verdict(member.record().clone(), original);
        self.announce(None);
        member.shut_down_manager().await;
        self.reject_calls_of_clone();
        if let Err(error) = member.agent().remove_everything().await {
            tracing::warn!("{error}");
        }
        member.stop().await;
    }

    /// Returns when this host is no longer a clone.
    async fn stay_idle(&self) {
        let mut is_empty = false;
        loop {
            // No `join` begins while containers are removed.
            let slot = self.member.lock().await;
            let Some(cloned) = self.cloned_identity() else {
                return;
            };
            if !is_empty {
                match self.remove_remains(&cloned.record).await {
                    Ok(()) => is_empty = true,
                    Err(error) => {
                        tracing::warn!("cannot remove the containers of this clone yet: {error:#}");
                    }
                }
            }
            drop(slot);
            if let Err(error) = self.report_clone(&cloned, false).await {
                tracing::debug!("the leader was not notified of this clone: {error:#}");
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Removes the containers and closes the published ports. Volumes stay.
    async fn remove_remains(&self, record: &Record) -> anyhow::Result<()> {
        process::stop_all(&self.data_dir.agent());
        let executor = self.executor(record).await?;
        leave::remove_containers(executor, record.node_id).await?;
        Ok(())
    }

    async fn report_clone(&self, cloned: &ClonedIdentity, is_leaving: bool) -> anyhow::Result<()> {
        let record = &cloned.record;
        let managers = Managers {
            keeper: IdentityKeeper::new(record.credentials()?)?,
            addresses: ManagerAddresses::remembered(&self.data_dir.agent(), record).all(),
        };
        let ip = own_ip(&cloned.original)
            .await
            .context("this host has no route to its original")?;
        let request = v1::NoteCloneRequest {
            is_leaving,
            ip: ip.to_string(),
        };
        Ok(managers.note_clone(request).await?)
    }
}

/// Returns `None` if there is no agent, or if it stops without a verdict.
async fn first_verdict(verdicts: Option<watch::Receiver<Option<String>>>) -> Option<String> {
    let mut verdicts = verdicts?;
    let verdict = verdicts.wait_for(Option::is_some).await.ok()?;
    Option::clone(&verdict)
}

/// Returns the address that this host has in the network of the original.
async fn own_ip(original: &str) -> Option<IpAddr> {
    let mut targets = lookup_host(original).await.ok()?;
    targets.find_map(|target| advertise::towards(target.ip()))
}

/// Returns whether another daemon with this node's key responds at the node's address.
async fn runs_elsewhere(record: &Record) -> bool {
    let response = timeout(CHECK_MAX, probe_own_address(record)).await;
    matches!(response, Ok(Ok(Some(false))))
}

/// Returns whether the responding daemon is this one. `None` if that is unknown.
async fn probe_own_address(record: &Record) -> anyhow::Result<Option<bool>> {
    let address = record.advertise_addr.as_str();
    // This host's own port does not respond yet.
    let is_local = |address: SocketAddr| UdpSocket::bind((address.ip(), 0)).is_ok();
    if lookup_host(address).await?.any(is_local) {
        return Ok(None);
    }
    let keeper = IdentityKeeper::new(record.credentials()?)?;
    let channel = keeper.channel(address, ExpectedPeer::Node(record.node_id))?;
    let request = v1::ProbeRequest {
        challenge: challenge::issue(),
        ..v1::ProbeRequest::default()
    };
    let response = NodeDoctorClient::new(channel).probe(request).await?;
    Ok(response.into_inner().knows_challenge)
}
