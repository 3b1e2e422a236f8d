//! This manager's copy of the replicated state, and the only way to change it. The RPC handlers,
//! the dispatcher and the leader loop hold a replica, and none of them sees openraft.

pub mod current_call;
pub mod digest;

use std::{sync::Arc, time::Duration};

use muster_core::{
    apply::TouchedObjects,
    command::Command,
    state::{CommandOutcome, State},
};
use muster_types::{
    id::RequestId,
    timings::{TimingCounts, Timings},
    version::Term,
};
use tokio::{
    sync::{Mutex, mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};

pub use crate::consensus::propose_error::{DEADLINE, ProposeError};
use crate::{
    changes::Watcher,
    consensus::{
        leadership::Leadership,
        proposer::{self, Proposal},
        read_index::Waiting,
        shared::SharedState,
    },
    failure::Failure,
    names::NodeNames,
    storage::disk_space::DiskSpace,
};
use muster_core::{formats::PREVIOUS_LOG_FORMAT, migrate};

/// Additional wait for a proposal's response after its deadline.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Replica(Arc<Inner>);

struct Inner {
    shared: Arc<SharedState>,
    proposals: mpsc::Sender<Proposal>,
    read_index: mpsc::Sender<Waiting>,
    leadership: watch::Receiver<Leadership>,
    failure: Failure,
    disk_space: DiskSpace,
    /// Times from a proposal to its outcome.
    writes: Timings,
    /// Held while the command that raises an old format is on its way, so it is proposed once.
    raising_format: Mutex<()>,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Replica")
            .field("leadership", &*self.leadership.borrow())
            .finish_non_exhaustive()
    }
}

impl Replica {
    pub(crate) fn new(
        shared: Arc<SharedState>,
        proposals: mpsc::Sender<Proposal>,
        read_index: mpsc::Sender<Waiting>,
        leadership: watch::Receiver<Leadership>,
        failure: Failure,
        disk_space: DiskSpace,
    ) -> Self {
        Self(Arc::new(Inner {
            shared,
            proposals,
            read_index,
            leadership,
            failure,
            disk_space,
            writes: Timings::default(),
            raising_format: Mutex::default(),
        }))
    }

    /// Returns once the command is committed and applied here. Waits for a leader if there is none.
    /// Dropping the future does not withdraw the proposal.
    pub async fn propose(&self, command: Command) -> Result<CommandOutcome, ProposeError> {
        self.enqueue(None, command).await
    }

