//! Makes an event for each process that a user starts in a container. The manager that starts it has the leader
//! record it in the log so that all managers show it.
//!
//! The process does not wait for this. It may be what repairs a cluster without a leader.

use std::{sync::Arc, time::Duration};

use muster_core::{
    command::{Command, DOCKER_API},
    state::State,
};
use muster_proto::v1::{self, events_client::EventsClient};
use muster_types::id::{RequestId, TaskId};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{
    handle::Handle,
    platform::connect::{self, Connect, SHORT_PING_MAX},
    raft::leadership::Leadership,
    status,
};

/// Maximum length of an executable's path. The rest is cut off.
pub(super) const EXECUTABLE_BYTES_MAX: usize = 256;
/// Maximum time until the event is in the log.
const NOTED_MAX: Duration = Duration::from_secs(60);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Records that `command` was started in the container of a task. Its arguments can hold passwords and are left
/// out. Records nothing while a manager of an earlier version could not read the entry.
pub(crate) fn note(handle: &Handle, connect: &Arc<dyn Connect>, task: TaskId, command: &[String]) {
    if handle.replica.read(State::log_format) < DOCKER_API {
        return;
    }
    let mut program = command.first().cloned().unwrap_or_default();
    while program.len() > EXECUTABLE_BYTES_MAX {
        program.pop();
    }
    let request = RequestId::from_bits(handle.platform.random.wide_bits());
    let (noting, connect) = (handle.clone(), Arc::clone(connect));
    handle.streams.spawn(async move {
        let noted = timeout(NOTED_MAX, async {
            while let Err(why) = attempt(&noting, &connect, request, task, &program).await {
                tracing::debug!("a command in a container is not recorded yet: {}", why.message());
                sleep(RETRY_DELAY).await;
            }
        });
        tokio::select! {
            () = noting.streams.stop().cancelled() => {}
            noted = noted => if noted.is_err() {
                tracing::warn!(%task, program, "there is no event for a command in a container: no leader has recorded it");
            },
        }
    });
}

async fn attempt(
    handle: &Handle,
    connect: &Arc<dyn Connect>,
    request: RequestId,
    task: TaskId,
    program: &str,
) -> Result<(), Status> {
    let leadership = handle.replica.leadership().borrow().clone();
    match leadership {
        Leadership::Me { .. } => {
            let program = program.to_owned();
            let command = Command::NoteExec { task, program };
            let noted = handle.replica.propose_as(request, command).await;
            // A rejection means that the task is gone. Another attempt would not help.
            noted.map(drop).map_err(|error| status::unproposed(&error))
        }
        Leadership::Other { leader, .. } => {
            let channel = connect::channel(connect, &leader, SHORT_PING_MAX);
            let request = v1::NoteExecRequest {
                request_id: request.to_string(),
                task_id: task.to_string(),
                program: program.to_owned(),
            };
            match EventsClient::new(channel).note_exec(request).await {
                Err(why) if why.code() != tonic::Code::NotFound => Err(why),
                Ok(_) | Err(_) => Ok(()),
            }
        }
        Leadership::Nobody => Err(status::not_leading(&leadership)),
    }
}
