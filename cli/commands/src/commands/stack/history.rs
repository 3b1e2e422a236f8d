//! `muster stack history`.

use muster_proto::v1::{
    self,
    stack_revision::{Cause, Status},
};
use muster_types::{pin::short_digest, time::Timestamp};

use super::objects;
use crate::{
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
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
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

/// Limits of a cell in the table for people.
const CHANGED_MAX: usize = 4;
const DIGESTS_MAX: usize = 2;
const ERROR_CHARS_MAX: usize = 60;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    super::deploy::check_name(&args.stack)?;
    let name = &args.stack;
    let daemon = context.connect().await?;
    let stack = objects::revisions(&daemon, name)
        .await?
        .pop()
        .unwrap_or_default();
    if stack.revisions.is_empty() {
        if !objects::all(&daemon)
            .await?
            .iter()
            .any(|object| object.stack == *name)
        {
            return Err(super::missing(name));
        }
        context.out.note(format_args!(
            "stack {name} has no revisions yet, because another client or an earlier version \
             deployed it; the next `muster stack deploy` takes it over"
        ));
    }
    let services = objects::services(&daemon).await?;
    let has_undecided = services.iter().any(|service| {
        muster_types::stack::owner(&service.spec.labels) == Some(name)
            && service.undecided_canaries().is_some()
    });
    let latest = stack
        .revisions
        .last()
        .filter(|one| has_undecided && one.status() == Status::Deployed);
    let undecided = latest.map(|one| one.number);
    let now = context.environment.now();
    let rows = |is_short| {
        let earlier = std::iter::once(None).chain(stack.revisions.iter().map(Some));
        let pairs = stack.revisions.iter().zip(earlier);
        pairs.map(move |(one, earlier)| row(name, one, earlier, undecided, now, is_short))
    };
    let table = rows(!args.no_trunc).map(|row| list::in_table(COLUMNS, row));
    let table = std::iter::once(list::in_table(COLUMNS, list::titles(COLUMNS))).chain(table);
    let list = List::new(COLUMNS, rows(false).collect()).with_table(table.collect());
    args.shape.print(&list, context.out)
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

/// The short form has only the digests that differ from the revision before.
fn row(
    stack: &str,
    revision: &v1::StackRevision,
    earlier: Option<&v1::StackRevision>,
    undecided: Option<u64>,
    now: Timestamp,
    is_short: bool,
) -> Vec<String> {
    let failure = revision.failure.as_ref();
    let error = text::one_line(failure.map_or("", |failure| &failure.summary));
    let digest = |name: &str, digest: &str, pushed_at: Option<u64>| {
        let pushed = pushed_at.map(|time| ago(Timestamp::from_millis(time), now));
        let pushed = pushed.map(|age| format!(" (pushed {age})"));
        format!("{name}={digest}{}", pushed.unwrap_or_default())
    };
    let digests = revision.digests.iter();
    let (changed, digests, error) = if is_short {
        let prefix = format!("{stack}_");
        let short = |name: &String| name.strip_prefix(&prefix).unwrap_or(name).to_owned();
        let names: Vec<String> = revision.changed.iter().map(short).collect();
        let new = digests
            .filter(|(name, one)| earlier.is_none_or(|old| old.digests.get(*name) != Some(*one)))
            .map(|(name, one)| digest(&short(name), short_digest(&one.digest), one.pushed_at));
        (
            listed(&names, CHANGED_MAX),
            listed(&new.into_iter().collect::<Vec<_>>(), DIGESTS_MAX),
            text::cut(&error, ERROR_CHARS_MAX),
        )
    } else {
        let all = digests.map(|(name, one)| digest(name, &one.digest, one.pushed_at));
        let digests = all.into_iter().collect::<Vec<_>>().join(", ");
        (revision.changed.join(", "), digests, error)
    };
    vec![
        revision.number.to_string(),
        ago(Timestamp::from_millis(revision.created_at), now),
        cause(revision),
        if undecided == Some(revision.number) {
            "no verdict"
        } else {
            status(revision)
        }
        .to_owned(),
        changed,
        text::one_line(&revision.author),
        digests,
        error,
        text::labels(&revision.images),
    ]
}

pub fn cause(revision: &v1::StackRevision) -> String {
    match revision.cause() {
        Cause::Deploy => "deploy".to_owned(),
        Cause::Rollback => format!("rollback to {}", revision.rollback_to),
        Cause::Takeover => "takeover".to_owned(),
        Cause::Unspecified => "unknown".to_owned(),
    }
}
