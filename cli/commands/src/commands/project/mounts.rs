//! Turns the bind mounts of a project's own files and directories into mounts that work on every node. `muster up`
//! calls [`place`] before it sends the stack.
//!
//! A *source* is the path of such a mount as the Compose file writes it, such as `./data`. A source that services only
//! read is packed into an archive, which travels with the stack. A source that a service writes to is data, and
//! [`homes`](super::homes) decides on its *home*: a path on one node, or a volume. The *root* of a home is the absolute
//! path of its source on this machine. A volume can also receive an archive, whose files are merged into it.
//!
//! If a source is missing on this machine, its deployed archive stays as it is. So a deployment from a new checkout
//! deletes no files. This module changes only the stack in memory, and neither the file system nor the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use muster_archive::tree::{Tree, TreeNode};
use muster_compose::{Findings, Stack, canonical::FileContext, stack::ProjectMount};
use muster_types::{
    backup,
    file::{FileKind, FileLayout, FileMount},
    mount::{BindOptions, Mount, MountSource, VolumeOptions, VolumePart},
    project::{FILES_LABEL, SOURCE_LABEL, source_label},
    service::ServiceSpec,
    show::shell_word,
    standby,
    volume::{SCOPE_CLUSTER, SCOPE_LABEL, SCOPE_NODE, scope_label},
};

use super::{
    ClusterView,
    archives::{self, Archives},
    homes::{Home, HomeFinder, HomedSource, Homes, LocalState, VolumeContent, nearest},
};
use crate::format::text::{listed, one_line};

/// Maximum number of sources that a note lists.
const NAMES_MAX: usize = 20;
/// Ends the note about data whose home does not receive the files that this machine has at its source.
const NOT_SENT_REMARK: &str =
    "; the files of this machine are not sent, but `muster cp` copies them";

#[derive(Debug, Default)]
pub(super) struct PlacedMounts {
    /// Notes for the plan, which say what has become of each source.
    pub(super) notes: Vec<String>,
    /// The note about read-only sources that this machine lacks. It is old news if the deployment changes nothing.
    pub(super) missing_note: Option<String>,
    /// Directories for data that stays on this machine, which do not exist yet.
    pub(super) missing_directories: Vec<PathBuf>,
}

/// Rewrites the project's bind mounts in `stack`, and adds the secrets with their archives. Sources that cannot be
/// placed are reported in `findings`.
pub(super) fn place(
    stack: &mut Stack,
    origin: &FileContext,
    cluster: &ClusterView,
    findings: &mut Findings,
) -> PlacedMounts {
    let original = stack.clone();
    let finder = HomeFinder {
        stack: &original,
        origin,
        cluster,
    };
    let homes = finder.data_homes().unwrap_or_else(|(path, message)| {
        report_error(&original, &path, &message, findings);
        Homes::new()
    });
    let mut placer = MountPlacer {
        finder,
        homes,
        read_only_homes: Homes::new(),
        archives: Archives::new(&stack.name),
        archive_parts: BTreeMap::new(),
    };
    // The other mounts belong to unselected services and to those of inactive profiles.
    let active_mounts: Vec<_> = original
        .project_mounts
        .iter()
        .filter(|mount| original.services.contains_key(&mount.service))
        .collect();
    let mut prepared_roots = BTreeSet::new();
    for mount in &active_mounts {
        for root in placer.roots_of(mount) {
            if prepared_roots.insert(root.clone())
                && let Err(message) = placer.prepare(&root, mount)
            {
                report_error(&original, &mount.path, &message, findings);
            }
        }
    }
    for mount in &active_mounts {
        if let Some(service) = stack.services.get_mut(&mount.service) {
            placer.rewrite(mount, &mut service.spec);
        }
    }
    for mount in &active_mounts {
        if placer.is_outside_and_gets_new_volume(mount) {
            let message = format!(
                "{} is outside of the project, and becomes a volume of this stack alone; to share it with other \
                 projects, write its absolute path on a node",
                mount.source
            );
            findings.warning(mount.at, &volumes_key(mount), one_line(&message));
        }
    }
    for mount in &active_mounts {
        if placer.declines_standby_of_a_part(mount) {
            let message = format!(
                "standby: false has no effect on {}, because it is inside of another mounted directory; write the key \
                 at the mount of that directory, or use a named volume",
                mount.source
            );
            findings.warning(mount.at, &volumes_key(mount), one_line(&message));
        }
    }
    let placed = placer.describe(&prepared_roots);
    stack.files.append(&mut placer.archives.files);
    placed
}

