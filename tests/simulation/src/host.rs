//! A host. Its disk stays, while the manager's process on it starts and exits.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use muster_ca::ClusterKey;
use muster_manager::{Config, Handle, Manager, Platform, Start, preflight::Preflight};
use muster_raft::platform::{self, clock::Clock, connect::Stream};
use muster_types::{
    election_timeout::ElectionTimeout,
    endpoint::Protocol,
    id::{ClusterId, NodeId},
    lock::MutexExt,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
};
use tokio_util::sync::CancellationToken;

use crate::{
    chance::SeededRng,
    clock::SkewedClock,
    disk::{self, DurableStorage, SimDisk},
    gate::Process,
    invariants::{Invariants, damage, stopping},
    network::{HostEndpoint, Network},
    trace::Trace,
};

/// Keys of log entries are longer than this, because they hold an index and a part. The keys of the
/// marks beside them are a letter.
pub(crate) const ENTRY_KEY_BYTES_MIN: usize = 8;

pub const CLUSTER: ClusterId = ClusterId::from_bits(1);

#[must_use]
pub fn node_id(raft_id: u64) -> NodeId {
    NodeId::from_bits(u128::from(raft_id))
}

#[must_use]
pub fn address(raft_id: u64) -> String {
    format!("10.0.0.{raft_id}:7377")
}

/// Everything that the hosts of a run share.
#[derive(Clone, Debug)]
pub struct World {
    pub seed: u64,
    pub network: Network,
    pub trace: Trace,
    pub invariants: Invariants,
}

#[derive(Debug)]
pub struct Host {
    pub raft_id: u64,
    pub clock: Arc<SkewedClock>,
    pub platter: Arc<Mutex<DurableStorage>>,
    world: World,
    chance: SeededRng,
    lives: u64,
    life: Option<ProcessInstance>,
}

/// One process, from its start to its exit.
#[derive(Clone, Debug)]
pub struct ProcessInstance {
    pub process: Arc<Process>,
    pub disk: SimDisk,
    stop: CancellationToken,
    stage: Arc<Mutex<ProcessStage>>,
}

#[derive(Clone, Debug)]
pub enum ProcessStage {
    Opening,
    Open(Box<Handle>),
    /// Exited by itself or on request. Holds the result.
    Exited(Result<(), String>),
}

impl ProcessInstance {
    #[must_use]
    pub fn stage(&self) -> ProcessStage {
        self.stage.locked().clone()
    }

    fn set(&self, stage: ProcessStage) {
        *self.stage.locked() = stage;
    }
}

impl Host {
    #[must_use]
    pub fn new(world: World, raft_id: u64, clock: SkewedClock) -> Self {
        let chance = SeededRng::new(world.seed, &format!("host {raft_id}"));
        let clock = Arc::new(clock);
        let platter = Arc::default();
        Self {
            raft_id,
            clock,
            platter,
            world,
            chance,
            lives: 0,
            life: None,
        }
    }

    #[must_use]
    pub fn life(&self) -> Option<&ProcessInstance> {
        self.life.as_ref().filter(|life| !life.process.is_dead())
    }

    /// Returns whether the process died in the middle of a write or after a vote, and the host has
    /// not been cleaned up yet.
    #[must_use]
    pub fn has_died(&self) -> bool {
        self.life
            .as_ref()
            .is_some_and(|life| life.process.is_dead())
    }

    #[must_use]
    pub fn handle(&self) -> Option<Handle> {
        match self.life()?.stage() {
            ProcessStage::Open(handle) => Some(*handle),
            ProcessStage::Opening | ProcessStage::Exited(_) => None,
        }
    }

    /// Returns the records of the host's log by key.
    #[must_use]
    pub fn log(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let platter = self.platter();
        let entries = platter
            .store
            .rows()
            .iter()
            .filter(|(key, _)| key.len() > ENTRY_KEY_BYTES_MIN);
        entries
            .map(|(key, record)| (key.clone(), record.clone()))
            .collect()
    }

