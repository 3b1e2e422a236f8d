//! Everything that the tasks of a node share.

use std::sync::Arc;

use muster_types::id::{ServiceId, TaskId};
use tokio::sync::{Semaphore, watch};

use super::{
    deadlines::StepDeadlines, directory::ContainerDirectory, network_owners::NetworkOwners,
};
use crate::{
    api_sockets::ApiSockets,
    cleanup::{ImageCleanup, ImageLedger},
    clock::Clock,
    confinement::Confinement,
    executor::{Executor, FoundContainer},
    fence::Fence,
    files::Files,
    ingress,
    isolation::Isolation,
    networks::Networks,
    session::reports::Outbox,
    shutdown::ShutdownState,
    store::{Store, kept::PersistedValue},
    usage::limits::ParentCgroups,
    volumes::Volumes,
};

/// Maximum number of tasks that are prepared or started at the same time. Docker Engine starts four
/// to five containers a second, however many are requested at once. More than eight only delay each
/// of them, and fewer leave the engine idle.
const STARTS_MAX: usize = 8;

/// The executor's containers when it was last queried. `None` until it has responded once.
pub(crate) type Census = watch::Receiver<Option<Arc<Vec<FoundContainer>>>>;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) ingress: ingress::Handle,
    pub(crate) outbox: Outbox,
    pub(crate) store: Store,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) directory: Arc<ContainerDirectory>,
    pub(crate) deadlines: StepDeadlines,
    pub(crate) census: Census,
    pub(crate) isolation: Isolation,
    pub(crate) fence: Fence,
    pub(crate) networks: Networks,
    pub(crate) files: Files,
    pub(crate) volumes: Volumes,
    pub(crate) confinement: Confinement,
    pub(crate) shutdown: Arc<ShutdownState>,
    pub(crate) api_sockets: ApiSockets,
    pub(crate) cleanup: ImageCleanup,
    pub(crate) parents: Arc<ParentCgroups>,
    pub(super) network_owners: NetworkOwners,
    starts: Arc<Semaphore>,
}

impl Context {
    pub(crate) fn new(
        executor: Arc<dyn Executor>,
        ingress: ingress::Handle,
        store: Store,
        clock: Arc<dyn Clock>,
        census: Census,
        isolation: Isolation,
        (networks, files, api_sockets, images, host_volumes_dir): (
            Networks,
            Files,
            ApiSockets,
            PersistedValue<ImageLedger>,
            std::path::PathBuf,
        ),
    ) -> Self {
        let directory = Arc::<ContainerDirectory>::default();
        let volumes = Volumes::new(
            Arc::clone(&executor),
            Arc::clone(&directory),
            host_volumes_dir,
        );
        Self {
            fence: Fence::new(Arc::clone(&clock), volumes.grants.clone()),
            volumes,
            confinement: Confinement::new(networks.node(), Arc::clone(&directory)),
            cleanup: ImageCleanup::new(executor.clone(), directory.clone(), files.clone(), images),
            api_sockets,
            executor,
            ingress,
            outbox: Outbox::default(),
            deadlines: StepDeadlines::default(),
            store,
            clock,
            directory,
            census,
            isolation,
            networks,
            files,
            shutdown: Arc::default(),
            parents: Arc::default(),
            network_owners: NetworkOwners::default(),
            starts: Arc::new(Semaphore::new(STARTS_MAX)),
        }
    }

    /// Takes the task out of rotation, for clients from outside and in its networks. The future
    /// resolves once no connection to the task remains.
    pub(super) fn drain(&self, task: TaskId) -> impl Future<Output = ()> + Send + use<> {
        let outside = self.ingress.drain(task);
        let inside = self.networks.drain(task);
        async move {
            tokio::join!(outside, inside);
        }
    }

    /// Returns whether another task of the service could take the clients of this one.
    pub(super) fn has_other_ready_task(&self, task: TaskId, service: ServiceId) -> bool {
        self.ingress.has_other_backend(task, service)
            || self.networks.has_other_ready_task(task, service)
    }

    pub(super) fn starts(&self) -> Arc<Semaphore> {
        self.starts.clone()
    }
}
