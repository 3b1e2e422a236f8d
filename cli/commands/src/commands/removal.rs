//! Removes networks, secrets and configs. The managers reject that while tasks that use them are still stopping.

use std::fmt;

use muster_proto::v1;
use muster_types::file::FileKind;
use tonic::Status;

use crate::{
    connect::{Daemon, retry},
    error::Error,
    out::Out,
};

/// An object to remove, by its name or id.
#[derive(Debug)]
pub(super) enum Removal {
    Network(String),
    File(FileKind, String),
}

impl fmt::Display for Removal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(name) => write!(out, "network {name}"),
            Self::File(kind, name) => write!(out, "{kind} {name}"),
        }
    }
}

/// Removes each object once its last tasks have stopped. Returns the outcomes in their order.
pub(super) async fn remove_all(
    removals: impl IntoIterator<Item = Removal>,
    daemon: &Daemon,
    out: &mut Out,
) -> Vec<Result<(), Error>> {
    let removals: Vec<Removal> = removals.into_iter().collect();
    retry::each_when_tasks_have_stopped(&removals, out, |removal| send(removal, daemon)).await
}

async fn send(removal: &Removal, daemon: &Daemon) -> Result<(), Status> {
    match removal {
        Removal::Network(name) => {
            let request = v1::RemoveNetworkRequest {
                network: name.clone(),
            };
            daemon.control().remove_network(request).await?;
        }
        Removal::File(kind, name) => {
            let request = v1::RemoveFileRequest {
                kind: v1::FileKind::from(*kind).into(),
                file: name.clone(),
            };
            daemon.control().remove_file(request).await?;
        }
    }
    Ok(())
}
