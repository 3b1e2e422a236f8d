//! The warning about a service whose tasks have not agreed on one primary.

use muster_types::problem::{Problem, ProblemCause, SubjectKind};

use super::task::TaskView;

/// `tasks` are those of one service.
#[must_use]
pub fn warning(tasks: &[TaskView]) -> Option<String> {
    let mut running: Vec<_> = tasks
        .iter()
        .filter(|task| task.is_active() && !task.is_lost())
        .collect();
    let name = &running.first()?.service_name;
    if running
        .iter()
        .any(|task| task.spec.container.checks.primary.is_none())
    {
        return None;
    }
    running.retain(|task| task.status.checks.primary_since.is_some());
    running.sort_by_key(|task| !task.is_primary);
    let cause = match running[..] {
        [] => ProblemCause::NoPrimary,
        [_] => return None,
        _ => ProblemCause::TwoPrimaries {
            tasks: running.into_iter().map(TaskView::name).collect(),
        },
    };
    let (reason, next) = Problem::new(SubjectKind::Service, name, cause).reason_and_next_step();
    Some(format!("service {name}: {reason}; {next}"))
}