/// Reports an error at the first mount of the path, or of something below it.
fn report_error(stack: &Stack, path: &Path, message: &str, findings: &mut Findings) {
    let mut mounts = stack.project_mounts.iter();
    if let Some(mount) = mounts.find(|mount| mount.path.starts_with(path)) {
        findings.error(mount.at, &volumes_key(mount), one_line(message));
    }
}

fn missing_note(sent_sources: &BTreeMap<&str, &Path>) -> Option<String> {
    let missing = sent_sources.iter().filter(|(_, path)| !path.exists());
    note_on(
        "these are missing here, so they stay as deployed or start empty",
        missing.map(|(source, _)| *source),
    )
}

/// Returns a note that lists the sources, if there are any.
fn note_on<'a>(introduction: &str, sources: impl Iterator<Item = &'a str>) -> Option<String> {
    let sources: Vec<String> = sources.map(one_line).collect();
    (!sources.is_empty()).then(|| format!("{introduction}: {}", listed(&sources, NAMES_MAX)))
}

/// Returns the key in the Compose file under which the mount is written.
fn volumes_key(mount: &ProjectMount) -> String {
    format!("services.{}.volumes", mount.service)
}

/// Places the mounts in two passes. [`Self::prepare`] packs the archives of all sources, and then [`Self::rewrite`]
/// changes the specs.
struct MountPlacer<'a> {
    finder: HomeFinder<'a>,
    /// The homes of the data.
    homes: Homes,
    /// The former homes from which read-only sources are mounted, instead of being sent.
    read_only_homes: Homes,
    archives: Archives,
    /// The names of the secrets with the archive of each source, by the source's path on this machine.
    archive_parts: BTreeMap<PathBuf, Vec<String>>,
}

