//! The context that every client command receives, and queries that several commands share.

use std::{pin::pin, time::Duration};

use muster_proto::v1;
use tokio::time::timeout;

use crate::{
    connect::{Daemon, Host},
    environment::CommandEnvironment,
    error::Error,
    out::Out,
    response,
    view::{NodeView, ServiceView, TaskView},
};

/// Extra delay before the note. The error about a stopped daemon comes earlier and needs no note.
const NOTE_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Context<'a> {
    pub host: Host,
    pub out: &'a mut Out,
    pub environment: &'a dyn CommandEnvironment,
}

impl Context<'_> {
    pub async fn connect(&mut self) -> Result<Daemon, Error> {
        let mut connecting = pin!(Daemon::connect(&self.host));
        match timeout(Daemon::SILENT_AFTER + NOTE_AFTER, &mut connecting).await {
            Ok(connected) => connected,
            Err(_elapsed) => {
                self.out.note(if self.host.socket().is_some() {
                    "the muster daemon does not respond yet; waiting, as it may be starting"
                } else {
                    "still connecting"
                });
                connecting.await
            }
        }
    }
}

impl Daemon {
    /// Finds a service by its name, its id or a prefix of its id.
    pub async fn service(&self, service: &str) -> Result<ServiceView, Error> {
        let request = v1::GetServiceRequest {
            service: service.to_owned(),
        };
        let response = self.control().get_service(request).await?.into_inner();
        let service: ServiceView = response
            .service
            .ok_or_else(|| response::missing("the service"))?
            .try_into()?;
        let limits = response
            .limits
            .map(|limits| response::read("limits", limits));
        let closed_ports = response::all(response.closed_ports)?;
        Ok(ServiceView {
            limits: limits.transpose()?,
            closed_ports,
            ..service
        })
    }

    pub async fn tasks(&self, of: v1::ListTasksRequest) -> Result<Vec<TaskView>, Error> {
        response::all(self.control().list_tasks(of).await?.into_inner().tasks)
    }

    pub async fn nodes(&self) -> Result<Vec<NodeView>, Error> {
        let response = self
            .control()
            .list_nodes(v1::ListNodesRequest {})
            .await?
            .into_inner();
        response::all(response.nodes)
    }
}

/// Collects the outcomes of a command that works on several objects. An error is printed, and the
/// remaining objects still get their turn.
#[derive(Debug, Default)]
pub struct BatchOutcome {
    failed: bool,
}

impl BatchOutcome {
    /// Prints the error of one object. Only Ctrl-C and a broken pipe abort the command.
    pub fn note(&mut self, outcome: Result<(), Error>, out: &mut Out) -> Result<(), Error> {
        match outcome {
            Ok(()) => Ok(()),
            Err(error @ (Error::Interrupted(_) | Error::BrokenPipe)) => Err(error),
            Err(error) => {
                self.failed = true;
                out.error(&error);
                Ok(())
            }
        }
    }

    pub fn outcome(self) -> Result<(), Error> {
        if self.failed {
            Err(Error::AlreadyReported)
        } else {
            Ok(())
        }
    }
}
