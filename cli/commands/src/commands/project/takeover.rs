//! The takeover of a project that Docker Compose runs on a node. Named volumes need nothing, because they have the same
//! names in a stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use muster_compose::{Findings, Stack, stack::ProjectMount};
use muster_proto::v1::{
    ComposeProject, NodeSilence,
    compose_project::{Container, container::State, mount::Source},
};
use muster_types::{
    mount::{Mount, MountSource, VolumePart, plain_path},
    project::{SOURCE_LABEL, inside_project, unnamed_source},
    service::ServiceSpec,
};

use super::{
    ClusterView,
    homes::{LocalState, can_be_pinned},
};
use crate::format::text::{listed, one_line};

const NAMES_MAX: usize = 10;

/// Returns the reasons why the stack must not be deployed yet, and warnings. `is_named` is true if the user has chosen
/// the stack's name.
pub(super) fn check(
    stack: &Stack,
    cluster: &ClusterView,
    is_named: bool,
) -> (Vec<String>, Vec<String>) {
    let mut obstacles = Vec::new();
    let mut warnings = Vec::new();
    let name = &stack.name;
    let is_first = cluster.is_first_deployment();
    for (node, project) in &cluster.found.nodes {
        let names = |state: State| {
            let own = project
                .containers
                .iter()
                .filter(|one| stack.services.contains_key(&one.service));
            let names: Vec<_> = own
                .filter(|one| one.state() == state)
                .map(|one| one.name.clone())
                .collect();
            (!names.is_empty()).then(|| listed(&names, NAMES_MAX))
        };
        let dir = one_line(&project.working_dir);
        if let Some(running) = names(State::Running) {
            obstacles.push(format!(
                "Docker Compose runs this project on node {node} ({running}); stop it there with `docker compose -p \
                 {name} down`, without -v, and `muster up` continues on its volumes and directories; if {dir} is \
                 another project, choose another name with -p"
            ));
        } else if let Some(stopped) = names(State::Stopped) {
            warnings.push(format!(
                "Docker may start the stopped containers of this project on node {node} again ({stopped}); remove \
                 them there with `docker compose -p {name} down`, without -v"
            ));
        }
        if let Some((other, dir)) = project
            .others
            .first_key_value()
            .filter(|_| is_first && !is_named)
        {
            let other = one_line(other);
            let dir = one_line(dir);
            obstacles.push(format!(
                "Docker Compose has {dir} on node {node} as project {other}; if that is this one, take it over with \
                 `muster up -p {other}`, and otherwise run `muster up -p {name}`"
            ));
        }
    }
    (obstacles, warnings)
}

/// Returns the reasons why a service might start empty although Docker Compose has data for it. The user has ruled
/// that out for the nodes in `assumed_empty`.
pub(super) fn check_data(
    stack: &Stack,
    cluster: &ClusterView,
    assumed_empty: &[String],
) -> Vec<String> {
    let mut services = stack.services.values();
    if services.all(|one| cluster.service(&one.spec.name).is_some()) {
        return Vec::new();
    }
    let mut silent: BTreeMap<NodeSilence, Vec<String>> = BTreeMap::new();
    for (node, why) in &cluster.found.silent_nodes {
        if !assumed_empty.contains(node) {
            silent
                .entry(NodeSilence::try_from(*why).unwrap_or_default())
                .or_default()
                .push(one_line(node));
        }
    }
    let mut obstacles: Vec<_> = silent
        .iter()
        .map(|(why, nodes)| of_silence(*why, nodes))
        .collect();
    for (node, project) in cluster
        .found
        .nodes
        .iter()
        .filter(|(node, _)| !assumed_empty.contains(node))
    {
        let sources = unlocated_sources(stack, cluster, project);
        if !sources.is_empty() {
            obstacles.push(format!(
                "Docker Compose has had this project on node {node}, and its path for {} is unknown; run \
                 `muster up` once on that node, in the directory with that data, or add `--assume-empty {node}` if \
                 there is none",
                listed(&sources, NAMES_MAX)
            ));
        }
        obstacles.extend(of_several_containers(stack, cluster, project).map(|source| {
            format!(
                "several containers of Docker Compose have their own data for {source}, and only that of a single \
                 one can be taken over; copy it into a named volume, or add `--assume-empty {node}` to leave it behind"
            )
        }));
        obstacles.extend(unreachable_volumes(stack, cluster, project).map(|(there, here)| {
            let dir = project.offline_volumes_dir.as_ref().map_or_else(
                || format!("$(docker volume inspect -f '{{{{.Mountpoint}}}}' {there})"),
                |dir| one_line(&format!("{dir}/{there}/_data")),
            );
            format!(
                "Docker's volume {there} on node {node} has data of this project, and that node runs the embedded \
                 engine; start its daemon with --engine docker, or copy the data there with `tar -c -C \"{dir}\" . | \
                 muster volume import {here}`"
            )
        }));
    }
    obstacles
}

