//! `muster ps` lists the tasks of a project as `docker compose ps` lists containers.
//!
//! A slot is shown by its tasks that have not finished, or else by its last task. `muster stack ps` has the history.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use muster_proto::v1;
use muster_types::{
    endpoint::PublishMode,
    health::HealthPolicy,
    show,
    stack::owner,
    task::Slot,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
};

use super::{
    ProjectFlags,
    names::{ServiceNames, not_deployed},
};
use crate::{
    context::Context,
    error::Error,
    filter::{Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::{Truncate, ago, cut, one_line},
    },
    view::{ServiceView, TaskView},
};

/// Maximum length of a command, as in Compose's table.
const COMMAND_CHARS_MAX: usize = 20;

const COLUMNS: &[Column] = &[
    Column::on_request("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Image", "IMAGE"),
    Column::new("Command", "COMMAND"),
    Column::new("Service", "SERVICE"),
    Column::new("RunningFor", "CREATED"),
    Column::new("Status", "STATUS"),
    Column::new("Ports", "PORTS"),
    Column::new("Node", "NODE"),
    Column::on_request("Project", "PROJECT"),
    Column::on_request("State", "STATE"),
    Column::on_request("Health", "HEALTH"),
    Column::on_request("ExitCode", "EXIT CODE"),
    Column::on_request("CreatedAt", "CREATED AT"),
];

/// Docker's states of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ContainerState {
    Created,
    Running,
    Restarting,
    Removing,
    // No task is ever paused.
    Paused,
    Exited,
    Dead,
}

impl ContainerState {
    fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Paused => "paused",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }
}

/// List the tasks of the project's services
///
/// Tasks that wait are listed with their reason. A task whose node is down is dead. `muster stack ps` also has the
/// earlier tasks of each slot.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster ps
  muster ps --all web db
  muster ps --services --status running
  muster ps --format '{{.Service}} {{.State}} {{.Node}}'")]
pub struct Args {
    /// Also show services that have exited or are stopped, and single runs
    #[arg(short, long)]
    pub all: bool,
    /// Show only tasks in this state
    #[arg(long, value_enum, value_name = "STATE")]
    pub status: Vec<ContainerState>,
    /// The same as --status, written as status=STATE
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    /// Print only the names of the services
    #[arg(long = "services")]
    pub only_services: bool,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids, images and commands
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Services to show, like web or shop_web (default: all)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let states = chosen_states(&args)?;
    let daemon = context.connect().await?;
    let names = ServiceNames::read(&args.project, &daemon, context).await?;
    let mut services = names.select(&args.services, context)?;
    if args.services.is_empty() {
        let project = names.whole_project(context)?;
        services.extend(names.of_project());
        if services.is_empty() {
            context.out.note(not_deployed(&project.name));
        }
        services.retain(|service| args.all || service.spec.role.run_kind().is_none());
    }
    services.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
    let mut shown = Vec::new();
    for service in &services {
        for task in present_tasks(service, &tasks) {
            let state = state(task);
            let is_shown = if states.is_empty() {
                args.all || state != ContainerState::Exited
            } else {
                states.contains(&state)
            };
            if is_shown {
                shown.push((*service, task));
            }
        }
    }
    if args.only_services {
        let listed: BTreeSet<&str> = shown
            .iter()
            .map(|&(service, _)| short_name(service))
            .collect();
        return listed.iter().try_for_each(|name| context.out.line(name));
    }

    let nodes = daemon.nodes().await?;
    let truncate = Truncate::unless(args.no_trunc);
    let now = context.environment.now();
    let hides_advice = args.shape.is_default_table() && !args.no_trunc;
    let mut has_hidden_advice = false;
    let mut rows = Vec::new();
    for &(service, task) in &shown {
        let node = nodes
            .iter()
            .find(|node| task.node_id.as_ref() == Some(&node.id));
        let hostname = node.map(|node| node.hostname());
        let hostname = hostname
            .or(task.node_hostname.as_deref())
            .unwrap_or_default();
        let mut status_text = status(task, now);
        if hides_advice && let Some(start) = start_of_advice(&status_text) {
            status_text.truncate(start);
            has_hidden_advice = true;
        }
        rows.push(row(service, task, status_text, hostname, truncate, now));
    }
    let list = List::new(COLUMNS, rows)
        .with_times(
            "RunningFor",
            shown.iter().map(|(_, task)| Some(task.created_at)),
        )
        .with_times("Status", shown.iter().map(|(_, task)| Some(task.status.at)));
    args.shape.print(&list, context.out)?;
    if has_hidden_advice {
        context.out.flush()?;
        context
            .out
            .note(format_args!("`muster status` explains the problems"));
    }
    let stopped: Vec<&str> = services
        .iter()
        .filter(|service| service.spec.is_stopped())
        .map(|service| short_name(service))
        .collect();
    if args.shape.is_default_table() && !stopped.is_empty() {
        context.out.flush()?;
        context.out.note(format_args!(
            "stopped until `muster start`: {}",
            stopped.join(", ")
        ));
    }
    Ok(())
}

/// Returns the states of `--status` and `--filter`.
fn chosen_states(args: &Args) -> Result<Vec<ContainerState>, Error> {
    Filters::new(&args.filter, &["status"])?;
    let mut states = args.status.clone();
    for filter in &args.filter {
        let state = ContainerState::from_str(&filter.value, true).map_err(|_| {
            Error::Usage(format!(
                "there is no status {:?}; write created, running, restarting, removing, exited or dead",
                filter.value
            ))
        })?;
        states.push(state);
    }
    Ok(states)
}

