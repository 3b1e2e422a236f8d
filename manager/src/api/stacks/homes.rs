//! Begins the move of a stack, and shows its home. The leader carries the move out with the deployments.

use muster_core::{
    cluster::liveness::ClusterView,
    command::Command,
    plan::schedule::home,
    state::State,
    volumes::{homes::Application, node_name, operations::stack_moves},
};
use muster_proto::v1::{self, stack_move::Step};
use muster_types::{
    home::{MoveStep, StackMove},
    stack::Stack,
    task::Task,
};
use tonic::Status;

use super::{StacksApi, admission};
use crate::api::handling::{
    lookup,
    request::{Repetition, RequestContext},
};

/// Maximum number of names in a list of a response.
const NAMES_MAX: usize = 100;

impl StacksApi {
    pub(super) async fn begin_move(
        &self,
        context: RequestContext,
        request: v1::MoveStackRequest,
    ) -> Result<v1::MoveStackResponse, Status> {
        admission::check_name(&request.stack)?;
        self.handle.state_with_known_nodes().await?;
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let stack = state.stack(&request.stack).ok_or_else(|| {
                Status::not_found(format!(
                    "there is no stack {} that `muster up` or `muster stack deploy` has deployed; \
                     `muster stack ls` lists the stacks",
                    request.stack
                ))
            })?;
            let to = lookup::node_id(state, &request.node)?;
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            stack_moves::begin(view, stack, to)
                .map_err(|error| Status::failed_precondition(error.to_string()))
        };
        let version = match self.handle.inspect(context.first(), inspect)? {
            Repetition::Done(version) => version,
            Repetition::New(command) => {
                let command = Command::Stack(command);
                self.handle.propose(context.first(), command).await?
            }
        };
        self.handle.deployments.notify_one();
        Ok(v1::MoveStackResponse { id: version.0 })
    }

    pub(super) fn add_homes(&self, stacks: &mut [v1::Stack]) {
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        self.handle.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            for shown in stacks {
                shown.home = state.stack(&shown.name).map(|stack| show_home(view, stack));
            }
        });
    }
}

fn show_home(view: ClusterView<'_>, stack: &Stack) -> v1::StackHome {
    let state = view.state;
    let application = Application::of(state, stack);
    let latest_move = stack.latest_move.as_ref();
    let mut shown = v1::StackHome {
        latest_move: latest_move.map(|latest_move| show_move(state, stack, latest_move)),
        ..v1::StackHome::default()
    };
    if let Some(node) = home::node(view, &application) {
        shown.node = node_name(state, node);
        shown.apart = stack_moves::apart_from(view, &application, node);
        shown.apart.truncate(NAMES_MAX);
        shown.elsewhere = stack_moves::tasks_elsewhere(state, &application, node);
        shown.elsewhere.truncate(NAMES_MAX);
    }
    shown
}

fn show_move(state: &State, stack: &Stack, stack_move: &StackMove) -> v1::StackMove {
    let awaited = stack_moves::awaited_tasks(state, stack, stack_move);
    let mut awaited_tasks: Vec<String> = awaited.into_iter().map(Task::name).collect();
    awaited_tasks.dedup();
    awaited_tasks.truncate(NAMES_MAX);
    let mut shown = v1::StackMove {
        id: stack_move.id.0,
        node: node_name(state, stack_move.to),
        awaited_tasks,
        ..v1::StackMove::default()
    };
    match &stack_move.step {
        MoveStep::Volumes(operation) => {
            shown.set_step(Step::Volumes);
            shown.operation_id = operation.map(|id| id.to_string()).unwrap_or_default();
        }
        MoveStep::Tasks(_) => shown.set_step(Step::Tasks),
        MoveStep::Done => shown.set_step(Step::Done),
        MoveStep::Failed(reason) => {
            shown.set_step(Step::Failed);
            shown.error.clone_from(reason);
        }
    }
    shown
}
