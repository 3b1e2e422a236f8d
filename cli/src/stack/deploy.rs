//! `muster stack deploy`.

mod carry_out;
mod files;

use muster_compose::{Findings, Stack};
use muster_types::{parse::Quoted, task::Settings};

pub(super) use carry_out::remove;

use super::{
    files::{Caller, FileFlags, usable},
    plan::{self, ResolveImage, Wishes},
};
use crate::{context::Context, error::Error, registry::auth_flag::AuthFlag, spec::managers};

/// Deploy a stack from Compose files, or change it
///
/// The command first shows its plan. It creates secrets, configs and networks, then services in the
/// order of depends_on.
/// Unchanged services keep running. If a step fails, the same command continues from there.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack deploy -c compose.yml shop
  muster stack deploy -c compose.yml -c production.yml --prune shop
  muster stack deploy -c compose.yml --dry-run shop")]
pub struct Args {
    #[command(flatten)]
    pub files: FileFlags,
    /// Remove services, networks, secrets and configs of the stack that the files do not have
    #[arg(long)]
    pub prune: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Return once the last service is accepted, instead of waiting until all of them run
    ///
    /// A service that others depend on is waited for in any case. With --prune, so are all changed
    /// services before anything is removed, because their old tasks may still use it.
    #[arg(short, long)]
    pub detach: bool,
    /// Look up the digests of these images again (default changed; Swarm: always)
    #[arg(
        long,
        value_enum,
        default_value_t,
        hide_default_value = true,
        value_name = "IMAGES"
    )]
    pub resolve_image: ResolveImage,
    #[command(flatten)]
    pub auth: AuthFlag,
    /// Show only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
    /// Name of the stack
    #[arg(value_name = "STACK", help_heading = "Arguments")]
    pub stack: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let stack = read(&args, context)?;
    let daemon = context.connect().await?;
    let cluster = super::cluster(&daemon).await?;
    let services = stack.services.values();
    let mut settings = services.map(|service| service.spec.task.settings()).max();
    if stack.files.iter().any(|file| file.spec.has_placeholders) {
        settings = settings.max(Some(Settings::Applications));
    }
    managers::check_settings(&daemon, settings.unwrap_or_default()).await?;
    let wishes = Wishes {
        prunes: args.prune,
        resolves: args.resolve_image,
    };
    let mut plan = plan::plan(&stack, &cluster, wishes).map_err(refused)?;
    plan.notes
        .extend(plan::volumes::notes(&stack, &daemon).await?);
    if args.dry_run {
        return plan
            .lines()
            .iter()
            .try_for_each(|line| context.out.line(line));
    }
    if !args.quiet {
        plan.lines().iter().for_each(|line| context.out.note(line));
    }
    let specs = plan.services.iter().map(|step| &step.spec);
    let images = specs.map(|spec| spec.task.container.image.as_str());
    let credentials = args.auth.credentials(images, &daemon, context).await?;
    carry_out::run(plan, &args, &credentials, &daemon, context).await
}

/// Reads the files without a look at the cluster.
fn read(args: &Args, context: &mut Context<'_>) -> Result<Stack, Error> {
    check_name(&args.stack)?;
    let mut findings = Findings::default();
    let project = args
        .files
        .load(Some(&args.stack), context.surroundings, &mut findings);
    let mut stack = project.stack(&args.stack, &mut findings);
    stack.read_files(&Caller(context.surroundings), &mut findings);
    muster_compose::volumes::warn(&stack, &mut findings);
    usable(&findings, context.out)?;
    Ok(stack)
}

/// Checks a name that becomes the beginning of other names.
pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    if name.bytes().all(is_inner) && name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "a stack cannot be called {}; use letters, digits, - and _, with a letter or digit at the start",
        Quoted(name)
    )))
}

fn refused(refusals: Vec<String>) -> Error {
    Error::Failed(match refusals.as_slice() {
        [only] => format!("nothing was changed: {only}"),
        _ => format!("nothing was changed:\n  {}", refusals.join("\n  ")),
    })
}

/// Names everything that a failed deployment has done, and the way on.
fn stopped(error: &Error, done: &[String], plan_is_for: &str) -> Error {
    let done = match done {
        [] => "nothing was changed before".to_owned(),
        _ => format!("done before: {}", done.join(", ")),
    };
    Error::Failed(format!(
        "{error}\nthe deployment of {plan_is_for} has stopped there ({done}); run the same command again to go on from \
         there"
    ))
}
