//! `muster network prune`.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{network::Network, show::counted};

use crate::{
    commands::removal::{Removal, remove_all},
    connect::Daemon,
    context::{BatchOutcome, Context},
    environment::{CommandEnvironment, terminal},
    error::Error,
    filter::{self, Filter, Filters},
    view::ServiceView,
};

/// Remove all networks that no service uses
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network prune
  muster network prune --force --filter label=team=shop")]
pub struct Args {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Remove only networks with this label: label=KEY[=VALUE]
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, &["label"])?;
    let daemon = context.connect().await?;
    let mut unused = unused(&daemon).await?;
    unused.retain(|network| {
        filters.all("label", |filter_value| {
            filter::label(&network.spec.labels, filter_value)
        })
    });
    let names: Vec<&str> = unused.iter().map(|one| one.spec.name.as_str()).collect();
    if names.is_empty() {
        context.out.note("there is no unused network to remove");
        return Ok(());
    }
    if !args.force {
        confirm(&names, context.environment)?;
    }
    let mut each = BatchOutcome::default();
    // Another network may have got the name in the meantime.
    let removals = unused
        .iter()
        .map(|network| Removal::Network(network.id.to_string()));
    let outcomes = remove_all(removals, &daemon, context.out).await;
    for (network, outcome) in unused.iter().zip(outcomes) {
        let outcome = outcome.and_then(|()| context.out.line(&network.spec.name));
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

/// Returns the networks that no service needs, in order of their names. The managers check each one
/// again when it is removed.
async fn unused(daemon: &Daemon) -> Result<Vec<Network>, Error> {
    let request = v1::ListServicesRequest {};
    let response = daemon.control().list_services(request).await?.into_inner();
    let mut used = BTreeSet::new();
    for service in response.services.into_iter().filter_map(|one| one.service) {
        used.extend(needed(&service.try_into()?));
    }
    let mut networks = daemon.networks().await?;
    networks.retain(|network| !used.contains(&network.spec.name));
    networks.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    Ok(networks)
}

/// Returns the names of the service's networks. A service that may still be rolled back also needs
/// those of its previous spec.
fn needed(service: &ServiceView) -> BTreeSet<String> {
    let may_go_back = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.may_roll_back());
    let previous = service.previous.as_ref().filter(|_| may_go_back);
    [&service.spec]
        .into_iter()
        .chain(previous)
        .flat_map(|spec| &spec.task.networks)
        .map(|attachment| attachment.network.clone())
        .collect()
}

fn confirm(names: &[&str], environment: &dyn CommandEnvironment) -> Result<(), Error> {
    let question = format!(
        "This removes {} that no service uses: {}. Continue? [y/N] ",
        counted(names.len(), "network"),
        names.join(", ")
    );
    terminal::confirm(&question, "the networks that no service uses", environment)
}