impl MountPlacer<'_> {
    /// Returns whether a directory outside of the project gets a new volume. Other projects that mount the same
    /// directory then no longer share its data with this one.
    fn is_outside_and_gets_new_volume(&self, mount: &ProjectMount) -> bool {
        if mount.path.starts_with(&self.finder.origin.dir) {
            return false;
        }
        match self.homes.get(&mount.path).map(|homed| &homed.home) {
            Some(Home::Volume { name, content }) => {
                *content != VolumeContent::File && self.finder.cluster.volume(name).is_none()
            }
            Some(Home::InPlace(_)) | None => false,
        }
    }

    /// Returns the roots of everything that a mount shows: first those of the homes below it, and then that of its own
    /// home. A mount without a home has its own path in that place.
    fn roots_of(&self, mount: &ProjectMount) -> Vec<PathBuf> {
        let nested_homes = self.homes_below(&mount.path).into_iter();
        let mut roots: Vec<PathBuf> = nested_homes.map(|(_, root)| root.clone()).collect();
        match nearest(&self.homes, &mount.path) {
            Some((root, _)) => roots.push(root.clone()),
            None => roots.push(mount.path.clone()),
        }
        roots
    }

    /// Checks the source at `root`, and packs its files if it sends any. `mount` is a mount that shows some of it.
    fn prepare(&mut self, root: &Path, mount: &ProjectMount) -> Result<(), String> {
        let local = LocalState::of(root);
        let Some(HomedSource { source, home }) = self.homes.get(root).cloned() else {
            return self.prepare_read_only(mount, local);
        };
        let (name, content) = match home {
            Home::InPlace(node_path)
                if node_path == root && self.finder.cluster.is_on_node_of(root) =>
            {
                return self.check_exists(mount);
            }
            Home::InPlace(node_path) => {
                return self.finder.check_is_no_copy(&source, root, &node_path);
            }
            Home::Volume { name, content } => (name, content),
        };
        let deployed_parts = self.deployed_parts(&source, FileLayout::Seed);
        let volume_exists = self.finder.cluster.volume(&name).is_some();
        let tree = match (content, local) {
            (VolumeContent::File, LocalState::File)
            | (VolumeContent::Directory, LocalState::Directory) => self.read_tree(root),
            (VolumeContent::File, LocalState::Directory)
            | (VolumeContent::Directory | VolumeContent::Data, LocalState::File) => {
                return Err(format!(
                    "{source} has changed between a file and a directory since volume {name} was made for it; give \
                     it another name"
                ));
            }
            // This machine lacks the files, as a new checkout does. An empty archive would delete them in the volume.
            _ if deployed_parts.is_some() => {
                self.archive_parts
                    .extend(deployed_parts.map(|parts| (root.to_owned(), parts)));
                return Ok(());
            }
            (VolumeContent::Data, LocalState::Empty) => empty_tree_like(root),
            (_, _) if volume_exists => return Ok(()),
            (_, _) => return self.check_exists(mount),
        };
        let next_step = match content {
            _ if volume_exists => {
                format!("move it away on this machine, which leaves volume {name} as it is")
            }
            VolumeContent::File => "put it on a node, and write its absolute path".to_owned(),
            VolumeContent::Directory | VolumeContent::Data => format!(
                "copy its data once with `tar -c -C {} . | muster volume import --node NODE {name}` and repeat this \
                 command, or move it away to start empty",
                shell_word(&root.to_string_lossy())
            ),
        };
        let parts = tree.and_then(|tree| self.archives.add(&source, &tree, mount.at));
        let parts = parts
            .map_err(|error| format!("{}; {next_step}", archives::obstacle(&source, &error)))?;
        self.archive_parts.insert(root.to_owned(), parts);
        Ok(())
    }

    /// Packs a source that no service writes to. If the source was data before, and its files cannot or need not be
    /// sent, it is mounted from its former home instead.
    fn prepare_read_only(&mut self, mount: &ProjectMount, local: LocalState) -> Result<(), String> {
        if local == LocalState::Special {
            return Ok(());
        }
        let ProjectMount { source, path, .. } = mount;
        let former_home = match self.deployed_parts(source, FileLayout::Tree) {
            Some(parts) if local == LocalState::Missing => {
                self.archive_parts.insert(path.clone(), parts);
                return Ok(());
            }
            // Files have been sent since the source had a home, so the copy in that home is out of date.
            Some(_) => None,
            None => self.finder.former_home(source, path),
        };
        let lacks_files = local == LocalState::Missing
            || (local == LocalState::Empty && !self.finder.cluster.is_on_node());
        if former_home.is_some() && (lacks_files || self.finder.is_read_in_place(source)) {
            self.read_only_homes.extend(former_home);
            return Ok(());
        }
        let tree = if local == LocalState::Missing {
            self.check_exists(mount)?;
            Ok(Tree::default())
        } else {
            self.read_tree(path)
        };
        match tree.and_then(|tree| self.pack_read_only(mount, tree)) {
            Ok(parts) => {
                self.archive_parts.insert(path.clone(), parts);
            }
            Err(_) if former_home.is_some() => self.read_only_homes.extend(former_home),
            Err(error) => {
                return Err(format!(
                    "{}; build it into the image, or put it on a node and write its absolute path",
                    archives::obstacle(source, &error)
                ));
            }
        }
        Ok(())
    }

    /// Packs the files of a read-only source, and returns the names of the archive's parts.
    fn pack_read_only(&mut self, mount: &ProjectMount, mut tree: Tree) -> io::Result<Vec<String>> {
        // The tree is mounted read-only, so it must have its root, and the mount points of the data below it.
        tree.add_directory("".as_ref());
        for (relative_path, _) in self.homes_below(&mount.path) {
            tree.add_directory(relative_path);
        }
        tree.drop_needless_owners();
        self.archives.add(&mount.source, &tree, mount.at)
    }

    /// Fails if the source is missing, unless an empty directory can take its place. Docker Compose creates such a
    /// directory even where the project needs a file.
    fn check_exists(&self, mount: &ProjectMount) -> Result<(), String> {
        if LocalState::of(&mount.path) != LocalState::Missing {
            return Ok(());
        }
        let Some(service) = self.finder.stack.services.get(&mount.service) else {
            return Ok(());
        };
        let mut spec_mounts = service.spec.task.container.mounts.iter();
        let Some(spec_mount) = spec_mounts.find(|candidate| candidate.is_at(&mount.target)) else {
            return Ok(());
        };
        // `looks_like_file` judges the name of the target. The name of the source has to agree.
        let named_like_source = Mount {
            target: mount.source.clone(),
            ..spec_mount.clone()
        };
        let is_file = spec_mount.looks_like_file() && named_like_source.looks_like_file();
        if is_file || spec_mount.needed_path().is_some() {
            return Err(format!(
                "there is no {}; create that file or directory",
                mount.source
            ));
        }
        Ok(())
    }

    /// Returns the data below `path` that has a home of its own. Each item has the path relative to `path`, and the
    /// root.
    fn homes_below<'b>(&'b self, path: &Path) -> Vec<(&'b Path, &'b PathBuf)> {
        let roots = self.homes.keys().filter(|root| *root != path);
        roots
            .filter_map(|root| Some((root.strip_prefix(path).ok()?, root)))
            .collect()
    }

    /// Reads the files at `path`. It leaves out what no container sees, because other mounts cover it.
    fn read_tree(&mut self, path: &Path) -> io::Result<Tree> {
        let stack = self.finder.stack;
        let mut hollow_paths = Vec::new();
        for relative_path in covered_in_all_mounts(stack, path) {
            let covered_path = path.join(relative_path);
            let is_mounted_itself = stack
                .project_mounts
                .iter()
                .any(|mount| mount.path.starts_with(&covered_path));
            if !is_mounted_itself {
                hollow_paths.push(relative_path.to_owned());
            }
        }
        for (relative_path, _) in self.homes_below(path) {
            hollow_paths.push(relative_path.to_owned());
        }
        let hollow_paths: Vec<&Path> = hollow_paths.iter().map(PathBuf::as_path).collect();
        self.archives.read(path, &hollow_paths)
    }

    /// Returns the names of the parts of the archive that the deployed services have for a source.
    fn deployed_parts(&self, source: &str, layout: FileLayout) -> Option<Vec<String>> {
        let first_name = self.archives.name(source);
        for spec in &self.finder.cluster.services {
            let files = spec
                .task
                .container
                .files
                .iter()
                .filter(|file| file.layout == layout);
            if let Some(first_part) = files.clone().find(|file| file.name == first_name) {
                // All parts of an archive have the same target.
                let parts = files.filter(|file| file.target == first_part.target);
                return Some(parts.map(|file| file.name.clone()).collect());
            }
        }
        None
    }

    /// Replaces a bind mount of the project in `spec` with a mount of its home or of its archive. Data below it that
    /// has another home gets a further mount.
    fn rewrite(&self, mount: &ProjectMount, spec: &mut ServiceSpec) {
        let mounts = &mut spec.task.container.mounts;
        let Some(index) = mounts
            .iter()
            .position(|candidate| candidate.is_at(&mount.target))
        else {
            return;
        };
        let is_sent = self.archive_parts.contains_key(&mount.path);
        let mut home = nearest(&self.homes, &mount.path);
        if home.is_none() && !is_sent {
            home = nearest(&self.read_only_homes, &mount.path);
            if home.is_none() {
                // The source is a socket or a device, or it has an error.
                return;
            }
        }
        let original = mounts.remove(index);
        spec.labels
            .remove(&scope_label(&mount.path.to_string_lossy()));
        match home {
            Some((root, homed)) => {
                self.mount_home(root, homed, &mount.path, original.clone(), spec)
            }
            None => {
                // An archive is no data, so no standby copies it.
                spec.labels
                    .remove(&standby::volume_label(&mount.path.to_string_lossy()));
                self.add_archive(&mount.path, FileLayout::Tree, &mount.target, spec);
            }
        }

        let Some(service) = self.finder.stack.services.get(&mount.service) else {
            return;
        };
        for (relative_path, nested_root) in self.homes_below(&mount.path) {
            let nested = &self.homes[nested_root];
            let target = Path::new(&mount.target)
                .join(relative_path)
                .display()
                .to_string();
            let is_visible =
                home.is_some_and(|(root, homed)| contains_home(root, homed, nested_root, nested));
            if !is_visible && !service.spec.task.container.has_target(&target) {
                let nested_mount = Mount {
                    target,
                    ..original.clone()
                };
                self.mount_home(nested_root, nested, nested_root, nested_mount, spec);
            }
        }
    }

    /// Adds `mount` to the spec, with its source changed to the data at `path`. That data is in the home of `homed`,
    /// whose root is `path` or above it.
    fn mount_home(
        &self,
        root: &Path,
        homed: &HomedSource,
        path: &Path,
        mut mount: Mount,
        spec: &mut ServiceSpec,
    ) {
        let subpath = path
            .strip_prefix(root)
            .ok()
            .filter(|subpath| subpath.file_name().is_some());
        let scope = if self.finder.is_per_node(root) {
            SCOPE_NODE
        } else {
            SCOPE_CLUSTER
        };
        mount.source = match &homed.home {
            Home::InPlace(node_root) => {
                let mut node_path = node_root.clone();
                let mut source = homed.source.clone();
                if let Some(subpath) = subpath {
                    node_path.push(subpath);
                    source = format!("{source}/{}", subpath.display());
                }
                let node_path = node_path.display().to_string();
                // A bind mount has no labels, so the service records its source and its scope.
                spec.labels.insert(source_label(&node_path), source);
                spec.labels
                    .insert(scope_label(&node_path), scope.to_owned());
                MountSource::Bind {
                    path: node_path,
                    options: bind_options(&mount),
                }
            }
            Home::Volume { name, content } => {
                self.add_archive(root, FileLayout::Seed, &mount.target, spec);
                MountSource::Volume {
                    name: name.clone(),
                    options: volume_options(&homed.source, scope, *content, subpath),
                }
            }
        };
        // The labels with the backup policy name the path on this machine, and have to name the home instead.
        for key in backup::LABEL_KEYS {
            let value = spec
                .labels
                .remove(&backup::label(&path.to_string_lossy(), key));
            if let Some(value) = value
                && let Some(name) = mount.data_source()
            {
                spec.labels.insert(backup::label(name, key), value);
            }
        }
        // A standby copies a home as a whole, so only the mount of its root can leave it out.
        let standby_value = spec
            .labels
            .remove(&standby::volume_label(&path.to_string_lossy()));
        if let Some(value) = standby_value
            && subpath.is_none()
            && let Some(name) = mount.data_source()
        {
            spec.labels.insert(standby::volume_label(name), value);
        }
        spec.task.container.mounts.push(mount);
    }

    /// Returns whether the mount has `standby: false`, but is only a part of the data in a home.
    fn declines_standby_of_a_part(&self, mount: &ProjectMount) -> bool {
        let service = self.finder.stack.services.get(&mount.service);
        let source = mount.path.to_string_lossy();
        service.is_some_and(|service| service.spec.declines_standby_of(&source))
            && !self.homes.contains_key(&mount.path)
            && nearest(&self.homes, &mount.path).is_some()
    }

    /// Gives the service the archive of the source at `root`, if that has one.
    fn add_archive(&self, root: &Path, layout: FileLayout, target: &str, spec: &mut ServiceSpec) {
        let Some(parts) = self.archive_parts.get(root) else {
            return;
        };
        for name in parts {
            spec.task.container.files.push(FileMount {
                target: target.to_owned(),
                layout,
                ..FileMount::new(FileKind::Secret, name)
            });
        }
    }

    /// Returns the notes for the plan, and the directories to create. `used_roots` has the roots of everything that the
    /// stack's services mount. A source gets its note once, from the deployment that begins to use it.
    fn describe(&self, used_roots: &BTreeSet<PathBuf>) -> PlacedMounts {
        let sent_sources = self.sent_sources();
        let mut notes: Vec<String> = self.travel_note(&sent_sources).into_iter().collect();
        let mut missing_directories = Vec::new();
        let mut writable_files = Vec::new();
        let used_homes = self
            .homes
            .iter()
            .filter(|(root, _)| used_roots.contains(*root));
        for (root, HomedSource { source, home }) in used_homes.chain(&self.read_only_homes) {
            let local = LocalState::of(root);
            if let Home::InPlace(node_path) = home
                && node_path == root
                && self.finder.cluster.is_on_node_of(root)
            {
                if local == LocalState::Missing {
                    missing_directories.push(root.clone());
                }
                missing_directories.extend(self.missing_directories_below(root));
            }
            if self.finder.is_deployed(source) {
                continue;
            }
            let description = match home {
                Home::InPlace(node_path)
                    if node_path == root && self.finder.cluster.is_on_node_of(root) =>
                {
                    let remark = if local.has_files() {
                        ""
                    } else {
                        ", and is empty"
                    };
                    format!("stays where it is{remark}")
                }
                Home::InPlace(node_path) => {
                    let remark = if local.has_files() {
                        NOT_SENT_REMARK
                    } else {
                        ""
                    };
                    format!("stays in {} on its node{remark}", node_path.display())
                }
                Home::Volume {
                    content: VolumeContent::File,
                    ..
                } => {
                    writable_files.push(source.clone());
                    continue;
                }
                Home::Volume { name, content } => self.describe_volume(root, name, *content, local),
            };
            notes.push(format!("{source} {description}"));
        }
        if !writable_files.is_empty() {
            notes.push(format!(
                "writable files are copied into volumes, and what tasks write does not reach this machine: {}; add \
                 :ro where tasks only read",
                listed(&writable_files, NAMES_MAX)
            ));
        }
        PlacedMounts {
            notes: notes.iter().map(|note| one_line(note)).collect(),
            missing_note: missing_note(&sent_sources),
            missing_directories,
        }
    }

    /// Returns the new writable sources that share the home at `root`, and do not exist. A node takes a missing path
    /// within pinned data for lost data, so it creates none.
    fn missing_directories_below(&self, root: &Path) -> Vec<PathBuf> {
        let stack = self.finder.stack;
        let is_missing = |mount: &&ProjectMount| {
            !mount.read_only
                && mount.path != root
                && stack.services.contains_key(&mount.service)
                && nearest(&self.homes, &mount.path).is_some_and(|(home, _)| home == root)
                && LocalState::of(&mount.path) == LocalState::Missing
                && !self.finder.cluster.is_pinned(&mount.path.to_string_lossy())
                && self.check_exists(mount).is_ok()
        };
        let mounts = stack.project_mounts.iter().filter(is_missing);
        mounts.map(|mount| mount.path.clone()).collect()
    }

    /// Returns the read-only sources that are sent as archives, with their paths on this machine.
    fn sent_sources(&self) -> BTreeMap<&str, &Path> {
        let mounts = self.finder.stack.project_mounts.iter();
        mounts
            .filter(|mount| {
                self.archive_parts.contains_key(&mount.path)
                    && !self.homes.contains_key(&mount.path)
            })
            .map(|mount| (mount.source.as_str(), mount.path.as_path()))
            .collect()
    }

    fn travel_note(&self, sent_sources: &BTreeMap<&str, &Path>) -> Option<String> {
        let new_sources = sent_sources
            .keys()
            .copied()
            .filter(|source| self.deployed_parts(source, FileLayout::Tree).is_none());
        note_on("read-only files travel with the stack", new_sources)
    }

    /// Says where the volume of a directory is, and which files it receives. The result continues a sentence after
    /// its source.
    fn describe_volume(
        &self,
        root: &Path,
        name: &str,
        content: VolumeContent,
        local: LocalState,
    ) -> String {
        let volume = self.finder.cluster.volume(name);
        let is_per_node = self.finder.is_per_node(root);
        let location = match volume {
            _ if is_per_node => format!("is kept in volume {name} on each node"),
            Some(volume) if !volume.node_name.is_empty() => {
                format!("is kept in volume {name} on node {}", volume.node_name)
            }
            Some(_) | None => format!("is kept in the new volume {name}"),
        };
        let remark = if content == VolumeContent::Directory {
            "; each `muster up` copies your files into it, but overwrites none that a task has changed"
        } else if local.has_files() {
            NOT_SENT_REMARK
        } else if volume.is_none() && !is_per_node {
            ", which starts empty"
        } else {
            ""
        };
        format!("{location}{remark}")
    }
}

