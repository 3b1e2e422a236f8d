//! `muster node ls`.

use std::collections::BTreeMap;

use muster_types::node::NodeDescription;
use muster_types::{
    node::NodeState,
    show::{self, counted},
    time::Timestamp,
};

use super::last_seen;
use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::{Truncate, labels, one_line},
    },
    view::NodeView,
};

/// List the nodes of the cluster
///
/// A star after the id marks the current node. `muster node inspect --pretty` shows more about a
/// problem.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster node ls
  muster node ls --filter role=manager
  muster node ls --format '{{.Hostname}}: {{.Problems}}'")]
pub struct Args {
    /// Show only nodes that match, by name, id, role, label or node.label
    ///
    /// name=PREFIX, id=PREFIX, role=manager|worker, node.label=KEY[=VALUE] for labels of the node,
    /// label=KEY[=VALUE] for labels of the node or its engine. Values of the same key are
    /// alternatives, different keys must all match, and labels must all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids, and also role, engine and last contact
    #[arg(long)]
    pub no_trunc: bool,
}

const COLUMNS: &[Column] = &[
    Column::on_request("ID", "ID"),
    Column::new("IDAndSelf", "ID"),
    Column::new("Hostname", "HOSTNAME"),
    Column::new("Status", "STATUS"),
    Column::new("Availability", "AVAILABILITY"),
    Column::new("Role", "ROLE"),
    Column::new("ManagerStatus", "MANAGER STATUS"),
    Column::new("Address", "ADDRESS"),
    Column::new("EngineAndVersion", "ENGINE"),
    Column::new("MusterVersion", "VERSION"),
    Column::new("LastSeen", "LAST SEEN"),
    Column::on_request("Self", "SELF"),
    Column::on_request("Engine", "ENGINE"),
    Column::on_request("EngineVersion", "ENGINE VERSION"),
    Column::on_request("Labels", "LABELS"),
    Column::on_request("CertificateExpiresAt", "CERTIFICATE UNTIL"),
    Column::on_request("Problems", "PROBLEMS"),
    Column::on_request("ClosedPorts", "CLOSED PORTS"),
];

/// Maximum number of nodes for each version in the line about an upgrade.
const NAMES_MAX: usize = 8;

/// Titles of the table without `--no-trunc`, which fits a terminal of 110 columns.
const SHORT_TITLES: [&str; 7] = [
    "ID",
    "HOSTNAME",
    "STATUS",
    "AVAILABILITY",
    "MANAGER STATUS",
    "ADDRESS",
    "VERSION",
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["name", "id", "role", "label", "node.label"])?;
    filters.check(
        "role",
        |role| ["manager", "worker"].contains(&role),
        "manager, worker",
    )?;
    let daemon = context.connect().await?;
    let nodes = daemon.nodes().await?;
    let own = daemon.own_node_id().await?;
    let list = list(
        &nodes,
        own.as_deref(),
        &filters,
        Truncate::unless(args.no_trunc),
        context.environment.now(),
    );
    args.shape.print(&list, context.out)
}

fn list(
    nodes: &[NodeView],
    own: Option<&str>,
    filters: &Filters,
    truncate: Truncate,
    now: Timestamp,
) -> List {
    let mut nodes: Vec<&NodeView> = nodes.iter().filter(|node| passes(node, filters)).collect();
    nodes.sort_by_key(|node| (node.hostname(), &node.id));
    let rows = nodes.iter().map(|node| row(node, own, now));
    let list = List::new(COLUMNS, rows.collect())
        .with_times("LastSeen", nodes.iter().map(|node| node.last_seen));
    match truncate {
        Truncate::Full => list,
        Truncate::Short => {
            let mut table = vec![SHORT_TITLES.map(str::to_owned).to_vec()];
            table.extend(nodes.iter().map(|node| short_row(node, own, now)));
            list.with_table(table)
        }
    }
}

fn version(node: &NodeView) -> Option<&str> {
    let description = node.description.as_ref()?;
    Some(description.muster_version.as_str())
}

/// Returns the hostnames of the nodes by their version of Muster.
fn by_version(nodes: &[NodeView]) -> BTreeMap<&str, Vec<String>> {
    let mut hostnames: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes {
        if let Some(version) = version(node) {
            let hostname = node.hostname().to_owned();
            hostnames.entry(version).or_default().push(hostname);
        }
    }
    hostnames
}