    /// Like [`Replica::propose`], for a command that a client may repeat under the same id. The
    /// command is carried out once, and each repetition returns the first outcome.
    pub async fn propose_as(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<CommandOutcome, ProposeError> {
        self.enqueue(Some(request), command).await
    }

    /// Rejects a command that some manager cannot read, because its entry would stop that manager.
    pub fn readable_by_all(&self, command: &Command) -> Result<(), ProposeError> {
        let needs = command.format();
        self.read(|state| {
            match state
                .oldest_manager()
                .filter(|oldest| oldest.log_format.max(PREVIOUS_LOG_FORMAT) < needs)
            {
                None => Ok(()),
                Some(oldest) => Err(ProposeError::OlderManager {
                    manager: NodeNames::new(state).of(oldest),
                    reads: oldest.log_format,
                    needs,
                }),
            }
        })
    }

    async fn enqueue(
        &self,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<CommandOutcome, ProposeError> {
        if self.has_old_format() {
            self.barrier().await?;
        }
        self.readable_by_all(&command)?;
        self.send_to_proposer(request, command).await
    }

    async fn send_to_proposer(
        &self,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<CommandOutcome, ProposeError> {
        let bytes = proposer::checked_len(&command)?;
        if !self.0.disk_space.admits(&command, bytes) && !self.is_led_by_another() {
            return Err(ProposeError::DiskFull);
        }
        let begun = Instant::now();
        let deadline = begun + DEADLINE;
        let (response, responded) = oneshot::channel();
        let proposal = Proposal {
            call: request.and_then(|_| current_call::take_for_command()),
            request,
            command,
            bytes,
            deadline,
            response,
        };
        match timeout_at(deadline, self.0.proposals.send(proposal)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(ProposeError::Stopping),
            Err(_elapsed) => return Err(ProposeError::Busy),
        }
        // The proposer enforces the deadline, and knows the reason better.
        match timeout_at(deadline + RESPONSE_GRACE, responded).await {
            Ok(Ok(outcome)) => {
                self.0.writes.add(begun.elapsed());
                outcome
            }
            Ok(Err(_dropped)) => Err(ProposeError::Stopping),
            Err(_elapsed) => Err(ProposeError::Unconfirmed),
        }
    }

    /// Returns how long this manager's proposals have taken, until they were committed and applied here.
    #[must_use]
    pub fn writes(&self) -> TimingCounts {
        self.0.writes.read()
    }

    pub fn is_disk_full(&self) -> bool {
        self.0.disk_space.is_full()
    }

    /// Reads the state. The closure must be short, because no entry is applied meanwhile.
    pub fn read<T>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        self.0.shared.read(inspect)
    }

    /// Waits for a read index. After it, [`Replica::read`] sees every change that was acknowledged
    /// before the call, by whichever manager.
    ///
    /// A cluster whose log has an old format is raised first. The planner, admission and sessions all begin here, so
    /// they never see such a state.
    pub async fn barrier(&self) -> Result<(), ProposeError> {
        self.read_index().await?;
        if self.has_old_format() {
            Box::pin(self.raise_format()).await?;
        }
        Ok(())
    }

    /// Returns whether the state is older than any that this version plans or admits on.
    pub fn has_old_format(&self) -> bool {
        self.read(migrate::first_command).is_some()
    }

    async fn raise_format(&self) -> Result<(), ProposeError> {
        let _only_caller = self.0.raising_format.lock().await;
        if let Some(command) = self.read(migrate::first_command) {
            tracing::info!(
                format = PREVIOUS_LOG_FORMAT,
                "raising the cluster's log format"
            );
            self.send_to_proposer(None, command).await?;
        }
        Ok(())
    }

    async fn read_index(&self) -> Result<(), ProposeError> {
        let deadline = Instant::now() + DEADLINE;
        let (tx, rx) = oneshot::channel();
        match timeout_at(deadline, self.0.read_index.send(tx)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(self.stop_reason()),
            Err(_elapsed) => return Err(ProposeError::NoLeader),
        }
        match timeout_at(deadline, rx).await {
            Ok(Ok(found)) => found,
            Ok(Err(_dropped)) => Err(self.stop_reason()),
            Err(_elapsed) => Err(ProposeError::NoLeader),
        }
    }

    /// Returns the reason why the replica no longer responds.
    fn stop_reason(&self) -> ProposeError {
        self.0
            .failure
            .get()
            .map_or(ProposeError::Stopping, ProposeError::Failed)
    }

    /// Returns the index of the last applied entry. The value changes with every entry.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.shared.applied.subscribe()
    }

    /// Returns the collected changes for one reader. Its first result is
    /// [`crate::changes::ChangeScope::Everything`].
    #[must_use]
    pub fn watch(&self) -> Watcher {
        self.0.shared.changes.watch()
    }

    /// Like [`Replica::watch`], for a reader that only needs to know that a change has matched.
    pub fn watch_for(
        &self,
        matches: impl Fn(&TouchedObjects) -> bool + Send + Sync + 'static,
    ) -> Watcher {
        self.0.shared.changes.watch_for(matches)
    }

    /// Like [`Replica::watch`], with the hints for plans.
    pub fn watch_to_plan(&self) -> Watcher {
        self.0.shared.changes.watch_to_plan()
    }

    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    fn is_led_by_another(&self) -> bool {
        match &*self.0.leadership.borrow() {
            Leadership::Other { .. } => true,
            Leadership::Me { .. } | Leadership::Nobody => false,
        }
    }

    /// Returns this manager's term as leader, if it leads.
    #[must_use]
    pub fn leading(&self) -> Option<Term> {
        self.0.leadership.borrow().leading()
    }
}
