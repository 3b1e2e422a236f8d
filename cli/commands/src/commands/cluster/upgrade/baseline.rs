//! What worked on a node before its upgrade. The node has returned once all of that works again.
//!
//! The baseline is stored on the host from before the installation until the return. A repeated command therefore makes
//! the same checks, and does not pass over a host at which an earlier run has stopped.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Seek as _, Write as _},
    time::Duration,
};

use muster_types::{endpoint::Protocol, task::Slot, task_state::DesiredState};
use serde::{Deserialize, Serialize};

use super::{
    super::{facts::HostFacts, shell::Shell},
    plan::Absence,
};
use crate::{
    error::Error,
    format::text::one_line,
    view::{NodeView, TaskView, closed_ports},
};

/// `facts.sh` prints this file.
pub(super) const PATH: &str = "/var/cache/muster-install/baseline";
const STORE_SCRIPT: &str = r#"mkdir -p "${1%/*}" && cat >"$1.new" && sync "$1.new" && mv "$1.new" "$1" && exit 0
echo "cannot write $1; make room there, and run this command again" >&2; exit 1"#;
/// Maximum time for the login and the write.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Baseline {
    has_engine: bool,
    has_networks: bool,
    closed_ports: BTreeSet<(u16, Protocol)>,
    /// The service id and the slot of each task that served.
    slots: BTreeSet<(String, Slot)>,
}

impl Baseline {
    /// `tasks` are those of the node.
    pub(super) fn of(node: &NodeView, tasks: &[TaskView]) -> Self {
        let closed = node.closed_ports.iter();
        Self {
            has_engine: engine_problem(node).is_none(),
            has_networks: network_problem(node).is_none(),
            closed_ports: closed.map(|port| (port.port, port.protocol)).collect(),
            slots: serving_slots(tasks),
        }
    }

    /// Returns the baseline that an earlier run has left on a host.
    pub(super) fn stored(facts: &HostFacts) -> Option<Self> {
        serde_json::from_str(&facts.upgrade_baseline).ok()
    }

    pub(super) async fn store(&self, shell: &Shell) -> Result<(), Error> {
        let file = self.temporary_file().map_err(|error| {
            Error::Failed(format!(
                "cannot write a temporary file: {error}; set TMPDIR to another directory"
            ))
        })?;
        shell
            .run_with_input(STORE_SCRIPT, &[PATH], file.into(), STORE_TIMEOUT)
            .await
            .map(drop)
    }

    fn temporary_file(&self) -> io::Result<File> {
        let mut file = tempfile::tempfile()?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.rewind()?;
        Ok(file)
    }

