//! `muster cluster inspect`.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{access::SESSION_LENGTHS, show};
use serde_json::{Value, json};

use crate::{
    context::Context,
    error::Error,
    flags::inspect::InspectFlags,
    format::lines::Lines,
    view::{self, ClusterSummary},
};

/// Show the cluster's settings and its numbers of nodes, services and tasks
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster inspect --pretty
  muster cluster inspect --format '{{.Spec.Dispatcher.Lease}}'")]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let cluster = daemon.cluster().await?;
    let mut shown = view::cluster::cluster(&cluster);
    let mut lines = pretty(&cluster);
    let routing = daemon.routing_settings().await?;
    super::routing::show(&routing, &mut shown["Spec"]["Routing"], &mut lines);
    let response = daemon.access().get_access(v1::GetAccessRequest {}).await?;
    let access = response.into_inner().settings.unwrap_or_default();
    show_access(&access, &mut shown["Spec"]["Access"], &mut lines);
    args.shape.print(vec![shown], &[lines.text()], context.out)
}

fn show_access(settings: &v1::AccessSettings, shown: &mut Value, lines: &mut Lines) {
    let session_max = settings
        .session_max_ms
        .map_or(*SESSION_LENGTHS.end(), Duration::from_millis);
    *shown = json!({
        "Port": settings.port(),
        "Host": settings.host(),
        "Privileges": settings.privileges(),
        "ClusterName": settings.cluster_name(),
        "LogSink": settings.log_sink(),
        "Allow": settings.allowed().split_terminator(',').collect::<Vec<_>>(),
        "SessionMax": session_max.as_secs() * 1_000_000_000
    });
    let port = settings
        .port
        .map_or("closed".to_owned(), |port| port.to_string());
    lines
        .heading("Access")
        .under("Port", port)
        .under("Host", settings.host())
        .under("Cluster name", settings.cluster_name())
        .under("Log sink", settings.log_sink())
        .under("Allow", settings.allowed())
        .under("Session max", show::duration(session_max))
        .under("Privileges", settings.privileges());
}

fn pretty(cluster: &ClusterSummary) -> Lines {
    let limit = |amount: u64, shown: fn(u64) -> String| {
        if amount == 0 {
            "none".into()
        } else {
            shown(amount)
        }
    };
    let spec = &cluster.spec;
    let mut lines = Lines::new();
    lines
        .top("ID", &cluster.id)
        .top("Created", cluster.created_at)
        .top("Incarnation", cluster.incarnation);
    lines
        .heading("Holds")
        .under("Managers", cluster.managers)
        .under("Nodes", cluster.nodes);
    lines
        .under("Services", cluster.services)
        .under("Tasks running", cluster.tasks_running);
    lines.heading("Settings").under(
        "Task history",
        format_args!("{} for each slot", spec.task_history_limit),
    );
    lines
        .under("Heartbeat", show::duration(spec.heartbeat))
        .under("Lease", show::duration(spec.lease))
        .under("Keep tasks for", show::duration(spec.keep_for));
    lines.under(
        "Default memory",
        limit(spec.default_memory_limit_bytes, show::bytes),
    );
    lines.under(
        "Default pids",
        limit(spec.default_pids_limit, |pids| pids.to_string()),
    );
    lines.under(
        "Backups",
        if spec.are_backups_optional {
            "optional"
        } else {
            "required"
        },
    );
    if let Some(max_loss) = spec.standby_max_loss {
        lines.under(
            "Standby",
            format_args!("loses at most {}", show::duration(max_loss)),
        );
    }
    lines.under(
        "No new privileges",
        if spec.no_new_privileges { "on" } else { "off" },
    );
    lines.under(
        "Certificates for",
        show::duration(spec.certificate_validity),
    );
    lines.under(
        "Auto rebalance",
        if spec.auto_rebalance { "on" } else { "off" },
    );
    lines.under(
        "Autolock",
        if cluster.locks_managers { "on" } else { "off" },
    );
    let pool = spec.address_pool;
    lines.under(
        "Address pool",
        format_args!("{} in subnets of /{}", pool.range, pool.prefix),
    );
    let required = spec.requirement_names();
    lines.under(
        "Required",
        match required.as_slice() {
            [] => "nothing".to_owned(),
            names => names.join(", "),
        },
    );
    lines
}
