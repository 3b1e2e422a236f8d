//! Shows a plan.

use muster_types::network::NetworkSpec;

use super::{Change, Plan, Removal};

impl Plan {
    /// Returns one line for each object, and one for each field that changes.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let file = |step: &super::FileStep| {
            let (kind, name) = (step.spec.kind, &step.spec.name);
            match step.existing {
                None => format!("create {kind} {name}"),
                Some(_) => format!("keep   {kind} {name}, unless its content is new"),
            }
        };
        let mut lines: Vec<String> = self.files.iter().map(file).collect();
        let network = |network: &NetworkSpec| format!("create network {}", network.name);
        lines.extend(self.networks.iter().map(network));
        let first = self.removed_first.iter().map(Removal::name);
        lines.extend(first.map(|name| {
            format!("remove service {name} first, because another one takes its port or its volume")
        }));
        for step in &self.services {
            let name = &step.spec.name;
            match &step.change {
                Change::Create => lines.push(format!(
                    "create service {name} ({})",
                    step.spec.task.container.image
                )),
                Change::None(_) => lines.push(format!("keep   service {name}, which is unchanged")),
                Change::Update {
                    fields,
                    replaces_tasks,
                    resolves_image,
                    ..
                } => {
                    let effect = match (replaces_tasks, resolves_image) {
                        (true, _) => "and replace its tasks",
                        (false, true) => "and replace its tasks if the tag of its image has moved",
                        (false, false) => "without replacing its tasks",
                    };
                    lines.push(format!("change service {name} {effect}"));
                    lines.extend(fields.iter().map(|field| format!("         {field}")));
                }
            }
        }
        lines.extend(self.removed.iter().map(|removal| match removal {
            Removal::Service { name, .. } => format!("remove service {name}"),
            Removal::Network { name } => format!("remove network {name}"),
            Removal::File { kind, name } => format!("remove {kind} {name}"),
        }));
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines
    }
}
