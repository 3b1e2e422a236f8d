//! Membership of this host: in no cluster, or a member of one. Only this module changes it. Each
//! change is recorded on disk before it begins so that the next daemon can finish it.

pub(super) mod address;
pub(super) mod clone;
mod engine_view;
pub(super) mod locking;
pub(crate) mod membership;
mod membership_view;
pub(crate) mod renewal;
mod setup;
mod teardown;

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use muster_agent::ingress::Sockets;
use muster_manager::{Start as Beginning, membership::leaderless::LeaderlessReport};
use muster_proto::v1;
use muster_raft::{recovery::RecoveredCluster, replica::digest::StateDigest};
use muster_types::id::NodeId;
use tokio::{
    net::TcpListener,
    sync::{Mutex, mpsc, watch},
};

pub(super) use membership_view::MembershipView;

use crate::{
    engine,
    host::membership::Membership,
    identity::record::{Phase, Record},
    member::{Member, MemberEnvironment, recover},
    settings::{IpFamilies, Settings},
    storage::data_dir::DataDir,
    transitions::{
        force::Force,
        join::{self, JoinArgs},
        leave, quorum,
    },
    transport::{advertise, port, proxy::ManagerProxy},
};

/// Capacity of the failure queue. Further failures at the same time add no information.
const FAILURES_MAX: usize = 4;
/// Maximum time that a stopping daemon waits for an `init`, `join` or `leave` to finish.
const BUSY_MAX: Duration = Duration::from_secs(2);
/// Maximum time that `join` waits for a new manager to become a voter. After that, it reports that
/// this is still to come.
const VOTER_MAX: Duration = Duration::from_secs(10);
/// Maximum time that `join` waits until other nodes see the new node as up and under its name. This
/// is only a convenience: the node appears a moment later in any case.
const SEEN_MAX: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 2 });

const STOPPING: &str = "this host's daemon is stopping; repeat the command once it runs again";

#[derive(Debug)]
pub(super) struct Host {
    settings: Settings,
    /// The daemon's Unix sockets.
    sockets: Sockets,
    data_dir: Arc<DataDir>,
    proxy: ManagerProxy,
    engine: engine::SharedExecutor,
    member: Mutex<Option<Member>>,
    /// Current membership. Every change is announced here.
    changed: watch::Sender<Option<Membership>>,
    /// This host's manager waits for its unlock key.
    locked: AtomicBool,
    /// Set while this host knows that it is a clone.
    cloned: std::sync::Mutex<Option<clone::ClonedIdentity>>,
    failures: (
        mpsc::Sender<anyhow::Error>,
        Mutex<mpsc::Receiver<anyhow::Error>>,
    ),
}

/// Result of `join`: a new member.
#[derive(Debug)]
pub(super) struct JoinOutcome {
    pub(super) record: Record,
    pub(super) voter: bool,
}

/// Result of `leave`.
#[derive(Debug)]
pub(super) struct LeaveOutcome {
    pub(super) containers_removed: u32,
    /// Problems that the user has to solve in the cluster that was left.
    pub(super) warnings: Vec<String>,
}

impl Host {
    /// Opens the data directory and continues where its last daemon stopped.
    pub(super) async fn open(settings: Settings, sockets: Sockets) -> anyhow::Result<Self> {
        let data_dir = Arc::new(DataDir::open(&settings.data_dir)?);
        let (sender, receiver) = mpsc::channel(FAILURES_MAX);
        let host = Self {
            engine: engine::SharedExecutor::new(&settings),
            settings,
            sockets,
            data_dir,
            proxy: ManagerProxy::default(),
            member: Mutex::new(None),
            changed: watch::Sender::new(None),
            locked: AtomicBool::new(false),
            cloned: std::sync::Mutex::default(),
            failures: (sender, Mutex::new(receiver)),
        };
        match Record::read(&host.data_dir.member())? {
            Some(record) => host.resume(record).await?,
            None if host.data_dir.manager().exists() => bail!(
                "{} is missing, but {} holds the state of a cluster; restore the directory \
                 `member` from a copy, or move manager, member and agent out of the data \
                 directory to start anew",
                host.data_dir.member().join("node.json").display(),
                host.data_dir.manager().display()
            ),
            None => {}
        }
        Ok(host)
    }

    async fn resume(&self, record: Record) -> anyhow::Result<()> {
        if record.phase == Phase::Member && self.detect_clone(&record).await {
            return Ok(());
        }
        match record.phase {
            Phase::Member if record.is_locked() => self.stay_locked(),
            Phase::Member => {
                let started = self.resume_member(record).await?;
                self.announce(Some(&started));
                *self.member.lock().await = Some(started);
            }
            Phase::Creating => {
                // The cluster was never announced, so it has never had a task.
                tracing::warn!("an earlier `init` did not finish; clearing up after it");
                self.erase().await?;
            }
            Phase::Joining => tracing::warn!(
                "an earlier `join` did not finish; repeat it, or start anew with `init`"
            ),
            Phase::Leaving => {
                tracing::warn!("an earlier `leave` did not finish; finishing it");
                let executor = self.executor(&record).await?;
                leave::remove_containers(executor, record.node_id)
                    .await
                    .with_context(|| {
                        format!(
                            "an earlier `muster leave` has not removed all containers of cluster \
                             {}; make sure that the engine runs and start the daemon again",
                            record.cluster_id
                        )
                    })?;
                self.erase().await?;
            }
        }
        Ok(())
    }

