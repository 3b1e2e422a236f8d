//! Fills in the placeholders in the content of a secret or config, with the values of the task that
//! gets it. Nodes do not know all of these values.

use std::collections::BTreeMap;

use muster_ca::{ClusterKey, files};
use muster_core::state::State;
use muster_types::{
    file::{FileKind, FileMount, FilePin, SealedContent},
    id::NodeId,
    node::NodeDescription,
    placeholder::{
        PlaceholderValues,
        content::{self, ContentError, ContentLookup},
    },
    task::Task,
};

/// A task with everything that placeholders can stand for. It is a copy, because the state must not
/// be locked while content is decrypted.
#[derive(Debug)]
pub(super) struct TaskValues {
    task: Task,
    service_labels: BTreeMap<String, String>,
    node_id: NodeId,
    node: Option<NodeDescription>,
    /// Secrets and configs of the task.
    files: Vec<(FileMount, SealedContent)>,
}

/// Resolves values for one task.
struct TaskResolver<'a> {
    key: &'a ClusterKey,
    task: &'a TaskValues,
    env: Vec<String>,
}

impl TaskValues {
    pub(super) fn of(state: &State, task: &Task, node_id: NodeId) -> Self {
        let sealed = |pin: FilePin| state.file(pin.file_id)?.revisions.get(&pin.revision);
        let files = task.template.spec.container.files.iter();
        let files = files.filter_map(|file| Some((file.clone(), sealed(file.pin?)?.clone())));
        let service = state.service(task.service_id);
        let node = state.node(node_id);
        Self {
            files: files.collect(),
            service_labels: service
                .map(|service| service.spec.all_labels().into_owned())
                .unwrap_or_default(),
            node: node.and_then(|node| node.description.clone()),
            node_id,
            task: task.clone(),
        }
    }

    pub(super) fn fill(&self, content: &[u8], key: &ClusterKey) -> Result<Vec<u8>, ContentError> {
        let described = |field: fn(&NodeDescription) -> &String| {
            self.node.as_ref().map_or("", |node| field(node).as_str())
        };
        let values = PlaceholderValues {
            service_id: self.task.service_id,
            service_name: &self.task.service_name,
            service_labels: &self.service_labels,
            node_id: self.node_id,
            node_hostname: described(|node| &node.hostname),
            node_os: described(|node| &node.os),
            node_architecture: described(|node| &node.arch),
            task_id: self.task.id,
            slot: self.task.slot,
        };
        let container = &self.task.template.spec.container;
        let filled = values.fill_container(container);
        let known = TaskResolver {
            key,
            task: self,
            env: filled.map_or_else(|| container.env.clone(), |filled| filled.env),
        };
        content::fill(content, &values, &known)
    }
}

impl TaskResolver<'_> {
    fn file(&self, kind: FileKind, target: &str) -> Result<String, ContentError> {
        let mut files = self.task.files.iter();
        let wrong = |happened: &str, to_do: &str| {
            let file =
                format!("the content has a placeholder for the {kind} {target}, which {happened}");
            ContentError::new(file, to_do)
        };
        let found = files.find(|(file, _)| file.kind == kind && file.target == target);
        let Some((file, sealed)) = found else {
            let to_do = format!(
                "add it with `muster service update --{kind}-add {target} SERVICE`, or to the \
                 service's {kind}s in the Compose file"
            );
            return Err(wrong("the service does not have", &to_do));
        };
        let bytes = file
            .pin
            .and_then(|pin| files::open(self.key, pin, sealed).ok());
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        text.ok_or_else(|| wrong("is not valid UTF-8", "mount it as a file of its own"))
    }
}

impl ContentLookup for TaskResolver<'_> {
    fn env(&self, name: &str) -> String {
        let pairs = self.env.iter().filter_map(|entry| entry.split_once('='));
        let mut values = pairs.filter(|(key, _)| *key == name);
        values
            .next_back()
            .map_or_else(String::new, |(_, value)| value.to_owned())
    }

    fn secret(&self, target: &str) -> Result<String, ContentError> {
        self.file(FileKind::Secret, target)
    }

    fn config(&self, target: &str) -> Result<String, ContentError> {
        self.file(FileKind::Config, target)
    }
}
