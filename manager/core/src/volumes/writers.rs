//! Keeps two writers off the same data.
//!
//! The rule has two parts. Only one stack, or one service without a stack, writes to a piece of data. And each service
//! has only one task that writes to it. The label `muster.shares_data` exempts a service.
//!
//! [`crate::admission`] rejects a change that adds a breach of the rule, and [`crate::cluster::problems`] lists the
//! breaches that exist. Those come from an upgrade or an import, and keep running.
//!
//! Deliberately absent: names of images, commands, and anything that only a node can resolve, such as a link.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use muster_types::{
    id::NodeId,
    isolation::OnIsolation,
    mount::plain_path,
    rollout::UpdateOrder,
    runs::ServiceRole,
    service::ServiceSpec,
    stack::Stack,
    task::Task,
    volume::{Pinning, VolumeCopy},
    writer::{DataName, DataOwner, SecondTask, WrittenData},
};

use super::{distinct_slots, drafted, of_service, slot_filler};
use crate::state::State;

/// A service that writes to some data.
#[derive(Clone, Debug)]
pub(crate) struct Writer<'a> {
    pub(crate) spec: &'a ServiceSpec,
    owner: DataOwner,
    /// The data that it writes to, with the placeholders of its service and its slots filled in.
    data: Vec<WrittenData>,
    /// See [`Writer::nodes`].
    nodes: OnceCell<BTreeSet<NodeId>>,
}

impl<'a> Writer<'a> {
    /// Returns `None` if no task of the spec writes to data, or if the spec declares that it shares its data.
    pub(crate) fn of(state: &State, spec: &'a ServiceSpec) -> Option<Self> {
        if spec.shares_data() {
            return None;
        }
        Self::despite_label(state, spec)
    }

    /// Like [`Writer::of`], but ignores the label `muster.shares_data`.
    pub(crate) fn despite_label(state: &State, spec: &'a ServiceSpec) -> Option<Self> {
        // A single run is an instruction of its user.
        if spec.mode.replicas() == Some(0) || matches!(spec.role, ServiceRole::Run { .. }) {
            return None;
        }
        let declared = observed_data(state, spec);
        if declared.is_empty() {
            return None;
        }
        Some(Self {
            spec,
            owner: spec.data_owner(),
            data: fill_placeholders(state, spec, declared),
            nodes: OnceCell::new(),
        })
    }

    /// Returns this writer's names for the data that the other one writes to as well.
    pub(crate) fn common_data(&self, state: &State, other: &Self) -> BTreeSet<&DataName> {
        let index = DataIndex::new([other]);
        let shares = |data: &&WrittenData| {
            let mut overlapping = index.overlapping(&data.name);
            overlapping.any(|(_, other_data)| self.shares_files(state, data, other, other_data))
        };
        let common = self.data.iter().filter(shares);
        common.map(|data| &data.name).collect()
    }

    /// Returns whether two overlapping names lead to the same files. On different nodes they do not.
    fn shares_files(
        &self,
        state: &State,
        data: &WrittenData,
        other: &Self,
        other_data: &WrittenData,
    ) -> bool {
        if data.is_shared_storage || other_data.is_shared_storage {
            return true;
        }
        // A node that suits neither of them yet may suit both later.
        let nodes = self.nodes(state);
        let other_nodes = other.nodes(state);
        nodes.is_empty() || other_nodes.is_empty() || !nodes.is_disjoint(other_nodes)
    }

    /// Returns the nodes on which the tasks can run: those that its pinned data keeps them on, or else all that their
    /// constraints allow.
    fn nodes(&self, state: &State) -> &BTreeSet<NodeId> {
        self.nodes.get_or_init(|| possible_nodes(state, self.spec))
    }
}

