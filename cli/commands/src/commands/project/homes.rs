//! Decides where the data of a project's bind mounts lives in the cluster. `mounts` then rewrites the specs for that.
//!
//! A *source* is the path of a bind mount as the Compose file writes it, such as `./data`. A source that some service
//! writes to is *data*, and so is everything below it. The place of such data is its *home*: a path on one node, or a
//! volume. The first of these rules that applies chooses the home:
//!
//! 1. Data keeps the home that it has had in an earlier deployment.
//! 2. Data that Docker Compose has on a node stays at its path there.
//! 3. A source below another one shares the home of that one.
//! 4. If this command runs on a node, the data stays at its own path.
//! 5. Anything else gets a volume.
//!
//! The rules are the same for files and directories. If the cluster may have the data somewhere else, the decision
//! fails instead of starting empty.
//!
//! A source that no service writes to needs no home, because it is sent as read-only files. This module reads the local
//! file system, but changes nothing.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use muster_archive::tree::{Tree, TreeBudget};
use muster_compose::{Stack, canonical::FileContext, stack::ProjectMount};
use muster_proto::v1::compose_project::mount::Source;
use muster_types::{
    host_storage::is_path,
    mount::{Mount, MountSource},
    project::{FILES_LABEL, SOURCE_LABEL, source_label, word},
    service::ServiceSpec,
    volume::{SCOPE_NODE, scope_label},
};

use super::ClusterView;

/// Files that only keep a directory in Git, or that a file manager has left.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

/// The place in the cluster that has the data of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Home {
    /// A path of the node that has the data.
    InPlace(PathBuf),
    Volume {
        name: String,
        content: VolumeContent,
    },
}

/// What a volume receives from the machine that deploys the project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeContent {
    /// The volume never receives files of the project.
    Data,
    /// The volume receives the files of a directory, and later their changes.
    Directory,
    /// The volume receives a single file, and later its changes.
    File,
}

impl VolumeContent {
    /// Returns the value of the volume's [`FILES_LABEL`].
    pub(super) fn label(self) -> Option<&'static str> {
        match self {
            Self::Data => None,
            Self::Directory => Some("directory"),
            Self::File => Some("file"),
        }
    }

    fn from_labels(labels: &BTreeMap<String, String>) -> Self {
        let label = labels.get(FILES_LABEL).map(String::as_str);
        [Self::Directory, Self::File]
            .into_iter()
            .find(|content| content.label() == label)
            .unwrap_or(Self::Data)
    }
}

/// What this machine has at a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalState {
    Missing,
    /// A directory with nothing but [`PLACEHOLDERS`] in it.
    Empty,
    /// A directory with files, or a path that cannot be inspected.
    Directory,
    File,
    /// A socket, a pipe or a device.
    Special,
}

impl LocalState {
    pub(super) fn of(path: &Path) -> Self {
        match fs::metadata(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Missing,
            Ok(metadata) if metadata.is_file() => Self::File,
            Ok(metadata) if !metadata.is_dir() => Self::Special,
            _ if has_only_placeholders(path) => Self::Empty,
            // An error occurs again when the directory is read, and is reported then.
            Ok(_) | Err(_) => Self::Directory,
        }
    }

    pub(super) fn has_files(self) -> bool {
        matches!(self, Self::Directory | Self::File)
    }
}

fn has_only_placeholders(dir: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(dir) else {
        return false;
    };
    let is_placeholder =
        |entry: fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
    entries.all(|entry| entry.is_ok_and(is_placeholder))
}

/// A source with a home of its own.
#[derive(Clone, Debug)]
pub(super) struct HomedSource {
    pub(super) source: String,
    pub(super) home: Home,
}

/// The sources that have homes, by their absolute paths on this machine. Such a path is called the *root* of its home.
pub(super) type Homes = BTreeMap<PathBuf, HomedSource>;

/// Returns the root and the home of the nearest source at or above the path.
pub(super) fn nearest<'a>(homes: &'a Homes, path: &Path) -> Option<(&'a PathBuf, &'a HomedSource)> {
    path.ancestors()
        .find_map(|ancestor| homes.get_key_value(ancestor))
}

/// The inputs of the decision about homes.
pub(super) struct HomeFinder<'a> {
    /// The stack as its files describe it, before any mount is rewritten.
    pub(super) stack: &'a Stack,
    /// Turns a source into its absolute path on this machine.
    pub(super) origin: &'a FileContext,
    pub(super) cluster: &'a ClusterView,
}

