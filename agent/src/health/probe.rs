//! Runs one probe against the container and describes a failure in a sentence.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use muster_types::{
    health::{HealthCheck, Probe},
    task::Evidence,
};
use tokio::{net::TcpStream, time::timeout};

use super::http;
use crate::{
    executor::{ContainerId, Executor, ExecutorError},
    words::cut,
};

/// Result of a probe.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Pass,
    /// Holds the reason for the failure.
    Fail(String),
    /// The probe could not be run, which says nothing about the container.
    Unknown(String),
}

/// Data about the container that a probe needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeTarget<'a> {
    pub(crate) container: &'a ContainerId,
    pub(crate) address: Option<IpAddr>,
}

pub(crate) async fn probe(
    executor: &dyn Executor,
    target: ProbeTarget<'_>,
    check: &HealthCheck,
) -> ProbeResult {
    let response = match &check.probe {
        Probe::Command { argv, shell } => {
            command(executor, target.container, argv, *shell, check.timeout).await
        }
        Probe::Http { port, path } => match address(target, *port) {
            Ok(address) => of(within(check.timeout, http::get(address, path)).await),
            Err(response) => response,
        },
        Probe::Tcp { port } => match address(target, *port) {
            Ok(address) => of(within(check.timeout, connect(address)).await),
            Err(response) => response,
        },
    };
    match response {
        ProbeResult::Fail(why) => ProbeResult::Fail(cut(why, Evidence::TEXT_BYTES_MAX)),
        other @ (ProbeResult::Pass | ProbeResult::Unknown(_)) => other,
    }
}

fn of(result: Result<(), String>) -> ProbeResult {
    result.map_or_else(ProbeResult::Fail, |()| ProbeResult::Pass)
}

fn address(target: ProbeTarget<'_>, port: u16) -> Result<SocketAddr, ProbeResult> {
    let ip = target
        .address
        .ok_or_else(|| ProbeResult::Fail("the container has no address to probe".to_owned()))?;
    Ok(SocketAddr::new(ip, port))
}

async fn within(
    limit: Duration,
    probe: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    timeout(limit, probe)
        .await
        .unwrap_or_else(|_elapsed| Err(format!("no response within {} ms", limit.as_millis())))
}

async fn connect(address: SocketAddr) -> Result<(), String> {
    TcpStream::connect(address)
        .await
        .map(drop)
        .map_err(|error| format!("no connection to {address}: {error}"))
}

async fn command(
    executor: &dyn Executor,
    container: &ContainerId,
    argv: &[String],
    shell: bool,
    limit: Duration,
) -> ProbeResult {
    let argv = if shell {
        // Docker does the same, even for an image with a SHELL, because the engine does not pass
        // SHELL on to its containers.
        ["/bin/sh", "-c"]
            .into_iter()
            .map(str::to_owned)
            .chain(argv.iter().cloned())
            .collect()
    } else {
        argv.to_vec()
    };
    match executor.exec(container, &argv, limit).await {
        Ok(output) if output.code == 0 => ProbeResult::Pass,
        Ok(output) => {
            let text = output.text.trim();
            let colon = if text.is_empty() { "" } else { ": " };
            ProbeResult::Fail(format!(
                "health command exited with code {}{colon}{text}",
                output.code
            ))
        }
        Err(error @ (ExecutorError::Rejected(_) | ExecutorError::Failed(_))) => {
            ProbeResult::Fail(error.to_string())
        }
        Err(error @ (ExecutorError::Unavailable(_) | ExecutorError::Gone)) => {
            ProbeResult::Unknown(error.to_string())
        }
    }
}
