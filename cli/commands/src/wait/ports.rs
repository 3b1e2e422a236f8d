//! Whether the services of a deployment listen at their published ports.
//!
//! A task without checks is ready as soon as it runs. In an update it waits for the ports of its predecessor, but a
//! first task has none. So the command waits until the leader knows of a listener.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{
    endpoint::Protocol,
    problem::{Problem, ProblemCause},
    service::ServiceSpec,
};
use tokio::time::{Instant, sleep};

use crate::{
    connect::{Daemon, together},
    error::Error,
    format::text::one_line,
    out::Out,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the user is told what the command waits for.
const NOTE_AFTER: Duration = Duration::from_secs(10);
/// Time that the servers get to listen. A task with a route gets as much.
const LISTEN_MAX: Duration = Duration::from_mins(1);

/// Fails if one of these services serves no client, because it listens at none of its published ports.
pub async fn confirm(daemon: &Daemon, specs: &[&ServiceSpec], out: &mut Out) -> Result<(), Error> {
    let began = Instant::now();
    let mut specs = specs.to_vec();
    specs.retain(|spec| has_only_tcp_ports(spec));
    let responses = together(specs.iter().map(|spec| lacks_listener(daemon, &spec.name))).await;
    for (spec, response) in specs.iter().zip(responses) {
        if !matches!(response, Ok(false)) {
            wait_for_listener(daemon, &spec.name, began, out).await?;
        }
    }
    Ok(())
}

/// A service with routes or UDP ports may serve its clients there.
fn has_only_tcp_ports(spec: &ServiceSpec) -> bool {
    let ports = &spec.endpoint.ports;
    let has_routes = !spec.endpoint.routes.is_empty() || spec.enables_traefik();
    !has_routes && !ports.is_empty() && ports.iter().all(|port| port.protocol == Protocol::Tcp)
}

async fn wait_for_listener(
    daemon: &Daemon,
    service: &str,
    began: Instant,
    out: &mut Out,
) -> Result<(), Error> {
    let mut has_noted = false;
    loop {
        let response = lacks_listener(daemon, service).await;
        let is_late = began.elapsed() >= LISTEN_MAX;
        match response {
            Ok(false) => return Ok(()),
            Ok(true) if is_late => return Err(refusal(daemon, service).await),
            Err(error) if is_late || !error.is_passing() => {
                return Err(Error::Failed(format!(
                    "the change is in effect, but its ports were not checked; see `muster status`\n{error}"
                )));
            }
            Ok(true) | Err(_) => {}
        }
        if !has_noted && began.elapsed() >= NOTE_AFTER {
            out.note(format_args!(
                "waiting for service {service} to listen at a published port"
            ));
            has_noted = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn lacks_listener(daemon: &Daemon, service: &str) -> Result<bool, Error> {
    let request = v1::GetServiceRequest {
        service: service.to_owned(),
    };
    let response = daemon.control().get_service(request).await?;
    Ok(response.into_inner().lacks_listener)
}

async fn refusal(daemon: &Daemon, service: &str) -> Error {
    let advice = match port_problem(daemon, service).await {
        Some(problem) => one_line(&problem.to_string()),
        None => format!("see `muster service logs {service}`"),
    };
    Error::Failed(format!(
        "the change is in effect, but service {service} has not listened at a published port within a minute; \
         give a server that starts slowly a health check\n{advice}"
    ))
}

/// Returns the problem of `muster status`, which says where the task listens instead.
async fn port_problem(daemon: &Daemon, service: &str) -> Option<Problem> {
    let request = v1::ListProblemsRequest {};
    let response = daemon.control().list_problems(request).await.ok()?;
    let problems = response.into_inner().problems.into_iter();
    problems
        .filter_map(|problem| Problem::try_from(problem).ok())
        .find(|problem| {
            problem.subject.name == service
                && matches!(problem.cause, ProblemCause::PortRefused { .. })
        })
}
