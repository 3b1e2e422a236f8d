//! Sends requests about volumes through a node's session, and brings the node's volumes into the replicated state.
//!
//! A survey has the node write the markers that are due and report its volumes, and then proposes the differences
//! from the state. The surveys of one session run one at a time, so their results reach the log in order. Wherever a
//! survey takes a list of names, an empty list stands for all volumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_core::{
    command::{Command, VolumeCommand},
    state::{LeftCopy, State},
    volumes::{host_storage, image_volumes::FailedPin, node_name, of_task, unreported},
};
use muster_proto::v1::{
    self,
    volume_request::{Expire, HostVolume, Remove, Request, Supersession, Survey},
};
use muster_raft::replica::Replica;
use muster_types::{
    host_storage::HostStorage,
    id::{NodeId, TaskId},
    lock::MutexExt,
    validate,
    volume::{Claim, ForeignWriter, Marker, Volume, VolumeCopy},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};

use super::sessions::Sessions;

/// Maximum number of requests that wait for a session. Further callers are held back.
const REQUESTS_MAX: usize = 16;

/// Maximum time for a node's response to a survey. Its engine may hang.
const SURVEY_MAX: Duration = Duration::from_secs(30);

/// Maximum time for a node's confirmation of a current copy. A user may be waiting for it.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// Maximum number of names that a node looks up one by one. It lists all its volumes for more.
const NAMES_MAX: usize = 32;

/// Maximum size of the changes in one command, and the size of one without its name.
const CHANGES_BYTES_MAX: usize = 350 << 10;
const CHANGE_BYTES: usize = 100;

/// Time for which surveys include the storage of a spec that is being admitted.
const ADMISSION_MAX: Duration = Duration::from_mins(10);

type Pending = (Request, oneshot::Sender<v1::VolumeResponse>);

/// The end of the channel that the node's session holds. It numbers the requests, and returns each response to its
/// caller.
#[derive(Debug)]
pub(super) struct Inbox {
    requests: mpsc::Receiver<Pending>,
    sent: BTreeMap<u64, oneshot::Sender<v1::VolumeResponse>>,
    sequence: u64,
}

/// The end of the channel through which callers send requests to one node. It lasts as long as one session.
#[derive(Debug)]
pub(crate) struct NodeVolumes {
    pub(crate) node: NodeId,
    requests: mpsc::Sender<Pending>,
    /// Held during a survey, which keeps its results in order in the log.
    surveying: tokio::sync::Mutex<()>,
    latest: Mutex<LatestSurvey>,
}

/// What the surveys of this session have found beyond the replicated state.
#[derive(Debug, Default)]
pub(crate) struct LatestSurvey {
    /// Completion time of the last complete survey that has reached the log.
    pub(crate) surveyed_at: Option<Instant>,
    /// The markers that the node was requested to write, and to record as superseded.
    pub(crate) claimed: BTreeMap<String, Marker>,
    pub(crate) superseded: BTreeMap<String, Marker>,
    /// Log index at which the leader last checked for further markers.
    pub(crate) examined: u64,
    /// Storage that a spec will pin, and the time of its admission.
    pub(crate) admitted: BTreeMap<String, (HostStorage, Instant)>,
    pub(crate) details: BTreeMap<String, v1::NodeVolume>,
    /// Writers for which a task waits, by volume.
    pub(crate) foreign_writers: BTreeMap<String, ForeignWriter>,
    /// Processes outside the cluster that write to a volume, by volume. The data of such a volume is not replaced.
    pub(crate) any_foreign_writers: BTreeMap<String, ForeignWriter>,
    /// The volumes whose former data has writes that the current data may lack.
    pub(crate) missed_writes: BTreeSet<String>,
    /// The tasks with data in a volume without a name that the node has failed to keep.
    pub(crate) failed_pins: BTreeMap<TaskId, FailedPin>,
    /// The latest response has said that the node has a part in a standby, or the remains of one.
    pub(crate) has_standby: bool,
    /// Log index at the first survey of the session. The node has missed the generations up to there.
    first_index: Option<u64>,
    /// The latest finished operation that the node has been notified of.
    pub(crate) settled: Option<muster_types::id::OperationId>,
}

