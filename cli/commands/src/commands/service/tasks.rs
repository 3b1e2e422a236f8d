//! Shows tasks as a table, for `service ps`, `stack ps` and `node ps`.

use std::{cmp::Reverse, collections::BTreeMap};

use muster_types::{show, task::Slot, task_state::DesiredState, time::Timestamp};

use crate::{
    error::Error,
    filter::{Filter, Filters},
    format::{
        evidence::{self, UnnamedCode},
        list::{Column, List, ListFlags, in_table, titles},
        text::{Truncate, ago, cut},
    },
    view::{NodeView, TaskView},
};

/// Maximum length of an error or reason in the table, as in docker's. The notes below the table
/// have the whole text.
const ERROR_CHARS_MAX: usize = 30;

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Image", "IMAGE"),
    Column::new("Node", "NODE"),
    Column::new("DesiredState", "DESIRED STATE"),
    Column::new("CurrentState", "CURRENT STATE"),
    Column::new("Error", "ERROR"),
    Column::new("Ports", "PORTS"),
    Column::on_request("ExitCode", "EXIT CODE"),
    Column::on_request("OOMKilled", "OOM KILLED"),
    Column::on_request("HealthOutput", "HEALTH OUTPUT"),
    Column::on_request("LogTail", "LOG TAIL"),
    Column::on_request("Addresses", "ADDRESSES"),
];

/// Flags of the commands that list tasks.
#[derive(clap::Args, Clone, Debug)]
pub struct TaskFlags {
    /// Show only tasks that match, by name, id, node or desired-state
    ///
    /// name=PREFIX, id=PREFIX, node=NAME-OR-ID, desired-state=ready|running|shutdown|remove. Values
    /// of the same key are alternatives, and different keys must all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub list: ListFlags,
    /// Show full ids, images and errors
    #[arg(long)]
    pub no_trunc: bool,
}

impl TaskFlags {
    pub fn layout(&self, now: Timestamp) -> Result<TableOptions, Error> {
        let filters = Filters::new(&self.filter, &["name", "id", "node", "desired-state"])?;
        filters.check(
            "desired-state",
            |text| desired_named(text).is_some(),
            "ready, running, shutdown, remove",
        )?;
        Ok(TableOptions {
            filters,
            truncate: Truncate::unless(self.no_trunc),
            now,
            history: TaskHistory::Full,
        })
    }
}

/// Options of the table.
#[derive(Debug)]
pub struct TableOptions {
    pub filters: Filters,
    pub truncate: Truncate,
    pub now: Timestamp,
    pub history: TaskHistory,
}

/// Selects the past tasks that a table shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskHistory {
    /// All of them, each below the present task of its slot.
    Full,
    /// The last one of each slot, below all present tasks.
    Short,
}

