//! `muster service run`: creates a job whose task only waits, runs the command in it, and removes the job.

use std::{convert::Infallible, path::PathBuf, time::Duration};

use muster_proto::v1::{self, deploy_stack_request::Target};
use muster_types::{
    container::ContainerSpec,
    parse::{self, EnvEntry},
    runs::RUN_LEASE,
    task_state::TaskState,
};
use tokio::time::{Instant, sleep};

use crate::{
    commands::exec,
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    format::progress::Progress,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the command shows what the task waits for.
const QUIET_TIME: Duration = Duration::from_secs(2);
const UNPLACED_MAX: Duration = Duration::from_secs(30);

/// Run a command once in a new task, with a service's image, secrets, networks and volumes
///
/// The task gets no traffic, and the command replaces the image's entrypoint by default. The exit
/// code is that of the command.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service run -it shop_web -- rails console
  muster service run -e DAYS=7 shop_web -- rake report")]
pub struct Args {
    /// Pass the command to the entrypoint, print the name of the job and return
    ///
    /// The job does not depend on this client. It stays, with its logs, until `muster service rm`.
    #[arg(short, long)]
    pub detach: bool,

    /// Pass the command to the entrypoint of the service or its image
    #[arg(long)]
    pub with_entrypoint: bool,

    /// Pass the standard input to the command
    #[arg(short, long)]
    pub interactive: bool,

    /// Give the command a terminal
    #[arg(short, long)]
    pub tty: bool,

    /// Set an environment variable
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::env)]
    pub env: Vec<EnvEntry>,

    /// Read environment variables from a file
    #[arg(long, value_name = "PATH")]
    pub env_file: Vec<PathBuf>,

    /// Run as this user
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,

    /// Run in this directory
    #[arg(short, long, value_name = "PATH")]
    pub workdir: Option<String>,

    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,

    /// The executable and its arguments
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND"
    )]
    pub command: Vec<String>,
}

/// What Compose files say about a service. A run uses it in place of the deployed spec.
#[derive(Debug)]
pub(in crate::commands) struct RunDefinition {
    pub stack: String,
    /// The service with its dependencies.
    pub spec: v1::StackSpec,
    pub container: ContainerSpec,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    run_with(args, None, context).await
}

pub(in crate::commands) async fn run_with(
    args: Args,
    definition: Option<RunDefinition>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let attached = [("--interactive", args.interactive), ("--tty", args.tty)];
    crate::flags::apart(("--detach", args.detach), &attached)?;
    if args.detach {
        return detach(args, definition, context).await;
    }
    let Args {
        detach: _,
        with_entrypoint,
        interactive,
        tty,
        env,
        env_file,
        user,
        workdir,
        service,
        mut command,
    } = args;
    let daemon = context.connect().await?;
    let mut entrypoint_args = Vec::new();
    if with_entrypoint {
        let container = match &definition {
            Some(definition) => definition.container.clone(),
            None => daemon.service(&service).await?.spec.task.container,
        };
        if container.entrypoint.is_empty() {
            entrypoint_args = std::mem::take(&mut command);
        } else if !container.clears_entrypoint() {
            command = [container.entrypoint, command].concat();
        }
    }
    let request = v1::JobRequest {
        service,
        detached: None,
    };
    let id = create_job(request, definition, &daemon).await?.service_id;
    let work = async {
        tokio::select! {
            started = started(&daemon, &id, context) => started?,
            _ = tokio::signal::ctrl_c() => return Err(Error::Exit(130)),
        }
        exec::run(
            exec::Args {
                interactive,
                tty,
                env,
                user,
                workdir,
                command,
                entrypoint_args,
                of: id.clone(),
                detach: false,
                env_file,
                privileged: false,
            },
            context,
        )
        .await
    };
    let result = tokio::select! {
        result = work => result,
        never = keep(&daemon, &id) => match never {},
    };
    // After an error, the leader removes it.
    drop(
        daemon
            .control()
            .remove_service(v1::RemoveServiceRequest { id })
            .await,
    );
    result
}

async fn create_job(
    request: v1::JobRequest,
    definition: Option<RunDefinition>,
    daemon: &Daemon,
) -> Result<v1::JobChanged, Error> {
    let Some(definition) = definition else {
        return Ok(daemon.jobs().create_run(request).await?.into_inner());
    };
    let run = v1::StackRun {
        spec: Some(definition.spec),
        service: request.service,
        detached: request.detached,
    };
    let request = v1::DeployStackRequest {
        stack: definition.stack,
        target: Some(Target::Run(run)),
        restore_secrets: false,
    };
    let send = async || -> Result<v1::DeployStackResponse, Error> {
        let response = daemon.stacks().deploy_stack(request.clone()).await;
        Ok(response?.into_inner())
    };
    let response = retry::when_overtaken(send).await?;
    response.run.ok_or_else(|| {
        Error::Failed("the leader has created no run; upgrade the managers".to_owned())
    })
}

async fn detach(
    args: Args,
    definition: Option<RunDefinition>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let (env, warnings) =
        crate::spec::env::collect(&args.env_file, &args.env, context.environment)?;
    context.out.warn(&warnings);
    let request = v1::JobRequest {
        service: args.service,
        detached: Some(v1::DetachedRun {
            command: args.command,
            env,
            user: args.user,
            workdir: args.workdir,
        }),
    };
    let daemon = context.connect().await?;
    let created = create_job(request, definition, &daemon).await?;
    let name = created.detached_name;
    context.out.note(format_args!(
        "`muster service ps {name}` shows its result, and `muster service logs {name}` its output"
    ));
    context.out.line(name)
}

async fn keep(daemon: &Daemon, id: &str) -> Infallible {
    loop {
        sleep(RUN_LEASE / 6).await;
        drop(
            daemon
                .jobs()
                .keep_run(v1::JobRequest {
                    service: id.to_owned(),
                    detached: None,
                })
                .await,
        );
    }
}

async fn started(daemon: &Daemon, id: &str, context: &mut Context<'_>) -> Result<(), Error> {
    let began = Instant::now();
    let mut progress = Progress::default();
    loop {
        let tasks = daemon
            .tasks(v1::ListTasksRequest {
                service_id: id.to_owned(),
                ..Default::default()
            })
            .await?;
        if let Some(task) = tasks.into_iter().max_by_key(|task| task.created_at) {
            let state = task.status.state;
            let why = task
                .status
                .error
                .or(task.waiting)
                .unwrap_or(task.status.message);
            if state >= TaskState::Running
                || task.node_id.is_none() && began.elapsed() > UNPLACED_MAX
            {
                progress.end(context.out);
                return if state == TaskState::Running {
                    Ok(())
                } else {
                    Err(Error::Failed(format!("the task cannot start: {why}")))
                };
            }
            if began.elapsed() > QUIET_TIME {
                progress.show(&why, context.out);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
