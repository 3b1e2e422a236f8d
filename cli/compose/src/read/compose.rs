//! Adjusts a stack so that it behaves as under `docker compose up`, where that differs from `docker stack deploy`.
//!
//! The adjustments run after all services have been read, and only in the dialect of Compose. They change specs, so
//! each spec is validated again afterwards.
//!
//! A *project mount* is a bind mount whose source belongs to the project on the caller's machine, such as `./data`,
//! and not to the nodes. This module only lists project mounts. The caller decides where their data lives.

mod labels;

use std::path::{Component, Path, PathBuf};

use muster_types::{
    mount::{Mount, MountSource},
    parse,
    pin::full_tag,
    project::PROJECT_LABEL,
    service::ServiceSpec,
    volume::{Pinning, SCOPE_CLUSTER, SCOPE_LABEL, SCOPE_SHARED, scope_label},
};

use crate::{
    Findings, Project,
    canonical::SourceForm,
    stack::{IMAGE_LABEL, ProjectMount, Stack, StackService},
    yaml::Node,
};

/// The image of a service that has `build:` and no `image:`.
struct BuiltImage {
    /// The name that Compose gives the image, `PROJECT-SERVICE`, with its tag.
    compose_name: String,
    /// The name in the spec of the service that builds the image.
    cluster_name: String,
}

impl Project {
    /// Applies the rules of Compose to each service, and lists the project mounts in the stack.
    pub(super) fn follow_compose(&self, stack: &mut Stack, findings: &mut Findings) {
        let built_images = built_images(stack);
        let has_own_proxy = stack
            .services
            .values()
            .any(|service| labels::is_proxy(&service.spec));
        for (key, service) in &mut stack.services {
            let Some(node) = self.service(key) else {
                continue;
            };
            // Compose resets the scale at each `up`, even if the file names no number of replicas.
            service.has_replicas = true;
            service.spec.task.has_compose_semantics = !service.spec.mode.is_job();
            // `has_compose_semantics` also shows that `muster up` has deployed a project. It is never set for a
            // job, so a job needs a label instead.
            if service.spec.mode.is_job() {
                let labels = &mut service.spec.labels;
                labels.insert(PROJECT_LABEL.to_owned(), "true".to_owned());
            }
            use_built_image(service, &built_images);
            if node.text_of("pull_policy") == Some("always") {
                stack.always_pulled.insert(key.clone());
            }

            let spec = &mut service.spec;
            add_container_alias(spec, &container_name(&stack.name, key, node));
            labels::label_identity(spec, key, node, findings);
            if !has_own_proxy {
                labels::copy_traefik_labels(spec);
            }
            let mut project_mounts = self.project_mounts(key, node);
            project_mounts.retain(|mount| !is_path_on_nodes(spec, &mount.path));
            keep_data(spec, &project_mounts);
            stack.project_mounts.append(&mut project_mounts);

            // The spec is not encoded yet, so a size of 0 skips the limit on the size of its message.
            let encoded_bytes = 0;
            if let Err(invalid) = muster_types::validate::service_spec(spec, encoded_bytes)
                && !findings.has_errors()
            {
                findings.error(service.at, &format!("services.{key}"), invalid.to_string());
            }
        }
        self.add_mounts_of_inactive_services(stack);
    }

    /// Lists the project mounts of the services that `profiles` leaves out.
    ///
    /// Mounts of the project's directory, or of a directory above it, are skipped. A development tool often mounts the
    /// whole project, and that must not make every file of the project count as a service's data.
    fn add_mounts_of_inactive_services(&self, stack: &mut Stack) {
        for (key, node) in &self.inactive {
            let mut mounts = self.project_mounts(key, node);
            mounts.retain(|mount| !self.origin.dir.starts_with(&mount.path));
            stack.project_mounts.append(&mut mounts);
        }
    }

    /// Returns the project mounts among the `volumes` of a service.
    fn project_mounts(&self, key: &str, service: &Node) -> Vec<ProjectMount> {
        let mounts = service
            .get("volumes")
            .and_then(Node::as_list)
            .into_iter()
            .flatten();
        mounts
            .filter_map(|mount| self.project_mount(key, mount))
            .collect()
    }

    /// Reads one entry of `volumes`. Returns `None` unless the entry is a project mount.
    ///
    /// A source that ends in `.sock` is never a project mount, because a socket has no content to copy to a node.
    fn project_mount(&self, key: &str, mount: &Node) -> Option<ProjectMount> {
        let path = Path::new(mount.text_of("source")?);
        let is_socket = path.extension().is_some_and(|ending| ending == "sock");
        if mount.text_of("type") != Some("bind") || is_socket {
            return None;
        }
        let source = self.project_source(SourceForm::of(mount)?, path)?;
        Some(ProjectMount {
            at: mount.at,
            service: key.to_owned(),
            target: super::mounts::absolute_target(mount.text_of("target")?),
            source,
            path: path.to_owned(),
            read_only: is_read_only(mount),
        })
    }

    /// Turns the absolute source of a bind mount into a form that is the same on every machine: `~/data` if the file
    /// has it below `~`, and otherwise `./data` or `../data`.
    ///
    /// Returns `None` for a path on the nodes. That is a source that the file has as an absolute path, or whose
    /// variable, such as `${PWD}`, does not lead into the project's directory.
    pub(super) fn project_source(&self, form: SourceForm, path: &Path) -> Option<String> {
        let dir = &self.origin.dir;
        match (form, &self.origin.home) {
            (SourceForm::Home, Some(home)) if path.starts_with(home) => {
                Some(relative("~", home, path))
            }
            (SourceForm::Relative | SourceForm::Home, _) => Some(relative(".", dir, path)),
            // A project in `/` is excluded, because every path is below it.
            (SourceForm::Variable, _) if path.starts_with(dir) && dir.parent().is_some() => {
                Some(relative(".", dir, path))
            }
            (SourceForm::Variable | SourceForm::Absolute, _) => None,
        }
    }
}