    pub(super) async fn remove(shell: &Shell) -> Result<(), Error> {
        shell.run(r#"rm -f "$1""#, &[PATH]).await.map(drop)
    }

    /// Returns the ids of the services with a slot that none of the node's `tasks` serves. It may have moved.
    pub(super) fn missing_services(&self, tasks: &[TaskView]) -> BTreeSet<String> {
        let serving = serving_slots(tasks);
        let missing = self.slots.difference(&serving);
        missing.map(|(service_id, _)| service_id.clone()).collect()
    }

    /// Returns what worked before and does not work now. `tasks` has all tasks of the node and of the missing services.
    pub(super) fn loss(&self, node: &NodeView, tasks: &[TaskView]) -> Option<Absence> {
        if let Some(problem) = engine_problem(node).filter(|_| self.has_engine) {
            return Some(Absence::NoEngine(one_line(problem)));
        }
        if let Some(problem) = network_problem(node).filter(|_| self.has_networks) {
            return Some(Absence::NoNetworks(one_line(problem)));
        }
        let mut closed: Vec<_> = node.closed_ports().collect();
        closed.retain(|on| {
            !self
                .closed_ports
                .contains(&(on.port.port, on.port.protocol))
        });
        if let Some(warning) = closed_ports::warnings(&closed).into_iter().next() {
            return Some(Absence::PortClosed(warning));
        }
        let serving = serving_slots(tasks);
        let mut missing = self.slots.difference(&serving);
        missing.find_map(|(service_id, slot)| absence_of_slot(service_id, *slot, tasks))
    }
}

fn engine_problem(node: &NodeView) -> Option<&String> {
    node.description.as_ref()?.engine_health.problem()
}

fn network_problem(node: &NodeView) -> Option<&String> {
    node.description.as_ref()?.networking.unavailable.as_ref()
}

/// A job ends by itself, so its tasks do not count.
fn serving_slots(tasks: &[TaskView]) -> BTreeSet<(String, Slot)> {
    let serving = tasks.iter().filter(|task| {
        task.desired == DesiredState::Running
            && task.status.is_ready()
            && !task.status.is_failing()
            && !task.node_is_down
            && !task.is_of_job
    });
    serving
        .map(|task| (task.service_id.clone(), task.slot))
        .collect()
}

/// Returns `None` for a slot that is no longer meant to run, because it has completed or somebody has stopped it.
fn absence_of_slot(service_id: &str, slot: Slot, tasks: &[TaskView]) -> Option<Absence> {
    let mut attempts: Vec<&TaskView> = tasks
        .iter()
        .filter(|task| task.service_id == service_id && task.slot == slot)
        .collect();
    attempts.sort_by_key(|task| task.created_at);
    let newest = attempts.last()?;
    let has_failed = newest.status.state.is_failure() && newest.desired != DesiredState::Remove;
    if !newest.is_active() && !has_failed {
        return None;
    }
    // An attempt that has just begun has no error yet.
    let problem = attempts
        .iter()
        .rev()
        .take(2)
        .find_map(|task| task.problem());
    Some(Absence::TaskMissing {
        task: newest.name(),
        service: newest.service_name.clone(),
        reason: problem.unwrap_or("it is not ready").to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use muster_proto::v1;
    use muster_types::{
        endpoint::{ClosedPort, ClosedReason},
        node::EngineHealth,
    };

    use super::*;
    use crate::testing::objects;

    fn node() -> NodeView {
        let mut node = NodeView::try_from(objects::node("d1", "a")).unwrap();
        node.description.as_mut().unwrap().networking.unavailable = None;
        node
    }

    fn task(slot: u32, name: &str, state: v1::TaskState) -> TaskView {
        let service = objects::service("--name web image");
        TaskView::try_from(objects::task(&service, slot, name, state)).unwrap()
    }

    fn failed_task(slot: u32) -> TaskView {
        let service = objects::service("--name web image");
        TaskView::try_from(objects::failed(&service, slot, "f1", "exit code 3")).unwrap()
    }

    #[test]
    fn each_slot_that_served_must_serve_again_on_some_node() {
        let running = task(1, "a1", v1::TaskState::Running);
        let before = [running.clone(), failed_task(2)];
        let baseline = Baseline::of(&node(), &before);
        assert_eq!(baseline.loss(&node(), &before), None);
        assert!(baseline.missing_services(&before).is_empty());

        let missing = Some(Absence::TaskMissing {
            task: "web.1".to_owned(),
            service: "web".to_owned(),
            reason: "exit code 3".to_owned(),
        });
        assert_eq!(baseline.loss(&node(), &[failed_task(1)]), missing);
        let restarting = [failed_task(1), task(1, "a2", v1::TaskState::Starting)];
        assert_eq!(baseline.loss(&node(), &restarting), missing);
        assert_eq!(baseline.missing_services(&restarting).len(), 1);
        assert_eq!(baseline.loss(&node(), &[failed_task(1), running]), None);
    }

    #[test]
    fn a_slot_that_was_stopped_or_removed_is_not_missed() {
        let baseline = Baseline::of(&node(), &[task(1, "a1", v1::TaskState::Running)]);
        let stopped = [failed_task(1), task(1, "a1", v1::TaskState::Shutdown)];
        assert_eq!(baseline.loss(&node(), &stopped), None);
        assert_eq!(baseline.loss(&node(), &[]), None);
    }

    #[test]
    fn only_a_new_fault_of_the_node_counts() {
        let mut closed = node();
        closed.closed_ports.push(ClosedPort {
            protocol: Protocol::Tcp,
            port: 80,
            reason: ClosedReason::InUse,
        });
        let mut without_engine = node();
        without_engine.description.as_mut().unwrap().engine_health =
            EngineHealth::Unavailable("gone".to_owned());
        let mut without_networks = node();
        let description = without_networks.description.as_mut().unwrap();
        description.networking.unavailable = Some("no nft".to_owned());

        for (faulty, expected) in [
            (closed, "port 80 is closed on a"),
            (without_engine, "gone"),
            (without_networks, "no nft"),
        ] {
            let loss = Baseline::of(&node(), &[]).loss(&faulty, &[]).unwrap();
            assert!(loss.to_string().contains(expected), "{loss}");
            assert_eq!(Baseline::of(&faulty, &[]).loss(&faulty, &[]), None);
        }
    }

    #[test]
    fn a_repeated_command_reads_the_baseline_from_the_facts() {
        let baseline = Baseline::of(&node(), &[task(1, "a1", v1::TaskState::Running)]);
        let line = format!("baseline={}", serde_json::to_string(&baseline).unwrap());
        assert_eq!(Baseline::stored(&HostFacts::parse(&line)), Some(baseline));
        assert_eq!(Baseline::stored(&HostFacts::parse("baseline=")), None);
    }
}
