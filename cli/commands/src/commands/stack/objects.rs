//! Lists the services, secrets, configs, networks and revisions of stacks, for the commands that show or remove them.
//!
//! An object belongs to the stack that its namespace label names. So the lists include the stacks that other clients
//! have deployed, although those have no revisions.

use std::collections::BTreeMap;

use muster_proto::v1;
use muster_types::{file::FileKind, runs::ServiceRole, stack::owner};

use crate::{connect::Daemon, error::Error, response, view::ServiceView};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ObjectKind {
    Service {
        id: String,
        /// The service was imported from Swarm, and does not run before `muster import switch`.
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

impl StackObject {
    /// Returns `None` if the labels name no stack.
    fn from_labels(
        labels: &BTreeMap<String, String>,
        kind: ObjectKind,
        name: &str,
    ) -> Option<Self> {
        Some(Self {
            stack: owner(labels)?.to_owned(),
            kind,
            name: name.to_owned(),
        })
    }
}

/// Returns the objects of all stacks, in an order in which they can be removed.
pub(super) async fn all(daemon: &Daemon) -> Result<Vec<StackObject>, Error> {
    let (services, secrets, configs, networks) = tokio::join!(
        services(daemon),
        daemon.files(FileKind::Secret),
        daemon.files(FileKind::Config),
        daemon.networks()
    );
    let mut objects = Vec::new();
    for ServiceView { id, spec, .. } in services? {
        let is_held = spec.role == ServiceRole::Held;
        let kind = ObjectKind::Service { id, is_held };
        objects.extend(StackObject::from_labels(&spec.labels, kind, &spec.name));
    }
    for (file_kind, files) in [(FileKind::Secret, secrets), (FileKind::Config, configs)] {
        for file in files? {
            let kind = if file.is_rotated {
                ObjectKind::RotatedSecret
            } else {
                ObjectKind::File(file_kind)
            };
            objects.extend(StackObject::from_labels(
                &file.spec.labels,
                kind,
                &file.spec.name,
            ));
        }
    }
    for network in networks? {
        let spec = &network.spec;
        objects.extend(StackObject::from_labels(
            &spec.labels,
            ObjectKind::Network,
            &spec.name,
        ));
    }
    Ok(objects)
}

/// Returns all services of the cluster, with the ports that nodes could not open.
pub(in crate::commands) async fn services(daemon: &Daemon) -> Result<Vec<ServiceView>, Error> {
    let response = daemon
        .control()
        .list_services(v1::ListServicesRequest {})
        .await?;
    let mut services = Vec::new();
    for summary in response.into_inner().services {
        let service = summary
            .service
            .ok_or_else(|| response::missing("the service of a summary"))?;
        services.push(ServiceView {
            closed_ports: response::all(summary.closed_ports)?,
            ..ServiceView::try_from(service)?
        });
    }
    Ok(services)
}

/// Returns the revisions of one stack, or the latest revision of each stack if `stack` is empty.
pub(super) async fn revisions(daemon: &Daemon, stack: &str) -> Result<Vec<v1::Stack>, Error> {
    let request = v1::ListStacksRequest {
        stack: stack.to_owned(),
    };
    let response = daemon.stacks().list_stacks(request).await?;
    Ok(response.into_inner().stacks)
}
