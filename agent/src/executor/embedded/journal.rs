//! Recent events and the health of containers, for clients of Docker's API. Both are in memory only.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Mutex, MutexGuard},
    time::SystemTime,
};

use futures_util::stream::{self, BoxStream, StreamExt};
use muster_engine::Definition;
use muster_types::lock::MutexExt;
use tokio::sync::broadcast;

use super::define;
use crate::executor::{
    ContainerId, Exit,
    inventory::{ContainerEvent, HealthDetails, HealthStatus},
    labels,
};

/// Number of past events that are kept, as in Docker Engine.
const RECENT_MAX: usize = 256;
/// Number of events by which a reader may fall behind.
const BACKLOG_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Journal(Mutex<JournalState>);

#[derive(Debug)]
struct JournalState {
    containers: HashMap<String, JournalContainer>,
    recent: VecDeque<ContainerEvent>,
    readers: broadcast::Sender<ContainerEvent>,
}

#[derive(Debug)]
struct JournalContainer {
    attributes: BTreeMap<String, String>,
    health: Option<HealthDetails>,
    has_exited: bool,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self(Mutex::new(JournalState {
            containers: HashMap::new(),
            recent: VecDeque::new(),
            readers: broadcast::Sender::new(BACKLOG_MAX),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, JournalState> {
        self.0.locked()
    }

    /// Makes a container known. Events of unknown containers are dropped.
    pub(super) fn add(&self, definition: &Definition, has_exited: bool) {
        let mut attributes = definition.labels.clone();
        attributes.insert("name".to_owned(), labels::name_in(&definition.labels));
        attributes.insert("image".to_owned(), define::image_name(definition));
        self.lock().containers.insert(
            definition.id.clone(),
            JournalContainer {
                attributes,
                health: None,
                has_exited,
            },
        );
    }

    pub(super) fn record(&self, id: &str, action: &str) {
        self.lock().record(id, action, None);
    }

    /// Several callers may wait for the same container. Its exit is recorded once.
    pub(super) fn exited(&self, id: &str, exit: &Exit) {
        let mut state = self.lock();
        let container = state.containers.get_mut(id);
        if container.is_some_and(|container| !std::mem::replace(&mut container.has_exited, true)) {
            if exit.oom_killed {
                state.record(id, "oom", None);
            }
            state.record(id, "die", Some(("exitCode", exit.code.to_string())));
        }
    }

    pub(super) fn removed(&self, id: &str) {
        let mut state = self.lock();
        state.record(id, "destroy", None);
        state.containers.remove(id);
    }

    pub(super) fn set_health(&self, id: &str, health: HealthDetails) {
        let mut state = self.lock();
        let status = health.status;
        let Some(container) = state.containers.get_mut(id) else {
            return;
        };
        let before = container.health.replace(health).map(|before| before.status);
        if status != HealthStatus::Starting && before.is_some_and(|before| before != status) {
            state.record(id, &format!("health_status: {}", status.name()), None);
        }
    }

    pub(super) fn health(&self, id: &str) -> Option<HealthDetails> {
        self.lock().containers.get(id)?.health.clone()
    }

    pub(super) fn events(&self) -> (Vec<ContainerEvent>, BoxStream<'static, ContainerEvent>) {
        let state = self.lock();
        let later = stream::unfold(state.readers.subscribe(), async |mut reader| {
            Some((reader.recv().await.ok()?, reader))
        });
        (state.recent.iter().cloned().collect(), later.boxed())
    }
}

impl JournalState {
    fn record(&mut self, id: &str, action: &str, detail: Option<(&str, String)>) {
        let Some(container) = self.containers.get(id) else {
            return;
        };
        let mut attributes = container.attributes.clone();
        attributes.extend(detail.map(|(name, value)| (name.to_owned(), value)));
        let event = ContainerEvent {
            action: action.to_owned(),
            container: ContainerId(id.to_owned()),
            at: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
            attributes,
        };
        // There may be no reader.
        let _ = self.readers.send(event.clone());
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(event);
    }
}
