//! The next steps for a volume that no task can use. A waiting task and `muster status` show the same ones.
//!
//! `restore` is the step that loads the volume's backup, if it may have one.

use crate::next_step::{NextStep, RepairKind, Step, StepCommand, muster};

pub(crate) fn on_down_node(name: &str, restore: Option<Step>) -> NextStep {
    NextStep::from(Step::outside("start that host"))
        .or_maybe(restore)
        .or(Step::run(
            "give up the data with",
            muster("volume reset").arg(name),
        ))
}

pub(crate) fn on_removed_node(name: &str, restore: Option<Step>) -> NextStep {
    NextStep::from(Step::outside("join that host again"))
        .or_maybe(restore)
        .or(import(name))
        .or(reset(name))
}

/// Returns the steps for a volume on a lost node that has a standby copy on `node`. A restore would lose more.
#[must_use]
pub fn with_standby(name: &str, node: &str) -> NextStep {
    Step::outside("bring that host back").or(Step::run(
        format!("continue on the standby copy on node {node} with"),
        RepairKind::PromoteVolume.of(name),
    ))
}

pub(crate) fn missing(name: &str, restore: Option<Step>) -> NextStep {
    if crate::host_storage::is_path(name) {
        return NextStep::from(Step::outside("put it back or mount its disk"))
            .or_maybe(restore)
            .or(reset(name));
    }
    let adoption =
        Step::run("choose a copy with", muster("volume adopt").arg(name)).note("if a node has one");
    let loading = match restore {
        Some(restore) => restore.or(import(name)),
        None => import(name).into(),
    };
    loading.or(adoption).or(reset(name))
}

/// `node` has the older data.
pub(crate) fn superseded(name: &str, node: &str, restore: Option<Step>) -> NextStep {
    let of_newer = muster("volume adopt").arg(name).words("--node NODE");
    let of_older = muster("volume adopt").arg(name).words("--node").arg(node);
    Step::read("find the host with the newer data with", inspection(name))
        .then(Step::outside("start or join it"))
        .or(Step::run("choose its copy with", of_newer).note("if that host is up"))
        .or_maybe(restore)
        .or(Step::run("give up the newer data with", of_older))
}

pub(crate) fn unreported(name: &str, nodes: &[String], restore: Option<Step>) -> NextStep {
    Step::outside("start those hosts")
        .or(Step::run("give up their data with", removal(nodes)))
        .or_maybe(restore)
        .or(Step::run(
            "keep the present copy with",
            muster("volume adopt").arg(name),
        ))
        .or(reset(name))
}

pub(crate) fn conflict(name: &str) -> NextStep {
    let adoption = muster("volume adopt").arg(name).words("--node NODE");
    Step::read("compare them with", inspection(name)).then(Step::run("choose one with", adoption))
}

/// Returns the command that removes lost nodes, whatever they have.
pub(crate) fn removal(nodes: &[String]) -> StepCommand {
    nodes
        .iter()
        .fold(muster("node rm --force"), StepCommand::arg)
}

fn inspection(name: &str) -> StepCommand {
    muster("volume inspect --pretty").arg(name)
}

fn import(name: &str) -> Step {
    Step::run(
        "load a copy with",
        muster("volume import").arg(name).words("FILE"),
    )
}

fn reset(name: &str) -> Step {
    Step::run("start empty with", muster("volume reset").arg(name))
}