impl LatestSurvey {
    fn note_writers(&mut self, names: &[String], reported: &[v1::NodeVolume]) {
        for writers in [&mut self.foreign_writers, &mut self.any_foreign_writers] {
            writers.retain(|name, _| !names.is_empty() && !names.contains(name));
        }
        self.missed_writes
            .retain(|name| !names.is_empty() && !names.contains(name));
        for volume in reported {
            if volume.has_missed_writes {
                self.missed_writes.insert(volume.name.clone());
            }
            let entry = |writer: &v1::ForeignWriter| (volume.name.clone(), writer.into());
            self.foreign_writers
                .extend(volume.foreign_writer.as_ref().map(entry));
            self.any_foreign_writers
                .extend(volume.any_foreign_writer.as_ref().map(entry));
        }
    }
}

/// Returns the host paths that were pinned while this node could not be searched. The node must report them even if
/// it has nothing there.
fn awaited_from(state: &State, node: NodeId, names: &[String]) -> Vec<String> {
    let awaited = state.volumes().pinned().filter(|volume| {
        volume
            .unsearched
            .as_ref()
            .is_some_and(|unsearched| unsearched.nodes.contains(&node))
            && (names.is_empty() || names.contains(&volume.name))
    });
    awaited.map(|volume| volume.name.clone()).collect()
}

/// Returns the request that deletes the source of a move.
pub(crate) fn expiry(state: &State, copy: &LeftCopy) -> Expire {
    let finished = state.tasks_of_node(copy.node).filter(|task| {
        !task.holds_resources() && of_task(state, task).any(|mounted| mounted.name == copy.name)
    });
    let remove = Remove {
        name: copy.name.clone(),
        task_ids: finished.map(|task| task.id.to_string()).collect(),
        ..Remove::default()
    };
    Expire {
        remove: Some(remove),
        marker: Some(copy.marker.into()),
        is_prune: false,
    }
}

pub(super) fn channel(node: NodeId) -> (Arc<NodeVolumes>, Inbox) {
    let (sender, requests) = mpsc::channel(REQUESTS_MAX);
    let volumes = NodeVolumes {
        node,
        requests: sender,
        surveying: tokio::sync::Mutex::default(),
        latest: Mutex::default(),
    };
    (
        Arc::new(volumes),
        Inbox {
            requests,
            sent: BTreeMap::new(),
            sequence: 0,
        },
    )
}

impl Inbox {
    /// Returns the next request to send to the node. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Option<v1::VolumeRequest> {
        let (request, caller) = self.requests.recv().await?;
        self.sent.retain(|_, caller| !caller.is_closed());
        self.sequence += 1;
        self.sent.insert(self.sequence, caller);
        Some(v1::VolumeRequest {
            sequence: self.sequence,
            request: Some(request),
        })
    }

    pub(super) fn responded(&mut self, response: v1::VolumeResponse) {
        if let Some(caller) = self.sent.remove(&response.sequence) {
            let _ = caller.send(response);
        }
    }
}

impl NodeVolumes {
    pub(crate) fn latest(&self) -> MutexGuard<'_, LatestSurvey> {
        self.latest.locked()
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Vec<v1::NodeVolume>, String> {
        let response = self.exchange(request).await?;
        response.error.map_or(Ok(response.volumes), Err)
    }

    /// Sends a request whose response does not matter. Returns false if the session has no room for it.
    pub(crate) fn notify(&self, request: Request) -> bool {
        let (caller, _response) = oneshot::channel();
        self.requests.try_send((request, caller)).is_ok()
    }

