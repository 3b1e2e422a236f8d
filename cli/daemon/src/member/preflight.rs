//! Serves the manager's queries about its own host before it accepts a spec. The parts of the
//! agent provide the results.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use muster_agent::{NodeImageStore, executor::Executor};
use muster_manager::preflight::Preflight;
use muster_proto::v1;
use muster_types::{
    container::ContainerSpec,
    endpoint::Protocol,
    lock::MutexExt,
    pin::{Resolution, ResolveError},
    registry::{CredentialsError, RegistryCredentials},
};
use tokio::sync::Semaphore;

/// Number of processes at a time that open a store with its password. Each needs 128 MiB for that.
const STORE_JOBS_MAX: usize = 3;
/// Time after which a further one starts all the same. A store that hangs must not block the others.
const STORE_TURN_MAX: Duration = Duration::from_secs(10);
/// Maximum wait for what an image declares.
const DECLARED_MAX: Duration = Duration::from_secs(10);
/// Number of images whose platforms or declarations are remembered.
const DESCRIBED_MAX: usize = 256;
/// Time for which an image without platforms is remembered. Its registry may be back soon, but Docker Engine 20.10
/// never lists those of a single OCI manifest.
const UNLISTED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct LocalHost {
    executor: Arc<dyn Executor>,
    /// Set once the agent is open. Before that, the manager has not published any port here.
    ingress: OnceLock<muster_agent::ingress::Handle>,
    images: OnceLock<NodeImageStore>,
    store_jobs: Semaphore,
    /// Images with a digest and the time of their query. Platforms that a registry has listed never change.
    described: Mutex<BTreeMap<String, (Resolution, Instant)>>,
    /// By the pins of the images.
    declared: Mutex<BTreeMap<String, v1::ImageDeclarations>>,
}

impl LocalHost {
    pub(crate) fn new(executor: Arc<dyn Executor>) -> Self {
        Self {
            executor,
            ingress: OnceLock::new(),
            images: OnceLock::new(),
            described: Mutex::default(),
            declared: Mutex::default(),
            store_jobs: Semaphore::new(STORE_JOBS_MAX),
        }
    }

    pub(crate) fn attach(&self, ingress: muster_agent::ingress::Handle) {
        // Set once for each agent, and each agent has its own LocalHost.
        drop(self.ingress.set(ingress));
    }

    pub(crate) fn attach_images(&self, images: NodeImageStore) {
        drop(self.images.set(images));
    }
}

#[async_trait]
impl Preflight for LocalHost {
    async fn resolve_image(
        &self,
        image: &str,
        login: Option<&RegistryCredentials>,
    ) -> Result<Resolution, ResolveError> {
        if let Some((known, at)) = self.described.locked().get(image)
            && (!known.platforms.is_empty() || at.elapsed() < UNLISTED_FOR)
        {
            return Ok(known.clone());
        }
        let found = self.executor.resolve(image, login).await?;
        if image.contains('@') {
            let mut described = self.described.locked();
            if described.len() == DESCRIBED_MAX {
                described.clear();
            }
            described.insert(image.to_owned(), (found.clone(), Instant::now()));
        }
        Ok(found)
    }

    async fn check_login(
        &self,
        login: &RegistryCredentials,
    ) -> Result<Option<String>, CredentialsError> {
        self.executor.check_login(login).await
    }

    async fn image_declarations(
        &self,
        container: &ContainerSpec,
        login: Option<&RegistryCredentials>,
    ) -> Result<Option<v1::ImageDeclarations>, String> {
        let pin = container.pin.as_ref().map(ToString::to_string);
        let known = pin
            .as_ref()
            .and_then(|pin| self.declared.locked().get(pin).cloned());
        let Some(store) = self.executor.images().filter(|_| known.is_none()) else {
            return Ok(known);
        };
        let query = async {
            match (
                store.declarations(container, login).await,
                self.images.get().zip(pin.as_ref()),
            ) {
                (Err(error), Some((images, pin))) => images.declarations(pin).await.ok_or(error),
                (found, _) => found,
            }
        };
        let found = tokio::time::timeout(DECLARED_MAX, query).await;
        let found = found
            .map_err(|_| "its registry does not respond")?
            .map_err(|error| error.to_string())?;
        if let Some(pin) = pin {
            let mut declared = self.declared.locked();
            if declared.len() == DESCRIBED_MAX {
                declared.clear();
            }
            declared.insert(pin, found.clone());
        }
        Ok(Some(found))
    }

    async fn copy_engine_image(
        &self,
        node: &v1::ImageHolder,
        image: v1::EngineImage,
    ) -> Result<v1::EngineImageCopy, String> {
        let images = self
            .images
            .get()
            .ok_or("the leader's agent has not started yet")?;
        images.request_copy(node, image).await
    }

    async fn access_store(&self, job: v1::VolumeJob, input: Vec<u8>) -> v1::VolumeJobStatus {
        let _permit = tokio::time::timeout(STORE_TURN_MAX, self.store_jobs.acquire()).await;
        match self.images.get().filter(|_| !job.images.is_empty()) {
            Some(images) => images.run_job(job, &input).await,
            None => muster_agent::run_volume_job(&job, &input).await.0,
        }
    }

    async fn check_ingress_port(
        &self,
        protocol: Protocol,
        port: u16,
        ip: Option<std::net::IpAddr>,
    ) -> Result<(), String> {
        match self.ingress.get() {
            Some(ingress) => ingress.check_port(protocol, port, ip).await,
            None => Ok(()),
        }
    }
}
