//! Takes over a project that Docker Compose has run on a node. `muster up` calls these functions before it deploys.
//!
//! They keep two rules. The stack does not start while containers of Docker Compose still run its services. And a
//! service that is not deployed yet does not start on other data than its container had, or without that data, unless
//! the user says so with `--assume-empty`.
//!
//! Named volumes need no takeover, because they have the same names in a stack. Volumes without a name are adopted
//! here, and [`homes`](super::homes) finds the data of bind mounts. A *source* is the path of a bind mount as the
//! Compose file writes it, or `SERVICE:TARGET` for a volume without a name.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use muster_compose::{
    Findings, Stack,
    stack::{ProjectMount, StackService},
};
use muster_proto::v1::{
    ComposeProject, HostPorts, NodeSilence,
    compose_project::{self, Container, container::State, mount::Source},
};
use muster_types::{
    endpoint::Protocol,
    mount::{Mount, MountSource, VolumePart, plain_path},
    project::{SOURCE_LABEL, inside_project, unnamed_source},
    service::ServiceSpec,
};

use super::{
    ClusterView,
    homes::{LocalState, can_be_pinned},
};
use crate::{
    commands::stack::review::{Review, RunningProject},
    format::text::{listed, one_line},
};

/// Maximum number of names that a message lists.
const NAMES_MAX: usize = 10;

/// Checks the containers that Docker Compose has on the nodes. Returns a review with their obstacles, and warnings.
/// `has_chosen_name` is true if the user has named the stack with `-p`.
pub(super) fn check(
    stack: &Stack,
    cluster: &ClusterView,
    has_chosen_name: bool,
) -> (Review, Vec<String>) {
    let mut review = Review::default();
    let mut warnings = Vec::new();
    let name = &stack.name;
    let is_first_deployment = cluster.is_first_deployment();
    for (node, project) in &cluster.project.nodes {
        let dir = one_line(&project.working_dir);
        if let Some(running) = container_names(stack, project, State::Running) {
            review.running_projects.push(RunningProject {
                description: format!("Docker Compose runs this project on node {node} ({running})"),
                next_step: format!(
                    "stop it there with `docker compose -p {name} down`, without -v, and `muster up` continues on \
                     its volumes and directories"
                ),
                alternative: format!("if {dir} is another project, choose another name with -p"),
            });
            let ports = released_ports(stack, project);
            review.takeover.ports.insert(node.clone(), ports);
        } else if let Some(stopped) = container_names(stack, project, State::Stopped) {
            warnings.push(format!(
                "Docker may start the stopped containers of this project on node {node} again ({stopped}); remove \
                 them there with `docker compose -p {name} down`, without -v"
            ));
        }
        if is_first_deployment
            && !has_chosen_name
            && let Some((compose_name, compose_dir)) = project.others.first_key_value()
        {
            let compose_name = one_line(compose_name);
            let compose_dir = one_line(compose_dir);
            review.obstacles.push(format!(
                "Docker Compose has {compose_dir} on node {node} as project {compose_name}; if that is this one, take \
                 it over with `muster up -p {compose_name}`, and otherwise run `muster up -p {name}`"
            ));
        }
    }
    (review, warnings)
}

/// Returns the ports of a node that `docker compose down` releases.
fn released_ports(stack: &Stack, project: &ComposeProject) -> HostPorts {
    let mut released = HostPorts::default();
    for container in &project.containers {
        if container.state() != State::Running {
            continue;
        }
        if let Some(ports) = &container.ports {
            released.tcp.extend(&ports.tcp);
            released.udp.extend(&ports.udp);
            continue;
        }
        // A node of version 0.3 reports no ports, so the container is taken to have those of its service.
        let Some(service) = stack.services.get(&container.service) else {
            continue;
        };
        for port in &service.spec.endpoint.ports {
            match port.protocol {
                Protocol::Tcp => released.tcp.push(port.published.into()),
                Protocol::Udp => released.udp.push(port.published.into()),
            }
        }
    }
    released
}

/// Lists the containers in this state that belong to a service of the stack. Returns `None` if there are none.
fn container_names(stack: &Stack, project: &ComposeProject, state: State) -> Option<String> {
    let names: Vec<String> = project
        .containers
        .iter()
        .filter(|container| stack.services.contains_key(&container.service))
        .filter(|container| container.state() == state)
        .map(|container| container.name.clone())
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(listed(&names, NAMES_MAX))
}