    /// Fails only if the session closes.
    pub(crate) async fn exchange(
        &self,
        request: Request,
    ) -> Result<v1::VolumeResponse, &'static str> {
        const SESSION_CLOSED: &str =
            "its session has closed; check the host and its daemon, then try again";
        let (caller, response) = oneshot::channel();
        self.requests
            .send((request, caller))
            .await
            .map_err(|_closed| SESSION_CLOSED)?;
        let response = response.await.map_err(|_closed| SESSION_CLOSED)?;
        self.latest().has_standby = response.has_standby;
        Ok(response)
    }

    /// Has the node write the markers that are due, and stores what it has under these names. No names stand for all.
    pub(crate) async fn survey(
        &self,
        replica: &Replica,
        mut names: Vec<String>,
        with_sizes: bool,
    ) -> Result<(), String> {
        let _surveying = self.surveying.lock().await;
        if names.len() > NAMES_MAX {
            names.clear();
        }
        let is_complete = names.is_empty();
        let claims: Vec<Claim> = replica.read(|state| {
            let unmarked = state.volumes().unmarked_on(self.node);
            unmarked
                .filter(|volume| is_complete || names.contains(&volume.name))
                .map(Volume::claim)
                .collect()
        });
        let superseded = replica.read(|state| self.supersessions(state, &names));
        let awaited = replica.read(|state| awaited_from(state, self.node, &names));
        let survey = Survey {
            host_volumes: replica.read(|state| self.host_volumes(state, &names, &claims)),
            supersessions: superseded
                .iter()
                .map(|(_, request)| request.clone())
                .collect(),
            claims: claims
                .iter()
                .filter(|claim| claim.storage.is_none())
                .map(Into::into)
                .collect(),
            names: names.clone(),
            with_sizes,
            with_tasks: replica.read(|state| !state.volumes().unreported().is_empty()),
        };
        {
            let mut latest = self.latest();
            if is_complete {
                latest.claimed.clear();
                latest.superseded.clear();
            }
            latest
                .claimed
                .extend(claims.into_iter().map(|claim| (claim.name, claim.marker)));
            latest.superseded.extend(
                superseded
                    .into_iter()
                    .map(|(marker, request)| (request.name, marker)),
            );
        }
        let response = timeout(SURVEY_MAX, self.exchange(Request::Survey(survey))).await;
        let response = response
            .map_err(|_elapsed| "its engine does not respond; check it, then try again")??;
        self.accept_in_use(replica, &response.running_tasks).await?;
        let mut reported = response.error.map_or(Ok(response.volumes), Err)?;
        reported.retain(|volume| validate::volume_or_path(&volume.name).is_ok());

        let (mut changes, is_first) = replica.read(|state| {
            (
                changes(state, self.node, &names, &reported),
                !state.volumes().is_surveyed(self.node),
            )
        });
        let absent = awaited
            .into_iter()
            .filter(|name| reported.iter().all(|volume| volume.name != *name));
        changes.extend(absent.map(|name| (name, None)));
        self.latest().note_writers(&names, &reported);
        if with_sizes {
            let details = &mut self.latest().details;
            details.retain(|name, _| !is_complete && !names.contains(name));
            details.extend(
                reported
                    .into_iter()
                    .map(|volume| (volume.name.clone(), volume)),
            );
        }
        self.report(replica, &changes, is_first).await?;
        if is_complete {
            self.note_return(replica).await?;
            self.latest().surveyed_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Returns the records that the node has yet to write, each with its marker. No names stand for all.
    fn supersessions(&self, state: &State, names: &[String]) -> Vec<(Marker, Supersession)> {
        let first_index = *self
            .latest()
            .first_index
            .get_or_insert(state.applied().index);
        let earlier = state.volumes().to_supersede_on(self.node);
        let due = earlier.filter(|(volume, _)| names.is_empty() || names.contains(&volume.name));
        let requests = due.map(|(volume, marker)| {
            let successor = volume.node.map(|node| node_name(state, node));
            // The node may have returned between the decision to promote and its commit.
            let lost = state.standbys().lost_period(&volume.name);
            let was_replaced = lost.is_some_and(|lost| lost.node == self.node);
            let mut left_behind = state.operations().left_behind.iter();
            let moved = left_behind
                .rfind(|copy| copy.node == self.node && copy.marker == marker && !copy.is_written);
            let request = Supersession {
                name: volume.name.clone(),
                marker: Some(marker.into()),
                successor: successor.unwrap_or_default(),
                was_away: was_replaced || volume.since.0 <= first_index,
                moved_at: moved.map(|copy| copy.since.millis()),
            };
            (marker, request)
        });
        requests.collect()
    }

    async fn note_return(&self, replica: &Replica) -> Result<(), String> {
        let node = self.node;
        if replica.read(|state| state.volumes().unreported().contains(&node)) {
            let noted = replica.propose(Command::Volumes(VolumeCommand::NoteReturn { node }));
            noted.await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Accepts the volumes that the node's running tasks use, so those volumes do not wait for nodes that have not
    /// reported since a recovery.
    async fn accept_in_use(&self, replica: &Replica, running: &[String]) -> Result<(), String> {
        let names = replica.read(|state| {
            let is_on_this_node = |id: &TaskId| {
                let task = state.task(*id);
                task.is_some_and(|task| task.node_id == Some(self.node))
            };
            let running = running.iter().filter_map(|id| id.parse().ok());
            unreported::in_use(state, running.filter(is_on_this_node))
                .into_iter()
                .collect::<Vec<_>>()
        });
        for names in names.chunks(NAMES_MAX) {
            let names = names.to_vec();
            let accepted = replica.propose(Command::Volumes(VolumeCommand::Accept { names }));
            accepted.await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Proposes the changes, in several commands if they are large. The first report of a node is proposed even
    /// without changes, because it marks the node as surveyed.
    async fn report(
        &self,
        replica: &Replica,
        changes: &[(String, Option<VolumeCopy>)],
        is_first: bool,
    ) -> Result<(), String> {
        let longest = changes.iter().map(|(name, _)| name.len()).max();
        let count = CHANGES_BYTES_MAX / (longest.unwrap_or_default() + CHANGE_BYTES);
        let mut parts: Vec<&[_]> = changes.chunks(count).collect();
        if parts.is_empty() && is_first {
            parts.push(&[]);
        }
        for changes in parts {
            let report = VolumeCommand::Report {
                node: self.node,
                changes: changes.to_vec(),
            };
            replica
                .propose(Command::Volumes(report))
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Returns the host storage that the survey asks about: that of the state, and that of the specs which are being
    /// admitted.
    fn host_volumes(
        &self,
        state: &State,
        names: &[String],
        claims: &[Claim],
    ) -> BTreeMap<String, HostVolume> {
        let volume_table = state.volumes();
        let mut storages = host_storage::all(state);
        let admitted = &mut self.latest().admitted;
        admitted.retain(|name, (_, admitted_at)| {
            admitted_at.elapsed() < ADMISSION_MAX && volume_table.get(name).is_none()
        });
        for (name, (storage, _)) in admitted {
            storages
                .entry(name.clone())
                .or_insert_with(|| storage.clone());
        }
        storages.retain(|name, _| names.is_empty() || names.contains(name));
        let described = storages.into_iter().map(|(name, storage)| {
            let is_settled = |volume: &Volume| {
                volume.content.has_data()
                    && volume.provisional_for.is_none()
                    && volume.unsearched.is_none()
            };
            let volume = HostVolume {
                storage: Some((&storage).into()),
                claim: claims
                    .iter()
                    .find(|claim| claim.name == name)
                    .map(Into::into),
                is_searched: !names.is_empty() || !volume_table.get(&name).is_some_and(is_settled),
            };
            (name, volume)
        });
        described.collect()
    }
}

/// Has the volume's node show its data now, before other data of the volume is removed. Passes if
/// the volume is not pinned, or has no data.
pub(crate) async fn confirm_current(
    replica: &Replica,
    sessions: &Sessions,
    name: &str,
) -> Result<(), String> {
    let with_data = |state: &State| {
        state
            .volumes()
            .get(name)
            .filter(|volume| volume.content.has_data())
            .cloned()
    };
    let Some(Volume {
        node: Some(node), ..
    }) = replica.read(with_data)
    else {
        return Ok(());
    };
    let node_name = replica.read(|state| node_name(state, node));
    let survey = async {
        let session = sessions.volumes_of(node)?;
        session
            .survey(replica, vec![name.to_owned()], false)
            .await
            .ok()
    };
    if !matches!(timeout(CONFIRM_MAX, survey).await, Ok(Some(()))) {
        return Err(format!("its node {node_name} does not respond"));
    }
    replica.read(|state| {
        let volume_table = state.volumes();
        let is_present = with_data(state)
            .is_some_and(|volume| volume.node == Some(node) && volume_table.is_present(&volume));
        if is_present && !volume_table.is_unconfirmed() && !volume_table.lacks_reports(name) {
            Ok(())
        } else {
            Err(format!(
                "its node {node_name} has not confirmed the current data"
            ))
        }
    })
}

/// Returns the differences between the node's report and the state. `None` stands for a copy that is gone.
fn changes(
    state: &State,
    node: NodeId,
    names: &[String],
    reported: &[v1::NodeVolume],
) -> Vec<(String, Option<VolumeCopy>)> {
    let volume_table = state.volumes();
    let copies = reported.iter().map(|volume| {
        let copy = VolumeCopy::try_from(volume).ok();
        (volume.name.as_str(), copy)
    });
    let present: BTreeSet<&str> = reported.iter().map(|volume| volume.name.as_str()).collect();
    let requested: Vec<&str> = if names.is_empty() {
        volume_table.names_on(node).collect()
    } else {
        names.iter().map(String::as_str).collect()
    };
    let gone = requested
        .into_iter()
        .filter(|name| !present.contains(name))
        .map(|name| (name, None));
    let changed = copies
        .chain(gone)
        .filter(|(name, copy)| volume_table.copy(name, node) != *copy);
    changed
        .map(|(name, copy)| (name.to_owned(), copy))
        .collect()
}
