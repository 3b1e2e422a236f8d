//! Selects the tasks whose logs a caller requests. Pure.

use std::collections::BTreeSet;

use muster_core::{apply::TouchedObjects, services::runs, state::State};
use muster_types::{
    id::{ServiceId, TaskId},
    service::STACK_LABEL,
    task::Task,
};

/// Tasks whose logs are requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogScope {
    Task(ServiceId, TaskId),
    Service(ServiceId),
    Stack {
        name: String,
        /// Names of the selected services. Empty selects all.
        services: BTreeSet<String>,
    },
}

impl LogScope {
    pub(super) fn service_ids(&self, state: &State) -> Vec<ServiceId> {
        match self {
            LogScope::Task(service, _) | LogScope::Service(service) => vec![*service],
            LogScope::Stack { name, services } => state
                .services()
                .filter(|service| service.spec.labels.get(STACK_LABEL) == Some(name))
                .filter(|service| services.is_empty() || services.contains(&service.spec.name))
                .map(|service| service.id)
                .collect(),
        }
    }

    /// Returns whether a service of the scope exists.
    pub(crate) fn has_service(&self, state: &State) -> bool {
        let mut ids = self.service_ids(state).into_iter();
        ids.any(|id| state.service(id).is_some())
    }

    pub(super) fn tasks<'a>(&self, state: &'a State) -> Vec<&'a Task> {
        let ids = self.service_ids(state).into_iter();
        let ids: BTreeSet<_> = ids
            .flat_map(|id| runs::hooks(state, id).chain([id]))
            .collect();
        let ids = ids.into_iter();
        ids.flat_map(|id| state.tasks_of_service(id))
            .filter(|task| self.only_task().is_none_or(|id| id == task.id))
            .collect()
    }

    pub(super) fn only_task(&self) -> Option<TaskId> {
        match self {
            LogScope::Task(_, task) => Some(*task),
            LogScope::Service(_) | LogScope::Stack { .. } => None,
        }
    }

    /// Returns whether the change may have altered the tasks of the scope.
    pub(super) fn is_affected_by(&self, touched: &TouchedObjects) -> bool {
        match self {
            LogScope::Task(service, _) | LogScope::Service(service) => {
                touched.services.contains(service)
            }
            // Any service may have joined the stack.
            LogScope::Stack { .. } => !touched.services.is_empty(),
        }
    }

    /// Returns the command group that shows the tasks of the scope.
    pub(super) fn noun(&self) -> &'static str {
        match self {
            LogScope::Task(..) | LogScope::Service(_) => "service",
            LogScope::Stack { .. } => "stack",
        }
    }
}
