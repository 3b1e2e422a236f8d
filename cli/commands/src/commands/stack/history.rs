//! `muster stack history` lists the revisions of a stack, oldest first.
//!
//! Only the default table shortens its cells. Every other format has the full values.

use muster_proto::v1::{
    self,
    stack_revision::{Cause, Status},
};
use muster_types::{pin::short_digest, time::Timestamp};

use super::objects;
use crate::{
    commands::project::current::stack_name,
    context::Context,
    error::Error,
    format::{
        list::{self, Column, List, ListFlags},
        text::{self, ago, listed},
    },
};

/// List the revisions of a stack
///
/// A stack keeps its last ten revisions. `muster stack rollback` returns to one of them.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack history shop
  muster stack history --format '{{.Revision}} {{.Images}}' shop")]
pub struct Args {
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show all changed services, all digests and whole errors
    #[arg(long)]
    pub no_trunc: bool,
    /// Name of the stack (default: the project of this directory)
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
}

const COLUMNS: &[Column] = &[
    Column::new("Revision", "REVISION"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("Cause", "CAUSE"),
    Column::new("Status", "STATUS"),
    Column::new("Changed", "CHANGED"),
    Column::new("Author", "AUTHOR"),
    Column::new("Digests", "DIGESTS"),
    Column::new("Error", "ERROR"),
    Column::on_request("Images", "IMAGES"),
];

/// Position of the cause in [`COLUMNS`].
const CAUSE_COLUMN: usize = 2;
/// Maximum number of changed services in a cell of the default table.
const CHANGED_MAX: usize = 4;
/// Maximum number of digests in a cell of the default table.
const DIGESTS_MAX: usize = 2;
/// Maximum length of an error in the default table.
const ERROR_CHARS_MAX: usize = 60;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let name = &stack_name(args.stack.clone(), context)?;
    super::deploy::check_name(name)?;
    let daemon = context.connect().await?;
    let history = objects::revisions(&daemon, name).await?.pop();
    let revisions = history.unwrap_or_default().revisions;
    if revisions.is_empty() {
        let objects = objects::all(&daemon).await?;
        if !objects.iter().any(|object| object.stack == *name) {
            return Err(super::no_such_stack(name));
        }
        context.out.note(format_args!(
            "stack {name} has no revisions yet, because another client or an earlier version \
             deployed it; the next `muster stack deploy` takes it over"
        ));
    }
    let services = objects::services(&daemon).await?;
    let has_undecided_canaries = services.iter().any(|service| {
        muster_types::stack::owner(&service.spec.labels) == Some(name)
            && service.undecided_canaries().is_some()
    });
    let undecided_revision = match revisions.last() {
        Some(latest) if has_undecided_canaries && latest.status() == Status::Deployed => {
            Some(latest.number)
        }
        Some(_) | None => None,
    };

    let now = context.environment.now();
    let mut full_rows = Vec::new();
    let mut table = vec![list::in_table(COLUMNS, list::titles(COLUMNS))];
    let mut previous = None;
    for revision in &revisions {
        let cells = |is_short| row(name, revision, previous, undecided_revision, now, is_short);
        table.push(list::in_table(COLUMNS, cells(!args.no_trunc)));
        let mut full_row = cells(false);
        if revision.cause() == Cause::Takeover {
            // Scripts know the cause by this word.
            full_row[CAUSE_COLUMN] = "takeover".to_owned();
        }
        full_rows.push(full_row);
        previous = Some(revision);
    }
    let creations = revisions.iter().map(|revision| Some(revision.created_at));
    let last_pushes = revisions.iter().map(|revision| {
        let images = revision.digests.values();
        images.filter_map(|image| image.pushed_at).max()
    });
    let list = List::new(COLUMNS, full_rows)
        .with_table(table)
        .with_unix_times("CreatedAt", creations)
        .with_unix_times("DigestsLastPush", last_pushes);
    args.shape.print(&list, context.out)?;
    let mut causes = revisions.iter().map(v1::StackRevision::cause);
    if args.shape.is_default_table() && causes.any(|cause| cause == Cause::Takeover) {
        context.out.note(
            "a revision of other commands records what had changed between deployments, such as by `muster secret \
             update`; `muster audit` shows who ran them",
        );
    }
    Ok(())
}

