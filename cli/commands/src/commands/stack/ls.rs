//! `muster stack ls` lists the stacks with their latest revision, their health and their home.
//!
//! A stack is listed if it has a revision or any object. A secret with content from `muster secret update` does not
//! count, because it outlives its stack.

use std::collections::BTreeMap;

use muster_proto::v1::{self, stack_revision::Status};
use muster_types::{
    problem::{Problem, ProblemCause},
    show::counted,
};

use super::{
    history,
    objects::{self, ObjectKind},
    relocate,
};
use crate::{
    commands::status,
    context::Context,
    error::Error,
    format::list::{Column, List, ListFlags},
};

/// List stacks with their health and their home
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
    Column::new("Home", "HOME"),
];

#[derive(Debug, Default)]
struct StackRow {
    services: usize,
    /// A service of the stack waits for `muster import switch`.
    is_held: bool,
    problems: usize,
    latest_revision: Option<v1::StackRevision>,
    home: v1::StackHome,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let (objects, histories, problems) = tokio::join!(
        objects::all(&daemon),
        objects::revisions(&daemon, ""),
        status::problems(&daemon)
    );
    let mut stacks: BTreeMap<String, StackRow> = BTreeMap::new();
    // A deployment that stopped early may have left no service.
    for object in objects? {
        if object.kind == ObjectKind::RotatedSecret {
            continue;
        }
        let row = stacks.entry(object.stack).or_default();
        if let ObjectKind::Service { is_held, .. } = object.kind {
            row.services += 1;
            row.is_held |= is_held;
        }
    }
    for mut stack in histories? {
        let row = stacks.entry(stack.name).or_default();
        row.latest_revision = stack.revisions.pop();
        row.home = stack.home.unwrap_or_default();
    }
    let problems = problems?;
    let knows_problems = !problems.iter().any(hides_other_problems);
    if knows_problems {
        for problem in &problems {
            if let Some(stack) = &problem.stack
                && let Some(row) = stacks.get_mut(stack)
            {
                row.problems += 1;
            }
        }
    }
    let has_problems = stacks.values().any(|stack| stack.problems > 0);
    let rows = stacks
        .into_iter()
        .map(|(name, stack)| stack.cells(name, knows_problems))
        .collect();
    args.shape.print(&List::new(COLUMNS, rows), context.out)?;
    if has_problems && args.shape.is_default_table() {
        context.out.note("`muster status` explains the problems");
    }
    Ok(())
}

/// Returns whether the problem is reported in place of the cluster's list of problems, which could not be read.
fn hides_other_problems(problem: &Problem) -> bool {
    matches!(
        problem.cause,
        ProblemCause::NoLeader { .. } | ProblemCause::ManagerLocked
    )
}

impl StackRow {
    /// Returns the cells of the row, in the order of [`COLUMNS`].
    fn cells(&self, name: String, knows_problems: bool) -> Vec<String> {
        let revision_number = match &self.latest_revision {
            Some(revision) => revision.number.to_string(),
            None => String::new(),
        };
        vec![
            name,
            self.services.to_string(),
            revision_number,
            self.health(knows_problems),
            self.home_cell(),
        ]
    }

    fn home_cell(&self) -> String {
        let node = &self.home.node;
        match relocate::active_move(&self.home) {
            Some(active) => format!("moving to {}", active.node),
            None if self.home.apart.is_empty() => node.clone(),
            None => format!("{node} (scattered)"),
        }
    }

    /// Returns the cell of the column `HEALTH`. The problems are unknown without a leader, or on a locked manager.
    fn health(&self, knows_problems: bool) -> String {
        if let Some(revision) = &self.latest_revision
            && matches!(revision.status(), Status::Deploying | Status::RollingBack)
        {
            history::status(revision).to_owned()
        } else if self.problems > 0 {
            counted(self.problems, "problem")
        } else if self.is_held {
            "waits for its switch".to_owned()
        } else if knows_problems {
            "healthy".to_owned()
        } else {
            "unknown".to_owned()
        }
    }
}
