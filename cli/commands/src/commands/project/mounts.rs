//! Turns the bind mounts of a project's own files and directories into mounts that work on every node.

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
    volume::{SCOPE_CLUSTER, SCOPE_LABEL, SCOPE_NODE, scope_label},
};

use super::{
    ClusterView,
    archives::{self, Archives},
    homes::{Home, HomeFinder, HomedSource, Homes, LocalState, VolumeContent, nearest},
};
use crate::format::text::{listed, one_line};

const NAMES_MAX: usize = 20;

#[derive(Debug, Default)]
pub(super) struct PlacedMounts {
    /// They say which mount is which.
    pub(super) notes: Vec<String>,
    /// Directories for data that stays on this machine.
    pub(super) missing: Vec<PathBuf>,
}

pub(super) fn place(
    stack: &mut Stack,
    origin: &FileContext,
    cluster: &ClusterView,
    findings: &mut Findings,
) -> PlacedMounts {
    let written = stack.clone();
    let finder = HomeFinder {
        stack: &written,
        origin,
        cluster,
    };
    let mut report = |path: &Path, text: String| {
        for mount in written
            .project_mounts
            .iter()
            .filter(|one| one.path.starts_with(path))
            .take(1)
        {
            findings.error(
                mount.at,
                &format!("services.{}.volumes", mount.service),
                one_line(&text),
            );
        }
    };
    let homes = finder.data().unwrap_or_else(|(path, text)| {
        report(&path, text);
        Homes::new()
    });
    let mut placer = MountPlacer {
        finder,
        homes,
        read_homes: Homes::new(),
        archives: Archives::new(&stack.name),
        parts: BTreeMap::new(),
    };
    let active: Vec<_> = written
        .project_mounts
        .iter()
        .filter(|one| written.services.contains_key(&one.service))
        .collect();
    let mut done = BTreeSet::new();
    for mount in &active {
        let own = nearest(&placer.homes, &mount.path).map_or(&mount.path, |(root, _)| root);
        let inner = placer.below(&mount.path).into_iter().map(|(_, root)| root);
        for root in inner.chain([own]).cloned().collect::<Vec<_>>() {
            if done.insert(root.clone())
                && let Err(text) = placer.prepare(&root, mount)
            {
                report(&mount.path, text);
            }
        }
    }
    for mount in &active {
        if let Some(service) = stack.services.get_mut(&mount.service) {
            placer.rewrite(mount, &mut service.spec);
        }
    }
    for mount in active.iter().filter(|one| placer.is_split_off(one)) {
        let text = format!(
            "{} is outside of the project, and becomes a volume of this stack alone; to share it with other projects, \
             write its absolute path on a node",
            mount.source
        );
        findings.warning(
            mount.at,
            &format!("services.{}.volumes", mount.service),
            one_line(&text),
        );
    }
    let placed = placer.describe(&done);
    stack.files.append(&mut placer.archives.files);
    placed
}

struct MountPlacer<'a> {
    finder: HomeFinder<'a>,
    /// Of the data.
    homes: Homes,
    /// Of read-only sources that are not sent, and of the data that they are in.
    read_homes: Homes,
    archives: Archives,
    /// Names of the secrets with each source's archive.
    parts: BTreeMap<PathBuf, Vec<String>>,
}

