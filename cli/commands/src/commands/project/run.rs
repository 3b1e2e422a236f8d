//! `muster run` runs a one-off command with the definition of a project's service.
//!
//! It deploys what the service needs, as `muster up SERVICE` would but without starting the service. The command then
//! runs through `muster service run`.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use muster_compose::{Findings, Project};
use muster_types::{
    container::ContainerSpec,
    parse::{self, EnvEntry, QuotedInput},
    service::ServiceSpec,
};

use super::{
    ProjectFlags, names,
    selection::{Purpose, SelectionFlags},
    up::{self, PullPolicy},
};
use crate::{
    commands::{
        registry::auth_flag::AuthFlag,
        service::{self, run::RunDefinition},
        stack::objects,
    },
    context::Context,
    error::Error,
    flags::apart,
};

/// Run a command once, with the image, volumes and networks of a project's service
///
/// The service's dependencies are started first. The service itself is neither started nor replaced, and need not be
/// deployed yet. The run has the settings of the files, even if the deployed service has others.
///
/// The command goes to the service's entrypoint; without one, the service's own command runs. The exit code is
/// that of the command.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster run --rm web rails db:setup
  muster run --no-deps --entrypoint sh web
  muster run -T db pg_dump -h db shop > dump.sql")]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Print the name of the job and return; it stays until `muster service rm`
    #[arg(short, long)]
    detach: bool,
    /// Remove the task when the command exits, which is the default
    #[arg(long)]
    rm: bool,
    /// Set an environment variable; KEY takes the value from your environment
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::env)]
    env: Vec<EnvEntry>,
    /// Read environment variables for the command from a file
    #[arg(long, value_name = "PATH")]
    env_from_file: Vec<PathBuf>,
    /// Run as this user
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
    /// Run this in place of the entrypoint of the service or its image
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// Give the command no terminal (default: it gets one if the standard input and output are terminals)
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Give the command a terminal
    #[arg(short, long, hide = true)]
    tty: bool,
    /// Pass the standard input to the command (default true)
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    interactive: Option<bool>,
    /// Start no dependencies
    #[arg(long)]
    no_deps: bool,
    /// Also build the images that running services use
    #[arg(long)]
    build: bool,
    /// Build no images, and use those of the last build
    #[arg(long)]
    no_build: bool,
    /// Look up these tags in their registries
    #[arg(long, value_enum, default_value_t, value_name = "IMAGES")]
    pull: PullPolicy,
    /// Remove the services of the stack that the files do not have
    #[arg(long, visible_alias = "prune")]
    remove_orphans: bool,
    /// Start even if data of Docker Compose on these nodes cannot be found or used
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    assume_empty: Vec<String>,
    /// Show only warnings, errors and the command's output
    #[arg(short, long)]
    quiet: bool,
    /// Show no progress of pulls, which is the default
    #[arg(long, hide = true)]
    pub quiet_pull: bool,
    #[command(flatten)]
    auth: AuthFlag,
    /// The service, then the command and its arguments; flags after the service go to the command
    #[arg(
        required = true,
        trailing_var_arg = true,
        num_args = 1..,
        value_name = "SERVICE",
        help_heading = "Arguments"
    )]
    service_and_command: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    check_flags(&args)?;
    let (name, command) = match args.service_and_command.as_slice() {
        [name, dashes, command @ ..] if dashes == "--" => (name, command),
        [name, command @ ..] => (name, command),
        [] => return Err(Error::Usage("no service is named; name one".to_owned())),
    };
    let entrypoint = match &args.entrypoint {
        Some(text) => Some(muster_compose::words::split(text).map_err(Error::Usage)?),
        None => None,
    };
    if entrypoint.as_ref().is_some_and(Vec::is_empty) && command.is_empty() {
        return Err(no_command());
    }
    let (spec, definition) = provide_service(&args, name, context).await?;
    let container = match &definition {
        Some(definition) => &definition.container,
        None => &spec.task.container,
    };
    let with_entrypoint = entrypoint.is_none();
    let command = match entrypoint {
        Some(entrypoint) => [entrypoint.as_slice(), command].concat(),
        None if command.is_empty() => own_command(container)?,
        None => command.to_vec(),
    };
    let interactive = !args.detach && args.interactive.unwrap_or(true);
    // A terminal would mix the command's errors into redirected output, and change its line ends.
    let is_at_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let tty = !args.detach && !args.no_tty && (args.tty || is_at_terminal);
    let run = service::run::Args {
        detach: args.detach,
        with_entrypoint,
        interactive,
        tty,
        env: args.env,
        env_file: args.env_from_file,
        user: args.user,
        workdir: args.workdir,
        service: spec.name,
        command,
    };
    service::run::run_with(run, definition, context).await
}

