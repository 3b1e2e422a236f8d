//! Follows a change of a service until the managers say that it has converged or is stuck, or until
//! the user interrupts the wait.

use muster_proto::v1;
use muster_types::progress::ServiceChange;
use tonic::Streaming;

use super::{
    early_watch::EarlyWatch,
    follow::{Attempt, ResumingStream, StreamEvent},
    progress::Progress,
    report,
    snapshot::Snapshot,
};
use crate::{
    connect::{Daemon, Host},
    error::Error,
    out::Out,
    view::{closed_ports, primary},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verbosity {
    Progress,
    Quiet,
}

/// Who confirms that the routes of a service work, once it has converged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteCheck {
    InWait,
    /// The caller confirms those of several services together.
    ByCaller,
}

/// The service and the change to wait for.
#[derive(Debug)]
pub struct ServiceWait<'a> {
    pub host: &'a Host,
    pub service_id: &'a str,
    pub name: &'a str,
    pub change: ServiceChange,
    pub verbosity: Verbosity,
    pub route_check: RouteCheck,
}

pub type ServiceWatch = EarlyWatch<Streaming<v1::WatchServiceResponse>, v1::WatchServiceResponse>;

pub async fn open(
    daemon: &Daemon,
    service_id: &str,
    change: &ServiceChange,
) -> Result<Streaming<v1::WatchServiceResponse>, Error> {
    let request = v1::WatchServiceRequest {
        service: service_id.to_owned(),
        change: Some(change.into()),
    };
    Ok(daemon.control().watch_service(request).await?.into_inner())
}

/// `opened` is the watch of this change, if the caller has opened it already.
pub async fn until_converged(
    wait: ServiceWait<'_>,
    opened: Option<ServiceWatch>,
    out: &mut Out,
) -> Result<(), Error> {
    let mut progress = Progress::new(wait.verbosity);
    let mut latest = None;
    let name = wait.name;
    let outcome = tokio::select! {
        outcome = follow(&wait, opened, &mut progress, &mut latest, out) => outcome,
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
            "service {name}: the operation continues in the background; watch it with `muster service ps {name}`"
        ))),
    };
    progress.end(out);
    let converged = latest.as_ref().filter(|_| outcome.is_ok());
    let of_primary = converged.and_then(|snapshot| primary::warning(&snapshot.tasks));
    let closed = latest
        .and_then(|snapshot| snapshot.service)
        .map_or_else(Vec::new, |service| service.closed_ports);
    if let (Ok(text), Verbosity::Progress) = (&outcome, wait.verbosity) {
        out.note(text);
    }
    out.warn(&closed_ports::warnings(&closed));
    out.warn(of_primary.as_slice());
    outcome.map(drop)
}

/// Waits for the outcome, and returns the text that reports a success. `latest` gets the last snapshot in every case.
async fn follow(
    wait: &ServiceWait<'_>,
    opened: Option<ServiceWatch>,
    progress: &mut Progress,
    latest: &mut Option<Box<Snapshot>>,
    out: &mut Out,
) -> Result<String, Error> {
    let mut responses = ResumingStream::new(async |attempt| {
        let daemon = Daemon::connect(wait.host).await?;
        let change = ServiceChange {
            is_resumed: attempt == Attempt::Resumed,
            ..wait.change.clone()
        };
        open(&daemon, wait.service_id, &change).await
    });
    if let Some(opened) = opened {
        responses.begin_with(opened).await;
    }
    loop {
        let event = responses
            .next(out)
            .await
            .map_err(|error| lost(wait, error))?;
        let snapshot = match event {
            StreamEvent::Response(response) => Snapshot::read(response)?,
            StreamEvent::Gone => return Err(Error::Failed(report::removed(wait.name))),
        };
        progress.show(&snapshot, wait.change.version.0, out);
        let outcome = report::outcome(wait.name, &snapshot, &snapshot.progress);
        *latest = Some(Box::new(snapshot));
        match outcome {
            None => {}
            Some(Ok(text)) if wait.route_check == RouteCheck::ByCaller => {
                return Ok(text);
            }
            Some(Ok(text)) => {
                let service = latest
                    .as_ref()
                    .and_then(|snapshot| snapshot.service.as_ref());
                super::routes::confirm(wait.host, service.map(|service| &service.spec).as_slice())
                    .await?;
                return Ok(text);
            }
            Some(Err(text)) => return Err(Error::Failed(text)),
        }
    }
}

/// Adds to a lost connection that the change itself was accepted.
fn lost(wait: &ServiceWait<'_>, error: Error) -> Error {
    if !error.is_passing() && !matches!(error, Error::Failed(_)) {
        return error;
    }
    Error::Failed(format!(
        "lost the connection while waiting for service {name}: {error}; the change was accepted, \
         watch it with `muster service ps {name}` once the daemon is back",
        name = wait.name
    ))
}
