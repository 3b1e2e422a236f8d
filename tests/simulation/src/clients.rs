//! Simulated users. They create, remove and read services through any manager, and remember the
//! responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use muster_core::{command::Command, state::CommandOutcome};
use muster_manager::Handle;
use muster_raft::replica::ProposeError;
use muster_types::{
    as_written::AsWritten,
    container::ContainerSpec,
    endpoint::EndpointSpec,
    id::ServiceId,
    lock::MutexExt,
    restart::RestartCondition,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
};

use crate::{chance::SeededRng, trace::Trace};

/// The last request for a service and its outcome, as far as known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestState {
    /// Its creation was requested but not acknowledged, so it may exist.
    Requested,
    Created,
    /// Its removal was requested but not acknowledged, so it may be gone.
    Leaving,
    Removed,
}

#[derive(Clone, Debug)]
pub struct Ledger(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    services: BTreeMap<ServiceId, RequestState>,
    requested: u64,
    acknowledged: u64,
    reads: u64,
}

impl Default for Ledger {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Inner::default())))
    }
}

impl Ledger {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.locked()
    }

    #[must_use]
    pub fn known(&self) -> BTreeMap<ServiceId, RequestState> {
        self.inner().services.clone()
    }

    /// Returns the number of writes requested, writes acknowledged and reads served.
    #[must_use]
    pub fn counts(&self) -> (u64, u64, u64) {
        let inner = self.inner();
        (inner.requested, inner.acknowledged, inner.reads)
    }

    fn those(&self, known: RequestState) -> BTreeSet<ServiceId> {
        self.inner()
            .services
            .iter()
            .filter(|(_, held)| **held == known)
            .map(|(id, _)| *id)
            .collect()
    }

    fn note_request(&self, id: ServiceId, known: RequestState) {
        let mut inner = self.inner();
        inner.requested += 1;
        inner.services.insert(id, known);
    }

    fn note_response(&self, id: ServiceId, known: RequestState) {
        let mut inner = self.inner();
        inner.acknowledged += 1;
        inner.services.insert(id, known);
    }
}

/// Sends one write through this manager.
pub async fn write(manager: &Handle, ledger: &Ledger, chance: &SeededRng, trace: &Trace) {
    let there: Vec<ServiceId> = ledger.those(RequestState::Created).into_iter().collect();
    let (id, command, done) = match chance
        .pick(&there)
        .copied()
        .filter(|_| chance.permille(300))
    {
        Some(id) => {
            ledger.note_request(id, RequestState::Leaving);
            (id, Command::RemoveService { id }, RequestState::Removed)
        }
        None => {
            let id = ServiceId::from_bits(u128::from(chance.draw()));
            ledger.note_request(id, RequestState::Requested);
            (
                id,
                Command::CreateService {
                    id,
                    spec: Box::new(spec(id, chance)),
                },
                RequestState::Created,
            )
        }
    };
    let raft_id = manager.config().raft_id;
    match manager.replica().propose(command).await {
        Ok(CommandOutcome::Done { version }) => {
            trace.detail(format_args!(
                "client: {done:?} {id} through {raft_id} at {version}"
            ));
            ledger.note_response(id, done);
        }
        // A rejection is final, because no request is sent twice.
        Ok(CommandOutcome::Rejected(why)) => trace.detail(format_args!(
            "client: {id} through {raft_id} rejected: {why}"
        )),
        Ok(CommandOutcome::Partly { .. }) => {}
        Err(ProposeError::NotLeader { .. }) => {
            trace.detail(format_args!("client: {raft_id} does not lead"))
        }
        Err(why) => trace.detail(format_args!(
            "client: {id} through {raft_id} unknown: {why}"
        )),
    }
}

/// Reads once through this manager. Returns an error if the read misses a service that it must see.
pub async fn read(manager: &Handle, ledger: &Ledger) -> Result<(), String> {
    let before = ledger.those(RequestState::Created);
    if manager.replica().barrier().await.is_err() {
        return Ok(());
    }
    ledger.inner().reads += 1;
    // Services whose removal was requested in the meantime may be gone.
    let still = ledger.those(RequestState::Created);
    let missing = manager.replica().read(|state| {
        before
            .intersection(&still)
            .find(|id| state.service(**id).is_none())
            .copied()
    });
    match missing {
        Some(id) => Err(format!(
            "a read through manager {} does not see service {id}, whose creation was acknowledged before",
            manager.config().raft_id
        )),
        None => Ok(()),
    }
}

fn spec(id: ServiceId, chance: &SeededRng) -> ServiceSpec {
    let mut task = TaskSpec::new(ContainerSpec::new("myapp:1.0.0"));
    let mut mode = Mode::Replicated {
        replicas: u32::try_from(chance.below(3)).unwrap_or(0),
    };
    if chance.permille(300) {
        task.restart.condition = RestartCondition::OnFailure;
        mode = Mode::ReplicatedJob {
            completions: 4,
            max_concurrent: Some(2),
        };
    }
    ServiceSpec {
        name: format!("s{id}"),
        labels: Default::default(),
        task,
        mode,
        update: UpdateConfig::default(),
        rollback: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
}