/// Computes [`Writer::nodes`].
fn possible_nodes(state: &State, spec: &ServiceSpec) -> BTreeSet<NodeId> {
    let service = drafted(state, spec);
    let allowed: BTreeSet<NodeId> = state
        .nodes()
        .filter(|node| crate::services::constraints::check(&service.template, node).is_ok())
        .map(|node| node.id)
        .collect();
    let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
    for mounted in of_service(state, &service).filter(|mounted| mounted.mount.is_exclusive()) {
        let volume = state.volumes().get(&mounted.name);
        let Some(node) = volume.and_then(|volume| volume.node) else {
            return allowed;
        };
        if mounted.pinning == Pinning::Never {
            return allowed;
        }
        nodes.insert(node);
    }
    if nodes.is_empty() || !nodes.is_subset(&allowed) {
        return allowed;
    }
    // Replicas that ran on other nodes before the data was pinned stay there.
    let tasks = state
        .tasks_of_service(service.id)
        .filter(|task| task.is_active());
    nodes.extend(tasks.filter_map(|task| task.node_id));
    nodes
}

/// Returns the data that the spec writes to. A path also counts as shared storage if a node has reported it as such.
fn observed_data(state: &State, spec: &ServiceSpec) -> Vec<WrittenData> {
    let mut written = spec.written_data();
    for data in &mut written {
        let evidence = match data.name {
            DataName::Path(_) => VolumeCopy::Shared,
            DataName::Volume(_) | DataName::Export(_) => continue,
        };
        let mut copies = state.volumes().copies(data.name.as_str());
        data.is_shared_storage |= copies.any(|(_, copy)| copy == evidence);
    }
    written
}

/// Replaces each name that has placeholders with the names that it has in the service's slots.
fn fill_placeholders(
    state: &State,
    spec: &ServiceSpec,
    declared: Vec<WrittenData>,
) -> Vec<WrittenData> {
    let (templates, mut written): (Vec<_>, Vec<_>) = declared
        .into_iter()
        .partition(|data| data.name.as_str().contains("{{"));
    if templates.is_empty() {
        return written;
    }
    let service = drafted(state, spec);
    let mut filled = BTreeMap::new();
    for slot in distinct_slots(&service) {
        let fill = slot_filler(&service, slot);
        for data in &templates {
            let text = plain_path(&fill(data.name.as_str()));
            filled.insert(data.name.with_text(text), data.is_shared_storage);
        }
    }
    written.extend(
        filled
            .into_iter()
            .map(|(name, is_shared_storage)| WrittenData {
                name,
                is_shared_storage,
            }),
    );
    written
}

/// Returns the data that more than one task of the spec writes to, each with the number of those tasks.
pub(crate) fn crowded_data(state: &State, spec: &ServiceSpec) -> BTreeMap<DataName, u32> {
    let written = observed_data(state, spec).into_iter();
    written
        .map(|data| (spec.tasks_on(&data), data.name))
        .filter(|(tasks, _)| *tasks > 1)
        .map(|(tasks, name)| (name, tasks))
        .collect()
}

/// Finds writers by their data, in a time that does not grow with the number of other writers.
struct DataIndex<'w, 'a> {
    /// The key is the kind of a name and its path. Paths are ordered by component, so a directory is directly followed
    /// by those below it.
    entries: BTreeMap<(u8, &'w Path), Vec<IndexEntry<'w, 'a>>>,
}

type IndexEntry<'w, 'a> = (&'w Writer<'a>, &'w WrittenData);

impl<'w, 'a> DataIndex<'w, 'a> {
    fn new(writers: impl IntoIterator<Item = &'w Writer<'a>>) -> Self {
        let mut entries: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for writer in writers {
            for data in &writer.data {
                let entry = entries.entry(Self::key(&data.name)).or_default();
                entry.push((writer, data));
            }
        }
        Self { entries }
    }

    fn key(name: &DataName) -> (u8, &Path) {
        let kind = match name {
            DataName::Volume(_) => 0,
            DataName::Path(_) => 1,
            DataName::Export(_) => 2,
        };
        (kind, Path::new(name.as_str()))
    }

    /// Returns the entries whose data is the same as `name`, contains it, or is inside it.
    fn overlapping<'s>(
        &'s self,
        name: &'w DataName,
    ) -> impl Iterator<Item = IndexEntry<'w, 'a>> + 's {
        let (kind, path) = Self::key(name);
        let above = path.ancestors().skip(1);
        let above = above.filter_map(move |ancestor| self.entries.get(&(kind, ancestor)));
        let below = self
            .entries
            .range((kind, path)..)
            .take_while(move |((other_kind, other), _)| {
                *other_kind == kind && other.starts_with(path)
            })
            .map(|(_, entries)| entries);
        let entries = above.chain(below).flatten().copied();
        entries.filter(move |(_, data)| data.name.overlaps(name))
    }

