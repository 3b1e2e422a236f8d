//! The command line of `muster exec`, which adds short names and Compose's flags to [`exec`].

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use muster_types::service::REPLICAS_MAX;

use super::{ProjectFlags, names};
use crate::{commands::exec, context::Context, error::Error, flags};

/// Run a command in a running container
///
/// The container can run on any node. The command gets SIGHUP if this command exits first, for example
/// because its connection breaks. The exit code is that of the command.
///
/// With the short name of a project's service, the defaults are those of `docker compose exec`: the input is
/// connected, and at a terminal the command gets a terminal too. With any other name, they are those of `docker exec`.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(after_help = "Examples:
  muster exec web sh                           in a project: a shell in a task of web
  muster exec -T db psql -U shop < dump.sql    with a file as its input
  muster exec -it shop_web sh                  anywhere, by the full name
  muster exec web.2 cat /etc/hosts             the current task of a slot
  muster exec --detach 7mzo4ftgsb3q /app/reload")]
pub struct Args {
    #[command(flatten)]
    pub exec: exec::Args,
    /// Give the command no terminal, and connect its standard input
    #[arg(short = 'T', long, alias = "no-TTY")]
    pub no_tty: bool,
    /// Slot of the replica
    #[arg(long, value_name = "N", value_parser = flags::whole(1..=REPLICAS_MAX))]
    pub index: Option<u32>,
    /// Compose file of the project
    #[arg(short, long, value_name = "PATH")]
    pub file: Vec<PathBuf>,
    /// Name of the project
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// The flags before the command's name. After it, `--env-file` is for the command in the container.
    #[arg(skip)]
    pub project: ProjectFlags,
    /// The line has `--interactive`, which may be `--interactive=false`.
    #[arg(skip)]
    pub has_chosen_input: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let mut exec = args.exec;
    flags::apart(("--no-tty", args.no_tty), &[("--tty", exec.tty)])?;
    exec.check()?;
    let mut project = ProjectFlags {
        file: args.file,
        project_name: args.project_name,
        ..ProjectFlags::default()
    };
    project.add_leading(args.project);
    let daemon = context.connect().await?;
    let target = names::full_name(&project, &exec.of, &daemon, context).await?;
    exec.of = match args.index {
        Some(slot) => format!("{}.{slot}", target.name),
        None => target.name,
    };
    if (target.was_short || args.no_tty) && !exec.detach {
        exec.interactive |= !args.has_chosen_input;
        exec.tty |= !args.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal();
    }
    exec::run_on(&daemon, exec, context).await
}