pub fn status(revision: &v1::StackRevision) -> &'static str {
    match revision.status() {
        Status::Deploying => "deploying",
        Status::Deployed if revision.failure.is_some() => "route failed",
        Status::Deployed => "deployed",
        Status::Failed => "failed",
        Status::RollingBack => "rolling back",
        Status::RolledBack => "rolled back",
        Status::RollbackFailed => "rollback failed",
        Status::Cancelled => "cancelled",
        Status::Unspecified => "unknown",
    }
}

/// Returns the cells of a revision, in the order of [`COLUMNS`]. `undecided_revision` is the number of the revision
/// whose canaries have no verdict yet, if there is one.
fn row(
    stack: &str,
    revision: &v1::StackRevision,
    previous: Option<&v1::StackRevision>,
    undecided_revision: Option<u64>,
    now: Timestamp,
    is_short: bool,
) -> Vec<String> {
    let status = if undecided_revision == Some(revision.number) {
        "no verdict"
    } else {
        status(revision)
    };
    let changed = if is_short {
        short_changed_services(stack, revision)
    } else {
        revision.changed.join(", ")
    };
    let digests = if is_short {
        short_digests(stack, revision, previous, now)
    } else {
        full_digests(revision, now)
    };
    let failure = revision.failure.as_ref();
    let mut error = text::one_line(failure.map_or("", |failure| &failure.summary));
    if is_short {
        error = text::cut(&error, ERROR_CHARS_MAX);
    }
    vec![
        revision.number.to_string(),
        ago(Timestamp::from_millis(revision.created_at), now),
        cause(revision),
        status.to_owned(),
        changed,
        text::one_line(&revision.author),
        digests,
        error,
        text::labels(&revision.images),
    ]
}

fn short_changed_services(stack: &str, revision: &v1::StackRevision) -> String {
    let names: Vec<String> = revision
        .changed
        .iter()
        .map(|service| without_stack_prefix(stack, service).to_owned())
        .collect();
    listed(&names, CHANGED_MAX)
}

/// Lists only the digests that differ from those of the `previous` revision.
fn short_digests(
    stack: &str,
    revision: &v1::StackRevision,
    previous: Option<&v1::StackRevision>,
    now: Timestamp,
) -> String {
    let mut entries = Vec::new();
    for (service, image) in &revision.digests {
        if previous.is_some_and(|previous| previous.digests.get(service) == Some(image)) {
            continue;
        }
        let service = without_stack_prefix(stack, service);
        entries.push(digest_entry(
            service,
            short_digest(&image.digest),
            image.pushed_at,
            now,
        ));
    }
    listed(&entries, DIGESTS_MAX)
}

fn full_digests(revision: &v1::StackRevision, now: Timestamp) -> String {
    let entries: Vec<String> = revision
        .digests
        .iter()
        .map(|(service, image)| digest_entry(service, &image.digest, image.pushed_at, now))
        .collect();
    entries.join(", ")
}

/// Returns `SERVICE=DIGEST`, followed by the age of the image if it was pushed to the cluster.
fn digest_entry(service: &str, digest: &str, pushed_at: Option<u64>, now: Timestamp) -> String {
    match pushed_at {
        Some(millis) => {
            let age = ago(Timestamp::from_millis(millis), now);
            format!("{service}={digest} (pushed {age})")
        }
        None => format!("{service}={digest}"),
    }
}

fn without_stack_prefix<'a>(stack: &str, service: &'a str) -> &'a str {
    let prefix = format!("{stack}_");
    service.strip_prefix(&prefix).unwrap_or(service)
}

pub fn cause(revision: &v1::StackRevision) -> String {
    match revision.cause() {
        Cause::Deploy => "deploy".to_owned(),
        Cause::Rollback => format!("rollback to {}", revision.rollback_to),
        Cause::Takeover => "other commands".to_owned(),
        Cause::Unspecified => "unknown".to_owned(),
    }
}
