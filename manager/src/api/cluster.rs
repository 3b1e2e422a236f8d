//! Changes to the cluster's settings.

mod backup;
mod lock;
mod rebalance;
mod trust;

use std::sync::Arc;

use muster_core::{admission, command::Command, state::State};
use muster_proto::v1;
use muster_types::{cluster::ClusterSpec, validate, version::Version};
use tonic::{Response, Status};

use crate::{
    api::{
        RpcResult,
        handling::{
            listing,
            request::{Repetition, RequestContext},
        },
        networks,
    },
    handle::Handle,
    status,
};

/// Serves the calls about the cluster as a whole: its settings, join tokens, lock, backup and balance.
#[derive(Debug)]
pub(super) struct ClusterApi {
    handle: Arc<Handle>,
}

impl ClusterApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn update(
        &self,
        context: RequestContext,
        request: v1::UpdateClusterRequest,
    ) -> Result<v1::UpdateClusterResponse, Status> {
        let names_required = |spec: &v1::ClusterSpec| spec.required.is_some();
        let keeps_required = !request.spec.as_ref().is_some_and(names_required);
        let written = request
            .spec
            .as_ref()
            .and_then(|spec| spec.as_written.as_ref());
        let keeps_as_written = written.is_none();
        let no_new_privileges = request
            .spec
            .as_ref()
            .and_then(|spec| spec.no_new_privileges);
        let wire = request.spec.ok_or_else(|| {
            Status::invalid_argument("the request has no settings; send them all")
        })?;
        let names_keep_for = wire.keep_for_ms.is_some();
        let must_survive = wire.must_survive_host_loss;
        let are_backups_optional = wire.are_backups_optional;
        let names_standby = wire.standby_max_loss_ms.is_some();
        let mut spec = ClusterSpec::try_from(wire).map_err(|error| status::malformed(&error))?;
        validate::cluster_spec(&spec).map_err(|error| status::malformed(&error))?;
        self.handle.up_to_date().await?;
        let pool = spec.address_pool;
        let hosts = self.handle.sessions.networking();
        let check = |state: &State| {
            admission::standbys::check_cluster(state, &spec).map_err(Status::invalid_argument)?;
            let known = state
                .cluster()
                .map(|cluster| cluster.spec.address_pool.range);
            // The present range may contain addresses of hosts, because networks avoid them one by one.
            if known != Some(pool.range) {
                networks::check_pool(state, &hosts, pool)?;
            }
            Ok(state
                .cluster()
                .map(|cluster| cluster.spec.clone())
                .unwrap_or_default())
        };
        let version = match self.handle.inspect(context.first(), check)? {
            Repetition::Done(version) => version,
            Repetition::New(current) => {
                if keeps_required {
                    spec.required.clone_from(&current.required);
                }
                if !names_keep_for {
                    spec.keep_for = current.keep_for;
                }
                if !names_standby {
                    spec.standby_max_loss = current.standby_max_loss;
                }
                if keeps_as_written {
                    spec.as_written.clone_from(&current.as_written);
                }
                spec.no_new_privileges = no_new_privileges.unwrap_or(current.no_new_privileges);
                spec.must_survive_host_loss =
                    must_survive.unwrap_or(current.must_survive_host_loss);
                spec.are_backups_optional =
                    are_backups_optional.unwrap_or(current.are_backups_optional);
                let version = Version(request.version);
                self.handle
                    .propose(
                        context.first(),
                        Command::UpdateCluster {
                            version,
                            spec: Box::new(spec),
                        },
                    )
                    .await?
            }
        };
        Ok(v1::UpdateClusterResponse { version: version.0 })
    }

    pub(super) async fn get(&self) -> RpcResult<v1::GetClusterResponse> {
        self.handle.up_to_date().await?;
        let down = self.handle.leases.down_now();
        self.handle
            .replica
            .read(|state| listing::cluster(state, &down))
            .map(Response::new)
    }
}
