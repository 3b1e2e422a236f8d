//! Finds the data of a service in Swarm: the hosts that have it, and the volumes that its removal deletes.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::v1::volume::Storage;
use muster_types::{
    mount::{MountSource, plain_path},
    placement::{Comparison, Constraint, NodeField},
    service::{Mode, ServiceSpec},
    volume::Pinning,
};

use super::{
    AnonymousVolumes,
    service::{ImportedService, by_slot},
};
use crate::commands::import::{journal::SwarmActivity, survey::SwarmSurvey, swarm::SwarmTask};

/// Returns whether the tasks have data on the disks of their hosts. A global service often reads each host's own files.
pub(super) fn has_data(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.task.container.mounts.iter();
    mounts.any(|mount| spec.pinning(mount).is_some() && !(mount.read_only && spec.mode.is_global()))
}

/// Returns whether the tasks could start on other hosts than those with their data.
pub(super) fn depends_on_hosts(spec: &ServiceSpec) -> bool {
    !spec.mode.is_global() && has_data(spec)
}

/// Returns constraints that allow only `nodes`, or none without nodes. Constraints have no "or", so several nodes are
/// chosen by excluding the rest of `all`.
pub(super) fn ties<'a>(
    nodes: &BTreeSet<&'a str>,
    all: impl Iterator<Item = &'a str>,
) -> Vec<Constraint> {
    let (comparison, ids): (_, Vec<&str>) = match nodes.len() {
        0 | 1 => (Comparison::Equal, nodes.iter().copied().collect()),
        _ => (
            Comparison::NotEqual,
            all.filter(|id| !nodes.contains(id)).collect(),
        ),
    };
    let constraint = |id: &str| Constraint {
        field: NodeField::Id,
        comparison,
        value: id.to_owned(),
    };
    ids.into_iter().map(constraint).collect()
}