/// Returns the images of the services that have `build:` and no `image:`.
fn built_images(stack: &Stack) -> Vec<BuiltImage> {
    let mut images = Vec::new();
    for (key, service) in &stack.services {
        if service
            .build
            .as_ref()
            .is_some_and(|build| build.is_required)
        {
            images.push(BuiltImage {
                compose_name: full_tag(&format!("{}-{key}", stack.name)),
                cluster_name: service.spec.task.container.image.clone(),
            });
        }
    }
    images
}

/// If the service refers to a built image by the name that Compose gives it, replaces that name with the cluster's.
fn use_built_image(service: &mut StackService, built_images: &[BuiltImage]) {
    let spec = &mut service.spec;
    let name = full_tag(&spec.task.container.image);
    let Some(image) = built_images.iter().find(|image| image.compose_name == name) else {
        return;
    };
    spec.task.container.image.clone_from(&image.cluster_name);
    spec.labels
        .insert(IMAGE_LABEL.to_owned(), image.cluster_name.clone());
    // `pull_policy: never` was about the replaced name. The service that has `build:` provides the image now.
    service.never_pulls = false;
}

/// Returns the name that Compose gives the first container of a service.
fn container_name(stack_name: &str, key: &str, service: &Node) -> String {
    match service.text_of("container_name") {
        Some(name) if !name.is_empty() => name.to_owned(),
        Some(_) | None => format!("{stack_name}-{key}-1"),
    }
}

/// Makes the container's name resolve to the service in each of its networks, unless the name is too long for DNS.
fn add_container_alias(spec: &mut ServiceSpec, name: &str) {
    let is_resolvable = name
        .split('.')
        .all(|label| label.len() <= muster_types::validate::NAME_BYTES_MAX);
    if !is_resolvable {
        return;
    }
    for network in &mut spec.task.networks {
        if !network.aliases.iter().any(|alias| alias == name) {
            network.aliases.push(name.to_owned());
        }
    }
}

/// Returns whether the source of a bind mount is a path on the nodes, however the file has written it. That is the
/// case if the path has a placeholder such as `{{.Node.ID}}`, or if its scope is `shared`.
fn is_path_on_nodes(spec: &ServiceSpec, path: &Path) -> bool {
    let path = path.to_string_lossy();
    let scope = spec.labels.get(&scope_label(&path));
    path.contains("{{") || scope.is_some_and(|scope| scope == SCOPE_SHARED)
}

/// Returns whether the path is below `/run`, which is empty after each boot, and is not named as a socket.
fn is_runtime_directory(path: &str) -> bool {
    let path = Path::new(path);
    (path.starts_with("/run") || path.starts_with("/var/run"))
        && path.extension().is_none_or(|ending| ending != "sock")
}

fn is_read_only(mount: &Node) -> bool {
    let value = mount
        .text_of("read_only")
        .map(str::to_ascii_lowercase)
        .unwrap_or_default();
    ["yes", "y", "on"].contains(&value.as_str()) || parse::truth(&value) == Ok(true)
}

/// Returns `path` relative to `dir`. A path within `dir` begins with `start`, and any other with `..`.
fn relative(start: &str, dir: &Path, path: &Path) -> String {
    let common = dir
        .components()
        .zip(path.components())
        .take_while(|(in_dir, in_path)| in_dir == in_path)
        .count();
    let up = dir.components().skip(common).map(|_| Component::ParentDir);
    let below: PathBuf = up.chain(path.components().skip(common)).collect();
    match below.components().next() {
        None => start.to_owned(),
        Some(Component::ParentDir) => below.display().to_string(),
        Some(_) => format!("{start}/{}", below.display()),
    }
}

/// Changes the mounts of a service so that they keep data as under Compose. Project mounts stay as they are.
///
/// - Under Compose, a volume without a name outlives its container. Here it becomes a named volume for each slot.
/// - Under Compose, all replicas run on one machine and see the same data. Here a named volume or a writable path gets
///   the scope `cluster`, which keeps all replicas on the node that has the data. A scope in the file wins.
fn keep_data(spec: &mut ServiceSpec, project_mounts: &[ProjectMount]) {
    let mounts = std::mem::take(&mut spec.task.container.mounts);
    for mut mount in mounts {
        let is_project_mount = project_mounts
            .iter()
            .any(|project_mount| project_mount.target == mount.target);
        let can_be_pinned = spec
            .pinning(&mount)
            .is_some_and(|pinning| pinning != Pinning::Never);
        // A mount is exclusive if a task may write data to it that outlives the task.
        let writes_lasting_data = mount.is_exclusive();
        let read_only = mount.read_only;
        match &mut mount.source {
            _ if is_project_mount => {}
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
            MountSource::Volume { options, .. } if can_be_pinned => {
                options
                    .labels
                    .entry(SCOPE_LABEL.to_owned())
                    .or_insert_with(|| SCOPE_CLUSTER.to_owned());
            }
            MountSource::Bind { path, options } => {
                // A missing path is created only if the task writes its data or its runtime files there. Any other path
                // must exist, so the task goes to another node instead of starting with an empty directory.
                options.create_source &=
                    writes_lasting_data || (!read_only && is_runtime_directory(path));
                if can_be_pinned && writes_lasting_data {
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