impl HomeFinder<'_> {
    /// Returns the homes of all data. The error has the path of a source, and the reason why it cannot get a home.
    pub(super) fn data_homes(&self) -> Result<Homes, (PathBuf, String)> {
        let sources: BTreeMap<&Path, &str> = self
            .stack
            .project_mounts
            .iter()
            .map(|mount| (mount.path.as_path(), mount.source.as_str()))
            .collect();
        let recorded_homes = self.recorded_homes();
        let mut homes = Homes::new();
        // The map is sorted, so a directory comes before everything in it.
        for (path, source) in sources {
            let local = LocalState::of(path);
            if !self.is_data(path) || local == LocalState::Special {
                continue;
            }
            let enclosing_root = nearest(&homes, path).map(|(root, _)| root.clone());
            // A recorded home counts only if it is nearer than the home that encloses the source by now.
            if let Some((root, recorded)) = nearest(&recorded_homes, path)
                && enclosing_root
                    .as_ref()
                    .is_none_or(|enclosing| !enclosing.starts_with(root))
            {
                homes.insert(root.clone(), recorded.clone());
                continue;
            }
            let home = self
                .choose_home(source, path, local, enclosing_root.is_some())
                .map_err(|message| (path.to_owned(), message))?;
            if let Some(home) = home {
                let source = source.to_owned();
                homes.insert(path.to_owned(), HomedSource { source, home });
            }
        }
        // Data keeps its home even if the files now mount only a directory above it.
        for (root, recorded) in recorded_homes {
            if self.is_data(&root) {
                homes.insert(root, recorded);
            }
        }
        Ok(homes)
    }

    /// Returns whether a service has a writable mount of the path, or of a directory above it.
    fn is_data(&self, path: &Path) -> bool {
        let mut mounts = self.stack.project_mounts.iter();
        mounts.any(|mount| !mount.read_only && path.starts_with(&mount.path))
    }

    /// Chooses the home of data for which no label records one. `is_enclosed` says that a source above it has a home.
    /// Returns `None` if the data shares that home.
    fn choose_home(
        &self,
        source: &str,
        path: &Path,
        local: LocalState,
        is_enclosed: bool,
    ) -> Result<Option<Home>, String> {
        if let Some(home) = self.unlabelled_home(source, path) {
            return Ok(Some(home));
        }
        if let Some(node_path) = self.compose_path(source) {
            if can_be_pinned(&node_path) {
                return Ok(Some(Home::InPlace(node_path)));
            }
            if !self.cluster.is_on_node() {
                return Err(format!(
                    "Docker Compose has its data in {}, where the cluster keeps none; run `muster up` once on that \
                     node, which copies it",
                    node_path.display()
                ));
            }
        }
        if is_enclosed {
            return Ok(None);
        }
        if let Some(node_path) = self.similar_pinned_path(source) {
            return Err(format!(
                "the cluster has data in {node_path}, which may be that of {source}; write that path here, or run \
                 `muster volume rm {node_path}`, which leaves its files alone"
            ));
        }
        if self.can_stay_in_place(path) {
            return Ok(Some(Home::InPlace(path.to_owned())));
        }
        Ok(Some(self.new_volume(source, local)))
    }

    /// Returns the root and the home that a source has had in an earlier deployment or under Docker Compose. It does
    /// not matter whether a service writes to the source now.
    pub(super) fn former_home(&self, source: &str, path: &Path) -> Option<(PathBuf, HomedSource)> {
        let recorded_homes = self.recorded_homes();
        if let Some((root, recorded)) = nearest(&recorded_homes, path) {
            return Some((root.clone(), recorded.clone()));
        }
        let node_path = self.compose_path(source)?;
        if !can_be_pinned(&node_path) {
            return None;
        }
        let homed_source = HomedSource {
            source: source.to_owned(),
            home: Home::InPlace(node_path),
        };
        Some((path.to_owned(), homed_source))
    }

    /// Fails if the project may have been copied or moved on its node while it was down. The source then has files at
    /// `path`, while its home is the different directory `node_path`, and only the user knows which of them is current.
    pub(super) fn check_is_no_copy(
        &self,
        source: &str,
        path: &Path,
        node_path: &Path,
    ) -> Result<(), String> {
        let is_pinned = self.cluster.is_pinned(&node_path.to_string_lossy());
        let is_copy = self.cluster.services.is_empty()
            && self.cluster.is_on_node_of(node_path)
            && (is_pinned || node_path.exists())
            && LocalState::of(path).has_files()
            && file_identity(path) != file_identity(node_path);
        if !is_copy {
            return Ok(());
        }
        let unpin = format!(
            "run `muster volume rm {}`, which deletes no file",
            node_path.display()
        );
        let choose = format!("to continue there, rename {source}; to continue here,");
        let next_step = match (node_path.exists(), is_pinned) {
            (true, true) => format!("{choose} {unpin}, and rename that path"),
            (true, false) => format!("{choose} rename that path"),
            (false, _) => format!("if you have moved it here, {unpin}"),
        };
        Err(format!(
            "{source} has files here, but the project's data was in {} on this node; {next_step}",
            node_path.display()
        ))
    }

    /// Returns whether a deployed service reads the source at its path on a node, and none writes to it there.
    pub(super) fn is_read_in_place(&self, source: &str) -> bool {
        let mut has_reader = false;
        for spec in &self.cluster.services {
            for mount in &spec.task.container.mounts {
                if labelled_source(spec, mount) != Some(source) {
                    continue;
                }
                if !mount.read_only {
                    return false;
                }
                has_reader = true;
            }
        }
        has_reader
    }

    /// Returns whether each node has its own data at `root`. That is so if the data has writers, and each of them is a
    /// global service or declares that scope in a label.
    pub(super) fn is_per_node(&self, root: &Path) -> bool {
        let mut has_writer = false;
        for mount in &self.stack.project_mounts {
            if mount.read_only || !mount.path.starts_with(root) {
                continue;
            }
            let Some(service) = self.stack.active_service(&mount.service) else {
                continue;
            };
            let scope = service
                .spec
                .labels
                .get(&scope_label(&mount.path.to_string_lossy()));
            let is_per_node =
                service.spec.mode.is_global() || scope.is_some_and(|scope| scope == SCOPE_NODE);
            if !is_per_node {
                return false;
            }
            has_writer = true;
        }
        has_writer
    }

    /// Returns whether new data can have its home at its path on this machine.
    fn can_stay_in_place(&self, path: &Path) -> bool {
        self.cluster.is_on_node() && can_be_pinned(path) && !self.is_per_node(path)
    }

    /// Returns whether a deployed service mounts the source from its home.
    pub(super) fn is_deployed(&self, source: &str) -> bool {
        self.cluster.services.iter().any(|spec| {
            spec.task.container.mounts.iter().any(|mount| {
                let of_volume = mount.project_source().map(String::as_str);
                let recorded = of_volume.or_else(|| labelled_source(spec, mount));
                recorded == Some(source)
            })
        })
    }

    fn volume_name(&self, source: &str) -> String {
        format!("{}_project.{}", self.stack.name, word(source, usize::MAX))
    }

    fn new_volume(&self, source: &str, local: LocalState) -> Home {
        let content = match local {
            LocalState::File => VolumeContent::File,
            LocalState::Directory => VolumeContent::Directory,
            LocalState::Missing | LocalState::Empty | LocalState::Special => VolumeContent::Data,
        };
        let name = self.volume_name(source);
        Home::Volume { name, content }
    }

    /// Returns the homes that earlier deployments have recorded in the labels of volumes and services.
    fn recorded_homes(&self) -> Homes {
        let mut homes = Homes::new();
        for volume in &self.cluster.project.volumes {
            let source = volume.labels.get(SOURCE_LABEL);
            homes.extend(self.recorded_home(source, &volume.name, &volume.labels));
        }
        for spec in &self.cluster.services {
            for mount in &spec.task.container.mounts {
                let home = match &mount.source {
                    MountSource::Volume { name, options } => {
                        self.recorded_home(mount.project_source(), name, &options.labels)
                    }
                    MountSource::Bind { path, .. } => {
                        self.recorded_home(spec.labels.get(&source_label(path)), path, &spec.labels)
                    }
                    MountSource::Tmpfs { .. } => None,
                };
                homes.extend(home);
            }
        }
        homes
    }

    /// Returns the root and the home of the `source` that a label names. `name` is the name of a volume, or a path on a
    /// node.
    fn recorded_home(
        &self,
        source: Option<&String>,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Option<(PathBuf, HomedSource)> {
        let source = source?.clone();
        // Any other source stands for a volume without a name, and not for a path of the project.
        if !source.starts_with(['.', '~']) {
            return None;
        }
        let home = if is_path(name) {
            Home::InPlace(name.into())
        } else {
            Home::Volume {
                name: name.to_owned(),
                content: VolumeContent::from_labels(labels),
            }
        };
        let root = self.origin.path(&source);
        Some((root, HomedSource { source, home }))
    }

    /// Returns the home of data that the cluster has without a label for its source. That is a volume that was imported
    /// or restored under the right name, a path that `muster stack deploy` has mounted, or the source's own path if it
    /// is pinned.
    fn unlabelled_home(&self, source: &str, path: &Path) -> Option<Home> {
        if self.cluster.volume(&self.volume_name(source)).is_some() {
            let mut local = LocalState::of(path);
            // A directory that is unreadable or too large to send counts as missing, so the volume receives no files.
            if local != LocalState::File
                && Tree::read(path, &[], &mut TreeBudget::default()).is_err()
            {
                local = LocalState::Missing;
            }
            return Some(self.new_volume(source, local));
        }
        for mount in &self.stack.project_mounts {
            if mount.path == path
                && let Some(node_path) = self.path_under_stack_deploy(source, mount)
            {
                return Some(Home::InPlace(node_path.to_owned()));
            }
        }
        if self.cluster.is_pinned(&path.to_string_lossy()) {
            return Some(Home::InPlace(path.to_owned()));
        }
        None
    }

    /// Returns the path on a node that the mount's service has at the same target, if `muster stack deploy` has
    /// deployed that service, and the path ends like the source.
    fn path_under_stack_deploy(&self, source: &str, mount: &ProjectMount) -> Option<&Path> {
        let service = self.stack.services.get(&mount.service)?;
        let deployed = self.cluster.service(&service.spec.name)?;
        let mut deployed_mounts = deployed.task.container.mounts.iter();
        let deployed_mount = deployed_mounts.find(|candidate| candidate.is_at(&mount.target))?;
        let is_from_up = deployed.task.has_compose_semantics
            || labelled_source(deployed, deployed_mount).is_some();
        let node_path = Path::new(deployed_mount.bind_source()?);
        if is_from_up || !node_path.ends_with(source_suffix(source)) || !can_be_pinned(node_path) {
            return None;
        }
        Some(node_path)
    }

    /// Returns a pinned path that ends like the source, and so may have its data. Such a path remains after
    /// `muster stack rm`, and appears after a restore on a new cluster. A path that the stack mounts does not count.
    fn similar_pinned_path(&self, source: &str) -> Option<&str> {
        let suffix = source_suffix(source);
        if !self.cluster.services.is_empty() || suffix.file_name().is_none() {
            return None;
        }
        let stack_volumes = self
            .cluster
            .project
            .volumes
            .iter()
            .filter(|volume| !volume.labels.contains_key(SOURCE_LABEL))
            .map(|volume| volume.name.as_str())
            .filter(|name| Path::new(name).ends_with(suffix));
        // A volume without a stack must also be in a directory with the stack's name.
        let suffix_with_stack = Path::new(&self.stack.name).join(suffix);
        let restored_volumes = self
            .cluster
            .ownerless_volumes
            .iter()
            .map(String::as_str)
            .filter(|name| Path::new(name).ends_with(&suffix_with_stack));
        let mounted_paths: Vec<&str> = self
            .stack
            .services
            .values()
            .flat_map(|service| &service.spec.task.container.mounts)
            .filter_map(Mount::bind_source)
            .collect();
        let mut candidates = stack_volumes.chain(restored_volumes);
        candidates.find(|name| is_path(name) && !mounted_paths.contains(name))
    }

    /// Returns the path on a node at which a container of Docker Compose has the source.
    fn compose_path(&self, source: &str) -> Option<PathBuf> {
        for project in self.cluster.project.nodes.values() {
            let node_origin = FileContext {
                dir: project.working_dir.clone().into(),
                ..self.origin.clone()
            };
            let expected_path = node_origin.path(source);
            for mount in project
                .containers
                .iter()
                .flat_map(|container| &container.mounts)
            {
                let Some(Source::Path(node_path)) = &mount.source else {
                    continue;
                };
                let node_path = Path::new(node_path);
                let is_match = if source.starts_with('~') {
                    // The home directory of Docker Compose's user is unknown, so the target has to match instead.
                    node_path.ends_with(source_suffix(source))
                        && self.mounts_source_at(source, &mount.target)
                } else {
                    node_path == expected_path
                };
                if is_match {
                    return Some(node_path.to_owned());
                }
            }
        }
        None
    }

    fn mounts_source_at(&self, source: &str, target: &str) -> bool {
        let mut mounts = self.stack.project_mounts.iter();
        mounts.any(|mount| mount.source == source && mount.target == target)
    }
}

/// Returns the source that `muster up` has recorded in a service's labels for one of its bind mounts.
fn labelled_source<'a>(spec: &'a ServiceSpec, mount: &Mount) -> Option<&'a str> {
    let label = source_label(mount.bind_source()?);
    spec.labels.get(&label).map(String::as_str)
}

/// Returns the source without its leading `~`, `.` and `..`. The source's absolute path ends with that on every
/// machine.
fn source_suffix(source: &str) -> &Path {
    let prefix_length: usize = source
        .split('/')
        .take_while(|component| ["~", ".", ".."].contains(component))
        .map(|component| component.len() + 1)
        .sum();
    Path::new(source.get(prefix_length..).unwrap_or_default())
}

/// Returns the device and the inode of a file, or `None` if it cannot be inspected.
fn file_identity(path: &Path) -> Option<(u64, u64)> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Returns whether the managers would pin a writable bind mount of this path. They pin no path of the host's system,
/// such as `/run`.
pub(super) fn can_be_pinned(path: &Path) -> bool {
    let mount = Mount {
        source: MountSource::bind(path.to_string_lossy()),
        target: String::new(),
        read_only: false,
    };
    mount.is_exclusive()
}
