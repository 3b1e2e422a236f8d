//! Finds the data of a service in Swarm: the hosts that have it, and the volumes that its removal deletes.
//!
//! Swarm does not record where the data of a volume is. The only evidence is on which hosts the service's tasks have
//! had containers. The findings go into the differences and the obstacles of the [`ImportedService`].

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

/// Returns whether the tasks have data on the disks of their hosts. A read-only mount of a global service does not
/// count, because such a service usually reads each host's own files.
pub(super) fn has_data(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.task.container.mounts.iter();
    mounts.any(|mount| spec.pinning(mount).is_some() && !(mount.read_only && spec.mode.is_global()))
}

/// Returns whether the tasks could start on other hosts than those with their data.
pub(super) fn depends_on_hosts(spec: &ServiceSpec) -> bool {
    !spec.mode.is_global() && has_data(spec)
}

/// Returns constraints that allow only the nodes with the `allowed` ids, or no constraints if that set is empty.
/// Constraints have no "or", so several nodes are allowed by excluding the rest of `all_ids`.
pub(super) fn node_constraints<'a>(
    allowed: &BTreeSet<&'a str>,
    all_ids: impl Iterator<Item = &'a str>,
) -> Vec<Constraint> {
    if allowed.len() <= 1 {
        return allowed
            .iter()
            .map(|id| id_constraint(Comparison::Equal, id))
            .collect();
    }
    all_ids
        .filter(|id| !allowed.contains(id))
        .map(|id| id_constraint(Comparison::NotEqual, id))
        .collect()
}

fn id_constraint(comparison: Comparison, id: &str) -> Constraint {
    Constraint {
        field: NodeField::Id,
        comparison,
        value: id.to_owned(),
    }
}

