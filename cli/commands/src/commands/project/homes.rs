//! Decides where the data of each source of a project is in the cluster.
//!
//! A source that some service writes to is data, and so is everything below it. Its home is, in this order: the one
//! that it has had before; the path at which Docker Compose has it; the home of a source above it; its own path if this
//! command runs on a node; or else a volume. Any other source is sent as read-only files.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use muster_archive::tree::{Tree, TreeBudget, is_binary};
use muster_compose::{Stack, canonical::FileContext};
use muster_proto::v1::compose_project::{self, mount::Source};
use muster_types::{
    host_storage::is_path,
    mount::{Mount, MountSource},
    project::{FILE_BYTES_MAX, FILES_LABEL, SOURCE_LABEL, source_label, word},
    volume::{SCOPE_NODE, scope_label},
};
use ring::digest::{SHA256, digest};

use super::ClusterView;

/// Files that only keep a directory in Git, or that a file manager has left.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Home {
    /// A path of the node that has the data.
    InPlace(PathBuf),
    Volume {
        name: String,
        content: VolumeContent,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeContent {
    /// It never gets files of the project.
    Data,
    /// It gets the files of the directory, and their changes.
    Directory,
    File,
}

impl VolumeContent {
    pub(super) fn label(self) -> Option<&'static str> {
        match self {
            Self::Data => None,
            Self::Directory => Some("directory"),
            Self::File => Some("file"),
        }
    }

    fn of(labels: &BTreeMap<String, String>) -> Self {
        let label = labels.get(FILES_LABEL).map(String::as_str);
        [Self::Directory, Self::File]
            .into_iter()
            .find(|one| one.label() == label)
            .unwrap_or(Self::Data)
    }
}

/// What this machine has at a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalState {
    Missing,
    Empty,
    Directory,
    File,
    /// A socket, a pipe or a device.
    Special,
}

impl LocalState {
    pub(super) fn of(path: &Path) -> Self {
        let is_placeholder =
            |entry: fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
        match fs::metadata(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Missing,
            Ok(found) if found.is_file() => Self::File,
            Ok(found) if !found.is_dir() => Self::Special,
            _ if fs::read_dir(path)
                .is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(is_placeholder))) =>
            {
                Self::Empty
            }
            // Whoever reads it reports the error.
            Ok(_) | Err(_) => Self::Directory,
        }
    }

    pub(super) fn has_files(self) -> bool {
        matches!(self, Self::Directory | Self::File)
    }
}

/// A source with a home of its own.
#[derive(Clone, Debug)]
pub(super) struct HomedSource {
    pub(super) source: String,
    pub(super) home: Home,
}

/// By the paths on this machine.
pub(super) type Homes = BTreeMap<PathBuf, HomedSource>;

/// Returns the source at or above the path that has a home.
pub(super) fn nearest<'a>(homes: &'a Homes, path: &Path) -> Option<(&'a PathBuf, &'a HomedSource)> {
    path.ancestors()
        .find_map(|above| homes.get_key_value(above))
}

pub(super) struct HomeFinder<'a> {
    pub(super) stack: &'a Stack,
    pub(super) origin: &'a FileContext,
    pub(super) cluster: &'a ClusterView,
}