impl MountPlacer<'_> {
    /// Returns whether a source outside of the project gets a new volume.
    fn is_split_off(&self, mount: &ProjectMount) -> bool {
        let home = self.homes.get(&mount.path).map(|homed| &homed.home);
        !mount.path.starts_with(&self.finder.origin.dir)
            && matches!(home, Some(Home::Volume { name, content })
                if *content != VolumeContent::File && self.finder.cluster.volume(name).is_none())
    }

    /// Packs the files of a source, if it sends any. `mount` is at or below it.
    fn prepare(&mut self, root: &Path, mount: &ProjectMount) -> Result<(), String> {
        let local = LocalState::of(root);
        let Some(HomedSource { source, home }) = self.homes.get(root).cloned() else {
            return self.prepare_read_only(mount, local);
        };
        let (name, content) = match home {
            Home::InPlace(there) if there == root && self.finder.cluster.is_with(root) => {
                return self.check_exists(mount);
            }
            Home::InPlace(there) => return self.finder.check_is_no_copy(&source, root, &there),
            Home::Volume { name, content } => (name, content),
        };
        let deployed = self.deployed_parts(&source, FileLayout::Seed);
        let tree = match (content, local) {
            (VolumeContent::File, LocalState::File)
            | (VolumeContent::Directory, LocalState::Directory) => self.read(root),
            (VolumeContent::File, LocalState::Directory)
            | (VolumeContent::Directory | VolumeContent::Data, LocalState::File) => {
                return Err(format!(
                    "{source} has changed between a file and a directory since volume {name} was made for it; give \
                     it another name"
                ));
            }
            // A new checkout has no data, which must not delete any.
            _ if deployed.is_some() => {
                self.parts
                    .extend(deployed.map(|parts| (root.to_owned(), parts)));
                return Ok(());
            }
            (VolumeContent::Data, LocalState::Empty) => only_root(root),
            (_, _) if self.finder.cluster.volume(&name).is_some() => return Ok(()),
            (_, _) => return self.check_exists(mount),
        };
        let next = match content {
            _ if self.finder.cluster.volume(&name).is_some() => {
                format!("move it away on this machine, which leaves volume {name} as it is")
            }
            VolumeContent::File => "put it on a node, and write its absolute path".to_owned(),
            VolumeContent::Directory | VolumeContent::Data => format!(
                "copy its data once with `tar -c -C {source} . | muster volume import --node NODE {name}`, or move it \
                 away to start empty"
            ),
        };
        let parts = tree.and_then(|tree| self.archives.add(&source, &tree, mount.at));
        let parts =
            parts.map_err(|error| format!("{}; {next}", archives::obstacle(&source, &error)))?;
        self.parts.insert(root.to_owned(), parts);
        Ok(())
    }

    fn prepare_read_only(&mut self, mount: &ProjectMount, local: LocalState) -> Result<(), String> {
        let ProjectMount { source, path, .. } = mount;
        let finder = &self.finder;
        let deployed = self.deployed_parts(source, FileLayout::Tree);
        // The node's copy is older than the files that were sent since.
        let former = finder.former(source, path).filter(|_| deployed.is_none());
        if let Some(parts) = deployed.filter(|_| local == LocalState::Missing) {
            self.parts.insert(path.clone(), parts);
            return Ok(());
        }
        let is_elsewhere = local == LocalState::Missing
            || local == LocalState::Empty && !finder.cluster.is_on_node();
        let tree = match local {
            LocalState::Special => return Ok(()),
            _ if former.is_some() && (is_elsewhere || finder.is_read_in_place(source)) => None,
            LocalState::Missing => self
                .check_exists(mount)
                .map(|()| Some(Ok(Tree::default())))?,
            LocalState::Empty | LocalState::Directory | LocalState::File => Some(self.read(path)),
        };
        let parts = tree.map(|tree| {
            let mut tree = tree?;
            tree.add_directory("".as_ref());
            self.below(path)
                .iter()
                .for_each(|(below, _)| tree.add_directory(below));
            tree.drop_needless_owners();
            self.archives.add(source, &tree, mount.at)
        });
        match (parts, former) {
            (Some(Ok(parts)), _) => _ = self.parts.insert(path.clone(), parts),
            (Some(Err(error)), None) => {
                return Err(format!(
                    "{}; build it into the image, or put it on a node and write its absolute path",
                    archives::obstacle(source, &error)
                ));
            }
            (_, former) => self.read_homes.extend(former),
        }
        Ok(())
    }

    /// Compose creates a directory for a source that is missing, also where the project needs a file.
    fn check_exists(&self, mount: &ProjectMount) -> Result<(), String> {
        let spec = self
            .finder
            .stack
            .services
            .get(&mount.service)
            .map(|service| &service.spec);
        let written = spec.and_then(|spec| {
            spec.task
                .container
                .mounts
                .iter()
                .find(|one| one.is_at(&mount.target))
        });
        let is_file = |one: &Mount| {
            one.looks_like_file()
                && Mount {
                    target: mount.source.clone(),
                    ..one.clone()
                }
                .looks_like_file()
        };
        if LocalState::of(&mount.path) != LocalState::Missing
            || written.is_none_or(|one| one.needed_path().is_none() && !is_file(one))
        {
            return Ok(());
        }
        Err(format!(
            "there is no {}; create that file or directory",
            mount.source
        ))
    }

    /// Returns the data below a source that has another home, by the relative paths.
    fn below<'b>(&'b self, path: &Path) -> Vec<(&'b Path, &'b PathBuf)> {
        let roots = self.homes.keys().filter(|root| *root != path);
        roots
            .filter_map(|root| Some((root.strip_prefix(path).ok()?, root)))
            .collect()
    }

    /// Leaves out what no container sees, because other mounts cover it.
    fn read(&mut self, path: &Path) -> io::Result<Tree> {
        let stack = self.finder.stack;
        let covered = stack
            .project_mounts
            .iter()
            .filter(|one| one.path == path)
            .filter_map(|one| {
                let mounts = stack
                    .services
                    .get(&one.service)?
                    .spec
                    .task
                    .container
                    .mounts
                    .iter();
                let below = mounts
                    .filter_map(|other| Path::new(&other.target).strip_prefix(&one.target).ok());
                Some(
                    below
                        .filter(|below| below.file_name().is_some())
                        .collect::<BTreeSet<_>>(),
                )
            });
        let mut hollow: Vec<_> = covered
            .reduce(|all, one| &all & &one)
            .into_iter()
            .flatten()
            .map(Path::to_owned)
            .collect();
        hollow.retain(|below| {
            stack
                .project_mounts
                .iter()
                .all(|one| !one.path.starts_with(path.join(below)))
        });
        hollow.extend(
            self.below(path)
                .into_iter()
                .map(|(below, _)| below.to_owned()),
        );
        self.archives.read(
            path,
            &hollow.iter().map(PathBuf::as_path).collect::<Vec<_>>(),
        )
    }

    /// Returns the parts of the archive that the deployed services have for a source.
    fn deployed_parts(&self, source: &str, layout: FileLayout) -> Option<Vec<String>> {
        let name = self.archives.name(source);
        self.finder.cluster.services.iter().find_map(|spec| {
            let files = spec
                .task
                .container
                .files
                .iter()
                .filter(|file| file.layout == layout);
            let first = files.clone().find(|file| file.name == name)?;
            Some(
                files
                    .filter(|file| file.target == first.target)
                    .map(|file| file.name.clone())
                    .collect(),
            )
        })
    }

    fn rewrite(&self, mount: &ProjectMount, spec: &mut ServiceSpec) {
        let mounts = &mut spec.task.container.mounts;
        let Some(index) = mounts.iter().position(|one| one.is_at(&mount.target)) else {
            return;
        };
        let is_sent = self.parts.contains_key(&mount.path);
        let home = nearest(&self.homes, &mount.path)
            .or_else(|| nearest(&self.read_homes, &mount.path).filter(|_| !is_sent));
        if home.is_none() && !is_sent {
            return;
        }
        let written = mounts.remove(index);
        spec.labels
            .remove(&scope_label(&mount.path.to_string_lossy()));
        match home {
            Some(home) => self.mount(home, &mount.path, written.clone(), spec),
            None => self.add_archive(&mount.path, FileLayout::Tree, &mount.target, spec),
        }
        for (below, root) in self.below(&mount.path) {
            let inner = &self.homes[root];
            let target = Path::new(&mount.target).join(below).display().to_string();
            let is_there =
                home.is_some_and(
                    |(above, outer)| match (&outer.home, root.strip_prefix(above)) {
                        (Home::InPlace(there), Ok(rest)) => {
                            inner.home == Home::InPlace(there.join(rest))
                        }
                        (_, _) => false,
                    },
                );
            let own = self.finder.stack.services.get(&mount.service);
            if !is_there && own.is_some_and(|own| !own.spec.task.container.has_target(&target)) {
                self.mount(
                    (root, inner),
                    root,
                    Mount {
                        target,
                        ..written.clone()
                    },
                    spec,
                );
            }
        }
    }

    /// Adds a mount of the data at `path`, which is in this home.
    fn mount(
        &self,
        (root, homed): (&PathBuf, &HomedSource),
        path: &Path,
        mut mount: Mount,
        spec: &mut ServiceSpec,
    ) {
        let below = path
            .strip_prefix(root)
            .ok()
            .filter(|below| below.file_name().is_some());
        let scope = if self.finder.is_per_node(root) {
            SCOPE_NODE
        } else {
            SCOPE_CLUSTER
        };
        let is_file = mount.looks_like_file();
        mount.source = match &homed.home {
            Home::InPlace(there) => {
                let there = below
                    .map_or(there.clone(), |below| there.join(below))
                    .display()
                    .to_string();
                let source = below.map_or(homed.source.clone(), |below| {
                    format!("{}/{}", homed.source, below.display())
                });
                spec.labels.extend([
                    (source_label(&there), source),
                    (scope_label(&there), scope.to_owned()),
                ]);
                let written = match mount.source {
                    MountSource::Bind { options, .. } => options,
                    MountSource::Volume { .. } | MountSource::Tmpfs { .. } => {
                        BindOptions::default()
                    }
                };
                let options = BindOptions {
                    create_source: written.create_source && !is_file,
                    ..written
                };
                MountSource::Bind {
                    path: there,
                    options,
                }
            }
            Home::Volume { name, content } => {
                self.add_archive(root, FileLayout::Seed, &mount.target, spec);
                let labels = [(SOURCE_LABEL, &*homed.source), (SCOPE_LABEL, scope)].into_iter();
                let labels = labels.chain(content.label().map(|value| (FILES_LABEL, value)));
                let part = below.map(|below| VolumePart::Below(below.display().to_string()));
                let options = VolumeOptions {
                    labels: labels
                        .map(|(key, value)| (key.to_owned(), value.to_owned()))
                        .collect(),
                    no_copy: true,
                    part: part.or((*content == VolumeContent::File).then_some(VolumePart::File)),
                    ..VolumeOptions::default()
                };
                MountSource::Volume {
                    name: name.clone(),
                    options,
                }
            }
        };
        for key in backup::LABEL_KEYS {
            let value = spec
                .labels
                .remove(&backup::label(&path.to_string_lossy(), key));
            spec.labels.extend(
                mount
                    .data_source()
                    .map(|name| backup::label(name, key))
                    .zip(value),
            );
        }
        spec.task.container.mounts.push(mount);
    }

    fn add_archive(&self, root: &Path, layout: FileLayout, target: &str, spec: &mut ServiceSpec) {
        let parts = self.parts.get(root).into_iter().flatten();
        spec.task
            .container
            .files
            .extend(parts.map(|name| FileMount {
                target: target.to_owned(),
                layout,
                ..FileMount::new(FileKind::Secret, name)
            }));
    }

    /// `used` has the paths of the sources that the stack's services mount.
    fn describe(&self, used: &BTreeSet<PathBuf>) -> PlacedMounts {
        let mut placed = PlacedMounts::default();
        let cluster = self.finder.cluster;
        let mut files = Vec::new();
        let sent = self.finder.stack.project_mounts.iter().filter(|one| {
            self.parts.contains_key(&one.path) && !self.homes.contains_key(&one.path)
        });
        let sent: Vec<_> = sent
            .map(|one| one.source.clone())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        placed.notes.extend((!sent.is_empty()).then(|| {
            format!(
                "read-only files travel with the stack: {}",
                listed(&sent, NAMES_MAX)
            )
        }));
        let absent = self
            .finder
            .stack
            .project_mounts
            .iter()
            .filter(|one| sent.contains(&one.source) && !one.path.exists());
        let absent: Vec<_> = absent
            .map(|one| one.source.clone())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        placed.notes.extend((!absent.is_empty()).then(|| {
            format!(
                "these are missing here, so they stay as deployed or start empty: {}",
                listed(&absent, NAMES_MAX)
            )
        }));
        let homes = self
            .homes
            .iter()
            .filter(|(root, _)| used.contains(*root))
            .chain(&self.read_homes);
        for (root, HomedSource { source, home }) in homes {
            let local = LocalState::of(root);
            let what = match home {
                Home::InPlace(there) if there == root && cluster.is_with(root) => {
                    placed
                        .missing
                        .extend((local == LocalState::Missing).then(|| root.clone()));
                    "stays where it is".to_owned()
                }
                Home::InPlace(there) => format!("stays in {} on its node", there.display()),
                Home::Volume {
                    content: VolumeContent::File,
                    ..
                } => {
                    files.push(source.clone());
                    continue;
                }
                Home::Volume { name, .. } => match cluster
                    .volume(name)
                    .filter(|one| !one.node_name.is_empty())
                {
                    _ if self.finder.is_per_node(root) => format!("is volume {name} on each node"),
                    Some(volume) => format!("is volume {name} on node {}", volume.node_name),
                    None => format!("becomes volume {name} on the node of its first task"),
                },
            };
            let how = match home {
                Home::Volume {
                    content: VolumeContent::Directory,
                    ..
                } => ", and gets the files of this machine that no task has changed",
                Home::InPlace(there) if there == root && cluster.is_with(root) => {
                    if local.has_files() {
                        ""
                    } else {
                        ", and is empty"
                    }
                }
                Home::InPlace(_) | Home::Volume { .. } if local.has_files() => {
                    "; the files of this machine are not sent, but `muster cp` copies them"
                }
                Home::Volume { name, .. }
                    if cluster.volume(name).is_none() && !self.finder.is_per_node(root) =>
                {
                    ", and starts empty"
                }
                Home::InPlace(_) | Home::Volume { .. } => "",
            };
            placed
                .notes
                .push(format!("{source} is data: it {what}{how}"));
        }
        placed.notes.extend((!files.is_empty()).then(|| {
            format!(
                "writable files travel with the stack, and each is kept in a volume that pins its tasks: {}; add :ro \
                 where tasks only read",
                listed(&files, NAMES_MAX)
            )
        }));
        placed.notes = placed.notes.iter().map(|note| one_line(note)).collect();
        placed
    }
}

/// Returns an empty directory with the owner and the mode of this one.
fn only_root(path: &Path) -> io::Result<Tree> {
    let stat = path.metadata()?;
    let node = TreeNode {
        mode: stat.mode() & 0o1777,
        uid: stat.uid(),
        gid: stat.gid(),
        ..TreeNode::empty_directory()
    };
    Ok(Tree([(PathBuf::new(), node)].into()))
}
