//! The embedded engine, which is in the daemons of this test. Each daemon has its own
//! containers, and all of them share one directory of images.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Seek, Write},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    time::SystemTime,
};

use muster_demo::image::Image;
use muster_engine::{Containers, State};
use muster_images::{Store, UnpackCommand};
use muster_network::plumbing;
use muster_types::{id::NodeId, lock::MutexExt};

use super::{Container, RunInterval, block_on};

/// Content of the file that marks a data directory.
const FORMAT: &str = "muster data folder, format 1\n";

/// Containers of all daemons that exist now.
static CONTAINERS: Mutex<BTreeMap<PathBuf, Containers>> = Mutex::new(BTreeMap::new());
static IMAGES: Mutex<Weak<ImageDir>> = Mutex::new(Weak::new());

/// The shared images. The directory disappears with the last daemon and the last image.
#[derive(Debug)]
pub(crate) struct ImageDir {
    store: Store,
    dir: tempfile::TempDir,
}

/// The part of a daemon's data directory that belongs to its engine.
#[derive(Debug)]
pub(crate) struct EngineDir {
    path: PathBuf,
    _images: Arc<ImageDir>,
}

pub(super) fn images() -> Arc<ImageDir> {
    let mut known = IMAGES.locked();
    if let Some(images) = known.upgrade() {
        return images;
    }
    let dir = tempfile::Builder::new().prefix("muster-images-").tempdir();
    let dir = dir.expect("a temporary directory");
    let unpacker = UnpackCommand {
        program: crate::binary().into(),
        args: vec![muster_images::PROCESS.into()],
    };
    let store = Store::open(dir.path().join("images"), unpacker).expect("a store");
    let images = Arc::new(ImageDir { store, dir });
    *known = Arc::downgrade(&images);
    images
}

pub(super) fn make_image(name: &str) {
    let image = Image::new(name);
    let bytes = image.and_then(|image| image.archive(name));
    let mut archive = tempfile::tempfile().expect("a temporary file");
    let written = archive.write_all(&bytes.expect("an image of the demo app"));
    written.expect("space for an image");
    archive.rewind().expect("a file has a beginning");
    let loaded = block_on(images().store.load(archive, &drop));
    loaded.expect("an image of the demo app");
}

pub(super) fn remove_image(name: &str) -> Result<(), String> {
    let removed = images().store.remove(name, &BTreeSet::new());
    removed.map(drop).map_err(|error| error.to_string())
}

pub(super) fn image_id(name: &str) -> Option<String> {
    images().store.find(name).map(|image| image.id)
}

/// Returns the containers of all daemons that this test has.
fn all() -> Vec<(Containers, String)> {
    let all = CONTAINERS.locked().values().cloned().collect::<Vec<_>>();
    let ids = |containers: &Containers| containers.ids().unwrap_or_default();
    let each = |containers: Containers| {
        let ids = ids(&containers).into_iter();
        ids.map(move |id| (containers.clone(), id))
    };
    all.into_iter().flat_map(each).collect()
}

pub(super) fn containers(cluster: &str) -> Vec<Container> {
    let found = all().into_iter().filter_map(|(containers, id)| {
        // The daemon may remove the container now.
        let mut labels = containers.definition(&id).ok()??.labels;
        let state = match containers.state(&id).ok()? {
            State::Created | State::Starting => "created",
            State::Running(_) => "running",
            State::Exited(_) => "exited",
        };
        let mut label = |name: &str| labels.remove(name).unwrap_or_default();
        (label("muster.cluster") == cluster).then(|| Container {
            id,
            state: state.to_owned(),
            image_id: label("muster.image"),
            task: label("muster.task"),
        })
    });
    found.collect()
}

pub(super) fn process(id: &str) -> Option<u32> {
    let (containers, id) = all().into_iter().find(|(_, known)| known == id)?;
    match containers.state(&id).ok()? {
        State::Running(started) => Some(started.process),
        State::Created | State::Starting | State::Exited(_) => None,
    }
}

pub(super) fn notes(id: &str) -> Option<String> {
    let (containers, id) = all().into_iter().find(|(_, known)| known == id)?;
    fs::read_to_string(containers.dir(&id).join("definition.json")).ok()
}

/// The container's shim takes its lock before it starts the process, and writes a file after its exit.
pub(super) fn ran(id: &str) -> Option<RunInterval> {
    let (containers, id) = all().into_iter().find(|(_, known)| known == id)?;
    let dir = containers.dir(&id);
    let time = |file: &str| {
        let written = fs::metadata(dir.join(file)).ok()?.modified().ok()?;
        let since_epoch = written.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some(format!("{:020}", since_epoch.as_nanos()))
    };
    let from = time("lock")?;
    let until = time("exit.json");
    Some(RunInterval { from, until })
}

impl EngineDir {
    /// Prepares the data directory of a daemon that has not been started yet.
    pub(crate) fn prepare(data_dir: &Path) -> Self {
        let path = data_dir.join("engine");
        fs::create_dir_all(&path).expect("a directory for the engine");
        fs::write(data_dir.join("FORMAT"), FORMAT).expect("a data directory");
        let images = images();
        symlink(images.dir.path().join("images"), path.join("images")).expect("a link");
        let containers = Containers::open(path.join("containers")).expect("a directory");
        CONTAINERS.locked().insert(path.clone(), containers);
        Self {
            path,
            _images: images,
        }
    }

    fn containers(&self) -> Option<Containers> {
        CONTAINERS.locked().get(&self.path).cloned()
    }

    pub(crate) fn kill_containers(&self) {
        if let Some(containers) = self.containers() {
            for id in containers.ids().unwrap_or_default() {
                // Containers that do not run need no signal.
                drop(containers.kill(&id));
            }
        }
    }

    /// Removes what the daemon's node has on this host. Errors are ignored, because this may be the
    /// cleanup of a failed test.
    pub(crate) fn remove_containers(&self, node: Option<NodeId>) {
        if let Some(containers) = self.containers() {
            for id in containers.ids().unwrap_or_default() {
                drop(containers.remove(&id));
            }
        }
        if let Some(node) = node {
            drop(block_on(plumbing::remove_host_bridge(node)));
        }
        muster_engine::remove_parent();
    }
}

impl Drop for EngineDir {
    fn drop(&mut self) {
        CONTAINERS.locked().remove(&self.path);
    }
}
