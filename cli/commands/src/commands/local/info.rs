//! `muster info`.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{cluster::ClusterSpec, show, time::Timestamp};
use serde_json::{Value, json};

use super::engine;
use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        flag::{self, Format},
        lines::Lines,
        object,
    },
    view::{
        ManagerStatus, NodeView,
        closed_ports::{self, ClosedOn},
    },
};

/// Show the state of this host's daemon and its cluster
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster info
  muster info --format '{{.Cluster.TasksRunning}}'
  muster info --state-digest --format '{{.State.AppliedIndex}} {{.State.Digest}}'")]
pub struct Args {
    /// Output format: json or a template; see --help
    #[arg(short, long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
    /// Also show a digest of this manager's copy of the cluster's state
    ///
    /// Managers that have applied the same number of commands have the same digest.
    #[arg(long)]
    pub state_digest: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::InfoRequest {
        state_digest: args.state_digest,
        quorum: true,
    };
    let host = daemon.local().info(request).await?.into_inner();
    let cluster = match &host.membership {
        // A request would wait for a leader, and the cluster has none.
        Some(v1::Member {
            leaderless: true,
            trouble: Some(why),
            ..
        }) => ClusterInfo::Silent(why.clone()),
        Some(membership) if membership.manager => ClusterInfo::query(&daemon).await,
        Some(_) | None => ClusterInfo::NotQueried,
    };
    match &args.format {
        Format::Json => context.out.line(object::compact(view(&host, &cluster))),
        Format::Template(template) => context
            .out
            .line(object::rendered(template, &view(&host, &cluster))?),
        Format::Table => {
            let is_local = context.host.socket().is_some();
            context
                .out
                .bytes(render_text(&host, &cluster, is_local).as_bytes())
        }
        Format::TableOf(_) => Err(flag::no_table("info")),
    }
}

/// Information from the managers, if they respond. `muster info` also works on a host whose
/// cluster has no leader.
enum ClusterInfo {
    /// Workers get little information from managers, and hosts outside a cluster get none.
    NotQueried,
    /// The managers did not respond, for this reason.
    Silent(String),
    Reported {
        cluster: Box<v1::GetClusterResponse>,
        nodes: Vec<NodeView>,
    },
}

impl ClusterInfo {
    async fn query(daemon: &Daemon) -> Self {
        let query_result = async {
            let cluster = daemon
                .control()
                .get_cluster(v1::GetClusterRequest {})
                .await?
                .into_inner();
            Ok::<_, Error>(ClusterInfo::Reported {
                cluster: Box::new(cluster),
                nodes: daemon.nodes().await?,
            })
        };
        query_result
            .await
            .unwrap_or_else(|error| ClusterInfo::Silent(error.to_string()))
    }

    fn nodes(&self) -> &[NodeView] {
        match self {
            ClusterInfo::NotQueried | ClusterInfo::Silent(_) => &[],
            ClusterInfo::Reported { nodes, .. } => nodes,
        }
    }

    fn response(&self) -> Option<&v1::GetClusterResponse> {
        match self {
            ClusterInfo::NotQueried | ClusterInfo::Silent(_) => None,
            ClusterInfo::Reported { cluster, .. } => Some(cluster),
        }
    }

    fn trouble(&self) -> Option<&str> {
        match self {
            ClusterInfo::NotQueried | ClusterInfo::Reported { .. } => None,
            ClusterInfo::Silent(why) => Some(why),
        }
    }
}

/// Returns the problem that the managers report, else the one that this node's agent sees.
fn trouble<'a>(host: &'a v1::InfoResponse, cluster: &'a ClusterInfo) -> Option<&'a str> {
    cluster
        .trouble()
        .or_else(|| host.membership.as_ref()?.trouble.as_deref())
}

fn managers(nodes: &[NodeView]) -> impl Iterator<Item = &NodeView> {
    nodes
        .iter()
        .filter(|node| node.manager_status() != ManagerStatus::None)
}

fn view(host: &v1::InfoResponse, cluster: &ClusterInfo) -> Value {
    json!({
        "Version": host.version,
        "Hostname": host.hostname,
        "DataDir": host.data_dir,
        "ListenAddr": host.listen_addr,
        "PID": host.pid,
        "Engine": {
            "Name": host.engine,
            "Version": host.engine_version,
            "Unavailable": host.engine_unavailable,
            "Problems": host.engine_problems,
            "Reason": engine::reason(host),
        },
        "Membership": host.membership.as_ref().map(|membership| json!({
            "ClusterID": membership.cluster_id,
            "NodeID": membership.node_id,
            "AdvertiseAddr": membership.advertise_addr,
            "Manager": membership.manager,
            "Locked": membership.locked,
            "Managers": membership.managers,
            "Incarnation": membership.incarnation,
            "CertificateExpiresAt": expiry(membership).map(|at| at.to_string()),
        })),
        "State": host.state.as_ref().map(|state| json!({
            "AppliedIndex": state.applied_index,
            "Digest": state.digest,
        })),
        "Cluster": cluster.response().map(|response| cluster_view(response, cluster.nodes())),
        "ClusterTrouble": trouble(host, cluster),
    })
}