/// Returns the line of `muster status` that shows how far an upgrade is, or `None` if all nodes have one version.
pub(crate) fn upgrade_line(nodes: &[NodeView]) -> Option<String> {
    let versions = by_version(nodes);
    if versions.len() < 2 {
        return None;
    }
    let mut parts = Vec::new();
    for (version, mut hostnames) in versions {
        hostnames.sort();
        parts.push(format!(
            "{version} on {}",
            show::listed(&hostnames, NAMES_MAX)
        ));
    }
    Some(one_line(&format!(
        "an upgrade is in progress: {}",
        parts.join("; ")
    )))
}

fn short_row(node: &NodeView, own: Option<&str>, now: Timestamp) -> Vec<String> {
    vec![
        format!("{}{}", Truncate::Short.id(&node.id), star(node, own)),
        node.hostname().to_owned(),
        status(node, now),
        node.availability.to_string(),
        node.manager_status().to_string(),
        node.address.clone(),
        version(node).unwrap_or_default().to_owned(),
    ]
}

fn star(node: &NodeView, own: Option<&str>) -> &'static str {
    if own == Some(node.id.as_str()) {
        " *"
    } else {
        ""
    }
}

/// Returns text such as `Ready`, `Ready, port closed` or `Down 3 hours`.
fn status(node: &NodeView, now: Timestamp) -> String {
    if let (NodeState::Down, Some(at)) = (node.state, node.last_seen) {
        return format!("{} {}", node.state, show::age(now.since(at)).to_lowercase());
    }
    let described = node.description.as_ref();
    let has_no_engine =
        described.is_some_and(|description| description.engine_health.problem().is_some());
    // `problems` includes one problem for each closed port.
    let problems = described.map_or(0, |description| description.problems.len());
    let problem = match (has_no_engine, node.closed_ports.as_slice(), problems) {
        (false, [], 0) => return node.state.to_string(),
        (true, _, 0) => "no engine".to_owned(),
        (false, [_], 0 | 1) => "port closed".to_owned(),
        (_, _, problems) => counted(problems + usize::from(has_no_engine), "problem"),
    };
    format!("{}, {problem}", node.state)
}

fn passes(node: &NodeView, filters: &Filters) -> bool {
    filters.any("name", |name| node.hostname().starts_with(name))
        && filters.any("id", |id| node.id.starts_with(id))
        && filters.any("role", |role| node.role.to_string() == role)
        && filters.all("node.label", |filter_value| {
            filter::label(&node.labels, filter_value)
        })
        && filters.all("label", |filter_value| {
            filter::label(&node.labels, filter_value) || has_engine_label(node, filter_value)
        })
}

/// Matches the labels of the engine. Docker's `label` filter means these, and its `node.label`
/// filter means the labels of the node.
fn has_engine_label(node: &NodeView, filter_value: &str) -> bool {
    node.description
        .as_ref()
        .is_some_and(|description| filter::label(&description.engine_labels, filter_value))
}

fn row(node: &NodeView, own: Option<&str>, now: Timestamp) -> Vec<String> {
    let is_own = own == Some(node.id.as_str());
    let described = node.description.as_ref();
    let problems = described.map_or_else(Vec::new, |description| {
        description
            .engine_health
            .problem()
            .into_iter()
            .chain(&description.problems)
            .cloned()
            .collect()
    });
    let said = |part: &dyn Fn(&NodeDescription) -> String| described.map_or_else(String::new, part);
    vec![
        node.id.clone(),
        format!("{}{}", node.id, star(node, own)),
        node.hostname().to_owned(),
        node.state.to_string(),
        node.availability.to_string(),
        node.role.to_string(),
        node.manager_status().to_string(),
        node.address.clone(),
        said(&|description| format!("{} {}", description.engine, description.engine_version)),
        said(&|description| description.muster_version.clone()),
        last_seen(node, now),
        is_own.to_string(),
        said(&|description| description.engine.clone()),
        said(&|description| description.engine_version.clone()),
        labels(&node.labels),
        node.certificate_expires_at
            .map_or_else(String::new, |at| at.to_string()),
        problems.join("; "),
        node.closed_ports
            .iter()
            .map(|closed| format!("{}/{}", closed.port, closed.protocol))
            .collect::<Vec<_>>()
            .join(", "),
    ]
}
