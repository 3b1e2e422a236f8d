//! Runs commands in containers and collects their output.

use std::{pin::pin, time::Duration};

use bollard::{
    Docker as Client,
    container::LogOutput,
    exec::{CreateExecOptions, StartExecResults},
};
use futures_util::{Stream, StreamExt};
use muster_types::task::Evidence;
use tokio::time::{Instant, timeout};

use super::{attach::ExecProcess, failure};
use crate::executor::{ContainerId, ExecOutput, ExecutorError, Result, command::CommandProcess};

/// Runs a command in the container. The engine cannot stop a command, so one that takes longer than `limit`
/// is killed from this host.
pub(super) async fn exec(
    client: &Client,
    container: &ContainerId,
    argv: &[String],
    limit: Duration,
) -> Result<ExecOutput> {
    let mut created = None;
    let run = async {
        let options = CreateExecOptions {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(argv.to_vec()),
            ..CreateExecOptions::default()
        };
        let id = client
            .create_exec(&container.0, options)
            .await
            .map_err(failure::of_container)?
            .id;
        created = Some(id.clone());
        let text = match client
            .start_exec(&id, None)
            .await
            .map_err(failure::of_container)?
        {
            StartExecResults::Attached { output, input: _ } => collect(output).await?,
            StartExecResults::Detached => String::new(),
        };
        let exited = client
            .inspect_exec(&id)
            .await
            .map_err(failure::of_container)?;
        let code = exited.exit_code.ok_or_else(|| {
            ExecutorError::Failed(format!(
                "the command {} closed its output but is still running",
                argv.join(" ")
            ))
        })?;
        Ok(ExecOutput { code, text })
    };
    if let Ok(output) = timeout(limit, run).await {
        return output;
    }
    if let Some(id) = created {
        let client = client.clone();
        let container = container.clone();
        // The result of the check must not wait for an engine that is slow.
        tokio::spawn(async move {
            let process = ExecProcess::find(client, id, &container, Instant::now()).await;
            if let Err(error) = process.signal(nix::libc::SIGKILL) {
                tracing::debug!(%error, "cannot kill a command after its timeout");
            }
        });
    }
    Err(ExecutorError::Failed(format!(
        "the command {} took longer than {} ms",
        argv.join(" "),
        limit.as_millis()
    )))
}

/// Reads the output to EOF but keeps only the beginning.
async fn collect(
    output: impl Stream<Item = std::result::Result<LogOutput, bollard::errors::Error>>,
) -> Result<String> {
    let mut output = pin!(output);
    let mut kept = Vec::new();
    while let Some(piece) = output.next().await {
        let piece = piece.map_err(failure::of_container)?;
        let room = Evidence::TEXT_BYTES_MAX - kept.len();
        let bytes = piece.as_ref();
        kept.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
    let mut text = String::from_utf8_lossy(&kept).into_owned();
    // Replacement characters for invalid UTF-8 are longer than the original bytes.
    while text.len() > Evidence::TEXT_BYTES_MAX {
        text.pop();
    }
    Ok(text)
}
