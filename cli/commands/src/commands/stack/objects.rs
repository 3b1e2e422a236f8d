//! The objects of stacks, found by their label. This includes stacks that other clients have deployed.

use muster_proto::v1;
use muster_types::{file::FileKind, runs::ServiceRole, stack::owner};
use tonic::Code;

use crate::{
    connect::Daemon,
    error::Error,
    object::{self, Service},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ObjectKind {
    Service {
        id: String,
        is_held: bool,
    },
    File(FileKind),
    /// A secret whose content comes from `secret update`. It outlives its stack.
    RotatedSecret,
    Network,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StackObject {
    pub(super) stack: String,
    pub(super) kind: ObjectKind,
    pub(super) name: String,
}

/// Returns the objects of all stacks, in an order in which they can be removed.
pub(super) async fn all(daemon: &Daemon) -> Result<Vec<StackObject>, Error> {
    let mut objects = Vec::new();
    let mut add = |labels, kind, name: &String| {
        objects.extend(owner(&labels).map(|stack| StackObject {
            stack: stack.to_owned(),
            kind,
            name: name.clone(),
        }));
    };
    for Service { id, spec, .. } in services(daemon).await? {
        let is_held = spec.role == ServiceRole::Held;
        add(spec.labels, ObjectKind::Service { id, is_held }, &spec.name);
    }
    for kind in [FileKind::Secret, FileKind::Config] {
        let files = match daemon.files(kind).await {
            // Managers of the first release have none.
            Err(error) if error.code() == Some(Code::Unimplemented) => Vec::new(),
            other => other?,
        };
        for file in files {
            let kind = if file.is_rotated {
                ObjectKind::RotatedSecret
            } else {
                ObjectKind::File(kind)
            };
            add(file.spec.labels, kind, &file.spec.name);
        }
    }
    for network in daemon.networks().await? {
        add(network.spec.labels, ObjectKind::Network, &network.spec.name);
    }
    Ok(objects)
}

/// Returns all services of the cluster, with the ports that nodes could not open.
pub(in crate::commands) async fn services(daemon: &Daemon) -> Result<Vec<Service>, Error> {
    let listed = daemon
        .control()
        .list_services(v1::ListServicesRequest {})
        .await?;
    let services = listed.into_inner().services.into_iter().map(|summary| {
        let service = summary
            .service
            .ok_or_else(|| object::missing("the service of a summary"))?;
        Ok(Service {
            closed_ports: object::all(summary.closed_ports)?,
            ..Service::try_from(service)?
        })
    });
    services.collect()
}

/// Returns the revisions of one stack, or the latest revision of each stack for an empty name. A leader of an
/// older version has none.
pub(super) async fn revisions(daemon: &Daemon, stack: &str) -> Result<Vec<v1::Stack>, Error> {
    let request = v1::ListStacksRequest {
        stack: stack.to_owned(),
    };
    match daemon.stacks().list_stacks(request).await {
        Ok(response) => Ok(response.into_inner().stacks),
        Err(status) if super::is_unsupported(&status) => Ok(Vec::new()),
        Err(status) => Err(status.into()),
    }
}
