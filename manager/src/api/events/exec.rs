//! Makes an event for each process that a user starts in a container. The manager that starts it has the leader
//! record it in the log so that all managers show it.
//!
//! The process does not wait for this. It may be what repairs a cluster without a leader.

use std::{sync::Arc, time::Duration};

use muster_core::{command::Command, state::State};
use muster_proto::v1::{self, events_client::EventsClient, exec_input::begin::Builtin};
use muster_raft::{
    consensus::leadership::Leadership,
    platform::connect::{self, Connect, SHORT_PING_MAX},
    replica::current_call,
};
use muster_types::{
    audit::AuditedCall,
    id::{RequestId, TaskId},
    mount::plain_path,
    stack::owner,
};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{handle::Handle, status};

/// Maximum length of an executable's path. The rest is cut off.
pub(super) const EXECUTABLE_BYTES_MAX: usize = 256;
/// The same for the path of a copy, which loses its start.
const PATH_BYTES_MAX: usize = 200;
/// Maximum time until the event is in the log.
const NOTED_MAX: Duration = Duration::from_secs(60);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns what the records call the work: the program, or else the built-in with its path or port.
pub(crate) fn program(begin: &v1::exec_input::Begin) -> String {
    // `describe` cuts a program at these characters. The end of a long path says most.
    let escaped = |path: &str| {
        let path = plain_path(&format!("/{path}"));
        let path = path.replace(' ', "%20").replace('=', "%3D");
        match path.ceil_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX)) {
            0 => path,
            start => format!("…{}", &path[start..]),
        }
    };
    match &begin.builtin {
        Some(Builtin::ReadFiles(path)) => format!("cp-from:{}", escaped(path)),
        Some(Builtin::WriteFiles(files)) => format!("cp-to:{}", escaped(&files.path)),
        Some(Builtin::Connect(0)) => "port-forward".to_owned(),
        Some(Builtin::Connect(port)) => format!("port-forward:{port}"),
        None if begin.runs_image_command && begin.command.is_empty() => "image-command".to_owned(),
        None => {
            let first = begin.command.first().or(begin.entrypoint_args.first());
            first.cloned().unwrap_or_default()
        }
    }
}

/// Records that `program` was started in the container of a task. Its arguments can hold passwords and are left
/// out.
pub(crate) fn note(handle: &Handle, connect: &Arc<dyn Connect>, task: TaskId, mut program: String) {
    program.truncate(program.floor_char_boundary(EXECUTABLE_BYTES_MAX));
    let (by, from, audit_id) = current_call::take_for_command()
        .map(|call| (call.by, call.from, call.id.to_string()))
        .unwrap_or_default();
    let request = v1::NoteExecRequest {
        request_id: RequestId::from_bits(handle.platform.random.wide_bits()).to_string(),
        task_id: task.to_string(),
        program,
        by,
        from,
        audit_id,
    };
    let noting = handle.clone();
    let connect = Arc::clone(connect);
    handle.streams.spawn(async move {
        let noted = timeout(NOTED_MAX, async {
            while let Err(why) = attempt(&noting, &connect, request.clone()).await {
                tracing::debug!(
                    "a command in a container is not recorded yet: {}",
                    why.message()
                );
                sleep(RETRY_DELAY).await;
            }
        });
        tokio::select! {
            () = noting.streams.stop().cancelled() => {}
            noted = noted => if noted.is_err() {
                tracing::warn!(
                    %task,
                    "there is no event for a command in a container: no leader has recorded it"
                );
            },
        }
    });
}

async fn attempt(
    handle: &Handle,
    connect: &Arc<dyn Connect>,
    request: v1::NoteExecRequest,
) -> Result<(), Status> {
    let leadership = handle.replica.leadership().borrow().clone();
    let noted = match leadership {
        Leadership::Me { .. } => propose(handle, request).await,
        Leadership::Other { leader, .. } => {
            EventsClient::new(connect::channel(connect, &leader, SHORT_PING_MAX))
                .note_exec(request)
                .await
                .map(drop)
        }
        Leadership::Nobody => Err(status::not_leading(&leadership)),
    };
    match noted {
        Err(why) if why.code() != tonic::Code::NotFound => Err(why),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) async fn propose(handle: &Handle, request: v1::NoteExecRequest) -> Result<(), Status> {
    let v1::NoteExecRequest {
        request_id,
        task_id,
        program,
        by,
        from,
        audit_id,
    } = request;
    let ids = request_id
        .parse::<RequestId>()
        .ok()
        .zip(task_id.parse::<TaskId>().ok());
    let Some((request, task)) = ids.filter(|_| program.len() <= EXECUTABLE_BYTES_MAX) else {
        return Err(Status::invalid_argument(
            "the request has an invalid id, or the name of the executable is too long",
        ));
    };
    let mut call = handle.new_call(&by, "exec");
    if let Ok(id) = audit_id.parse() {
        call.id = id;
        call.from = from;
    }
    handle
        .replica
        .read(|state| describe(&mut call, state, task, &program));
    let proposed = handle
        .replica
        .propose_as(request, Command::NoteExec { task, program });
    let noted = if by.is_empty() {
        proposed.await
    } else {
        current_call::scope(call, None, proposed).await.0
    };
    status::accepted(noted.map_err(|error| status::unproposed(&error))?).map(drop)
}

/// Leaves out the arguments, which can hold passwords.
pub(crate) fn describe(call: &mut AuditedCall, state: &State, task: TaskId, program: &str) {
    let row = state.task(task);
    call.object = row.map_or_else(|| task.to_string(), |task| task.name());
    call.stack = row
        .and_then(|task| owner(&state.service(task.service_id)?.spec.labels))
        .unwrap_or_default()
        .to_owned();
    program
        .split([' ', '='])
        .next()
        .unwrap_or_default()
        .clone_into(&mut call.detail);
}
