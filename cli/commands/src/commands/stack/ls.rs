//! `muster stack ls`.

use std::collections::BTreeMap;

use muster_proto::v1::{self, stack_revision::Status};
use muster_types::{problem::ProblemCause, show::counted};
use tonic::Code;

use super::{
    history,
    objects::{self, ObjectKind},
};
use crate::{
    commands::status,
    context::Context,
    error::Error,
    format::list::{Column, List, ListFlags},
};

/// List stacks with their health
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack ls
  muster stack ls --format '{{.Name}} {{.Services}}'")]
pub struct Args {
    #[command(flatten)]
    pub shape: ListFlags,
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Services", "SERVICES"),
    Column::new("Revision", "REVISION"),
    Column::new("Health", "HEALTH"),
];

#[derive(Debug, Default)]
struct StackRow {
    services: usize,
    is_held: bool,
    problems: usize,
    latest: Option<v1::StackRevision>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut stacks: BTreeMap<String, StackRow> = BTreeMap::new();
    // A deployment that stopped early may have left no service.
    for object in objects::all(&daemon).await? {
        if object.kind == ObjectKind::RotatedSecret {
            continue;
        }
        let row = stacks.entry(object.stack).or_default();
        if let ObjectKind::Service { is_held, .. } = object.kind {
            row.services += 1;
            row.is_held |= is_held;
        }
    }
    for mut stack in objects::revisions(&daemon, "").await? {
        stacks.entry(stack.name).or_default().latest = stack.revisions.pop();
    }
    let problems = match status::problems(&daemon).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => None,
        other => Some(other?),
    };
    // These two stand in for a list that could not be read.
    let problems = problems.filter(|problems| {
        !problems.iter().any(|problem| {
            matches!(
                problem.cause,
                ProblemCause::NoLeader { .. } | ProblemCause::ManagerLocked
            )
        })
    });
    for stack in problems
        .iter()
        .flatten()
        .filter_map(|problem| problem.stack.as_ref())
    {
        if let Some(row) = stacks.get_mut(stack) {
            row.problems += 1;
        }
    }
    let has_problems = stacks.values().any(|stack| stack.problems > 0);
    let rows = stacks.into_iter().map(|(name, stack)| {
        let revision = stack
            .latest
            .as_ref()
            .map(|latest| latest.number.to_string());
        let health = stack.health(problems.is_some());
        vec![
            name,
            stack.services.to_string(),
            revision.unwrap_or_default(),
            health,
        ]
    });
    args.shape
        .print(&List::new(COLUMNS, rows.collect()), context.out)?;
    if has_problems && args.shape.is_default_table() {
        context.out.note("`muster status` explains the problems");
    }
    Ok(())
}

impl StackRow {
    /// The problems are unknown without a leader, or under one of an earlier version.
    fn health(&self, knows_problems: bool) -> String {
        let latest = self.latest.as_ref();
        let active = latest
            .filter(|latest| matches!(latest.status(), Status::Deploying | Status::RollingBack));
        match (active, self.problems) {
            (Some(active), _) => history::status(active).to_owned(),
            (None, 0) if self.is_held => "waits for its switch".to_owned(),
            (None, 0) if knows_problems => "healthy".to_owned(),
            (None, 0) => "unknown".to_owned(),
            (None, count) => counted(count, "problem"),
        }
    }
}