    /// Returns the writers of other owners that share files with `writer`, each with `writer`'s name for the data.
    fn rivals<'s>(
        &'s self,
        state: &'s State,
        writer: &'w Writer<'a>,
    ) -> impl Iterator<Item = (&'w Writer<'a>, &'w DataName)> + 's {
        writer.data.iter().flat_map(move |data| {
            let entries = self
                .overlapping(&data.name)
                .filter(move |(other, other_data)| {
                    other.owner != writer.owner
                        && other.spec.name != writer.spec.name
                        && writer.shares_files(state, data, other, other_data)
                });
            entries.map(move |(other, _)| (other, &data.name))
        })
    }
}

/// Returns the specs whose tasks run, or can start without another admission: those of the services, of the
/// deployments in progress, and those to which a failure would return.
fn live_specs(state: &State) -> impl Iterator<Item = &ServiceSpec> {
    let of_services = state.services().flat_map(|service| {
        let is_changing = service
            .rollout
            .as_ref()
            .is_some_and(|rollout| !rollout.state.is_over());
        let previous = service.previous.as_ref().filter(|_| is_changing);
        previous
            .map(|previous| &previous.spec)
            .into_iter()
            .chain([&service.spec])
    });
    let deploying = state.stacks().filter(|stack| stack.is_active());
    let releases = deploying.flat_map(|stack: &Stack| {
        let fallback = stack.last_deployed().map(|revision| &revision.release);
        stack.target().into_iter().chain(fallback)
    });
    let of_stacks = releases.flat_map(|release| release.services.values());
    of_services.chain(of_stacks.map(|service| &service.spec))
}

/// A service that a change would make write to the data of another owner. `holder` writes to that data already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SecondWriter {
    pub(crate) service: String,
    pub(crate) holder: String,
    pub(crate) data: DataName,
}

/// Returns the second writers that a change adds. `changed` has each changed service as a writer before the change,
/// if it was one, and after it.
pub(crate) fn second_writers(
    state: &State,
    changed: &[(Option<Writer<'_>>, Writer<'_>)],
) -> Vec<SecondWriter> {
    if changed.is_empty() {
        return Vec::new();
    }
    let present: Vec<Writer<'_>> = live_specs(state)
        .filter_map(|spec| Writer::of(state, spec))
        .collect();
    let index = DataIndex::new(&present);
    let mut added_writers = Vec::new();
    for (before, after) in changed {
        let earlier = before.iter().flat_map(|before| index.rivals(state, before));
        let earlier: BTreeSet<_> = earlier
            .map(|(holder, data)| (&holder.spec.name, data))
            .collect();
        let mut rivals = index.rivals(state, after);
        let added = rivals.find(|(holder, data)| !earlier.contains(&(&holder.spec.name, *data)));
        added_writers.extend(added.map(|(holder, data)| SecondWriter {
            service: after.spec.name.clone(),
            holder: holder.spec.name.clone(),
            data: data.clone(),
        }));
    }
    added_writers
}

/// A service that breaks the rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Breach {
    /// It writes to the data beside these services of other stacks.
    Beside(DataName, BTreeSet<String>),
    /// It has a second task of its own on the data.
    Own(SecondTask),
}