impl HomeFinder<'_> {
    /// Returns the homes of all data. The error is the path of a source and the reason why it can have none.
    pub(super) fn data(&self) -> Result<Homes, (PathBuf, String)> {
        let mounts = &self.stack.project_mounts;
        let sources: BTreeMap<&Path, &str> = mounts
            .iter()
            .map(|one| (&*one.path, &*one.source))
            .collect();
        let known = self.known();
        let mut homes = Homes::new();
        // A directory comes before everything in it.
        for (path, source) in sources {
            let is_data = mounts
                .iter()
                .any(|one| !one.read_only && path.starts_with(&one.path));
            let local = LocalState::of(path);
            let above = nearest(&homes, path).map(|(above, _)| above.clone());
            if !is_data || local == LocalState::Special {
                continue;
            }
            let earlier = nearest(&known, path)
                .filter(|(root, _)| above.as_ref().is_none_or(|above| !above.starts_with(root)));
            let home = match (
                earlier,
                self.unlabelled(source, path),
                self.of_compose(source),
            ) {
                (Some((root, earlier)), _, _) => {
                    homes.insert(root.clone(), earlier.clone());
                    continue;
                }
                (None, Some(home), _) => home,
                (None, None, Some((there, mount)))
                    if above.is_none() && self.is_same_text(path, &there, mount) =>
                {
                    self.new_volume(source, local)
                }
                (None, None, Some((there, _))) if can_be_pinned(&there) => Home::InPlace(there),
                (None, None, Some((there, _))) if !self.cluster.is_on_node() => {
                    let text = format!(
                        "Docker Compose has its data in {}, where the cluster keeps none; run `muster up` once on that \
                         node, which copies it",
                        there.display()
                    );
                    return Err((path.to_owned(), text));
                }
                (None, None, _) if above.is_some() => continue,
                (None, None, _) if self.candidate(source).is_some() => {
                    let there = self.candidate(source).unwrap_or_default();
                    let text = format!(
                        "the cluster has data in {there}, which may be that of {source}; write that path here, or run \
                         `muster volume rm {there}`, which leaves its files alone"
                    );
                    return Err((path.to_owned(), text));
                }
                (None, None, _) if self.stays(path) => Home::InPlace(path.to_owned()),
                (None, None, _) => self.new_volume(source, local),
            };
            homes.insert(
                path.to_owned(),
                HomedSource {
                    source: source.to_owned(),
                    home,
                },
            );
        }
        // The file may mount only a directory above them by now.
        let is_inside = |root: &Path| {
            mounts
                .iter()
                .any(|one| !one.read_only && root.starts_with(&one.path))
        };
        homes.extend(known.into_iter().filter(|(root, _)| is_inside(root)));
        Ok(homes)
    }

    /// Returns the home that a source has had, also if nothing writes to it now.
    pub(super) fn former(&self, source: &str, path: &Path) -> Option<(PathBuf, HomedSource)> {
        let of_compose = || {
            let there = self
                .of_compose(source)
                .map(|(there, _)| there)
                .filter(|there| can_be_pinned(there))?;
            Some((
                path.to_owned(),
                HomedSource {
                    source: source.to_owned(),
                    home: Home::InPlace(there),
                },
            ))
        };
        nearest(&self.known(), path)
            .map(|(root, known)| (root.clone(), known.clone()))
            .or_else(of_compose)
    }

    /// Fails if the project may have been copied or moved on its node while it was down. `there` is the data's home.
    pub(super) fn check_is_no_copy(
        &self,
        source: &str,
        path: &Path,
        there: &Path,
    ) -> Result<(), String> {
        let identity = |path: &Path| {
            fs::metadata(path)
                .ok()
                .map(|found| (found.dev(), found.ino()))
        };
        let is_pinned = self.cluster.is_pinned(&there.to_string_lossy());
        let is_copy = self.cluster.services.is_empty()
            && self.cluster.is_with(there)
            && (is_pinned || there.exists())
            && LocalState::of(path).has_files()
            && identity(path) != identity(there);
        if !is_copy {
            return Ok(());
        }
        let unpin = format!(
            "run `muster volume rm {}`, which deletes no file",
            there.display()
        );
        let choose = format!("to continue there, rename {source}; to continue here,");
        let next = match (there.exists(), is_pinned) {
            (true, true) => format!("{choose} {unpin}, and rename that path"),
            (true, false) => format!("{choose} rename that path"),
            (false, _) => format!("if you have moved it here, {unpin}"),
        };
        Err(format!(
            "{source} has files here, but the project's data was in {} on this node; {next}",
            there.display()
        ))
    }

    /// Returns whether a service of the stack reads the source on its node, and none writes to it.
    pub(super) fn is_read_in_place(&self, source: &str) -> bool {
        let mounts = self.cluster.services.iter().flat_map(|spec| {
            let is_of = move |mount: &&Mount| {
                mount
                    .bind_source()
                    .and_then(|path| spec.labels.get(&source_label(path)))
                    .is_some_and(|own| own == source)
            };
            spec.task.container.mounts.iter().filter(is_of)
        });
        mounts.map(|mount| mount.read_only).min() == Some(true)
    }

    /// Returns whether each node has its own data of the source, because all of its writers say so.
    pub(super) fn is_per_node(&self, root: &Path) -> bool {
        let writers = self
            .stack
            .project_mounts
            .iter()
            .filter(|one| !one.read_only && one.path.starts_with(root));
        let says_so = writers.filter_map(|one| {
            let spec = &self.stack.services.get(&one.service)?.spec;
            let scope = spec.labels.get(&scope_label(&one.path.to_string_lossy()));
            Some(spec.mode.is_global() || scope.is_some_and(|scope| scope == SCOPE_NODE))
        });
        says_so.min() == Some(true)
    }

    /// A file of text is most often configuration. In a volume, it gets the changes from every machine.
    fn stays(&self, path: &Path) -> bool {
        self.cluster.is_on_node()
            && can_be_pinned(path)
            && !self.is_per_node(path)
            && small_text(path).is_none()
    }

    /// Returns whether a file of text equals the node's file at `there`. A source without a container has no target
    /// and no digest.
    fn is_same_text(&self, path: &Path, there: &Path, mount: &compose_project::Mount) -> bool {
        small_text(path).is_some_and(|content| {
            there == path && mount.target.is_empty() && self.cluster.is_with(path)
                || digest(&SHA256, &content).as_ref() == mount.digest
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

    /// Returns the homes that the labels of volumes and services name.
    fn known(&self) -> Homes {
        let mut homes = Homes::new();
        let mut add = |source: Option<&String>, name: &str, labels: &BTreeMap<String, String>| {
            // The others are volumes without a name.
            let Some(source) = source
                .filter(|source| source.starts_with(['.', '~']))
                .cloned()
            else {
                return;
            };
            let home = if is_path(name) {
                Home::InPlace(name.into())
            } else {
                Home::Volume {
                    name: name.to_owned(),
                    content: VolumeContent::of(labels),
                }
            };
            homes.insert(self.origin.path(&source), HomedSource { source, home });
        };
        for volume in &self.cluster.found.volumes {
            add(
                volume.labels.get(SOURCE_LABEL),
                &volume.name,
                &volume.labels,
            );
        }
        for spec in &self.cluster.services {
            for mount in &spec.task.container.mounts {
                match &mount.source {
                    MountSource::Volume { name, options } => {
                        add(mount.project_source(), name, &options.labels)
                    }
                    MountSource::Bind { path, .. } => {
                        add(spec.labels.get(&source_label(path)), path, &spec.labels)
                    }
                    MountSource::Tmpfs { .. } => {}
                }
            }
        }
        homes
    }

    /// Returns a volume that was imported or restored for the source, or its path under `stack deploy`.
    fn unlabelled(&self, source: &str, path: &Path) -> Option<Home> {
        if self.cluster.volume(&self.volume_name(source)).is_some() {
            let fits = || Tree::read(path, &[], &mut TreeBudget::default()).is_ok();
            let local =
                Some(LocalState::of(path)).filter(|local| *local == LocalState::File || fits());
            return Some(self.new_volume(source, local.unwrap_or(LocalState::Missing)));
        }
        let mut own = self
            .stack
            .project_mounts
            .iter()
            .filter(|one| one.path == path);
        let of_stack = own.find_map(|one| {
            let deployed = self
                .cluster
                .service(&self.stack.services.get(&one.service)?.spec.name)?;
            let mount = deployed
                .task
                .container
                .mounts
                .iter()
                .find(|mount| mount.is_at(&one.target))?;
            let there = mount
                .bind_source()
                .filter(|there| !deployed.labels.contains_key(&source_label(there)))?;
            let is_same = Path::new(there).ends_with(tail(source)) && !deployed.task.is_lenient;
            (is_same && can_be_pinned(there.as_ref())).then_some(Path::new(there))
        });
        let same = self
            .cluster
            .is_pinned(&path.to_string_lossy())
            .then_some(path);
        of_stack
            .or(same)
            .map(|there| Home::InPlace(there.to_owned()))
    }

    /// Returns a pinned path that may have the source's data, after a `stack rm` or a restore on a new cluster.
    fn candidate(&self, source: &str) -> Option<&str> {
        let volumes = self
            .cluster
            .found
            .volumes
            .iter()
            .filter(|one| !one.labels.contains_key(SOURCE_LABEL));
        let in_stack = Path::new(&self.stack.name).join(tail(source));
        let of_stack = volumes
            .map(|one| &one.name)
            .filter(|name| Path::new(name).ends_with(tail(source)));
        let restored = self
            .cluster
            .ownerless
            .iter()
            .filter(|name| Path::new(name).ends_with(&in_stack));
        let mounts = self
            .stack
            .services
            .values()
            .flat_map(|service| &service.spec.task.container.mounts);
        let named: Vec<_> = mounts.filter_map(Mount::bind_source).collect();
        let mut all = of_stack
            .chain(restored)
            .map(String::as_str)
            .filter(|_| self.cluster.services.is_empty());
        all.find(|name| {
            is_path(name) && tail(source).file_name().is_some() && !named.contains(name)
        })
    }

    /// Returns the path at which a container of Docker Compose has the source, and that mount.
    fn of_compose(&self, source: &str) -> Option<(PathBuf, &compose_project::Mount)> {
        self.cluster.found.nodes.values().find_map(|project| {
            let there = FileContext {
                dir: project.working_dir.clone().into(),
                ..self.origin.clone()
            }
            .path(source);
            let fits = |mount: &compose_project::Mount, path: &Path| {
                let mut own = self.stack.project_mounts.iter();
                // The node does not know the user's home directory.
                if source.starts_with('~') {
                    path.ends_with(tail(source))
                        && own.any(|one| one.source == source && one.target == mount.target)
                } else {
                    path == there
                }
            };
            project
                .containers
                .iter()
                .flat_map(|one| &one.mounts)
                .find_map(|mount| match &mount.source {
                    Some(Source::Path(path)) if fits(mount, path.as_ref()) => {
                        Some((path.into(), mount))
                    }
                    _ => None,
                })
        })
    }
}

/// Returns the part of a source that all of its paths end with.
fn tail(source: &str) -> &Path {
    let parts = source
        .split('/')
        .take_while(|part| ["~", ".", ".."].contains(part));
    source
        .get(parts.map(|part| part.len() + 1).sum::<usize>()..)
        .unwrap_or_default()
        .as_ref()
}

/// The managers pin no paths of the host's system, such as `/etc`.
pub(super) fn can_be_pinned(path: &Path) -> bool {
    let mount = Mount {
        source: MountSource::bind(path.to_string_lossy()),
        target: String::new(),
        read_only: false,
    };
    mount.is_exclusive()
}

fn small_text(path: &Path) -> Option<Vec<u8>> {
    fs::metadata(path)
        .ok()
        .filter(|found| found.is_file() && (1..=FILE_BYTES_MAX).contains(&found.len()))?;
    fs::read(path).ok().filter(|content| !is_binary(content))
}
