//! Restarts the container of a project's task. A task never starts twice, so its container is stopped, and the
//! restart policy starts a successor with the same name.

use std::time::Duration;

use http::{Request, StatusCode};
use muster_proto::v1;
use muster_types::{
    id::TaskId,
    parse,
    project_containers::{ProjectContainer, ProjectView, StopSettings},
};
use tokio::time::timeout;

use crate::{
    api::Api,
    call::Call,
    daemon::Engine,
    engine::docker,
    error::ApiError,
    response::{self, Outcome},
};

/// Maximum time until the successor runs. It exceeds the longest backoff of a restart.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn restart(
    api: &Api,
    call: &Call,
    task: TaskId,
    container: &ProjectContainer,
) -> Outcome {
    let name = &container.identity.name;
    let service = &container.service_name;
    let (Some(settings), Some(id)) = (&container.restart, &container.container_id) else {
        let message = format!(
            "nothing would start container {name} again, because its service lacks `restart: always` or \
             `unless-stopped`; run `muster service restart {service}`"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    };
    if let Some(problem) = api.daemon.membership().and_then(|member| member.trouble) {
        let message = format!(
            "container {name} keeps running, because only a manager can start it again: {problem}"
        );
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    let mut views = api.daemon.projects().await;
    stop(api, id, &requested_settings(call, settings)?).await?;
    let replaced = views.wait_for(|view| is_replaced(view, task, name));
    if timeout(SUCCESSOR_TIMEOUT, replaced).await.is_err() {
        return Err(ApiError::internal(format!(
            "container {name} has stopped, and no successor runs yet; see `muster service ps {service}`"
        )));
    }
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// A successor on a node without a shared network is not in the view.
fn is_replaced(view: &ProjectView, task: TaskId, name: &str) -> bool {
    view.named(name)
        .is_none_or(|(holder, container)| holder != task && container.is_running)
}

/// The query overrides the settings of the service.
fn requested_settings(call: &Call, of_service: &StopSettings) -> Result<StopSettings, ApiError> {
    let mut settings = of_service.clone();
    if let Some(signal) = call.value("signal").filter(|signal| !signal.is_empty()) {
        settings.signal = Some(signal.to_owned());
    }
    match call.value("t").unwrap_or_default() {
        "" => {}
        // The client waits without a limit.
        "-1" => settings.grace_period = Duration::from_secs(i32::MAX.unsigned_abs().into()),
        _ => settings.grace_period = Duration::from_secs(call.number::<u32>("t")?.into()),
    }
    Ok(settings)
}

async fn stop(api: &Api, id: &str, settings: &StopSettings) -> Result<(), ApiError> {
    let signal = settings.signal.as_deref().map(signal_number).transpose()?;
    let Engine::Docker(socket) = api.daemon.engine().await else {
        let signal = signal.map_or_else(|| signal_number("TERM"), Ok)?;
        return stop_embedded(api, id, signal, settings.grace_period).await;
    };
    let seconds = settings.grace_period.as_secs();
    let signal = signal.map_or_else(String::new, |number| format!("&signal={number}"));
    let request = Request::post(format!("/containers/{id}/stop?t={seconds}{signal}"))
        .body(response::whole(""))
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let (response, _connection) = docker::send(&socket, request).await?;
    match response.status() {
        // The container may have exited by itself.
        StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED => Ok(()),
        status => Err(ApiError::new(
            status,
            format!("Docker Engine cannot stop container {id}; see its log"),
        )),
    }
}

async fn stop_embedded(
    api: &Api,
    id: &str,
    signal: i32,
    grace_period: Duration,
) -> Result<(), ApiError> {
    let mut engine = api.host_engine();
    let mut last_error = None;
    for number in [signal, signal_number("KILL")?] {
        let request = v1::HostSignalRequest {
            id: id.to_owned(),
            number,
        };
        // A container that has exited takes no signal, and the wait then succeeds at once.
        last_error = engine.signal(request).await.err();
        let exited = engine.wait(v1::HostContainerRequest { id: id.to_owned() });
        if timeout(grace_period, exited).await.is_ok() {
            return Ok(());
        }
    }
    last_error.map_or(Ok(()), |status| Err(status.into()))
}

fn signal_number(name: &str) -> Result<i32, ApiError> {
    parse::signal_number(name).ok_or_else(|| ApiError::malformed(format!("invalid signal: {name}")))
}