/// Returns the breaches of all services. Swarm still runs the held services, so they appear only in the breaches of
/// other services.
pub(crate) fn breaches(state: &State) -> Vec<(&ServiceSpec, Breach)> {
    let writers: Vec<Writer<'_>> = state
        .services()
        .filter_map(|service| Writer::of(state, &service.spec))
        .collect();
    let index = DataIndex::new(&writers);
    let mut breaches = Vec::new();
    for writer in writers
        .iter()
        .filter(|writer| writer.spec.role != ServiceRole::Held)
    {
        let spec = writer.spec;
        let rivals: Vec<_> = index.rivals(state, writer).collect();
        if let Some((_, first)) = rivals.first() {
            let holders = rivals.iter().filter(|(_, data)| data == first);
            let holders = holders.map(|(holder, _)| holder.spec.name.clone());
            breaches.push((spec, Breach::Beside((*first).clone(), holders.collect())));
        }
        let crowded = crowded_data(state, spec).into_keys().next();
        let replicas = crowded.map(SecondTask::Replicas);
        let order = spec.data_of_start_first().map(SecondTask::StartFirst);
        breaches.extend(
            replicas
                .into_iter()
                .chain(order)
                .map(|task| (spec, Breach::Own(task))),
        );
    }
    breaches
}

/// Makes a writer of shared storage stop when its node is cut off, because its successor would start on another node.
/// Returns the data for which it does that, if the `current` spec lacks the setting.
///
/// An update that replaces no task gets no new setting, so it still replaces none.
pub fn stop_in_isolation(
    state: &State,
    current: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    is_deployment: bool,
) -> Option<DataName> {
    if spec.keeps_in_isolation() {
        spec.task.on_isolation = OnIsolation::Keep;
        return None;
    }
    let replaces_tasks = match current {
        Some(current) => {
            is_deployment || current.task != spec.task || current.mode.replicas() == Some(0)
        }
        None => spec.runs.origin().is_none(),
    };
    // A global service has no successors on other nodes. The order start-first is rejected, or not followed.
    let is_due = replaces_tasks
        && spec.role == ServiceRole::Ordinary
        && spec.task.on_isolation == OnIsolation::Keep
        && !spec.shares_data()
        && !spec.mode.is_global()
        && ![spec.update.order, spec.rollback.order].contains(&UpdateOrder::StartFirst)
        && state.nodes().nth(1).is_some();
    if !is_due {
        return None;
    }
    let mut written = observed_data(state, spec).into_iter();
    let shared = written.find(|data| data.is_shared_storage)?;
    spec.task.on_isolation = OnIsolation::Stop;
    let is_new = current.is_none_or(|current| current.task.on_isolation == OnIsolation::Keep);
    is_new.then_some(shared.name)
}

/// Tasks by the volume that they write to, and their node.
pub(crate) type LeavingWriters<'a> = BTreeMap<(String, NodeId), Vec<&'a Task>>;

/// Returns the tasks that may write to a volume although their service is no longer its writer: it is removed, has no
/// replicas, or has given up the mount. Admission reads only specs, so it lets another writer take their place.
pub(crate) fn leaving(state: &State) -> LeavingWriters<'_> {
    let mut writers = LeavingWriters::new();
    for id in state.tasks_by_service.keys() {
        let spec = state.service(*id).map(|service| &service.spec);
        if spec.is_some_and(ServiceSpec::shares_data) {
            continue;
        }
        let running = spec.filter(|spec| spec.mode.replicas() != Some(0));
        let kept = running.map_or(&[][..], |spec| &spec.task.container.mounts);
        for task in state.tasks_of_service(*id) {
            if !task.holds_resources() {
                continue;
            }
            let Some(node) = task.node_id else {
                continue;
            };
            for mounted in super::of_task(state, task) {
                let source = mounted.mount.data_source();
                let is_kept = kept
                    .iter()
                    .any(|mount| mount.is_exclusive() && mount.data_source() == source);
                if mounted.mount.is_exclusive() && !is_kept {
                    let key = (mounted.name.into_owned(), node);
                    writers.entry(key).or_default().push(task);
                }
            }
        }
    }
    writers
}