/// Returns the relative paths below `path` that another mount covers in every service that mounts `path`.
fn covered_in_all_mounts<'a>(stack: &'a Stack, path: &Path) -> BTreeSet<&'a Path> {
    let mut covered_in_all: Option<BTreeSet<&Path>> = None;
    for mount in stack
        .project_mounts
        .iter()
        .filter(|mount| mount.path == path)
    {
        let Some(service) = stack.active_service(&mount.service) else {
            continue;
        };
        let spec_mounts = service.spec.task.container.mounts.iter();
        let covered: BTreeSet<&Path> = spec_mounts
            .filter_map(|nested| Path::new(&nested.target).strip_prefix(&mount.target).ok())
            .filter(|relative_path| relative_path.file_name().is_some())
            .collect();
        match &mut covered_in_all {
            Some(common) => common.retain(|relative_path| covered.contains(relative_path)),
            None => covered_in_all = Some(covered),
        }
    }
    covered_in_all.unwrap_or_default()
}

/// Returns whether a mount of the `outer` home shows the `nested` one already. That is so if both are paths on a node,
/// and lie inside each other there as their roots do on this machine.
fn contains_home(
    outer_root: &Path,
    outer: &HomedSource,
    nested_root: &Path,
    nested: &HomedSource,
) -> bool {
    let Home::InPlace(node_path) = &outer.home else {
        return false;
    };
    let Ok(relative_path) = nested_root.strip_prefix(outer_root) else {
        return false;
    };
    nested.home == Home::InPlace(node_path.join(relative_path))
}