fn host_names<'a>(survey: &'a SwarmSurvey, nodes: impl Iterator<Item = &'a String>) -> String {
    let names: BTreeSet<&str> = nodes.map(|node| survey.hostname(node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

impl ImportedService {
    pub(super) fn check_mounts(
        &mut self,
        survey: &SwarmSurvey,
        tasks: &[&SwarmTask],
        activity: &SwarmActivity,
    ) {
        let hosts = host_names(survey, activity.hosts.values());
        for mount in self.spec.task.container.mounts.clone() {
            let (MountSource::Volume { name, .. } | MountSource::Bind { path: name, .. }) =
                &mount.source
            else {
                continue;
            };
            let is_volume = matches!(mount.source, MountSource::Volume { .. });
            let finding = match self.spec.pinning(&mount) {
                _ if mount.source.api_socket().is_some() => {
                    format!("{name} leads to Muster's API, and no longer to Docker Engine")
                }
                Some(Pinning::Always) if is_volume => {
                    let is_plain = matches!(&mount.source, MountSource::Volume { options, .. } if options.is_local());
                    self.pin(survey, name, is_plain, tasks);
                    continue;
                }
                None => continue,
                Some(_) if self.spec.mode.is_global() => continue,
                Some(_) if hosts.is_empty() => format!(
                    "no task shows the host of {name}, so it may start on a host with other files"
                ),
                Some(Pinning::Always) => {
                    format!("{name} on host {hosts} pins it there, unless it is on shared storage")
                }
                Some(Pinning::IfPinned | Pinning::Never) => format!(
                    "nothing pins {name} on host {hosts}; its first tasks start there, and later \
                     ones may start on other hosts"
                ),
            };
            self.differences.push(finding);
        }
        let mut mounts = self.spec.task.container.mounts.iter();
        if let Mode::Replicated { replicas } = self.spec.mode
            && let Some(task) = tasks
                .iter()
                .find(|task| task.may_run() && task.slot > replicas)
            && mounts.any(|mount| {
                mount
                    .data_source()
                    .is_some_and(|name| name.contains(".Task.Slot"))
            })
        {
            self.obstacles.push(format!(
                "its slot {0} would get a lower number, and with it other data; scale it to {0}",
                task.slot
            ));
        }
    }

    /// Finds the host of each volume that the name stands for. The last of `tasks` counts most.
    fn pin(&mut self, survey: &SwarmSurvey, written: &str, is_plain: bool, tasks: &[&SwarmTask]) {
        let source = written
            .replace(' ', "")
            .replace("{{.Service.Name}}", &self.spec.name);
        let started = || tasks.iter().filter(|task| task.has_container());
        let places: BTreeMap<String, &str> = started()
            .map(|task| {
                let name = source.replace("{{.Task.Slot}}", &task.slot.to_string());
                (name, task.node_id.as_str())
            })
            .collect();
        match places.values().collect::<BTreeSet<_>>().len() {
            0 => self.differences.push(format!(
                "no task shows the host of volume {source}; check it with `muster volume ls`"
            )),
            1 => {}
            _ => self.differences.push(
                "its switch can be undone only after its volumes are moved to one host".to_owned(),
            ),
        }
        for (name, node) in places {
            let own = survey.own_volumes.iter().find(|own| own.name == name);
            match own.map_or(Storage::Unspecified, |own| own.storage()) {
                Storage::Unspecified => {}
                Storage::UnknownDevice if !is_plain => {}
                Storage::Shared => {
                    self.differences.push(format!("volume {name} is on shared storage, and is not pinned"));
                    continue;
                }
                Storage::UnknownDevice => self.obstacles.push(format!(
                    "its volume {name} was created with options; add them to its mount, or as driver_opts"
                )),
            }
            if name.contains("{{") {
                self.obstacles.push(format!(
                    "the volume {name} could get another name here; write its name without that \
                     placeholder"
                ));
            } else if survey.engine_sharer(node).is_none() {
                self.obstacles.push(format!(
                    "its volume {name} is on host {}, which is not a node of Muster with Docker \
                     Engine; join it",
                    survey.hostname(node)
                ));
            }
            if name == source
                && let Some(other) = started().find(|task| task.node_id != node)
            {
                self.differences.push(format!(
                    "volume {name} also has data on host {}, which will not be used",
                    survey.hostname(&other.node_id)
                ));
            }
            self.volumes.insert((name, node.to_owned()));
        }
    }

    /// Swarm deletes the volumes without a name together with their container.
    pub(super) fn check_anonymous_volumes(
        &mut self,
        survey: &SwarmSurvey,
        tasks: &[&SwarmTask],
        anonymous: AnonymousVolumes,
    ) {
        let mut paths: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        let mut unknown = BTreeSet::new();
        // The container of a task that has stopped for good can have the only copy. Each run of a job starts empty.
        let counts = |task: &&&SwarmTask| {
            task.has_container() && (task.may_run() || !self.spec.mode.is_job())
        };
        let slots = by_slot(tasks);
        for task in slots
            .values()
            .filter_map(|tasks| tasks.iter().rfind(counts))
        {
            let container = &task.spec.container_spec;
            let found = survey.container_volumes.get(task.container_id());
            // `docker container prune` removes stopped containers, and a host that has left takes its own along.
            let is_gone = !survey.nodes.contains_key(&task.node_id)
                || !task.may_run() && survey.inspected_hosts.contains(&task.node_id);
            if found.is_none() && !is_gone {
                unknown.insert(survey.hostname(&task.node_id));
            }
            let targets = found.into_iter().flatten();
            let mut own: BTreeSet<String> = targets.map(|path| plain_path(path)).collect();
            for mount in &container.mounts {
                if mount.r#type == "volume" && mount.source.is_empty() {
                    own.insert(plain_path(&mount.target));
                } else {
                    own.remove(&plain_path(&mount.target));
                }
            }
            for path in own {
                paths.entry(path).or_default().push(&task.node_id);
            }
        }
        let known = paths.into_iter().map(|(path, nodes)| {
            let hosts = host_names(survey, nodes.into_iter());
            let what =
                format!("the switch deletes the volume without a name at {path} on host {hosts}");
            (
                what,
                "copy its data to a named volume, and mount that there".to_owned(),
            )
        });
        let unknown = unknown.into_iter().map(|host| {
            let what = format!(
                "Muster cannot inspect its container on host {host}, so it is unknown whether the \
                 switch deletes volumes without a name"
            );
            (
                what,
                "join that host with this version and Docker Engine".to_owned(),
            )
        });
        for (what, next) in known.chain(unknown) {
            match anonymous {
                AnonymousVolumes::Discard => self.differences.push(what),
                AnonymousVolumes::Protect => self.obstacles.push(format!(
                    "{what}; {next}, or add --discard-anonymous-volumes"
                )),
            }
        }
    }
}
