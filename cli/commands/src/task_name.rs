//! Finds tasks by what users type: the name or id of a task, or of its service.

use muster_proto::v1;
use muster_types::task_state::TaskState;
use tonic::Code;

use crate::{connect::Daemon, error::Error, view::TaskView};

/// Finds the present task of a slot by its name, such as `web.2`, or any task by its id or a unique
/// prefix of its id.
pub(crate) fn named<'a>(tasks: &'a [TaskView], name: &str) -> Result<Option<&'a TaskView>, Error> {
    let of_slot = tasks.iter().filter(|task| task.name() == name);
    if let Some(task) = of_slot.max_by_key(|task| (task.is_active(), task.created_at, &task.id)) {
        return Ok(Some(task));
    }
    let found: Vec<&TaskView> = tasks
        .iter()
        .filter(|task| task.id.starts_with(name))
        .collect();
    match found.as_slice() {
        [] => Ok(None),
        [task] => Ok(Some(task)),
        several => {
            let count = several.len();
            Err(Error::Failed(format!(
                "{count} tasks have an id that begins with {name}; write more of it"
            )))
        }
    }
}

/// Returns the running tasks that the name stands for: all of a service, or one task.
pub(crate) async fn running(daemon: &Daemon, name: &str) -> Result<Vec<TaskView>, Error> {
    let of_service = |service_id| v1::ListTasksRequest {
        service_id,
        node_id: String::new(),
    };
    let mut stopped_name = None;
    let (tasks, service) = match daemon.service(name).await {
        Ok(service) => {
            if service.spec.is_stopped() {
                stopped_name = Some(service.spec.name.clone());
            }
            (daemon.tasks(of_service(service.id)).await?, true)
        }
        Err(error) if error.code() == Some(Code::NotFound) => {
            let tasks = daemon.tasks(of_service(String::new())).await?;
            match named(&tasks, name)? {
                Some(task) => (vec![task.clone()], false),
                None => return Err(error),
            }
        }
        Err(error) => return Err(error),
    };
    let running: Vec<TaskView> = tasks.into_iter().filter(runs).collect();
    if running.is_empty() {
        if let Some(name) = stopped_name {
            return Err(Error::Failed(format!(
                "service {name} is stopped; start it with `muster start {name}`"
            )));
        }
        let what = if service { "no task of" } else { "task" };
        let verb = if service { "runs" } else { "does not run" };
        return Err(Error::Failed(format!(
            "{what} {name} {verb}; `muster service ps SERVICE` shows why"
        )));
    }
    Ok(running)
}

pub(crate) fn runs(task: &TaskView) -> bool {
    let has_begun = matches!(task.status.state, TaskState::Starting | TaskState::Running);
    has_begun && !task.node_is_down
}

/// Chooses among the tasks that stay: the primary, or else the first slot, and there the older task.
pub(crate) fn preferred(tasks: &[TaskView]) -> Option<&TaskView> {
    tasks.iter().min_by_key(|task| {
        (
            !task.is_active(),
            !task.is_primary,
            task.slot,
            task.created_at,
        )
    })
}

#[cfg(test)]
mod tests {
    use muster_types::task_state::DesiredState;

    use super::*;
    use crate::testing::objects;

    #[test]
    fn a_task_that_is_stopping_is_chosen_last() {
        let service = objects::service("--name web app:1");
        let mut tasks = ["a", "b"].map(|id| {
            TaskView::try_from(objects::task(&service, 1, id, v1::TaskState::Running)).unwrap()
        });
        tasks[0].desired = DesiredState::Shutdown;
        assert_eq!(preferred(&tasks).unwrap().id, tasks[1].id);
        assert_eq!(preferred(&tasks[..1]).unwrap().id, tasks[0].id);
    }

    #[test]
    fn the_primary_is_chosen_first() {
        let service = objects::service("--name db app:1");
        let mut tasks = [(1, "a"), (2, "b")].map(|(slot, id)| {
            TaskView::try_from(objects::task(&service, slot, id, v1::TaskState::Running)).unwrap()
        });
        assert_eq!(preferred(&tasks).unwrap().id, tasks[0].id);
        tasks[1].is_primary = true;
        assert_eq!(preferred(&tasks).unwrap().id, tasks[1].id);
    }
}