/// Returns the options of a bind mount of a home, given the mount as the files have it.
fn bind_options(original: &Mount) -> BindOptions {
    let mut options = match &original.source {
        MountSource::Bind { options, .. } => options.clone(),
        MountSource::Volume { .. } | MountSource::Tmpfs { .. } => BindOptions::default(),
    };
    // The engine would create a directory in place of a missing file.
    if original.looks_like_file() {
        options.create_source = false;
    }
    options
}

/// Returns the options of a mount of the volume that is the home of `source`. `subpath` selects a part of the volume.
fn volume_options(
    source: &str,
    scope: &str,
    content: VolumeContent,
    subpath: Option<&Path>,
) -> VolumeOptions {
    let mut labels = BTreeMap::from([
        (SOURCE_LABEL.to_owned(), source.to_owned()),
        (SCOPE_LABEL.to_owned(), scope.to_owned()),
    ]);
    if let Some(value) = content.label() {
        labels.insert(FILES_LABEL.to_owned(), value.to_owned());
    }
    let part = match subpath {
        Some(subpath) => Some(VolumePart::Below(subpath.display().to_string())),
        None if content == VolumeContent::File => Some(VolumePart::File),
        None => None,
    };
    VolumeOptions {
        labels,
        no_copy: true,
        part,
        ..VolumeOptions::default()
    }
}

/// Returns an archive tree with only an empty directory, which has the owner and the mode of the one at `path`.
fn empty_tree_like(path: &Path) -> io::Result<Tree> {
    let metadata = path.metadata()?;
    let node = TreeNode {
        mode: metadata.mode() & 0o1777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        ..TreeNode::empty_directory()
    };
    Ok(Tree([(PathBuf::new(), node)].into()))
}
