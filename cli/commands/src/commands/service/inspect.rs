//! `muster service inspect`.

use super::pretty;
use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
    flags::inspect::InspectFlags,
    view,
};

/// Show detailed information about services
///
/// The default is JSON in the format of the Docker Engine API: durations in nanoseconds, memory in
/// bytes, CPU in billionths of a core.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service inspect web
  muster service inspect --pretty web
  muster service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Image}}' web
  muster service inspect --format '{{json .UpdateStatus}}' web")]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
    /// Names or ids of services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut networks = Vec::new();
    let mut each = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for response in together(args.services.iter().map(|service| daemon.service(service))).await {
        match response {
            Ok(service) => {
                let has_networks = !service.virtual_addresses.is_empty();
                if args.shape.pretty && has_networks && networks.is_empty() {
                    networks = daemon.networks().await?;
                }
                objects.push(view::service::service(&service));
                rendered.push(pretty::text(&service, &networks, context.environment.now()));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    each.outcome()
}
