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

/// Time for the engine to confirm that a command which is late has started.
const INSPECTION_MAX: Duration = Duration::from_secs(2);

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
            .map_err(not_run)?
            .id;
        created = Some(id.clone());
        let text = match client.start_exec(&id, None).await.map_err(not_run)? {
            StartExecResults::Attached { output, input: _ } => collect(output).await?,
            StartExecResults::Detached => String::new(),
        };
        let exited = client.inspect_exec(&id).await.map_err(not_run)?;
        let code = exited.exit_code.ok_or_else(|| {
            ExecutorError::Failed(format!(
                "the command {} closed its output but is still running",
                argv.join(" ")
            ))
        })?;
        if code != 0 && exited.pid == Some(0) && !blames_command(&text) {
            return Err(ExecutorError::Unavailable(text.trim().to_owned()));
        }
        Ok(ExecOutput { code, text })
    };
    if let Ok(output) = timeout(limit, run).await {
        return output;
    }
    let not_started = || {
        ExecutorError::Unavailable(format!(
            "it took longer than {} ms to start the command",
            limit.as_millis()
        ))
    };
    let id = created.ok_or_else(not_started)?;
    let inspected = timeout(INSPECTION_MAX, client.inspect_exec(&id)).await;
    let has_started = matches!(inspected, Ok(Ok(exec)) if exec.pid != Some(0));
    let client = client.clone();
    let container = container.clone();
    // The result of the check must not wait for an engine that is slow.
    tokio::spawn(async move {
        let process = ExecProcess::find(client, id, &container, Instant::now()).await;
        if let Err(error) = process.signal(nix::libc::SIGKILL) {
            tracing::debug!(%error, "cannot kill a command after its timeout");
        }
    });
    if !has_started {
        return Err(not_started());
    }
    Err(ExecutorError::Failed(format!(
        "the command {} took longer than {} ms",
        argv.join(" "),
        limit.as_millis()
    )))
}

/// An error of the engine's API says nothing about the command.
fn not_run(error: bollard::errors::Error) -> ExecutorError {
    match failure::of_container(error) {
        ExecutorError::Failed(why) | ExecutorError::Rejected(why) => {
            ExecutorError::Unavailable(why)
        }
        other @ (ExecutorError::Unavailable(_) | ExecutorError::Gone) => other,
    }
}

/// Returns whether the runtime has started no process because the image lacks the program, or cannot execute it. The
/// engine has the same exit codes for its own failures, so only the messages of runc and crun tell them apart.
fn blames_command(message: &str) -> bool {
    ["exec: \"", "executable", "exec format error"]
        .iter()
        .any(|words| message.contains(words))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_the_fault_of_the_image() {
        assert!(blames_command(
            r#"OCI runtime exec failed: unable to start container process: exec: "/nope": no such file or directory"#
        ));
        assert!(blames_command(
            "OCI runtime exec failed: executable file `curl` not found in $PATH"
        ));
        assert!(!blames_command(
            "OCI runtime exec failed: open /tmp/runc-process123: read-only file system"
        ));
    }
}
