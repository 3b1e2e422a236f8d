//! The cluster as the daemon reports it.

use muster_proto::v1;
use muster_types::{cluster::ClusterSpec, time::Timestamp};

use super::required;
use crate::error::Error;

#[derive(Clone, Debug)]
pub struct Cluster {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub incarnation: u64,
    pub spec: ClusterSpec,
    pub managers: u32,
    pub nodes: u32,
    pub services: u32,
    pub tasks_running: u32,
    pub locks_managers: bool,
}

impl TryFrom<v1::GetClusterResponse> for Cluster {
    type Error = Error;

    fn try_from(response: v1::GetClusterResponse) -> Result<Self, Error> {
        Ok(Self {
            id: response.id,
            version: response.version,
            created_at: Timestamp::from_millis(response.created_at),
            incarnation: response.incarnation,
            spec: required("the cluster's settings", response.spec)?,
            managers: response.managers,
            nodes: response.nodes,
            services: response.services,
            tasks_running: response.tasks_running,
            locks_managers: response.locks_managers,
        })
    }
}
