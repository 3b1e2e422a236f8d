//! Finds the data of a project for `muster up`: the stack's pinned volumes, and what Docker Compose has on the nodes.
//!
//! The search does not change the state. A volume is reported as missing only if neither the state nor a responding
//! node knows it. Nodes that do not respond are listed separately, because they may have the data.

use std::collections::BTreeSet;

use muster_core::{state::State, volumes::node_name};
use muster_proto::v1::{
    self,
    find_project_response::PinnedVolume,
    volume_request::{FindProject, Request},
};
use muster_raft::replica::current_call;
use muster_types::{access::AccessRole, stack::owner, volume::Volume};
use prost::Message as _;
use tonic::Status;

use super::StacksApi;

/// Maximum size of a request, which goes to every node. It has room for thousands of volumes.
const REQUEST_BYTES_MAX: usize = 512 << 10;

pub(super) fn check_size(request: &v1::FindProjectRequest) -> Result<(), Status> {
    if request.encoded_len() <= REQUEST_BYTES_MAX {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the names of the project's volumes and paths take more than {}KiB; split the project",
        REQUEST_BYTES_MAX >> 10
    )))
}

impl StacksApi {
    pub(super) async fn project(&self, request: v1::FindProjectRequest) -> v1::FindProjectResponse {
        let v1::FindProjectRequest {
            stack,
            directory,
            volumes,
            sources,
            networks,
        } = request;
        let mut missing: BTreeSet<_> = volumes.iter().cloned().collect();
        self.handle.replica.read(|state| {
            let volume_table = state.volumes();
            missing.retain(|name| {
                volume_table.get(name).is_none() && volume_table.copies(name).next().is_none()
            });
        });
        let query = FindProject {
            name: stack.clone(),
            directory,
            volumes,
            sources,
            networks,
        };
        let responses = self.handle.query_nodes(&Request::FindProject(query)).await;
        let mut findings = v1::FindProjectResponse {
            volumes: self.handle.replica.read(|state| pinned(state, &stack)),
            knows_selection: true,
            ..v1::FindProjectResponse::default()
        };
        for (name, response) in responses {
            match response.map(|response| response.project.unwrap_or_default()) {
                Err(why) => _ = findings.silent_nodes.insert(name, why.into()),
                Ok(project) if project == v1::ComposeProject::default() => {}
                Ok(project) => _ = findings.nodes.insert(name, project),
            }
        }
        for name in findings.nodes.values().flat_map(|project| &project.volumes) {
            missing.remove(name);
        }
        findings.missing_volumes.extend(missing);
        if current_call::token().is_some_and(|token| token.role < AccessRole::Admin) {
            hide_other_containers(&mut findings, &stack);
        }
        findings
    }
}

/// Removes the names of the containers that do not belong to the project.
fn hide_other_containers(findings: &mut v1::FindProjectResponse, stack: &str) {
    for project in findings.nodes.values_mut() {
        for network in project.networks.values_mut() {
            for member in &mut network.members {
                if member.project != stack {
                    member.name.clear();
                    member.project.clear();
                    member.service.clear();
                }
            }
        }
    }
}

/// Returns the pinned volumes of the stack. A volume that was imported or restored before the first deployment has no
/// label yet, so it is recognized by the prefix of its name.
fn pinned(state: &State, stack: &str) -> Vec<PinnedVolume> {
    let prefix = format!("{stack}_");
    let belongs_to_stack = |volume: &&Volume| {
        owner(&volume.labels).map_or(volume.name.starts_with(&prefix), |owner| owner == stack)
    };
    let show = |volume: &Volume| PinnedVolume {
        name: volume.name.clone(),
        node_name: volume
            .node
            .map(|node| node_name(state, node))
            .unwrap_or_default(),
        labels: volume.labels.clone(),
    };
    state
        .volumes()
        .pinned()
        .filter(belongs_to_stack)
        .map(show)
        .collect()
}
