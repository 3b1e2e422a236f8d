//! `muster service scale`.

use muster_proto::v1;
use muster_types::{parse, task::Settings};

use super::wait_flags::{Accepted, Change, WaitFlags};
use crate::{
    connect::Daemon,
    context::{Context, Each},
    error::Error,
    object::Service,
    retry,
    spec::change::scaled,
};

/// Change the number of replicas
///
/// Several services are scaled at once. The command then waits for one after another.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service scale web=5
  muster service scale web=5 worker=0")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Service and number of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse::scale)]
    pub services: Vec<(String, u32)>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    for (at, (service, _)) in args.services.iter().enumerate() {
        if args.services[..at]
            .iter()
            .any(|(other, _)| other == service)
        {
            return Err(Error::Usage(format!(
                "{service} is named twice; give it one number of replicas"
            )));
        }
    }
    let daemon = context.connect().await?;
    let mut each = Each::default();
    let mut changed = Vec::new();
    for (service, replicas) in &args.services {
        match scale(&daemon, service, *replicas).await {
            Ok((before, v1::UpdateServiceResponse { version, warnings })) => {
                context.out.warn(&warnings);
                context
                    .out
                    .line(format_args!("{service} scaled to {replicas}"))?;
                changed.push((before, version));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    for (before, version) in &changed {
        let waited = args
            .wait
            .wait(Accepted::of(before, Change::Spec, *version), context)
            .await;
        each.note(waited, context.out)?;
    }
    each.outcome()
}

/// Returns the service as it was before, and the response. Sends nothing if the number of
/// replicas is unchanged, because an update without changes would resume a paused rollout.
async fn scale(
    daemon: &Daemon,
    service: &str,
    replicas: u32,
) -> Result<(Service, v1::UpdateServiceResponse), Error> {
    retry::when_overtaken(async || {
        let before = daemon.service(service).await?;
        let mut spec = before.spec.clone();
        spec.mode = scaled(&spec, replicas)?;
        if spec.mode == before.spec.mode {
            let version = before.version;
            return Ok((
                before,
                v1::UpdateServiceResponse {
                    version,
                    warnings: Vec::new(),
                },
            ));
        }
        let request = v1::UpdateServiceRequest {
            id: before.id.clone(),
            version: before.version,
            spec: Some((&spec).into()),
            resolve_image: false,
            names_files: true,
            settings: Settings::NEWEST.number(),
            login: None,
        };
        let answer = daemon.control().update_service(request).await?;
        Ok((before, answer.into_inner()))
    })
    .await
}
