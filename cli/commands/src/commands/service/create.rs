//! `muster service create`.

use muster_proto::v1;

use super::{
    dry_run,
    wait_flags::{AcceptedChange, Change, WaitFlags},
};
use crate::{
    commands::registry::auth_flag::AuthFlag,
    context::Context,
    error::Error,
    spec::{build, name},
};

/// Create a service
///
/// Prints the id of the service, then shows the progress of each task until all of them run, or
/// until all tasks of a job have succeeded. If they cannot, the command prints the reason and exits
/// with 1. The service exists anyway, and can be changed or removed.
#[derive(clap::Args, Clone, Debug)]
#[command(
    override_usage = "muster service create [OPTIONS] IMAGE [COMMAND] [ARG...]",
    after_help = "Examples:
  muster service create --name web --replicas 3 -p 8000:8000 myapp:1.0.0
  muster service create --name db --mount type=volume,source=db,target=/var/lib/postgresql/data \\
      --constraint node.labels.disk==ssd -e POSTGRES_PASSWORD postgres:17
  muster service create --name web --health-http 8000/healthz --update-parallelism 2 -p 80:8000 \
                  myapp:1.0.0
  muster service create --name db --network name=app,alias=database postgres:17
  muster service create --name web --secret db_password --config \
                  source=site.conf,target=/etc/site.conf myapp:1.0.0
  muster service create --name agent --mode global --limit-memory 64m agent:2 --verbose
  muster service create --name import --mode replicated-job --replicas 10 --max-concurrent 3 \
                  importer:2

A port published in ingress mode (the default) is open on every node, and connections go to ready \
                  tasks anywhere in the
cluster; in host mode it is bound on the task's own node. Durations are written like 500ms, 10s, \
                  1m30s; memory like 64m, 2g."
)]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub auth: AuthFlag,
    #[command(flatten)]
    pub flags: build::CreateFlags,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let made_up = name::from_bits(rand::random());
    let (spec, warnings) = build::spec(&args.flags, &made_up, context.environment)?;
    context.out.warn(&warnings);
    let daemon = context.connect().await?;
    daemon.check_leader_version().await?;
    let image = spec.task.container.image.as_str();
    let credentials = args.auth.credentials([image], &daemon, context).await?;
    let request = v1::CreateServiceRequest {
        spec: Some((&spec).into()),
        login: credentials.of_image(image),
    };
    if args.dry_run {
        crate::commands::image::share::warn_of_unpushed([image], &daemon, context).await?;
        return dry_run::create(&daemon, request, context.out).await;
    }
    crate::commands::image::share::local_images([image], &daemon, context).await?;
    let created = daemon.control().create_service(request).await?.into_inner();
    context.out.warn(&created.warnings);
    context.out.line(&created.id)?;
    crate::commands::job::note_next_times(&spec, context);
    let accepted = AcceptedChange {
        service_id: &created.id,
        name: &spec.name,
        change: Change::Spec,
        version: 0,
        rollout_before: None,
        ports_before: Vec::new(),
    };
    args.wait.wait(accepted, context).await
}