fn of_silence(why: NodeSilence, nodes: &[String]) -> String {
    let (cause, next) = match why {
        NodeSilence::Unreachable | NodeSilence::Unspecified => {
            ("the daemon does not respond", "try again when it is back")
        }
        NodeSilence::OldVersion => ("muster is too old to check", "upgrade it"),
        NodeSilence::EngineFailed => ("Docker Engine does not respond", "repair it"),
    };
    format!(
        "Docker Compose may have data of this project on {}, where {cause}; {next}, or add `--assume-empty {}` if \
         there is none",
        listed(nodes, NAMES_MAX),
        nodes.join(",")
    )
}

/// Returns the writable sources of new services that a node with the project cannot find. Their containers were
/// removed before it saw them.
fn unlocated_sources(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> Vec<String> {
    let is_located = |one: &ProjectMount| {
        // Compose has created each source that the project had before its first deployment.
        let is_its_checkout =
            !cluster.services.is_empty() || LocalState::of(&one.path) != LocalState::Missing;
        let mut above = Path::new(&one.source).ancestors().filter_map(Path::to_str);
        project
            .containers
            .iter()
            .any(|seen| seen.service == one.service)
            || !project.working_dir.is_empty() && inside_project(&one.source).is_some()
            || project.has_directory && is_its_checkout
            || above.any(|source| cluster.volume_of(source).is_some())
    };
    let unlocated = stack.project_mounts.iter().filter(|one| {
        let is_new = new_service(stack, cluster, &one.service).is_some();
        !project.containers.is_empty() && is_new && !one.read_only && !is_located(one)
    });
    unlocated
        .map(|one| one_line(&one.source))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect::<Vec<_>>()
}

fn new_service<'a>(stack: &'a Stack, cluster: &ClusterView, key: &str) -> Option<&'a ServiceSpec> {
    let spec = &stack.services.get(key)?.spec;
    cluster.service(&spec.name).is_none().then_some(spec)
}