impl TableOptions {
    /// Returns the matching tasks by service and slot. In each slot, tasks that should run come
    /// before past tasks, and newer tasks come before older ones. A task that was found through two
    /// names of its service is listed once.
    #[must_use]
    pub fn select<'a>(&self, tasks: &'a [TaskView], nodes: &[NodeView]) -> Vec<&'a TaskView> {
        let hostnames = hostnames(nodes);
        let mut tasks: Vec<&TaskView> = tasks
            .iter()
            .filter(|task| self.passes(task, &hostnames))
            .collect();
        tasks.sort_by_key(|task| {
            let is_past = task.desired > DesiredState::Running;
            (
                &task.service_name,
                &task.service_id,
                task.slot,
                is_past,
                Reverse((task.created_at, &task.id)),
            )
        });
        tasks.dedup_by_key(|task| &task.id);
        if self.history == TaskHistory::Full {
            return tasks;
        }
        let (mut present, mut past): (Vec<&TaskView>, Vec<&TaskView>) =
            tasks.into_iter().partition(|task| is_present(task));
        past.dedup_by_key(|task| (&task.service_id, task.slot));
        present.extend(past);
        present
    }

    /// Lists the tasks. All tasks of a slot except the first are marked with `\_`, and so is
    /// every past task of a short history.
    #[must_use]
    pub fn list(&self, tasks: &[TaskView], nodes: &[NodeView]) -> List {
        let hostnames = hostnames(nodes);
        let mut above: Option<(&str, Slot)> = None;
        let mut rows = Vec::new();
        let mut table = vec![in_table(COLUMNS, titles(COLUMNS))];
        let selected = self.select(tasks, nodes);
        for &task in &selected {
            let place = (task.service_id.as_str(), task.slot);
            let is_apart = self.history == TaskHistory::Short && !is_present(task);
            let indent = if above.replace(place) == Some(place) || is_apart {
                r" \_ "
            } else {
                ""
            };
            let quoted = |text: String| {
                if text.is_empty() {
                    text
                } else {
                    format!("\"{text}\"")
                }
            };
            let error = evidence::error(task.problem().unwrap_or_default(), exit_code(task));
            rows.push(self.row(task, indent, &hostnames, quoted(error)));
            table.push(in_table(
                COLUMNS,
                self.row(task, indent, &hostnames, quoted(self.error(task))),
            ));
        }
        List::new(COLUMNS, rows).with_table(table).with_times(
            "CurrentState",
            selected.iter().map(|task| Some(task.status.at)),
        )
    }

    fn passes(&self, task: &TaskView, hostnames: &BTreeMap<&str, &str>) -> bool {
        let node = task.node_id.as_deref().unwrap_or_default();
        let hostname = hostnames
            .get(node)
            .copied()
            .or(task.node_hostname.as_deref())
            .unwrap_or_default();
        let is_node = |filter_value: &str| {
            !node.is_empty() && (hostname == filter_value || node.starts_with(filter_value))
        };
        self.filters
            .any("name", |name| task.name().starts_with(name))
            && self.filters.any("id", |id| task.id.starts_with(id))
            && self.filters.any("node", is_node)
            && self.filters.any("desired-state", |text| {
                desired_named(text) == Some(task.desired)
            })
    }

    /// Returns the task's error or pending reason, cut for the table unless `--no-trunc` is given.
    fn error(&self, task: &TaskView) -> String {
        let error = self.whole_error(task);
        match self.truncate {
            Truncate::Short => cut(&error, ERROR_CHARS_MAX),
            Truncate::Full => error,
        }
    }

    /// Returns the same text without a cut.
    fn whole_error(&self, task: &TaskView) -> String {
        evidence::error(
            &task.problem_at(self.now).unwrap_or_default(),
            exit_code(task),
        )
    }

    /// Returns the whole text if the task's row shows only a part of it.
    #[must_use]
    pub fn cut_error(&self, task: &TaskView) -> Option<String> {
        let whole = self.whole_error(task);
        (self.error(task) != whole).then_some(whole)
    }

    fn row(
        &self,
        task: &TaskView,
        indent: &str,
        hostnames: &BTreeMap<&str, &str>,
        error: String,
    ) -> Vec<String> {
        let node = task.node_id.as_deref().unwrap_or_default();
        let evidence = task.status.evidence.as_deref();
        let mark = task
            .mark()
            .map(|mark| format!(" ({mark})"))
            .unwrap_or_default();
        vec![
            self.truncate.id(&task.id),
            format!("{indent}{}", task.name()),
            self.truncate.image(&task.spec.container.image),
            hostnames
                .get(node)
                .copied()
                .or(task.node_hostname.as_deref())
                .unwrap_or(node)
                .to_owned(),
            match task.desired {
                // Docker's term for tasks that should run to completion.
                DesiredState::Running if task.is_of_job => "Complete".to_owned(),
                desired => desired.to_string(),
            },
            format!(
                "{} {}{mark}",
                task.status.state,
                ago(task.status.at, self.now)
            ),
            error,
            show::ports(&task.host_ports),
            task.status
                .exit_code
                .map_or_else(String::new, |code| code.to_string()),
            evidence.map_or_else(String::new, |left| left.oom_killed.to_string()),
            evidence
                .and_then(|left| left.health.clone())
                .unwrap_or_default(),
            evidence.map_or_else(String::new, |left| left.log_tail.join("\n")),
            addresses(task),
        ]
    }
}

/// A task that is still stopping is present.
fn is_present(task: &TaskView) -> bool {
    task.desired <= DesiredState::Running || !task.status.state.is_final()
}

/// Returns text such as `app=10.64.0.7,shop=10.64.16.3`.
fn addresses(task: &TaskView) -> String {
    let networks = task.spec.networks.iter().zip(&task.addresses);
    networks
        .map(|(attachment, at)| format!("{}={}", attachment.network, at.address))
        .collect::<Vec<_>>()
        .join(",")
}

fn hostnames(nodes: &[NodeView]) -> BTreeMap<&str, &str> {
    nodes
        .iter()
        .map(|node| (node.id.as_str(), node.hostname()))
        .collect()
}

/// Returns the exit code if the task failed. Exit codes of other tasks explain no error.
fn exit_code(task: &TaskView) -> Option<UnnamedCode> {
    UnnamedCode::of_task(&task.status).filter(|_| task.status.state.is_failure())
}

fn desired_named(text: &str) -> Option<DesiredState> {
    let all = [
        DesiredState::Ready,
        DesiredState::Running,
        DesiredState::Shutdown,
        DesiredState::Remove,
    ];
    all.into_iter()
        .find(|state| state.to_string().eq_ignore_ascii_case(text))
}