fn check_flags(args: &Args) -> Result<(), Error> {
    apart(("--no-build", args.no_build), &[("--build", args.build)])?;
    apart(("--no-tty", args.no_tty), &[("--tty", args.tty)])?;
    let attached_only = [
        ("--rm", args.rm),
        ("--entrypoint", args.entrypoint.is_some()),
    ];
    apart(("--detach", args.detach), &attached_only)?;
    if args.tty && !args.detach && args.interactive != Some(false) && !io::stdin().is_terminal() {
        return Err(Error::Usage(
            "--tty needs a terminal as the standard input; leave it out here".to_owned(),
        ));
    }
    // `docker compose run -p` publishes a port. Taking that for a name would deploy a second copy of the project.
    if let Some(name) = &args.project.project_name
        && (name.contains(':') || name.split('-').all(|part| part.parse::<u16>().is_ok()))
    {
        return Err(Error::Usage(format!(
            "-p names the project, and {} looks like a port; a run publishes no ports, but `muster port-forward` \
             reaches its task, and COMPOSE_PROJECT_NAME takes any name",
            QuotedInput(name)
        )));
    }
    Ok(())
}

/// Deploys what the service with this key or full name needs, and returns its deployed spec. The definition is
/// returned too if the files may have another one.
async fn provide_service(
    args: &Args,
    name: &str,
    context: &mut Context<'_>,
) -> Result<(ServiceSpec, Option<RunDefinition>), Error> {
    let up_args = up::Args {
        project: args.project.clone(),
        selection: SelectionFlags {
            services: vec![name.to_owned()],
            no_deps: args.no_deps,
            ..SelectionFlags::default()
        },
        no_build: args.no_build,
        pull: args.pull,
        remove_orphans: args.remove_orphans,
        assume_empty: args.assume_empty.clone(),
        quiet: args.quiet,
        auth: args.auth,
        ..up::Args::default()
    };
    let selection = up_args.selection.selection();
    let mut findings = Findings::default();
    let project = args
        .project
        .load_selected(selection, context.environment, &mut findings)?;
    let stack = project.compose_name.clone();
    let key = project.service_key(name).unwrap_or(name).to_owned();
    let definition = if is_named_without_files(&args.project, &project, &findings) {
        if args.build || args.remove_orphans || args.pull != PullPolicy::Missing {
            return Err(Error::Usage(
                "--build, --pull and --remove-orphans need the project's files; change to their directory, or name \
                 them with -f"
                    .to_owned(),
            ));
        }
        None
    } else {
        let purpose = Purpose::Run {
            rebuilds: args.build,
        };
        up::deploy(up_args, purpose, project, findings, context).await?
    };
    let daemon = context.connect().await?;
    let services = objects::services(&daemon).await?;
    if let Some(service) = names::find_in_stack(&services, &stack, &key) {
        return Ok((service.spec.clone(), definition));
    }
    Err(Error::Failed(format!(
        "stack {stack} has no service {}; `muster stack services {stack}` lists the deployed ones, and the others \
         run from the project's directory",
        QuotedInput(name)
    )))
}

/// Returns whether `-p` names the project, and the search has found no Compose file. A file that is broken has a
/// finding with its name.
fn is_named_without_files(flags: &ProjectFlags, project: &Project, findings: &Findings) -> bool {
    flags.project_name.is_some()
        && flags.file.is_empty()
        && findings.has_errors()
        && project.service_keys().next().is_none()
        && findings
            .list()
            .iter()
            .all(|finding| finding.file.is_empty())
}

/// Returns the arguments that the service gives its entrypoint. Without any, the image's command runs.
fn own_command(container: &ContainerSpec) -> Result<Vec<String>, Error> {
    if container.clears_entrypoint() && container.args.is_empty() {
        return Err(no_command());
    }
    Ok(container.args.clone())
}

fn no_command() -> Error {
    Error::Usage(
        "there is neither an entrypoint nor a command; write one after the service".to_owned(),
    )
}
