//! Changes the present state of a node, for `node update`, `promote` and `demote`, and for the
//! demo's writer.

use muster_proto::v1;
use muster_types::node::{NodeChange, Role};
use tonic::Code;

use crate::{
    connect::{Daemon, retry},
    error::Error,
    format::text::one_line,
    view::NodeView,
};

/// Reads the node, sends the change that `decide` returns for it, and returns the daemon's
/// warnings.
pub async fn make(
    daemon: &Daemon,
    node: &str,
    keeps_volumes: Option<bool>,
    mut decide: impl FnMut(&NodeView) -> Result<NodeChange, Error>,
) -> Result<Vec<String>, Error> {
    retry::when_overtaken(async || {
        let before = daemon.node(node).await?;
        let change = decide(&before)?;
        let steps_back = change.role == Some(Role::Worker);
        match daemon
            .control()
            .update_node(request(&before, change, keeps_volumes))
            .await
        {
            Ok(response) => {
                // A warning can quote a node's engine.
                let warnings = response.into_inner().warnings;
                Ok(warnings.iter().map(|text| one_line(text)).collect())
            }
            // A host that demotes itself may already count as a worker when its manager passes the
            // response on, which turns the response into a rejection. The role is changed last, so the
            // whole change has been made.
            Err(status)
                if status.code() == Code::PermissionDenied
                    && steps_back
                    && daemon.own_node_id().await?.as_ref() == Some(&before.id) =>
            {
                Ok(Vec::new())
            }
            Err(status) => Err(status.into()),
        }
    })
    .await
}

pub(super) fn request(
    before: &NodeView,
    change: NodeChange,
    keeps_volumes: Option<bool>,
) -> v1::UpdateNodeRequest {
    v1::UpdateNodeRequest {
        node: before.id.clone(),
        version: before.version,
        availability: v1::Availability::from(change.availability).into(),
        labels: change.labels,
        role: change
            .role
            .map_or(v1::Role::Unspecified, v1::Role::from)
            .into(),
        as_written: change.as_written.map(|written| written.0),
        keeps_volumes,
        system_memory: change.system_memory.map(Into::into),
        public_ips: change.public_ips.as_ref().map(Into::into),
    }
}
