//! `muster service scale`.

use muster_proto::v1;
use muster_types::parse;

use super::{
    dry_run,
    update::PreparedUpdate,
    wait_flags::{AcceptedChange, Change, WaitFlags, open_watches},
};
use crate::{
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    spec::change::scaled,
    wait::watch::RouteCheck,
};

/// Change the number of replicas
///
/// Several services are scaled at once. The command then waits for one after another. A stopped service starts.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service scale web=5
  muster service scale web=5 worker=0
  muster service scale --dry-run web=50")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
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
            return Err(named_twice(service));
        }
    }
    let daemon = context.connect().await?;
    if args.dry_run {
        let prepare_all = async || prepare_all(&daemon, &args.services).await;
        return dry_run::update(&daemon, prepare_all, context.out).await;
    }
    let mut each = BatchOutcome::default();
    let mut changed = Vec::new();
    for (service, replicas) in &args.services {
        let scale = async || {
            prepare(&daemon, service, *replicas)
                .await?
                .send(&daemon)
                .await
        };
        match retry::when_overtaken(scale).await {
            Ok((update, v1::UpdateServiceResponse { version, warnings })) => {
                context.out.warn(&warnings);
                context
                    .out
                    .line(format_args!("{service} scaled to {replicas}"))?;
                changed.push((update.before, version));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    if args.wait.detach {
        return each.outcome();
    }
    let changes: Vec<AcceptedChange<'_>> = changed
        .iter()
        .map(|(before, version)| AcceptedChange::of(before, Change::Spec, *version))
        .collect();
    let watches = open_watches(&changes, &daemon).await;
    for (accepted, opened) in changes.into_iter().zip(watches) {
        let waited = args
            .wait
            .wait_on(accepted, opened, RouteCheck::InWait, context)
            .await;
        each.note(waited, context.out)?;
    }
    each.outcome()
}

fn named_twice(service: &str) -> Error {
    Error::Usage(format!(
        "{service} is named twice; give it one number of replicas"
    ))
}

async fn prepare_all(
    daemon: &Daemon,
    services: &[(String, u32)],
) -> Result<Vec<PreparedUpdate>, Error> {
    let mut updates: Vec<PreparedUpdate> = Vec::new();
    for (service, replicas) in services {
        let update = prepare(daemon, service, *replicas).await?;
        // A name and an id can stand for the same service.
        if updates
            .iter()
            .any(|other| other.before.id == update.before.id)
        {
            return Err(named_twice(&update.before.spec.name));
        }
        updates.push(update);
    }
    Ok(updates)
}

/// There is no request if the spec is unchanged, because an update without changes
/// would resume a paused rollout.
async fn prepare(daemon: &Daemon, service: &str, replicas: u32) -> Result<PreparedUpdate, Error> {
    let before = daemon.service(service).await?;
    let mut spec = before.spec.clone();
    spec.mode = scaled(&spec, replicas)?;
    if replicas > 0 {
        spec.start();
    }
    Ok(PreparedUpdate {
        request: (spec != before.spec).then(|| PreparedUpdate::request(&before, &spec)),
        before,
        warnings: Vec::new(),
    })
}