fn cluster_view(cluster: &v1::GetClusterResponse, nodes: &[NodeView]) -> Value {
    let manager = |node: &NodeView| {
        json!({
            "ID": node.id,
            "Hostname": node.hostname(),
            "Addr": node.address,
            "Status": node.manager_status().to_string()
        })
    };
    json!({
        "ID": cluster.id,
        "CreatedAt": Timestamp::from_millis(cluster.created_at).to_string(),
        "Incarnation": cluster.incarnation,
        "RemoteManagers": managers(nodes).map(manager).collect::<Vec<_>>(),
        "Managers": cluster.managers,
        "Nodes": cluster.nodes,
        "Services": cluster.services,
        "TasksRunning": cluster.tasks_running,
        "TaskHistoryLimit": cluster.task_history_limit,
        "HeartbeatMillis": cluster.heartbeat_ms,
        "LeaseMillis": cluster.lease_ms,
        "DefaultMemoryLimitBytes": cluster.default_memory_limit_bytes,
        "DefaultPidsLimit": cluster.default_pids_limit,
        "DefaultNoNewPrivileges": no_new_privileges(cluster),
        "RequiredPractices": required(cluster),
        "Term": cluster.term,
        "AppliedIndex": cluster.applied_index,
    })
}

/// Returns the practices that new services have to follow.
fn required(cluster: &v1::GetClusterResponse) -> Vec<&'static str> {
    let spec = cluster.spec.clone();
    let spec = spec.and_then(|spec| ClusterSpec::try_from(spec).ok());
    spec.map(|spec| spec.requirement_names())
        .unwrap_or_default()
}

fn no_new_privileges(cluster: &v1::GetClusterResponse) -> bool {
    cluster
        .spec
        .as_ref()
        .is_some_and(v1::ClusterSpec::no_new_privileges)
}

fn expiry(membership: &v1::Member) -> Option<Timestamp> {
    membership
        .certificate_expires_at
        .map(Timestamp::from_millis)
}

fn render_text(host: &v1::InfoResponse, cluster: &ClusterInfo, is_local: bool) -> String {
    let mut lines = Lines::new();
    lines
        .heading("Daemon")
        .under("Version", &host.version)
        .under("Hostname", &host.hostname);
    lines
        .under("Data directory", &host.data_dir)
        .under("Listens on", &host.listen_addr)
        .under("PID", host.pid);
    let engine = format!("{} {}", host.engine, host.engine_version);
    lines.under("Engine", engine);
    lines.under("Engine chosen", engine::reason(host).unwrap_or_default());
    for trouble in host.engine_unavailable.iter().chain(&host.engine_problems) {
        lines.under("Engine trouble", trouble);
    }
    let Some(membership) = &host.membership else {
        let state = if is_local {
            "none; start one with `muster init`, or join one with `muster join --token TOKEN HOST:PORT`"
        } else {
            "none"
        };
        lines.top("Cluster", state);
        return lines.text();
    };
    lines
        .heading("Node")
        .under("ID", &membership.node_id)
        .under("Address", &membership.advertise_addr);
    lines.under(
        "Role",
        if membership.manager {
            "manager"
        } else {
            "worker"
        },
    );
    lines.under(
        "Certificate until",
        expiry(membership).map_or_else(String::new, |at| at.to_string()),
    );
    lines
        .heading("Cluster")
        .under("ID", &membership.cluster_id)
        .under("Incarnation", membership.incarnation);
    lines.under("Trouble", trouble(host, cluster).unwrap_or_default());
    for manager in managers(cluster.nodes()) {
        let status = manager.manager_status();
        lines.under(
            "Manager",
            format_args!("{} at {}, {status}", manager.hostname(), manager.address),
        );
    }
    let closed: Vec<ClosedOn> = cluster
        .nodes()
        .iter()
        .flat_map(NodeView::closed_ports)
        .collect();
    for warning in closed_ports::warnings(&closed) {
        lines.under("Problem", warning);
    }
    if cluster.response().is_none() {
        lines.under("Managers", membership.managers.join(", "));
    }
    if let Some(cluster) = cluster.response() {
        let limit = |amount: u64, shown: fn(u64) -> String| {
            if amount == 0 {
                "none".into()
            } else {
                shown(amount)
            }
        };
        let millis = |millis: u64| show::duration(Duration::from_millis(millis));
        lines.under("Created", Timestamp::from_millis(cluster.created_at));
        lines
            .under("Managers", cluster.managers)
            .under("Nodes", cluster.nodes)
            .under("Services", cluster.services);
        lines.under("Tasks running", cluster.tasks_running);
        lines.under(
            "Task history",
            format_args!("{} for each slot", cluster.task_history_limit),
        );
        lines
            .under("Heartbeat", millis(cluster.heartbeat_ms))
            .under("Lease", millis(cluster.lease_ms));
        lines.under(
            "Default memory",
            limit(cluster.default_memory_limit_bytes, show::bytes),
        );
        lines.under(
            "Default pids",
            limit(cluster.default_pids_limit, |pids| pids.to_string()),
        );
        lines.under(
            "No new privileges",
            if no_new_privileges(cluster) {
                "on"
            } else {
                "off"
            },
        );
        let raft = format_args!("term {}, applied {}", cluster.term, cluster.applied_index);
        lines
            .under("Required", required(cluster).join(", "))
            .under("Raft", raft);
    }
    if let Some(state) = &host.state {
        lines.under(
            "State",
            format_args!("{} after command {}", state.digest, state.applied_index),
        );
    }
    lines.text()
}
