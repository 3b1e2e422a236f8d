//! Events of the cluster, of networks, and of secrets and configs. These tables are small, and few commands
//! change them. Their rows are therefore kept before such a command and compared after it.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    cluster::Cluster,
    event::{Action, Event, EventSubject},
    file::{FileKind, StoredFile},
    id::{FileId, NetworkId, TaskId},
    network::Network,
    node::Node,
    trust::CertificateAuthority,
};

use super::of_liveness;
use crate::{command::Command, rejection::Rejection, state::State};

/// Rows that a command may change.
#[derive(Debug)]
pub(crate) enum PriorRows {
    /// The command changes none of these tables.
    Nothing,
    Cluster(Box<(Option<Cluster>, Option<CertificateAuthority>)>),
    Network(NetworkId, Option<Arc<Network>>),
    File(FileId, Option<StoredFile>),
    /// Nodes whose liveness the command records.
    Nodes(Vec<Node>),
}

impl PriorRows {
    pub(crate) fn of(state: &State, command: &Command) -> Self {
        match command {
            Command::CreateCluster { .. }
            | Command::UpdateCluster { .. }
            | Command::SetUnlockKey(_)
            | Command::RotateRoot { .. }
            | Command::FinishRootRotation => {
                PriorRows::Cluster(Box::new((state.cluster.clone(), state.authority.clone())))
            }
            Command::CreateNetwork { id, .. } | Command::RemoveNetwork { id } => {
                PriorRows::Network(*id, state.networks.get(id).cloned())
            }
            Command::AttachContainer { network, .. } | Command::DetachContainer { network, .. } => {
                PriorRows::Network(*network, state.networks.get(network).cloned())
            }
            Command::CreateFile { id, .. }
            | Command::UpdateFile { id, .. }
            | Command::RemoveFile { id } => PriorRows::File(*id, state.file(*id).cloned()),
            Command::NoteLastSeen { nodes } => {
                let rows = nodes.iter().filter_map(|(id, _)| state.node(*id));
                PriorRows::Nodes(rows.cloned().collect())
            }
            // A stack adds the events of its networks, secrets and configs itself.
            Command::AdoptFormat(_)
            | Command::Volumes(_)
            | Command::Routing(_)
            | Command::Access(_)
            | Command::Images(_)
            | Command::Run { .. }
            | Command::Stack(_)
            | Command::CreateService { .. }
            | Command::UpdateService { .. }
            | Command::RollbackService { .. }
            | Command::RemoveService { .. }
            | Command::StoreCredentials { .. }
            | Command::RemoveCredentials { .. }
            | Command::SteerRollout { .. }
            | Command::AdmitNode { .. }
            | Command::CertifyNode { .. }
            | Command::RemoveNode { .. }
            | Command::CreateToken { .. }
            | Command::ChangeRole { .. }
            | Command::UpdateNode { .. }
            | Command::DescribeNode { .. }
            | Command::ReportTasks { .. }
            | Command::MoveTasks { .. }
            | Command::NoteExec { .. }
            | Command::NoteMemory(_)
            | Command::SetClockBack { .. }
            | Command::Keys(_)
            | Command::Execute { .. } => PriorRows::Nothing,
        }
    }

    /// Adds the events for what has changed since.
    pub(crate) fn compare(self, state: &State, events: &mut Vec<Event>) {
        match self {
            PriorRows::Nothing => {}
            PriorRows::Cluster(rows) => {
                let (cluster, authority) = *rows;
                of_cluster(cluster.as_ref(), state.cluster(), events);
                of_authority(authority.as_ref(), state.authority(), state, events);
            }
            PriorRows::Network(id, network) => {
                of_network(network.as_deref(), state.network(id), events);
            }
            PriorRows::File(id, file) => of_file(file.as_ref(), state.file(id), events),
            PriorRows::Nodes(nodes) => {
                for node in &nodes {
                    of_liveness(Some(node), state.node(node.id), events);
                }
            }
        }
    }
}

