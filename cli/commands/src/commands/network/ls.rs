//! `muster network ls`.

use muster_docker::network::{DRIVER, SCOPE};
use muster_types::network::Network;

use crate::{
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        list::{Column, List, ListFlags},
        text::{Truncate, labels},
    },
};

/// List networks
///
/// Only networks of the cluster are listed. Those of a single node belong to its engine.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network ls
  muster network ls --filter label=team=shop
  muster network ls --format '{{.Name}} {{.Subnet}}'")]
pub struct Args {
    /// Show only networks that match, by name, id, label, driver or scope
    ///
    /// name=PREFIX, id=PREFIX, label=KEY[=VALUE], driver=overlay, scope=swarm. Values of the same
    /// key are alternatives, different keys must all match, and labels must all match.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids
    #[arg(long)]
    pub no_trunc: bool,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "NETWORK ID"),
    Column::new("Name", "NAME"),
    Column::new("Driver", "DRIVER"),
    Column::new("Scope", "SCOPE"),
    Column::new("Subnet", "SUBNET"),
    Column::new("Encrypted", "ENCRYPTED"),
    Column::on_request("Internal", "INTERNAL"),
    Column::on_request("Attachable", "ATTACHABLE"),
    Column::on_request("IPv6", "IPV6"),
    Column::on_request("Labels", "LABELS"),
    Column::on_request("CreatedAt", "CREATED AT"),
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let keys = ["name", "id", "label", "driver", "scope"];
    let filters = Filters::new(&args.filter, &keys)?;
    let daemon = context.connect().await?;
    let mut networks = daemon.networks().await?;
    networks.retain(|network| passes(network, &filters));
    networks.sort_by(|a, b| (&a.spec.name, &a.id).cmp(&(&b.spec.name, &b.id)));
    let truncate = Truncate::unless(args.no_trunc);
    let rows = networks.iter().map(|network| row(network, truncate));
    let list = List::new(COLUMNS, rows.collect());
    args.shape.print(&list, context.out)
}

fn passes(network: &Network, filters: &Filters) -> bool {
    let spec = &network.spec;
    filters.any("name", |name| spec.name.starts_with(name))
        && filters.any("id", |id| network.id.to_string().starts_with(id))
        && filters.any("driver", |driver| driver == DRIVER)
        && filters.any("scope", |scope| scope == SCOPE)
        && filters.all("label", |filter_value| {
            filter::label(&spec.labels, filter_value)
        })
}

fn row(network: &Network, truncate: Truncate) -> Vec<String> {
    let spec = &network.spec;
    vec![
        truncate.id(&network.id.to_string()),
        spec.name.clone(),
        DRIVER.to_owned(),
        SCOPE.to_owned(),
        network.subnet.to_string(),
        spec.encrypted.to_string(),
        spec.internal.to_string(),
        spec.attachable.to_string(),
        false.to_string(),
        labels(&spec.labels),
        network.created_at.to_string(),
    ]
}