/// Returns the tasks that stand for the slots of the service, in order of the slots.
fn present_tasks<'a>(service: &ServiceView, tasks: &'a [TaskView]) -> Vec<&'a TaskView> {
    let mut slots: BTreeMap<Slot, Vec<&TaskView>> = BTreeMap::new();
    for task in tasks {
        if task.service_id == service.id {
            slots.entry(task.slot).or_default().push(task);
        }
    }
    let mut present = Vec::new();
    for mut history in slots.into_values() {
        history.sort_by_key(|task| task.created_at);
        let last = history.last().copied();
        // The task of a lost node is history once the slot has given it up.
        history
            .retain(|task| task.is_active() || !(task.status.state.is_final() || task.is_lost()));
        if history.is_empty() {
            present.extend(last.filter(|task| task.desired != DesiredState::Remove));
        }
        present.extend(history);
    }
    present
}

fn state(task: &TaskView) -> ContainerState {
    if task.is_lost() {
        return ContainerState::Dead;
    }
    match task.status.state {
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready => {
            if task.failures > 0 {
                ContainerState::Restarting
            } else {
                ContainerState::Created
            }
        }
        TaskState::Starting | TaskState::Running if task.is_active() => ContainerState::Running,
        TaskState::Starting | TaskState::Running => ContainerState::Removing,
        TaskState::Failed | TaskState::Rejected if task.is_followed() => ContainerState::Restarting,
        TaskState::Complete | TaskState::Shutdown | TaskState::Failed | TaskState::Rejected => {
            ContainerState::Exited
        }
        TaskState::Orphaned => ContainerState::Dead,
    }
}

/// Returns Docker's word for the health of a running task. It is empty unless the spec has a health check.
fn health(task: &TaskView) -> &'static str {
    let has_check = matches!(task.spec.container.health, HealthPolicy::Check(_));
    if !has_check || state(task) != ContainerState::Running {
        ""
    } else if task.status.state == TaskState::Starting {
        "starting"
    } else {
        "healthy"
    }
}

/// Returns text such as `Up 5 minutes (healthy)` or `Exited (1) 2 hours ago`.
fn status(task: &TaskView, now: Timestamp) -> String {
    let with_reason = |state: &str| match task.problem_at(now) {
        Some(reason) => format!("{state}: {reason}"),
        None => state.to_owned(),
    };
    match state(task) {
        ContainerState::Running | ContainerState::Paused => {
            let age = show::age(now.since(task.status.at));
            let health = Some(health(task)).filter(|health| !health.is_empty());
            let detail = if task.status.state == TaskState::Starting {
                Some("starting")
            } else {
                task.mark().or(health)
            };
            match detail {
                Some(detail) => format!("Up {age} ({detail})"),
                None => format!("Up {age}"),
            }
        }
        ContainerState::Created => with_reason("Created"),
        ContainerState::Restarting => with_reason("Restarting"),
        ContainerState::Removing => "Stopping".to_owned(),
        ContainerState::Dead => with_reason("Dead"),
        ContainerState::Exited => {
            let when = ago(task.status.at, now);
            match task.status.exit_code {
                Some(code) => format!("Exited ({code}) {when}"),
                None => with_reason(&format!("Exited {when}")),
            }
        }
    }
}

/// Returns where the cause ends in a status that goes on to advise a command.
fn start_of_advice(text: &str) -> Option<usize> {
    let (cause, rest) = text.split_once("; ")?;
    rest.contains("`muster ").then_some(cause.len())
}

fn row(
    service: &ServiceView,
    task: &TaskView,
    status_text: String,
    hostname: &str,
    truncate: Truncate,
    now: Timestamp,
) -> Vec<String> {
    let container = &task.spec.container;
    let words = [container.entrypoint.as_slice(), container.args.as_slice()].concat();
    let command = one_line(words.join(" ").trim());
    let command = match truncate {
        Truncate::Short => cut(&command, COMMAND_CHARS_MAX),
        Truncate::Full => command,
    };
    let mut ports = Vec::new();
    if state(task) == ContainerState::Running {
        ports.extend(task.host_ports.iter().cloned());
        let ingress = service.ports.iter();
        ports.extend(
            ingress
                .filter(|port| port.mode == PublishMode::Ingress)
                .cloned(),
        );
    }
    vec![
        truncate.id(&task.id),
        task.name(),
        truncate.image(&container.image),
        if command.is_empty() {
            command
        } else {
            format!("\"{command}\"")
        },
        short_name(service).to_owned(),
        ago(task.created_at, now),
        status_text,
        show::ports(&ports),
        hostname.to_owned(),
        owner(&service.spec.labels).unwrap_or_default().to_owned(),
        state(task).name().to_owned(),
        health(task).to_owned(),
        task.status.exit_code.unwrap_or(0).to_string(),
        task.created_at.to_string(),
    ]
}

fn short_name(service: &ServiceView) -> &str {
    match service.spec.name_in_stack() {
        Some((_, short)) => short,
        None => &service.spec.name,
    }
}

#[cfg(test)]
mod tests {
    use super::start_of_advice;

    #[test]
    fn only_advice_is_cut_from_a_status() {
        let advised = "Created: host2 is down; start it, or run `muster volume reset db`";
        assert_eq!(
            start_of_advice(advised),
            Some("Created: host2 is down".len())
        );
        assert_eq!(start_of_advice("Created: one cause; another cause"), None);
    }
}