    async fn resume_member(&self, record: Record) -> anyhow::Result<Member> {
        let record = self.with_engine(recover::finish(&self.data_dir, record)?)?;
        let listener =
            port::listen_again(self.listen_addr(Some(&record)), self.data_dir.agent()).await?;
        let record = self.with_present_address(record, &listener).await?;
        self.start(record, Beginning::Again, listener).await
    }

    pub(super) fn proxy(&self) -> ManagerProxy {
        self.proxy.clone()
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the listen address of this membership, or of a new one.
    pub(super) fn listen_addr(&self, record: Option<&Record>) -> SocketAddr {
        record
            .map_or(IpFamilies::Both, |record| record.families)
            .resolve(self.settings.listen_addr)
    }

    /// Returns when an essential part of the daemon has failed.
    pub(super) async fn failed(&self) -> anyhow::Error {
        let failure = self.failures.1.lock().await.recv().await;
        failure.unwrap_or_else(|| anyhow!("the daemon lost track of its parts"))
    }

    /// Stops the member. The returned guard blocks changes of the membership until it is dropped.
    /// None if a change is still in progress.
    pub(super) async fn stop(&self) -> Option<impl Sized> {
        // An `init` or `leave` that is still in progress is interrupted. The next start cleans up
        // after it.
        let Ok(mut slot) = tokio::time::timeout(BUSY_MAX, self.member.lock()).await else {
            tracing::warn!(
                "stopping during a change of membership; the next start cleans up after it"
            );
            return None;
        };
        if let Some(member) = slot.take() {
            member.stop().await;
            self.proxy.reject(STOPPING, None);
        }
        Some(slot)
    }

    async fn start(
        &self,
        record: Record,
        beginning: Beginning,
        listener: TcpListener,
    ) -> anyhow::Result<Member> {
        let environment = MemberEnvironment {
            executor: self.executor(&record).await?,
            settings: self.settings.clone(),
            listen_addr: self.listen_addr(Some(&record)),
            sockets: self.sockets.clone(),
            data_dir: Arc::clone(&self.data_dir),
            proxy: self.proxy.clone(),
            failures: self.failures.0.clone(),
        };
        let engine = engine::recorded(self.settings.engine, record.engine);
        let member = Member::start(environment, record, beginning, listener).await?;
        if engine.kind == engine::EngineKind::Docker {
            let place = engine::HostSetup::of(&self.settings);
            tokio::spawn(engine::remove_embedded_images(place));
        }
        Ok(member)
    }

    /// Notifies of every change of the membership.
    pub(super) fn changes(&self) -> watch::Receiver<Option<Membership>> {
        self.changed.subscribe()
    }

    fn announce(&self, member: Option<&Member>) {
        self.changed.send_replace(member.map(Membership::of));
    }

    /// Returns None if this host is in no cluster.
    pub(super) async fn membership(&self) -> Option<MembershipView> {
        let slot = self.member.lock().await;
        let member = slot.as_ref()?;
        Some(MembershipView {
            record: member.record().clone(),
            credentials: member.keeper().credentials(),
            managers: member.managers(),
            orders: member.agent().orders(),
            serving: member.serving().map(muster_manager::Handle::raft_id),
            dismissed: member.dismissed(),
            log_format: member.serving().and_then(|manager| {
                let own = member.record().node_id;
                manager
                    .replica()
                    .read(|state| state.node(own).map(|node| node.log_format))
            }),
        })
    }

    /// Adopts what the cluster has granted to the node that `requested`. The grant is dropped if the
    /// membership has changed since.
    pub(super) async fn take_on(&self, requested: &Record, grant: v1::Grant) -> anyhow::Result<()> {
        let mut slot = self.member.lock().await;
        let Some(member) = slot.as_mut().filter(|member| member.record() == requested) else {
            return Ok(());
        };
        let granted = requested.granted(grant)?;
        if granted.cluster_id != requested.cluster_id {
            bail!(
                "the managers granted membership of another cluster, {}; check which hosts \
                 respond at their addresses",
                granted.cluster_id
            );
        }
        member.take_on(granted).await?;
        self.announce(Some(member));
        Ok(())
    }

    /// See [`Member::heal`].
    pub(super) async fn heal(&self) -> anyhow::Result<()> {
        let mut slot = self.member.lock().await;
        let Some(member) = slot.as_mut() else {
            return Ok(());
        };
        let before = member.record().clone();
        member.heal().await?;
        if *member.record() != before {
            self.announce(Some(member));
        }
        Ok(())
    }

    /// Handles a manager's message that node `own` was removed. From then on, callers that need a
    /// manager here are notified of the removal.
    pub(super) async fn say_removed(&self, own: NodeId) {
        let slot = self.member.lock().await;
        if let Some(member) = slot
            .as_ref()
            .filter(|member| member.record().node_id == own)
        {
            member.say_removed();
        }
    }

    /// Makes this host a node of an existing cluster. A clone first gives up the identity that it has copied.
    pub(super) async fn join(
        &self,
        request: &v1::JoinClusterRequest,
    ) -> anyhow::Result<JoinOutcome> {
        if self.cloned_identity().is_some() {
            // A mistyped command must leave the clone as it is.
            JoinArgs::read(request)?;
            self.leave(Force::No).await?;
        }
        let mut slot = self.member.lock().await;
        let earlier = self.reject_members(slot.as_ref())?;
        let wish = JoinArgs::read(request)?;
        let advertise_addr = self.advertise(&request.advertise_addr)?;
        let dir = self.data_dir.member();
        let listener = port::listen(self.listen_addr(None)).await?;
        let newcomer = Record {
            engine: Some(engine::choose(&self.settings).await),
            address_source: Some(self.address_source(&request.advertise_addr)),
            ..join::newcomer(earlier.as_ref(), &wish, advertise_addr)?
        };
        newcomer.write(&dir)?;
        let granted = match join::request_admission(&wish, &newcomer, &listener).await {
            Ok(granted) => granted,
            Err(rejected) => {
                if rejected.leaves_nothing(earlier.as_ref()) {
                    self.erase().await?;
                }
                return Err(rejected.into());
            }
        };
        granted.write(&dir)?;
        let started = self
            .start(granted.clone(), Beginning::Again, listener)
            .await;
        let member = started.context(
            "this host has joined the cluster, but its node could not start; fix the cause and \
             start its daemon again, or leave the cluster with `muster leave`",
        )?;
        let manager = member.manager().cloned();
        let mut orders = member.agent().orders();
        self.announce(Some(&member));
        *slot = Some(member);
        drop(slot);
        let voter = async {
            match manager {
                Some(manager) => tokio::time::timeout(VOTER_MAX, manager.until_voter())
                    .await
                    .is_ok(),
                None => false,
            }
        };
        // A manager that sends orders has a session with this node, and the session began with the
        // node's description.
        let seen = async {
            // The host has joined even if this times out.
            let _ = tokio::time::timeout(SEEN_MAX, orders.wait_for(Option::is_some)).await;
        };
        let (voter, ()) = tokio::join!(voter, seen);
        Ok(JoinOutcome {
            record: granted,
            voter,
        })
    }

    /// Returns the address that this host will advertise, and the listener behind it.
    async fn listen(&self, requested: &str) -> anyhow::Result<(String, TcpListener)> {
        let address = self.advertise(requested)?;
        let listener = port::listen(self.listen_addr(None)).await?;
        advertise::check(&address, &listener).await?;
        Ok((address, listener))
    }

    fn advertise(&self, requested: &str) -> anyhow::Result<String> {
        let listen = self.listen_addr(None);
        let address =
            advertise::choose(requested, self.settings.advertise_addr.as_deref(), listen)?;
        advertise::check_family(&address, listen)?;
        Ok(address)
    }

    /// Turns this host into a cluster of its manager alone, which continues from the state it has.
    pub(super) async fn recover(
        &self,
        force: Force,
        advertise_addr: &str,
    ) -> anyhow::Result<(Record, RecoveredCluster)> {
        let mut slot = self.member.lock().await;
        let Some(member) = slot.as_mut() else {
            bail!(
                "this host is in no cluster; restore one from a backup with `muster restore FILE`, or \
                 start one with `muster init`"
            );
        };
        let address = match advertise_addr {
            "" => member.record().advertise_addr.clone(),
            requested => advertise::moved(
                &member.record().advertise_addr,
                requested,
                self.listen_addr(Some(member.record())),
            )?,
        };
        quorum::check_lost(member, force).await?;
        if !advertise_addr.is_empty() {
            member.check_address(&address).await?;
        }
        let recovered = member.recover(address).await?;
        self.announce(Some(member));
        Ok((member.record().clone(), recovered))
    }

    /// Returns why no manager leads. None if one does, if this host has no manager, or while its
    /// membership changes.
    pub(super) async fn leaderless(&self) -> Option<LeaderlessReport> {
        let manager = self
            .member
            .try_lock()
            .ok()?
            .as_ref()
            .and_then(Member::serving)
            .cloned()?;
        manager.leaderless().await
    }

    /// Returns the digest of this manager's copy of the state. None if this host has no manager.
    pub(super) async fn state_digest(&self) -> anyhow::Result<Option<StateDigest>> {
        let Some(manager) = self.announced_manager() else {
            return Ok(None);
        };
        let digest = tokio::task::spawn_blocking(move || manager.replica().state_digest()).await?;
        Ok(Some(
            digest.context("the state of this manager cannot be encoded")?,
        ))
    }
}

#[cfg(test)]
mod tests;
