//! The engine of a test's real containers: its images of the demo app, and its containers by cluster.
//!
//! The same tests run on each engine. A test's attribute names its engines.

pub(crate) mod docker;
pub(crate) mod embedded;
pub mod inside;

use std::sync::Arc;

pub use docker::make_image_in;
pub use muster_lab::docker::SOCKET;
use muster_lab::sandbox::{self, ContainerEngine};

use crate::daemon::Engine;

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work)
}

/// Returns the engine for real containers. Benchmarks use Docker Engine.
#[must_use]
pub fn real() -> Engine {
    let test = sandbox::current();
    match test.map(|test| test.engine.expect("the test's attribute names an engine")) {
        Some(ContainerEngine::Embedded) => Engine::Embedded,
        Some(ContainerEngine::Docker) | None => Engine::Docker,
    }
}

fn is_embedded() -> bool {
    real() == Engine::Embedded
}

/// Images of the demo app under a unique name. They are removed on drop.
#[derive(Debug)]
pub struct Images {
    repository: String,
    versions: Vec<&'static str>,
    /// Keeps the directory of the embedded engine's images.
    _dir: Option<Arc<embedded::ImageDir>>,
}

impl Images {
    #[must_use]
    pub fn make(versions: &[&'static str]) -> Self {
        let images = Self {
            repository: format!("muster-test-{:08x}", rand::random::<u32>()),
            versions: versions.to_vec(),
            _dir: is_embedded().then(embedded::images),
        };
        for version in versions {
            if is_embedded() {
                embedded::make_image(&images.name(version));
            } else {
                docker::make_image(&images.name(version));
            }
        }
        images
    }

    #[must_use]
    pub fn name(&self, version: &str) -> String {
        format!("{}:{version}", self.repository)
    }

    /// Removes an image, so nodes have to get it from elsewhere.
    pub fn remove(&self, version: &str) {
        remove_image(&self.name(version)).expect("the engine removes an image");
    }
}

fn remove_image(name: &str) -> Result<(), String> {
    if is_embedded() {
        embedded::remove_image(name)
    } else {
        docker::remove_image(name)
    }
}

impl Drop for Images {
    fn drop(&mut self) {
        for version in &self.versions {
            // Errors are ignored, because a test may have removed the image itself.
            drop(remove_image(&self.name(version)));
        }
    }
}

/// Names of volumes that are removed on drop. Containers must not use them any more.
#[derive(Debug)]
pub struct Volumes(pub Vec<String>);

impl Drop for Volumes {
    fn drop(&mut self) {
        // Volumes of the embedded engine are in the daemon's directory.
        if !is_embedded() {
            self.0.iter().for_each(|name| docker::remove_volume(name));
        }
    }
}

/// A container as the engine reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    /// `running`, `exited` or `created`.
    pub state: String,
    /// Digest of the image's configuration, `sha256:…`.
    pub image_id: String,
    pub task: String,
}

/// Returns all containers of a cluster, in any state.
#[must_use]
pub fn containers(cluster: &str) -> Vec<Container> {
    if is_embedded() {
        embedded::containers(cluster)
    } else {
        docker::containers(cluster)
    }
}

/// Run time of a container, as strings that sort by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunInterval {
    pub from: String,
    /// `None` while the container runs.
    pub until: Option<String>,
}

/// Returns `None` if the container has not run yet, or is gone.
#[must_use]
pub fn ran(container: &str) -> Option<RunInterval> {
    if is_embedded() {
        embedded::ran(container)
    } else {
        docker::ran(container)
    }
}

/// Returns everything that the engine has noted about a container, as JSON.
#[must_use]
pub fn notes(container: &str) -> String {
    let notes = if is_embedded() {
        embedded::notes(container)
    } else {
        docker::describe(container).map(|notes| notes.to_string())
    };
    notes.expect("the container exists")
}

/// Removes all images of a name, with any tag or digest.
pub(crate) fn remove_repository(repository: &str) {
    // The directory with images of the embedded engine disappears as a whole.
    if !is_embedded() {
        docker::remove_repository(repository);
    }
}

/// Returns the digest of an image's configuration, `sha256:…`. Returns `None` if the engine does
/// not have the image.
#[must_use]
pub fn image_id(name: &str) -> Option<String> {
    if is_embedded() {
        embedded::image_id(name)
    } else {
        docker::image_id(name)
    }
}
