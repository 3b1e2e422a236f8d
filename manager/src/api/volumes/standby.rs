//! Shows the standby copies of volumes, and begins their promotion. [`crate::leader::standbys`] carries it out.

use std::time::Duration;

use muster_core::{
    cluster::liveness::ClusterView,
    state::State,
    volumes::{node_name, operations::standbys},
};
use muster_proto::v1;
use muster_types::{standby::Standby, waiting::volume_steps};
use tonic::Status;

use super::{VolumesApi, check_exists, volume_name};
use crate::api::handling::request::{Repetition, RequestContext};

impl VolumesApi {
    pub(super) async fn begin_promotion(
        &self,
        context: RequestContext,
        request: v1::PromoteVolumeRequest,
    ) -> Result<(), Status> {
        let liveness = self.known_liveness().await;
        let now = self.handle.platform.clock.now();
        let inspect = |state: &State| {
            let name = volume_name(state, request.name);
            check_exists(state, &name)?;
            check_same_copy(state, &name, &request.standby_id)?;
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            standbys::promote(view, &name, request.is_host_off)
                .map_err(|error| Status::failed_precondition(error.to_string()))
        };
        if let Repetition::New(command) = self.handle.inspect(context.first(), inspect)? {
            self.handle.propose(context.first(), command).await?;
        }
        Ok(())
    }

    /// Adds the standby and the lost period of each volume that has one.
    pub(super) fn add_standbys(&self, volumes: &mut [v1::Volume]) {
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        self.handle.replica.read(|state| {
            let view = ClusterView {
                state,
                liveness: &liveness,
                now,
            };
            for volume in volumes {
                let standby = state.standbys().of_volume(&volume.name);
                volume.standby = standby.map(|standby| show(view, standby, &volume.name));
                if let Some(problem) = problem_with_copy(volume) {
                    volume.problem = problem;
                }
                let lost = state.standbys().lost_period(&volume.name);
                volume.lost_period = lost.map(|lost| v1::LostPeriod {
                    node_name: node_name(state, lost.node),
                    from: lost.from.millis(),
                    until: lost.until.millis(),
                });
            }
        });
    }
}

/// Rejects the request if the user has consented to the loss of another copy. An empty id stands for any copy.
fn check_same_copy(state: &State, name: &str, id: &str) -> Result<(), Status> {
    let standby = state.standbys().of_volume(name);
    if id.is_empty() || standby.is_some_and(|standby| standby.id.to_string() == id) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "volume {name} no longer has that standby copy; `muster volume ls` shows where it is now"
    )))
}

fn show(view: ClusterView<'_>, standby: &Standby, name: &str) -> v1::StandbyStatus {
    let mut status = v1::StandbyStatus {
        id: standby.id.to_string(),
        node_id: standby.node.to_string(),
        node_name: node_name(view.state, standby.node),
        volumes: standby.volumes.keys().cloned().collect(),
        max_loss_ms: standby.settings.max_loss.map(millis),
        failure: failure(view, standby).unwrap_or_default(),
        is_promoting: standby.promotion.is_some(),
        ..v1::StandbyStatus::default()
    };
    let promotion =
        standbys::promote(view, name, false).or_else(|_| standbys::promote(view, name, true));
    if let Err(error) = &promotion {
        status.promotion_obstacle = error.to_string();
    }
    let Some(copy) = standbys::copy(view, standby) else {
        return status;
    };
    status.age_ms = Some(millis(copy.age));
    status.is_behind = copy.loss_min > standby.settings.age_max();
    status.can_promote = status.is_promoting || promotion.is_ok();
    if status.can_promote {
        status.loss_min_ms = millis(copy.loss_min);
        status.loss_max_ms = millis(copy.loss_max);
        status.fence_remaining_ms = standbys::fence_remaining(view, standby).map(millis);
    }
    status
}

/// Returns the problem of a volume whose node is lost and whose copy can take its place. The usual one advises a
/// restore or a reset, which would give up more data.
fn problem_with_copy(volume: &v1::Volume) -> Option<String> {
    let standby = volume.standby.as_ref()?;
    (standby.can_promote && !volume.problem.is_empty()).then(|| {
        format!(
            "volume {} is on node {}, which is lost; {}",
            volume.name,
            volume.node_name,
            volume_steps::with_standby(&volume.name, &standby.node_name)
        )
    })
}

/// The failure of the node with the copy comes first, because the primary then only sees a closed connection.
fn failure(view: ClusterView<'_>, standby: &Standby) -> Option<String> {
    let copy = view.liveness.copy_report(standby);
    let sender = view.liveness.sender_report(standby);
    let failure = copy
        .and_then(|(report, _)| report.failure.as_ref())
        .or_else(|| sender.and_then(|(report, _)| report.failure.as_ref()))?;
    let (cause, next_step) = failure.describe(
        &node_name(view.state, standby.primary),
        &node_name(view.state, standby.node),
    );
    Some(format!("{cause}; {next_step}"))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