pub(super) fn between(before: &State, after: &State, events: &mut Vec<Event>) {
    of_cluster(before.cluster(), after.cluster(), events);
    of_authority(before.authority(), after.authority(), after, events);
    let networks: BTreeSet<_> = before
        .networks
        .keys()
        .chain(after.networks.keys())
        .collect();
    for id in networks {
        of_network(before.network(*id), after.network(*id), events);
    }
    let files = before.files.rows().chain(after.files.rows());
    let files: BTreeSet<FileId> = files.map(|file| file.id).collect();
    for id in files {
        of_file(before.file(id), after.file(id), events);
    }
}

/// Returns the event for a process that somebody has started in a task's container.
pub(crate) fn exec(state: &State, id: TaskId, program: &str) -> Result<Event, Rejection> {
    let task = state.task(id).ok_or(Rejection::NoSuchTask(id))?;
    Ok(super::task::event(state, task, Action::Exec).with("program", program))
}

fn of_cluster(before: Option<&Cluster>, after: Option<&Cluster>, events: &mut Vec<Event>) {
    let action = match (before, after) {
        (None, Some(_)) => Action::Create,
        (Some(old), Some(new)) if old.spec != new.spec => Action::Update,
        (Some(_), Some(_)) | (_, None) => return,
    };
    let subject = after.map(|cluster| EventSubject::Cluster(cluster.id));
    events.extend(subject.map(|subject| Event::new(subject, action, "")));
}

fn of_authority(
    before: Option<&CertificateAuthority>,
    after: Option<&CertificateAuthority>,
    state: &State,
    events: &mut Vec<Event>,
) {
    let (Some(old), Some(new), Some(cluster)) = (before, after, state.cluster()) else {
        return;
    };
    let details = match (
        old.root.digest == new.root.digest,
        &old.previous,
        &new.previous,
    ) {
        (false, _, _) => "nodes get certificates of a new root",
        (true, Some(_), None) => "all nodes have certificates of the new root",
        (true, _, _) => return,
    };
    let mut event = Event::new(EventSubject::Cluster(cluster.id), Action::RotateCa, "");
    details.clone_into(&mut event.details);
    events.push(event);
}

pub(crate) fn of_network(
    before: Option<&Network>,
    after: Option<&Network>,
    events: &mut Vec<Event>,
) {
    let event = |network: &Network, action| {
        let event = Event::new(
            EventSubject::Network(network.id),
            action,
            &network.spec.name,
        );
        event.labelled(&network.spec.labels)
    };
    match (before, after) {
        (None, None) => {}
        (None, Some(new)) => events.push(event(new, Action::Create)),
        (Some(old), None) => events.push(event(old, Action::Remove)),
        (Some(old), Some(new)) => {
            let containers = |network: &Network| -> BTreeSet<String> {
                let containers = network.containers.iter();
                containers.map(|other| other.container.id.clone()).collect()
            };
            let old = containers(old);
            let now = containers(new);
            let joined = now.difference(&old).map(|id| (id, Action::Connect));
            let left = old.difference(&now).map(|id| (id, Action::Disconnect));
            let both = joined.chain(left);
            events.extend(both.map(|(id, action)| event(new, action).with("container", id)));
        }
    }
}

pub(crate) fn of_file(
    before: Option<&StoredFile>,
    after: Option<&StoredFile>,
    events: &mut Vec<Event>,
) {
    let action = match (before, after) {
        (None, None) => return,
        (None, Some(_)) => Action::Create,
        (Some(_), None) => Action::Remove,
        (Some(old), Some(new)) if old.version != new.version => Action::Update,
        (Some(_), Some(_)) => return,
    };
    let Some(file) = after.or(before) else { return };
    let subject = match file.spec.kind {
        FileKind::Secret => EventSubject::Secret(file.id),
        FileKind::Config => EventSubject::Config(file.id),
    };
    let event = Event::new(subject, action, &file.spec.name);
    events.push(event.labelled(&file.spec.labels));
}
