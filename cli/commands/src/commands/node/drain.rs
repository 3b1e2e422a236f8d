//! `muster node update --availability drain --wait`: follows a drain until the node has no tasks
//! left.

use std::time::Duration;

use muster_proto::v1::{self, ProgressState};
use muster_types::{
    node::{Availability, NodeState},
    show::{self, counted},
};
use tokio::time::sleep;

use crate::{
    connect::Daemon,
    error::Error,
    out::Out,
    view::NodeView,
    wait::{
        follow::{ResumingStream, StreamEvent},
        tally::{Tally, TallySnapshot, word},
    },
};

/// Maximum number of reasons in a message. More would add no information.
const REASONS_SHOWN_MAX: usize = 10;

/// The drain to wait for.
#[derive(Debug)]
pub(super) struct DrainWait<'a> {
    /// Name of the node as the user typed it.
    pub(super) node: &'a str,
    /// Id of the node. It stays the same, unlike the meaning of `self`.
    pub(super) id: &'a str,
    pub(super) timeout: Option<Duration>,
}

/// The managers' last message about the drain.
#[derive(Debug, Default)]
struct DrainStatus {
    tasks: Vec<v1::TaskProgress>,
    /// Highest number of tasks that were on the node at the same time.
    most: usize,
}

pub(super) async fn until_empty(
    wait: &DrainWait<'_>,
    daemon: &Daemon,
    out: &mut Out,
) -> Result<(), Error> {
    let mut tally = Tally::default();
    let mut latest = DrainStatus::default();
    let timeout = async {
        match wait.timeout {
            Some(timeout) => sleep(timeout).await,
            None => std::future::pending().await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = follow(wait, daemon, &mut tally, &mut latest, out) => outcome,
        () = timeout => Err(Error::Failed(late(wait, &latest.tasks))),
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
            "node {node}: the drain continues in the background; watch it with `muster node ps {node}`",
            node = wait.node
        ))),
    };
    tally.end(out);
    out.note(outcome?);
    Ok(())
}

async fn follow(
    wait: &DrainWait<'_>,
    daemon: &Daemon,
    tally: &mut Tally,
    latest: &mut DrainStatus,
    out: &mut Out,
) -> Result<String, Error> {
    let mut responses = ResumingStream::new(async |_| {
        let request = v1::WatchNodeRequest {
            node: wait.id.to_owned(),
            goal: v1::NodeGoal::Drained.into(),
        };
        Ok(daemon.control().watch_node(request).await?.into_inner())
    });
    loop {
        let response = match responses.next(out).await? {
            StreamEvent::Response(response) => response,
            StreamEvent::Gone => return Err(Error::Failed(removed(wait.node))),
        };
        let state = response.state();
        let Some(node) = response.node.map(NodeView::try_from).transpose()? else {
            return Err(Error::Failed(removed(wait.node)));
        };
        latest.most = response.tasks.len().max(latest.most);
        latest.tasks = response.tasks;
        tally.show(&tallied(wait, latest), out);
        match state {
            ProgressState::Converged => return Ok(drained(wait, &node)),
            ProgressState::Stuck if node.availability != Availability::Drain => {
                return Err(Error::Failed(cancelled(wait, &node)));
            }
            ProgressState::Stuck => return Err(Error::Failed(stuck(wait, &latest.tasks))),
            ProgressState::Underway | ProgressState::Waiting | ProgressState::Unspecified => {}
        }
    }
}

fn tallied(wait: &DrainWait<'_>, latest: &DrainStatus) -> TallySnapshot {
    let count = latest.tasks.len();
    let most = latest.most;
    let of = if count < most {
        format!(" of {most}")
    } else {
        String::new()
    };
    let overall = match count {
        0 => format!("{}: no task left", wait.node),
        count => format!(
            "{}: {count}{of} {} left",
            wait.node,
            if most == 1 { "task" } else { "tasks" }
        ),
    };
    TallySnapshot {
        done: most - count,
        of: most,
        overall,
        each: latest.tasks.iter().map(word).collect(),
    }
}

fn drained(wait: &DrainWait<'_>, node: &NodeView) -> String {
    match node.state {
        NodeState::Ready | NodeState::Unknown => format!("node {} is drained", wait.node),
        NodeState::Down => {
            format!(
                "node {} is drained, but it is down; if it comes back, tasks that still run there \
                 are stopped",
                wait.node
            )
        }
    }
}

fn cancelled(wait: &DrainWait<'_>, node: &NodeView) -> String {
    format!(
        "the drain of node {name} has stopped, because the node's availability was changed to \
         {now}; check it with `muster node ps {name}`",
        name = wait.node,
        now = node.availability.to_string().to_lowercase()
    )
}

fn removed(node: &str) -> String {
    format!("node {node} was removed from the cluster; its tasks are replaced on other nodes")
}

fn reasons(tasks: &[v1::TaskProgress]) -> String {
    let shown = tasks.iter().take(REASONS_SHOWN_MAX).map(word);
    let reasons: String = shown
        .map(|(name, word)| format!("\n  {name}: {}", word.text()))
        .collect();
    match tasks.len().saturating_sub(REASONS_SHOWN_MAX) {
        0 => reasons,
        more => format!("{reasons}\n  and {more} more"),
    }
}

fn stuck(wait: &DrainWait<'_>, tasks: &[v1::TaskProgress]) -> String {
    format!(
        "node {node} is not drained: {} on it{}\nrunning tasks stay until they are replaced; \
         remove the cause, and the drain continues, or cancel it with `muster node update \
         --availability active {node}`",
        counted_are(tasks.len()),
        reasons(tasks),
        node = wait.node,
    )
}

fn late(wait: &DrainWait<'_>, tasks: &[v1::TaskProgress]) -> String {
    let timeout = wait.timeout.map_or_else(String::new, |timeout| {
        format!(" after {}", show::duration(timeout))
    });
    if tasks.is_empty() {
        return format!(
            "node {node} is not drained{timeout}: the managers have not responded; the drain \
             continues, watch it with `muster node ps {node}`",
            node = wait.node
        );
    }
    format!(
        "node {node} is not drained{timeout}: {} on it{}\nthe drain continues; watch it with \
         `muster node ps {node}`",
        counted_are(tasks.len()),
        reasons(tasks),
        node = wait.node,
    )
}

fn counted_are(count: usize) -> String {
    format!(
        "{} {} still",
        counted(count, "task"),
        if count == 1 { "is" } else { "are" }
    )
}