/// Returns the reasons why a service might start empty although Docker Compose has data for it. The user has ruled
/// that out for the nodes in `assumed_empty`.
pub(super) fn check_data(
    stack: &Stack,
    cluster: &ClusterView,
    assumed_empty: &[String],
) -> Vec<String> {
    let mut services = stack.services.values();
    let are_all_deployed = services.all(|service| cluster.service(&service.spec.name).is_some());
    if are_all_deployed {
        return Vec::new();
    }
    let mut silent_nodes: BTreeMap<NodeSilence, Vec<String>> = BTreeMap::new();
    for (node, reason) in &cluster.project.silent_nodes {
        if !assumed_empty.contains(node) {
            let reason = NodeSilence::try_from(*reason).unwrap_or_default();
            silent_nodes.entry(reason).or_default().push(one_line(node));
        }
    }
    let mut obstacles: Vec<_> = silent_nodes
        .iter()
        .map(|(reason, nodes)| silent_nodes_obstacle(*reason, nodes))
        .collect();
    for (node, project) in &cluster.project.nodes {
        if assumed_empty.contains(node) {
            continue;
        }
        let sources = unlocated_sources(stack, cluster, project);
        if !sources.is_empty() {
            obstacles.push(format!(
                "Docker Compose has had this project on node {node}, and its path for {} is unknown; run \
                 `muster up` once on that node, in the directory with that data, or add `--assume-empty {node}` if \
                 there is none",
                listed(&sources, NAMES_MAX)
            ));
        }
        if let Some(source) = source_with_several_volumes(stack, cluster, project) {
            obstacles.push(format!(
                "several containers of Docker Compose have their own data for {source}, and only that of a single \
                 one can be taken over; copy it into a named volume, or add `--assume-empty {node}` to leave it behind"
            ));
        }
        for (docker_name, stack_name) in unreachable_volumes(stack, cluster, project) {
            let dir = match &project.offline_volumes_dir {
                Some(volumes_dir) => one_line(&format!("{volumes_dir}/{docker_name}/_data")),
                None => format!("$(docker volume inspect -f '{{{{.Mountpoint}}}}' {docker_name})"),
            };
            obstacles.push(format!(
                "Docker's volume {docker_name} on node {node} has data of this project, and that node runs the \
                 embedded engine; start its daemon with --engine docker, or copy the data there with \
                 `tar -c -C \"{dir}\" . | muster volume import {stack_name}`"
            ));
        }
    }
    obstacles
}

/// Returns the obstacle for nodes that have not reported what they have of the project.
fn silent_nodes_obstacle(reason: NodeSilence, nodes: &[String]) -> String {
    let (cause, next_step) = match reason {
        NodeSilence::Unreachable | NodeSilence::Unspecified => {
            ("the daemon does not respond", "try again when it is back")
        }
        NodeSilence::EngineFailed => ("Docker Engine does not respond", "repair it"),
    };
    format!(
        "Docker Compose may have data of this project on {}, where {cause}; {next_step}, or add `--assume-empty {}` if \
         there is none",
        listed(nodes, NAMES_MAX),
        nodes.join(",")
    )
}

/// Returns the writable sources of new services whose paths on a node are unknown, although Docker Compose has had the
/// project there. This happens if the containers were removed before the node saw their mounts.
fn unlocated_sources(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> Vec<String> {
    if project.containers.is_empty() {
        return Vec::new();
    }
    let mut sources = BTreeSet::new();
    for mount in &stack.project_mounts {
        let is_new = undeployed_service(stack, cluster, &mount.service).is_some();
        if is_new && !mount.read_only && !is_located(mount, cluster, project) {
            sources.insert(one_line(&mount.source));
        }
    }
    sources.into_iter().collect()
}

/// Returns whether it is known where the node of `project` has the data of the mount.
fn is_located(mount: &ProjectMount, cluster: &ClusterView, project: &ComposeProject) -> bool {
    // The node has seen a container of the service, and with it the paths of its mounts.
    if project
        .containers
        .iter()
        .any(|container| container.service == mount.service)
    {
        return true;
    }
    // The path follows from the project's directory on the node.
    if !project.working_dir.is_empty() && inside_project(&mount.source).is_some() {
        return true;
    }
    // This command runs on that node. Docker Compose creates each source, so if one is missing before the first
    // deployment, this directory is another checkout than the one that Docker Compose has used.
    if project.has_directory
        && (!cluster.services.is_empty() || LocalState::of(&mount.path) != LocalState::Missing)
    {
        return true;
    }
    // The cluster has a volume for the source, or for a directory above it.
    let mut ancestors = Path::new(&mount.source)
        .ancestors()
        .filter_map(Path::to_str);
    ancestors.any(|source| cluster.volume_of_source(source).is_some())
}

/// Returns the spec of the service with this key in the Compose files, unless the service is deployed already.
fn undeployed_service<'a>(
    stack: &'a Stack,
    cluster: &ClusterView,
    key: &str,
) -> Option<&'a ServiceSpec> {
    let spec = &stack.services.get(key)?.spec;
    if cluster.service(&spec.name).is_some() {
        return None;
    }
    Some(spec)
}

