//! Joins a local socket to work that a node does in a container in place of a command.

use std::{cell::Cell, future::pending};

use muster_proto::v1::{
    exec_input::{self, begin::Builtin},
    exec_output,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;

use super::{MESSAGES_MAX, message};
use crate::{connect::Daemon, error::Error, task_name, view::TaskView};

const BUFFER_BYTES: usize = 64 << 10;

/// Returns the task that a name stands for.
pub(crate) async fn task(daemon: &Daemon, name: &str) -> Result<TaskView, Error> {
    let tasks = task_name::running(daemon, name).await?;
    let first = task_name::preferred(&tasks).cloned();
    first.ok_or_else(|| Error::Failed(format!("no task of {name} runs")))
}

/// Returns once the work is complete. `carried` counts the bytes of both directions.
pub(crate) async fn join(
    daemon: &Daemon,
    task: &TaskView,
    work: Builtin,
    socket: impl AsyncRead + AsyncWrite,
    carried: &Cell<u64>,
) -> Result<(), Error> {
    let begin = exec_input::Begin {
        task_id: task.id.clone(),
        input: true,
        builtin: Some(work),
        ..Default::default()
    };
    let (messages, receiver) = mpsc::channel(MESSAGES_MAX);
    // The channel has room for its first message.
    drop(messages.try_send(message(exec_input::Message::Begin(begin))));
    let mut responses = daemon
        .containers()
        .exec(ReceiverStream::new(receiver))
        .await?
        .into_inner();
    let (mut reader, mut writer) = tokio::io::split(socket);
    let count = |bytes: &[u8]| carried.set(carried.get() + bytes.len() as u64);
    let broken = |error| Error::Failed(format!("the local connection has failed: {error}"));
    let send = async {
        loop {
            let mut bytes = Vec::with_capacity(BUFFER_BYTES);
            let length = reader.read_buf(&mut bytes).await.map_err(broken)?;
            count(&bytes);
            let input = match length {
                0 => exec_input::Message::InputEnded(true),
                _ => exec_input::Message::Input(bytes),
            };
            // The responses say why the node takes no more.
            if messages.send(message(input)).await.is_err() || length == 0 {
                return pending().await;
            }
        }
    };
    let receive = async {
        while let Some(response) = responses.message().await? {
            match response.message {
                Some(exec_output::Message::Stdout(bytes)) => {
                    count(&bytes);
                    writer.write_all(&bytes).await.map_err(broken)?;
                }
                Some(exec_output::Message::Exited(_)) => {
                    // The other side may have closed already.
                    drop(writer.shutdown().await);
                    return Ok(());
                }
                Some(exec_output::Message::Stderr(_)) | None => {}
            }
        }
        Err(Error::Failed(
            "the connection to the task has closed early; check its node, and try again".to_owned(),
        ))
    };
    tokio::select! {
        failed = send => failed,
        finished = receive => finished,
    }
}
