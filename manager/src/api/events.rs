//! The RPC that shows the history. Every manager serves its own one, also while there is no leader.

pub(crate) mod exec;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream, stream::BoxStream};
use muster_proto::v1::{
    self,
    control_client::ControlClient,
    events_server::{Events, EventsServer},
};
use muster_raft::{
    consensus::leadership::Leadership,
    events::{Position, gap},
    platform::connect::{self, Connect, SHORT_PING_MAX},
};
use muster_types::{id::TaskId, time::Timestamp};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tonic::{Request, Response, Status};

use crate::{handle::Handle, status};

/// Maximum wait for the changes that others have already seen. Without a leader, a reader gets what this
/// manager knows.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Maximum time for which the event of a new node waits for the node's host name.
const FIRST_SESSION_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Service {
    handle: Handle,
    connect: Arc<dyn Connect>,
}

impl Handle {
    /// Returns the service for events.
    #[must_use]
    pub fn events(&self, connect: Arc<dyn Connect>) -> EventsServer<Service> {
        let connect = self.platform.slowdown.adapt(connect);
        EventsServer::new(Service {
            handle: self.clone(),
            connect,
        })
    }
}

#[tonic::async_trait]
impl Events for Service {
    type WatchStream = BoxStream<'static, Result<v1::WatchEventsResponse, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let v1::WatchEventsRequest {
            after,
            since,
            until,
        } = request.into_inner();
        let place = self.handle.streams.admit()?;
        let newest = self.caught_up().await?;
        let until = until.map(Timestamp::from_millis);
        let now = self.handle.platform.clock.now();
        let position = match (after, since) {
            (Some(after), _) => after.into(),
            (None, Some(_)) => Position::default(),
            (None, None) => newest,
        };
        let reader = Reader {
            service: self.clone(),
            position,
            resume: position,
            since: Timestamp::from_millis(since.unwrap_or_default()),
            until,
            is_complete: until.is_some_and(|until| until <= now),
            has_begun: false,
            _place: place,
        };
        let responses = stream::try_unfold(reader, |mut reader| async move {
            let response = reader.next().await?;
            Ok::<_, Status>(response.map(|response| (response, reader)))
        });
        let responses = self.handle.streams.until_stopped(responses);
        Ok(Response::new(responses.boxed()))
    }

    async fn note_exec(
        &self,
        request: Request<v1::NoteExecRequest>,
    ) -> Result<Response<v1::NoteExecResponse>, Status> {
        let caller = muster_ca::peer(&request)?;
        let mut request = request.into_inner();
        if caller.raft_id.is_none() {
            let task = request.task_id.parse::<TaskId>().ok();
            let node = self
                .handle
                .replica
                .read(|state| Some(state.task(task?)?.node_id));
            if node.is_some_and(|node| node != Some(caller.node_id)) {
                return Err(Status::permission_denied("the task runs on another node"));
            }
            request.by = self.handle.user_on(caller.node_id, &request.by);
            request.audit_id = String::new();
        }
        exec::propose(&self.handle, request).await?;
        Ok(Response::new(v1::NoteExecResponse {}))
    }
}

impl Service {
    /// Returns the newest position. The history then has everything that was acknowledged before, by whichever
    /// manager, if this one catches up with a leader in time.
    async fn caught_up(&self) -> Result<Position, Status> {
        // Readers need the history above all while something is wrong.
        let _ = timeout(CATCH_UP_MAX, self.catch_up()).await;
        let newest = self.handle.history.newest().await;
        newest.ok_or_else(|| {
            Status::unavailable("this manager has no history of events at the moment; try again")
        })
    }

    async fn catch_up(&self) -> Result<(), Status> {
        let replica = &self.handle.replica;
        if replica.barrier().await.is_ok() {
            return Ok(());
        }
        let leader = match &*replica.leadership().borrow() {
            Leadership::Other { leader, .. } => leader.clone(),
            Leadership::Me { .. } | Leadership::Nobody => return Ok(()),
        };
        let channel = connect::channel(&self.connect, &leader, SHORT_PING_MAX);
        let request = v1::GetClusterRequest {};
        let cluster = ControlClient::new(channel).get_cluster(request).await?;
        let applied = cluster.into_inner().applied_index;
        self.handle.applied(applied).await
    }
}

/// One reader of the history.
struct Reader {
    service: Service,
    position: Position,
    /// Position from which the client can continue on another manager. It stays before the events of a snapshot
    /// until all of them are sent, because other managers have other positions for them.
    resume: Position,
    since: Timestamp,
    until: Option<Timestamp>,
    /// The history has everything that the reader wants.
    is_complete: bool,
    has_begun: bool,
    _place: OwnedSemaphorePermit,
}

impl Reader {
    /// Returns None after the last event.
    async fn next(&mut self) -> Result<Option<v1::WatchEventsResponse>, Status> {
        loop {
            let history = &self.service.handle.history;
            let page = history.read(self.position).await;
            let page = page.ok_or_else(status::stopping)?;
            let mut events = Vec::new();
            let (floor, begins_at) = page.floor;
            // The gap can also arise while a slow reader reads.
            if self.position < floor && self.since <= begins_at {
                events.push(gap(floor, begins_at));
                self.position = floor;
            }
            let last = page.events.last().and_then(|last| last.position);
            let is_at_end = last.is_none();
            self.position = last.map_or(self.position, Position::from);
            if !page.events.last().is_some_and(|last| last.from_snapshot) {
                self.resume = self.position;
            }
            let until = self.until.unwrap_or(Timestamp::MAX);
            let wanted = self.since.millis()..=until.millis();
            let fitting = page.events.into_iter();
            events.extend(fitting.filter(|event| wanted.contains(&event.at)));
            self.name_nodes(&mut events).await;
            if !events.is_empty() || !self.has_begun {
                self.has_begun = true;
                return Ok(Some(v1::WatchEventsResponse {
                    events,
                    position: Some(self.resume.into()),
                }));
            }
            if !is_at_end {
                continue;
            }
            if self.is_complete {
                return Ok(None);
            }
            self.wait().await?;
        }
    }

    /// Adds host names to the events from before a node's first session, which follows its join at once.
    async fn name_nodes(&self, events: &mut [v1::Event]) {
        let handle = &self.service.handle;
        for event in events
            .iter_mut()
            .filter(|event| event.r#type == "node" && event.name.is_empty())
        {
            let Ok(id) = event.id.parse() else { continue };
            let mut changes = handle.replica.changes();
            let named = async {
                loop {
                    let node = handle.replica.read(|state| {
                        Some(
                            state
                                .node(id)?
                                .description
                                .as_ref()
                                .map(|it| it.hostname.clone()),
                        )
                    })?;
                    if node.is_some() {
                        return node;
                    }
                    changes.changed().await.ok()?;
                }
            };
            let left = (Timestamp::from_millis(event.at) + FIRST_SESSION_MAX)
                .since(handle.platform.clock.now());
            event.name = timeout(left.min(FIRST_SESSION_MAX), named)
                .await
                .ok()
                .flatten()
                .unwrap_or_default();
        }
    }

    /// Waits for the next event, or for the end of the time that the reader wants.
    async fn wait(&mut self) -> Result<(), Status> {
        let handle = &self.service.handle;
        let now = handle.platform.clock.now();
        let end = async {
            match self.until {
                Some(until) => tokio::time::sleep(until.since(now)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = handle.history.grown(self.position) => {}
            () = end => {
                self.service.caught_up().await?;
                self.is_complete = true;
            }
        }
        Ok(())
    }
}