    fn platter(&self) -> MutexGuard<'_, DurableStorage> {
        self.platter.locked()
    }

    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.platter().store.is_damaged()
    }

    /// Damages the host's log if no process uses it.
    pub fn damage(&mut self) {
        if self.life.is_none() && self.platter().store.damage(&self.chance) {
            self.world
                .trace
                .event(format_args!("{}: its log is damaged", self.raft_id));
        }
    }

    pub fn repair(&mut self) {
        self.platter().store.repair();
    }

    /// Starts the process, which opens in the background.
    pub fn start(&mut self, begin: Start) {
        self.lives += 1;
        let World {
            seed,
            network,
            trace,
            invariants,
        } = self.world.clone();
        let raft_id = self.raft_id;
        let lives = self.lives;
        trace.event(format_args!("{raft_id}: starts"));
        let chance = |what: &str| SeededRng::new(seed, &format!("{what} {raft_id} {lives}"));
        let process = Arc::new(Process::default());
        let disk = SimDisk::new(
            raft_id.to_string(),
            self.platter.clone(),
            process.clone(),
            chance("disk"),
            trace.clone(),
        );
        let is_damaged = self.is_damaged();
        if !is_damaged {
            invariants.starts(raft_id, &*disk.store());
        }
        let platform = Platform {
            clock: self.clock.clone() as Arc<dyn Clock>,
            random: Arc::new(chance("random")),
            transport: network.transport(raft_id),
            network: Arc::new(NoNewcomers),
            disk: Arc::new(disk.clone()),
            gate: Some(process.clone()),
            slowdown: muster_raft::platform::Slowdown::default(),
        };
        let stop = CancellationToken::new();
        let life = ProcessInstance {
            process,
            disk,
            stop: stop.clone(),
            stage: Arc::new(Mutex::new(ProcessStage::Opening)),
        };
        self.life = Some(life.clone());
        let work = async move {
            let exit = match Manager::open(config(raft_id), platform.clone(), begin).await {
                Ok(manager) => {
                    invariants.check(damage::opened(raft_id, is_damaged));
                    let handle = manager.handle();
                    network.attach(HostEndpoint {
                        raft_id,
                        life: lives,
                        inbox: handle.inbox().clone(),
                        platform: platform.clone(),
                        process: life.process.clone(),
                        invariants: invariants.clone(),
                    });
                    tokio::spawn(invariants.clone().watch(raft_id, handle.clone()));
                    life.set(ProcessStage::Open(Box::new(handle)));
                    let exit = platform.run(manager.run(stop)).await;
                    network.detach(raft_id);
                    exit.map_err(|why| why.to_string())
                }
                Err(why) => Err(why.to_string()),
            };
            trace.event(format_args!("{raft_id}: exited: {exit:?}"));
            life.set(ProcessStage::Exited(exit));
        };
        tokio::spawn(work);
    }

    /// Simulates a loss of power. Unsynced data is lost completely or in part.
    pub fn kill(&mut self) {
        if let Some(life) = self.life.take() {
            life.process.kill();
            self.world.network.detach(self.raft_id);
            self.world
                .trace
                .event(format_args!("{}: killed", self.raft_id));
        }
        disk::crash(&self.platter, &self.chance);
    }

    /// Requests a shutdown of the process, as a signal does.
    pub fn stop(&mut self) {
        if let Some(life) = &self.life {
            self.world
                .trace
                .event(format_args!("{}: shutdown requested", self.raft_id));
            tokio::spawn(stopping::in_time(
                self.raft_id,
                life.clone(),
                self.world.invariants.clone(),
            ));
            life.stop.cancel();
        }
    }
}

fn config(raft_id: u64) -> Config {
    Config {
        data_dir: PathBuf::from("/muster"),
        cluster_id: CLUSTER,
        node_id: node_id(raft_id),
        raft_id,
        advertise_addr: address(raft_id),
        cluster_key: ClusterKey::from_bytes(&[7; 32]).expect("a key of 32 bytes"),
        preflight: Arc::new(NoHost),
        election_timeout: ElectionTimeout::DEFAULT,
    }
}

/// Stands in for the host's checks before a service is created. The simulation creates no services
/// through the RPCs.
#[derive(Debug)]
struct NoHost;

#[async_trait]
impl Preflight for NoHost {
    async fn resolve_image(
        &self,
        image: &str,
        _login: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        Err(ResolveError::Unknown(format!("nobody here knows {image}")))
    }

    async fn check_login(
        &self,
        _login: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        Ok(None)
    }

    async fn check_ingress_port(
        &self,
        _protocol: Protocol,
        _port: u16,
        _ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        Ok(())
    }
}

/// Network without any host to call back. No host joins in a way that would need it.
#[derive(Debug)]
struct NoNewcomers;

impl platform::Network for NoNewcomers {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::HostUnreachable.into()) })
    }
}