/// Returns the names of the hosts of Swarm's nodes, sorted and separated by commas.
fn host_names<'a>(survey: &'a SwarmSurvey, nodes: impl Iterator<Item = &'a String>) -> String {
    let names: BTreeSet<&str> = nodes.map(|node| survey.hostname(node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

impl ImportedService {
    /// Reports what becomes of the data of each mount, and collects the volumes to pin. `tasks` are in order of age,
    /// with those that may run at the end.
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
                    let is_plain = mount
                        .volume_options()
                        .is_some_and(|options| options.is_local());
                    self.locate_volumes(survey, name, is_plain, tasks);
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
        // Swarm leaves gaps between the numbers of slots when it scales down, and Muster closes them.
        let mounts = self.spec.task.container.mounts.iter();
        let has_data_per_slot = mounts
            .filter_map(|mount| mount.data_source())
            .any(|name| name.contains(".Task.Slot"));
        if has_data_per_slot
            && let Mode::Replicated { replicas } = self.spec.mode
            && let Some(task) = tasks
                .iter()
                .find(|task| task.may_run() && task.slot > replicas)
        {
            self.obstacles.push(format!(
                "its slot {0} would get a lower number, and with it other data; scale it to {0}",
                task.slot
            ));
        }
    }

    /// Finds the host of each volume that `name_template` stands for, and records it for pinning. If several tasks have
    /// used one volume, the last of `tasks` decides. `is_plain` says that the mount has no driver or options.
    fn locate_volumes(
        &mut self,
        survey: &SwarmSurvey,
        name_template: &str,
        is_plain: bool,
        tasks: &[&SwarmTask],
    ) {
        let source = name_template
            .replace(' ', "")
            .replace("{{.Service.Name}}", &self.spec.name);
        let started_tasks: Vec<_> = tasks.iter().filter(|task| task.has_container()).collect();
        let mut hosts_by_volume: BTreeMap<String, &str> = BTreeMap::new();
        for task in &started_tasks {
            let name = source.replace("{{.Task.Slot}}", &task.slot.to_string());
            hosts_by_volume.insert(name, &task.node_id);
        }
        let hosts: BTreeSet<_> = hosts_by_volume.values().collect();
        match hosts.len() {
            0 => self.differences.push(format!(
                "no task shows the host of volume {source}; check it with `muster volume ls`"
            )),
            1 => {}
            _ => self.differences.push(
                "its switch can be undone only after its volumes are moved to one host".to_owned(),
            ),
        }
        for (name, host) in hosts_by_volume {
            let volume = survey
                .muster_volumes
                .iter()
                .find(|volume| volume.name == name);
            match volume.map_or(Storage::Unspecified, |volume| volume.storage()) {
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
            } else if survey.muster_node_on_docker(host).is_none() {
                self.obstacles.push(format!(
                    "its volume {name} is on host {}, which is not a node of Muster with Docker \
                     Engine; join it",
                    survey.hostname(host)
                ));
            }
            let is_same_for_all_slots = name == source;
            if is_same_for_all_slots
                && let Some(task_elsewhere) = started_tasks.iter().find(|task| task.node_id != host)
            {
                self.differences.push(format!(
                    "volume {name} also has data on host {}, which will not be used",
                    survey.hostname(&task_elsewhere.node_id)
                ));
            }
            self.volumes.insert((name, host.to_owned()));
        }
    }

    /// Reports the volumes without a name. The switch loses their data, because Swarm deletes them together with their
    /// containers.
    pub(super) fn check_anonymous_volumes(
        &mut self,
        survey: &SwarmSurvey,
        tasks: &[&SwarmTask],
        anonymous: AnonymousVolumes,
    ) {
        let mut hosts_by_path: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        let mut uninspected_hosts = BTreeSet::new();
        let is_job = self.spec.mode.is_job();
        for slot_tasks in by_slot(tasks).into_values() {
            // Even a stopped container can have the only copy of the data. That of a job does not matter, because each
            // run of a job starts empty.
            let mut latest_first = slot_tasks.into_iter().rev();
            let Some(task) =
                latest_first.find(|task| task.has_container() && (task.may_run() || !is_job))
            else {
                continue;
            };
            if is_uninspected(survey, task) {
                uninspected_hosts.insert(survey.hostname(&task.node_id));
            }
            for path in anonymous_volume_paths(survey, task) {
                hosts_by_path.entry(path).or_default().push(&task.node_id);
            }
        }
        for (path, hosts) in hosts_by_path {
            let hosts = host_names(survey, hosts.into_iter());
            let loss =
                format!("the switch deletes the volume without a name at {path} on host {hosts}");
            let next_step = "copy its data to a named volume, and mount that there";
            self.report_loss(loss, next_step, anonymous);
        }
        for host in uninspected_hosts {
            let loss = format!(
                "Muster cannot inspect its container on host {host}, so it is unknown whether the \
                 switch deletes volumes without a name"
            );
            let next_step = "join that host with this version and Docker Engine";
            self.report_loss(loss, next_step, anonymous);
        }
    }

    /// Records a possible loss of data as an obstacle, or as a difference if the user has accepted it.
    fn report_loss(&mut self, loss: String, next_step: &str, anonymous: AnonymousVolumes) {
        match anonymous {
            AnonymousVolumes::Discard => self.differences.push(loss),
            AnonymousVolumes::Protect => self.obstacles.push(format!(
                "{loss}; {next_step}, or add --discard-anonymous-volumes"
            )),
        }
    }
}

/// Returns whether the task's container may exist, although the survey does not know its volumes.
fn is_uninspected(survey: &SwarmSurvey, task: &SwarmTask) -> bool {
    if survey.container_volumes.contains_key(task.container_id()) {
        return false;
    }
    let has_host_left = !survey.nodes.contains_key(&task.node_id);
    // `docker container prune` removes stopped containers, so an inspected host may no longer have this one.
    let was_pruned = !task.may_run() && survey.inspected_hosts.contains(&task.node_id);
    !has_host_left && !was_pruned
}

/// Returns the paths at which the task's container has volumes without a name. They come from the spec or from the
/// image.
fn anonymous_volume_paths(survey: &SwarmSurvey, task: &SwarmTask) -> BTreeSet<String> {
    let volume_targets = survey.container_volumes.get(task.container_id());
    let mut paths: BTreeSet<String> = volume_targets
        .into_iter()
        .flatten()
        .map(|path| plain_path(path))
        .collect();
    for mount in &task.spec.container_spec.mounts {
        if mount.r#type == "volume" && mount.source.is_empty() {
            paths.insert(plain_path(&mount.target));
        } else {
            paths.remove(&plain_path(&mount.target));
        }
    }
    paths
}