/// Returns the containers that Docker Compose has or had for the project, on all nodes.
fn compose_containers(cluster: &ClusterView) -> impl Iterator<Item = &Container> {
    cluster
        .project
        .nodes
        .values()
        .flat_map(|project| &project.containers)
}

/// Returns the source of a volume without a name whose service had several containers. Each of them has its own volume,
/// and only one could be taken over.
fn source_with_several_volumes(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> Option<String> {
    for container in &project.containers {
        let Some(spec) = undeployed_service(stack, cluster, &container.service) else {
            continue;
        };
        let replicas =
            compose_containers(cluster).filter(|replica| replica.service == container.service);
        if replicas.count() < 2 {
            continue;
        }
        for mount in &container.mounts {
            let is_unnamed = matches!(mount.source, Some(Source::UnnamedVolume(_)));
            if !is_unnamed || !can_keep_unnamed_volume(spec, &mount.target) {
                continue;
            }
            let source = unnamed_source(&spec.name, &mount.target);
            if cluster.volume_of_source(&source).is_none() {
                return Some(one_line(&source));
            }
        }
    }
    None
}

/// Returns the volumes that Docker Engine has on a node that runs the embedded engine, and that the stack would need.
/// The key is the name in Docker Engine, and the value is the name in the stack. Volumes that were imported are left
/// out.
fn unreachable_volumes(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> BTreeMap<String, String> {
    let mut volumes = BTreeMap::new();
    if !project.has_other_engine {
        return volumes;
    }
    let local_volume_names: BTreeSet<&str> = stack
        .services
        .values()
        .flat_map(|service| &service.spec.task.container.mounts)
        .filter(|mount| {
            mount
                .volume_options()
                .is_some_and(|options| options.is_local())
        })
        .filter_map(Mount::data_source)
        .collect();
    for container in &project.containers {
        let spec = undeployed_service(stack, cluster, &container.service);
        for mount in &container.mounts {
            match (&mount.source, spec) {
                (Some(Source::Volume(name)), _) if local_volume_names.contains(name.as_str()) => {
                    volumes.insert(name.clone(), name.clone());
                }
                (Some(Source::UnnamedVolume(name)), Some(spec))
                    if can_keep_unnamed_volume(spec, &mount.target) =>
                {
                    let kept_volume = spec.kept_volume(&mount.target);
                    let name_template = kept_volume.data_source().unwrap_or_default();
                    volumes.insert(name.clone(), name_template.replace("{{.Task.Slot}}", "1"));
                }
                (_, _) => {}
            }
        }
    }
    volumes.retain(|_, stack_name| !cluster.is_pinned(stack_name));
    volumes
}

/// Reports each service that would start on other data than its container of Docker Compose had. That can happen if
/// the user has another home directory or another `.env`.
pub(super) fn check_mounts(stack: &Stack, cluster: &ClusterView, findings: &mut Findings) {
    for container in compose_containers(cluster) {
        let Some(service) = stack.services.get(&container.service) else {
            continue;
        };
        if cluster.service(&service.spec.name).is_some() {
            continue;
        }
        for old_mount in &container.mounts {
            if let Some(message) = changed_data_error(service, old_mount, cluster) {
                let key = format!("services.{}.volumes", container.service);
                findings.error(service.at, &key, one_line(&message));
            }
        }
    }
}

/// Returns an error message if the service would mount other data at the target of `old_mount`, which is a mount of its
/// container of Docker Compose.
fn changed_data_error(
    service: &StackService,
    old_mount: &compose_project::Mount,
    cluster: &ClusterView,
) -> Option<String> {
    let old_data = match &old_mount.source {
        Some(Source::Path(path)) if can_be_pinned(path.as_ref()) => path,
        Some(Source::Volume(name)) => name,
        Some(Source::Path(_) | Source::UnnamedVolume(_)) | None => return None,
    };
    let mut mounts = service.spec.task.container.mounts.iter();
    let new_mount = mounts.find(|mount| mount.is_at(&old_mount.target) && mount.is_exclusive())?;
    // Version 0.3 has copied small files into volumes, which have had the current data since.
    let is_copied_file = new_mount.volume_part() == Some(&VolumePart::File)
        && new_mount
            .data_source()
            .is_some_and(|name| cluster.volume(name).is_some());
    if is_copied_file {
        return None;
    }
    let new_data = new_mount.data_source()?;
    if plain_path(new_data) == plain_path(old_data) || cluster.is_pinned(old_data) {
        return None;
    }
    let next_step = if cluster.volume(new_data).is_some() && new_mount.project_source().is_some() {
        format!("remove the new volume with `muster volume rm {new_data}`")
    } else {
        "make the file and its variables lead there".to_owned()
    };
    Some(format!(
        "Docker Compose has the data for {} in {old_data}, and the service would start on {new_data}; {next_step}, or \
         remove or rename that data if it is not needed",
        old_mount.target
    ))
}

/// Returns whether the service can keep a volume without a name at the target. The target must have no mount, as for a
/// `VOLUME` of the image, or a mount whose data the service keeps between its tasks.
fn can_keep_unnamed_volume(spec: &ServiceSpec, target: &str) -> bool {
    let container = &spec.task.container;
    let is_kept = |mount: &Mount| mount.is_at(target) && spec.keeps(mount);
    spec.task.has_compose_semantics
        && (!container.has_target(target) || container.mounts.iter().any(is_kept))
}

/// Gives each service the volumes without a name that its container of Docker Compose had. Such a volume keeps the
/// random name from Docker Engine, so every later deployment has to mount it by that name too.
pub(super) fn adopt_unnamed_volumes(
    stack: &mut Stack,
    cluster: &ClusterView,
    findings: &mut Findings,
) {
    for (key, service) in &mut stack.services {
        let spec = &mut service.spec;
        for (target, name) in unnamed_volumes(key, spec, cluster) {
            if !can_keep_unnamed_volume(spec, &target) {
                continue;
            }
            if spec.mode.replicas().is_none_or(|replicas| replicas > 1) {
                let text = format!(
                    "the data in {target} is in volume {name} of Docker Compose, which only one replica can have; \
                     mount a named volume there"
                );
                findings.error(service.at, &format!("services.{key}.volumes"), text);
            }
            let mut mount = spec.kept_volume(&target);
            if let MountSource::Volume {
                name: mounted_name, ..
            } = &mut mount.source
            {
                *mounted_name = name;
            }
            let mounts = &mut spec.task.container.mounts;
            mounts.retain(|existing| !existing.is_at(&target));
            mounts.push(mount);
        }
    }
}

/// Returns the volumes of a service that come from Docker Compose and had no name there. The key is the target, and the
/// value is the name that Docker Engine has given the volume.
fn unnamed_volumes(
    key: &str,
    spec: &ServiceSpec,
    cluster: &ClusterView,
) -> BTreeMap<String, String> {
    let mut volumes = Vec::new();
    if let Some(deployed) = cluster.service(&spec.name) {
        for mount in &deployed.task.container.mounts {
            if spec.keeps(mount)
                && let Some(name) = mount.data_source()
            {
                volumes.push((mount.target.clone(), name.to_owned()));
            }
        }
    } else {
        volumes.extend(unnamed_volumes_of_container(key, spec, cluster));
        volumes.extend(pinned_unnamed_volumes(spec, cluster));
    }
    // The volumes that muster itself has created begin with the service's name, and need no adoption.
    let generated_prefix = format!("{}.", spec.name);
    volumes.retain(|(_, name)| !name.starts_with(&generated_prefix));
    volumes.into_iter().collect()
}

/// Returns the target and the name of each unnamed volume of the service's container that is not pinned yet. Returns
/// none unless Docker Compose had exactly one container for the service.
fn unnamed_volumes_of_container(
    key: &str,
    spec: &ServiceSpec,
    cluster: &ClusterView,
) -> Vec<(String, String)> {
    let containers: Vec<&Container> = cluster
        .project
        .nodes
        .values()
        .filter(|project| !project.has_other_engine)
        .flat_map(|project| &project.containers)
        .filter(|container| container.service == key)
        .collect();
    let [container] = containers.as_slice() else {
        return Vec::new();
    };
    let mut volumes = Vec::new();
    for mount in &container.mounts {
        let source = unnamed_source(&spec.name, &mount.target);
        if let Some(Source::UnnamedVolume(name)) = &mount.source
            && cluster.volume_of_source(&source).is_none()
        {
            volumes.push((mount.target.clone(), name.clone()));
        }
    }
    volumes
}

/// Returns the target and the name of each unnamed volume that an earlier deployment of the service has left pinned.
fn pinned_unnamed_volumes(spec: &ServiceSpec, cluster: &ClusterView) -> Vec<(String, String)> {
    let source_prefix = unnamed_source(&spec.name, "/");
    let mut volumes = Vec::new();
    for volume in &cluster.project.volumes {
        if let Some(source) = volume.labels.get(SOURCE_LABEL)
            && let Some(relative_target) = source.strip_prefix(&source_prefix)
        {
            volumes.push((format!("/{relative_target}"), volume.name.clone()));
        }
    }
    volumes
}