/// Returns the source of a volume without a name, if its service had several containers.
fn of_several_containers(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> Option<String> {
    project.containers.iter().find_map(|container| {
        let spec = new_service(stack, cluster, &container.service)?;
        let all = cluster.found.nodes.values().flat_map(|one| &one.containers);
        all.filter(|one| one.service == container.service).nth(1)?;
        let unnamed = container.mounts.iter().filter(|mount| {
            matches!(mount.source, Some(Source::UnnamedVolume(_))) && can_keep(spec, &mount.target)
        });
        let mut sources = unnamed.map(|mount| unnamed_source(&spec.name, &mount.target));
        sources
            .find(|source| cluster.volume_of(source).is_none())
            .map(|source| one_line(&source))
    })
}

/// Returns the volumes that only another engine of the node has, each with its name in the stack.
fn unreachable_volumes(
    stack: &Stack,
    cluster: &ClusterView,
    project: &ComposeProject,
) -> impl Iterator<Item = (String, String)> {
    let mounts = stack
        .services
        .values()
        .flat_map(|service| &service.spec.task.container.mounts);
    let used: Vec<_> = mounts
        .filter(|mount| {
            mount
                .volume_options()
                .is_some_and(|options| options.is_local())
        })
        .collect();
    let mut found = BTreeMap::new();
    for container in project
        .containers
        .iter()
        .filter(|_| project.has_other_engine)
    {
        let spec = new_service(stack, cluster, &container.service);
        for mount in &container.mounts {
            match (&mount.source, spec) {
                (Some(Source::Volume(name)), _)
                    if used.iter().any(|used| used.data_source() == Some(name)) =>
                {
                    found.insert(name.clone(), name.clone());
                }
                (Some(Source::UnnamedVolume(name)), Some(spec))
                    if can_keep(spec, &mount.target) =>
                {
                    let kept = spec.kept_volume(&mount.target);
                    found.insert(
                        name.clone(),
                        kept.data_source()
                            .unwrap_or_default()
                            .replace("{{.Task.Slot}}", "1"),
                    );
                }
                (_, _) => {}
            }
        }
    }
    found
        .into_iter()
        .filter(|(_, here)| !cluster.is_pinned(here))
}

/// Reports each service that would start on other data than its container of Compose had. Another user's home
/// directory or another `.env` can lead there.
pub(super) fn check_mounts(stack: &Stack, cluster: &ClusterView, findings: &mut Findings) {
    let containers = cluster
        .found
        .nodes
        .values()
        .flat_map(|project| &project.containers);
    for (container, old) in
        containers.flat_map(|one| one.mounts.iter().map(move |mount| (one, mount)))
    {
        let Some(service) = stack.services.get(&container.service) else {
            continue;
        };
        let before = match &old.source {
            Some(Source::Path(path)) if can_be_pinned(path.as_ref()) => path,
            Some(Source::Volume(name)) => name,
            Some(Source::Path(_) | Source::UnnamedVolume(_)) | None => continue,
        };
        let mut mounts = service.spec.task.container.mounts.iter();
        let new = mounts.find(|new| new.is_at(&old.target) && new.is_exclusive());
        // A file is copied only if it equals the node's.
        let is_copy =
            |new: &&Mount| new.volume_part() == Some(&VolumePart::File) && !old.digest.is_empty();
        let Some(now) = new.filter(|new| !is_copy(new)).and_then(Mount::data_source) else {
            continue;
        };
        if plain_path(now) == plain_path(before)
            || cluster.is_pinned(before)
            || cluster.service(&service.spec.name).is_some()
        {
            continue;
        }
        let undo = cluster
            .volume(now)
            .filter(|_| new.is_some_and(|new| new.project_source().is_some()));
        let next = match undo {
            Some(_) => format!("remove the new volume with `muster volume rm {now}`"),
            None => "make the file and its variables lead there".to_owned(),
        };
        let text = format!(
            "Docker Compose has the data for {} in {before}, and the service would start on {now}; {next}, or remove \
             or rename that data if it is not needed",
            old.target
        );
        findings.error(
            service.at,
            &format!("services.{}.volumes", container.service),
            one_line(&text),
        );
    }
}

/// Returns whether a volume without a name may be at the target.
fn can_keep(spec: &ServiceSpec, target: &str) -> bool {
    let container = &spec.task.container;
    spec.task.is_lenient
        && (!container.has_target(target)
            || container
                .mounts
                .iter()
                .any(|one| one.is_at(target) && spec.keeps(one)))
}

/// Mounts the volumes without a name that the containers of Compose had. They keep the engine's names for good.
pub(super) fn adopt_unnamed_volumes(
    stack: &mut Stack,
    cluster: &ClusterView,
    findings: &mut Findings,
) {
    for (key, service) in &mut stack.services {
        let spec = &mut service.spec;
        for (target, name) in unnamed_volumes(key, spec, cluster) {
            if !can_keep(spec, &target) {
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
            if let MountSource::Volume { name: own, .. } = &mut mount.source {
                *own = name;
            }
            spec.task
                .container
                .mounts
                .retain(|other| !other.is_at(&target));
            spec.task.container.mounts.push(mount);
        }
    }
}

/// Returns their names by their targets.
fn unnamed_volumes(
    key: &str,
    spec: &ServiceSpec,
    cluster: &ClusterView,
) -> BTreeMap<String, String> {
    let projects = cluster
        .found
        .nodes
        .values()
        .filter(|project| !project.has_other_engine);
    let containers: Vec<&Container> = projects
        .flat_map(|one| &one.containers)
        .filter(|one| one.service == key)
        .collect();
    let current = cluster.service(&spec.name);
    let of_compose = containers
        .iter()
        .filter(|_| containers.len() == 1 && current.is_none());
    let of_compose =
        of_compose
            .flat_map(|one| &one.mounts)
            .filter_map(|mount| match &mount.source {
                Some(Source::UnnamedVolume(name))
                    if cluster
                        .volume_of(&unnamed_source(&spec.name, &mount.target))
                        .is_none() =>
                {
                    Some((mount.target.clone(), name.clone()))
                }
                _ => None,
            });
    let sources = unnamed_source(&spec.name, "/");
    let names = format!("{}.", spec.name);
    let pinned = cluster
        .found
        .volumes
        .iter()
        .filter(|_| current.is_none())
        .filter_map(|volume| {
            let below = volume.labels.get(SOURCE_LABEL)?.strip_prefix(&sources)?;
            Some((format!("/{below}"), volume.name.clone()))
        });
    let mounted = current
        .iter()
        .flat_map(|current| &current.task.container.mounts)
        .filter(|mount| spec.keeps(mount));
    let mounted = mounted
        .filter_map(|mount: &Mount| Some((mount.target.clone(), mount.data_source()?.to_owned())));
    of_compose
        .chain(pinned)
        .chain(mounted)
        .filter(|(_, name)| !name.starts_with(&names))
        .collect()
}
