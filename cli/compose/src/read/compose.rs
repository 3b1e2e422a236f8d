//! What a file means to `docker compose up`, and not to `docker stack deploy`.

use std::path::{Component, Path, PathBuf};

use muster_types::{
    mount::{Mount, MountSource, plain_path},
    parse,
    pin::full_tag,
    project::PROJECT_LABEL,
    service::ServiceSpec,
    volume::{Pinning, SCOPE_CLUSTER, SCOPE_LABEL, SCOPE_SHARED, scope_label},
};

use crate::{
    Findings, Project,
    canonical::SourceForm,
    stack::{IMAGE_LABEL, ProjectMount, Stack},
    yaml::Node,
};

impl Project {
    pub(super) fn follow_compose(&self, stack: &mut Stack, findings: &mut Findings) {
        let built = stack
            .services
            .iter()
            .filter(|(_, one)| one.build.as_ref().is_some_and(|build| build.is_required));
        let built: Vec<_> = built
            .map(|(key, one)| {
                (
                    full_tag(&format!("{}-{key}", stack.name)),
                    one.spec.task.container.image.clone(),
                )
            })
            .collect();
        let has_only_jobs = stack
            .services
            .values()
            .all(|service| service.spec.mode.is_job());
        for (key, service) in &mut stack.services {
            let Some(node) = self.service(key) else {
                continue;
            };
            let spec = &mut service.spec;
            service.has_replicas = true;
            spec.task.is_lenient = !spec.mode.is_job();
            if has_only_jobs {
                spec.labels
                    .insert(PROJECT_LABEL.to_owned(), "true".to_owned());
            }
            // Compose has this name for the image that it has built for another service.
            if let Some((_, image)) = built
                .iter()
                .find(|(name, _)| *name == full_tag(&spec.task.container.image))
            {
                spec.task.container.image.clone_from(image);
                spec.labels.insert(IMAGE_LABEL.to_owned(), image.clone());
                service.never_pulls = false;
            }
            if node.text_of("pull_policy") == Some("always") {
                stack.always_pulled.insert(key.clone());
            }
            let name = node
                .text_of("container_name")
                .filter(|name| !name.is_empty());
            let name = name.map_or_else(|| format!("{}-{key}-1", stack.name), str::to_owned);
            let is_resolvable = name
                .split('.')
                .all(|label| label.len() <= muster_types::validate::NAME_BYTES_MAX);
            for network in spec
                .task
                .networks
                .iter_mut()
                .filter(|network| is_resolvable && !network.aliases.contains(&name))
            {
                network.aliases.push(name.clone());
            }
            let mut own = self.project_mounts(key, node);
            // Such a mount says that each node has the path.
            own.retain(|one| {
                let path = one.path.to_string_lossy();
                !path.contains("{{")
                    && spec
                        .labels
                        .get(&scope_label(&path))
                        .is_none_or(|scope| scope != SCOPE_SHARED)
            });
            keep_data(spec, &own);
            stack.project_mounts.append(&mut own);
            if let Err(invalid) = muster_types::validate::service_spec(spec, 0)
                && !findings.has_errors()
            {
                findings.error(service.at, &format!("services.{key}"), invalid.to_string());
            }
        }
        for (key, node) in &self.inactive {
            // A tool for development mounts the whole project, which does not make it data.
            let inside = self.project_mounts(key, node).into_iter();
            stack
                .project_mounts
                .extend(inside.filter(|one| !self.origin.dir.starts_with(&one.path)));
        }
    }

    fn project_mounts(&self, key: &str, service: &Node) -> Vec<ProjectMount> {
        let mounts = service
            .get("volumes")
            .and_then(Node::as_list)
            .into_iter()
            .flatten();
        let mount = |node: &Node| {
            let path = Path::new(node.text_of("source")?);
            let dir = &self.origin.dir;
            let source = match (SourceForm::of(node)?, &self.origin.home) {
                _ if node.text_of("type") != Some("bind") => return None,
                _ if path.extension().is_some_and(|ending| ending == "sock") => return None,
                (SourceForm::Home, Some(home)) if path.starts_with(home) => {
                    relative("~", home, path)
                }
                (SourceForm::Relative | SourceForm::Home, _) => relative(".", dir, path),
                (SourceForm::Variable, _) if path.starts_with(dir) && dir.parent().is_some() => {
                    relative(".", dir, path)
                }
                (SourceForm::Variable | SourceForm::Absolute, _) => return None,
            };
            let read_only = node
                .text_of("read_only")
                .map(str::to_ascii_lowercase)
                .unwrap_or_default();
            Some(ProjectMount {
                at: node.at,
                service: key.to_owned(),
                target: plain_path(node.text_of("target")?),
                source,
                path: path.to_owned(),
                read_only: ["yes", "y", "on"].contains(&&*read_only)
                    || parse::truth(&read_only) == Ok(true),
            })
        };
        mounts.filter_map(mount).collect()
    }
}

/// Writes the path as seen from a directory, which has the name `start`.
fn relative(start: &str, dir: &Path, path: &Path) -> String {
    let common = dir
        .components()
        .zip(path.components())
        .take_while(|(one, other)| one == other)
        .count();
    let up = dir.components().skip(common).map(|_| Component::ParentDir);
    let below: PathBuf = up.chain(path.components().skip(common)).collect();
    match below.components().next() {
        None => start.to_owned(),
        Some(Component::ParentDir) => below.display().to_string(),
        Some(_) => format!("{start}/{}", below.display()),
    }
}

/// With Compose, all replicas share each volume and path, and a volume without a name outlives its container.
fn keep_data(spec: &mut ServiceSpec, of_project: &[ProjectMount]) {
    let mounts = std::mem::take(&mut spec.task.container.mounts);
    for mut mount in mounts {
        let is_shared = spec
            .pinning(&mount)
            .is_some_and(|pinning| pinning != Pinning::Never);
        let has_data = mount.is_exclusive();
        let read_only = mount.read_only;
        match &mut mount.source {
            _ if of_project.iter().any(|one| one.target == mount.target) => {}
            MountSource::Volume { name, options }
                if name.is_empty() && !read_only && !spec.mode.is_job() =>
            {
                let no_copy = options.no_copy;
                mount = spec.kept_volume(&mount.target);
                if let Mount {
                    source: MountSource::Volume { options, .. },
                    ..
                } = &mut mount
                {
                    options.no_copy = no_copy;
                }
            }
            MountSource::Volume { options, .. } if is_shared => {
                options
                    .labels
                    .entry(SCOPE_LABEL.to_owned())
                    .or_insert_with(|| SCOPE_CLUSTER.to_owned());
            }
            // Any other path that a node lacks is a reason to choose another node.
            MountSource::Bind { path, options } => {
                options.create_source &= has_data;
                if is_shared && has_data {
                    spec.labels
                        .entry(scope_label(path))
                        .or_insert_with(|| SCOPE_CLUSTER.to_owned());
                }
            }
            MountSource::Volume { .. } | MountSource::Tmpfs { .. } => {}
        }
        spec.task.container.mounts.push(mount);
    }
}
