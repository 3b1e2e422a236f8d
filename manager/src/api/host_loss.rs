//! `cluster check`: collects what the core cannot know, and runs its check on another thread.

pub(super) mod simulation;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use muster_core::{
    cluster::{
        host_loss,
        host_loss::{
            HostLoss, LossCause, LossEffect, LossQuery, LossSubject, Outcome, SiteBackup, SiteLoss,
        },
        liveness::ClusterView,
    },
    command::Command,
    state::State,
};
use muster_proto::v1::{self, loss_effect, volume_request::Request};
use muster_raft::names::NodeNames;
use muster_types::{
    container::ContainerSpec,
    id::{NodeId, ServiceId},
    node::NodeState,
    parse,
    problem::Problem,
    time::Timestamp,
};
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout},
};
use tonic::Status;

use crate::{handle::Handle, status};

/// Maximum number of requests about images in one check, and the time for their responses. Other images stay unknown.
const IMAGE_QUERIES_MAX: usize = 1_000;
const IMAGE_QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two checks for the dashboard and for webhooks. A check plans once for each node.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// No other change is checked until this is dropped.
pub(super) type LossAdmission<'a> = Option<MutexGuard<'a, bool>>;

/// Holds the admission until the change is applied. The entry of a cancelled or failed call may still commit.
pub(super) async fn commit<T>(
    mut admission: LossAdmission<'_>,
    proposal: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(is_in_doubt) = admission.as_deref_mut() else {
        return proposal.await;
    };
    *is_in_doubt = true;
    proposal.await.inspect(|_| *is_in_doubt = false)
}

/// Checks what the loss of a host would do, for `cluster check` and for `survives-host-loss`.
#[derive(Debug)]
pub(super) struct LossChecks {
    handle: Arc<Handle>,
}

impl LossChecks {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn host_losses(
        &self,
        request: v1::CheckClusterRequest,
    ) -> Result<v1::CheckClusterResponse, Status> {
        let by = (!request.by.is_empty()).then(|| parse::node_field(&request.by));
        let by = by.transpose().map_err(|error| status::malformed(&error))?;
        // The quick check follows the list of problems, which has waited for the probes.
        let state = if request.is_quick {
            self.handle.state_with_known_nodes().await?
        } else {
            self.handle.state_with_probed_nodes().await?
        };
        if let Some(by) = by.as_ref().filter(|by| !host_loss::can_group(&state, by)) {
            return Err(Status::failed_precondition(format!(
                "no node has {by}; correct it, or set a label with `muster node update --label-add KEY=VALUE NODE`"
            )));
        }
        let query = LossQuery {
            by,
            is_quick: request.is_quick,
            voters: self.handle.voters(),
            unprobed: self.handle.unprobed(&state),
            routes: self.handle.route_table(&state),
            problems: self.handle.present_problems(&state),
            ..LossQuery::default()
        };
        let losses = self.check_with_images(&state, query).await?;
        let names = NodeNames::new(&state);
        let now = self.handle.platform.clock.now();
        let losses = losses.into_iter().map(|loss| v1::HostLoss {
            name: loss.name,
            nodes: loss
                .nodes
                .iter()
                .filter_map(|id| state.node(*id))
                .map(|node| names.of(node))
                .collect(),
            effects: loss
                .effects
                .into_iter()
                .map(|effect| on_the_wire(effect, now))
                .collect(),
            sites: loss
                .sites
                .into_iter()
                .map(|site| site_on_the_wire(site, now))
                .collect(),
        });
        Ok(v1::CheckClusterResponse {
            losses: losses.collect(),
        })
    }

    /// Returns the problems of `survives-host-loss`.
    pub(super) async fn loss_problems(&self, state: &Arc<State>) -> Result<Vec<Problem>, Status> {
        if !host_loss::is_required(state) {
            return Ok(Vec::new());
        }
        let query = LossQuery {
            voters: self.handle.voters(),
            ..LossQuery::default()
        };
        let losses = self.check_with_images(state, query).await?;
        Ok(host_loss::problems(
            &losses,
            self.handle.platform.clock.now(),
        ))
    }

    /// The same for callers that poll, which share one check.
    pub(super) async fn recent_loss_problems(
        &self,
        state: &Arc<State>,
    ) -> Result<Vec<Problem>, Status> {
        let mut latest = self.handle.access.loss_problems.lock().await;
        let is_unseen = state
            .nodes()
            .any(|node| self.handle.leases.state(node.id) == NodeState::Unknown);
        if is_unseen || !host_loss::is_required(state) {
            *latest = None;
            return Ok(Vec::new());
        }
        if let Some((_, problems)) = latest
            .as_ref()
            .filter(|(at, _)| at.elapsed() < CHECK_INTERVAL)
        {
            return Ok(problems.clone());
        }
        let problems = self.loss_problems(state).await?;
        *latest = Some((Instant::now(), problems.clone()));
        Ok(problems)
    }

    /// With `survives-host-loss`, waits for unseen nodes and for other changes that are being checked.
    pub(super) async fn await_loss_check(&self) -> Result<LossAdmission<'_>, Status> {
        if !self.handle.replica.read(host_loss::is_required) {
            return Ok(None);
        }
        self.handle.state_with_known_nodes().await?;
        self.await_turn().await
    }

    /// Waits until the state has all changes that were admitted earlier. A rule about two services needs that.
    pub(super) async fn await_turn(&self) -> Result<LossAdmission<'_>, Status> {
        let mut is_in_doubt = self.handle.access.loss_admission.lock().await;
        // A full disk admits only changes that free room.
        if *is_in_doubt && !self.handle.replica.is_disk_full() {
            // Entries are applied in the order of their proposals.
            let flushed = self.handle.replica.propose(Command::NOTHING).await;
            flushed.map_err(|error| crate::status::unproposed(&error))?;
            *is_in_doubt = false;
        }
        Ok(Some(is_in_doubt))
    }

    async fn check_with_images(
        &self,
        state: &Arc<State>,
        mut query: LossQuery,
    ) -> Result<Vec<HostLoss>, Status> {
        let losses = self.check_losses(state, query.clone()).await?;
        query.images = self.find_images(state, &losses, query.is_quick).await;
        if query.images.is_empty() {
            Ok(losses)
        } else {
            self.check_losses(state, query).await
        }
    }

    async fn check_losses(
        &self,
        state: &Arc<State>,
        query: LossQuery,
    ) -> Result<Vec<HostLoss>, Status> {
        let state = Arc::clone(state);
        let liveness = self.handle.leases.liveness();
        let now = self.handle.platform.clock.now();
        let check = move || {
            host_loss::check(
                ClusterView {
                    state: &state,
                    liveness: &liveness,
                    now,
                },
                &query,
            )
        };
        let checked = tokio::task::spawn_blocking(check).await;
        checked.map_err(|_| Status::internal("the check failed; read the leader's log"))
    }

    /// Queries all nodes about the images that the check could not verify.
    async fn find_images(
        &self,
        state: &State,
        losses: &[HostLoss],
        is_quick: bool,
    ) -> BTreeMap<(ServiceId, NodeId), bool> {
        let mut users = BTreeMap::<_, (ContainerSpec, BTreeSet<ServiceId>)>::new();
        for effect in losses.iter().flat_map(|loss| &loss.effects) {
            if let (LossSubject::Service(name), Some(LossCause::ImageUnverified { .. })) =
                (&effect.subject, &effect.cause)
                && let Some(service) = state.service_named(name)
            {
                let ContainerSpec { image, pin, .. } = &service.spec.task.container;
                let only_image = ContainerSpec {
                    pin: pin.clone(),
                    ..ContainerSpec::new(image)
                };
                let entry = users.entry((image, pin.as_ref().map(ToString::to_string)));
                entry
                    .or_insert((only_image, BTreeSet::new()))
                    .1
                    .insert(service.id);
            }
        }
        let most = IMAGE_QUERIES_MAX / if is_quick { 20 } else { 1 };
        let mut queries = Vec::new();
        for (image, services) in users.values() {
            for node in state.nodes().take(most - queries.len()) {
                queries.push(async move {
                    let request = Request::InspectImage(Box::new(image.into()));
                    let response = timeout(
                        IMAGE_QUERY_TIMEOUT,
                        self.handle.query_node(node.id, &request),
                    )
                    .await;
                    let has_it = response.ok()?.ok()?.image.is_some();
                    Some(
                        services
                            .iter()
                            .map(|service| ((*service, node.id), has_it))
                            .collect::<Vec<_>>(),
                    )
                });
            }
        }
        join_all(queries)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .collect()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn site_on_the_wire(site: SiteLoss, now: Timestamp) -> v1::SiteLoss {
    v1::SiteLoss {
        summary: site.describe(now),
        outcome: outcome_on_the_wire(site.state.outcome()).into(),
        backup_at: match site.backup {
            Some(SiteBackup::At(at)) => Some(at.millis()),
            Some(SiteBackup::Missing(_)) | None => None,
        },
        name: site.name,
        stack: site.stack,
        services: site.services.into_iter().collect(),
        may_stop: site.may_stop,
    }
}

fn outcome_on_the_wire(outcome: Outcome) -> loss_effect::Outcome {
    match outcome {
        Outcome::Continues => loss_effect::Outcome::Continues,
        Outcome::Restarts => loss_effect::Outcome::Restarts,
        Outcome::Fewer => loss_effect::Outcome::Fewer,
        Outcome::DataUnavailable => loss_effect::Outcome::DataUnavailable,
        Outcome::Impaired => loss_effect::Outcome::Impaired,
        Outcome::Unknown => loss_effect::Outcome::Unknown,
        Outcome::Overloads => loss_effect::Outcome::Overloads,
        Outcome::Stops => loss_effect::Outcome::Stops,
    }
}

fn on_the_wire(effect: LossEffect, now: Timestamp) -> v1::LossEffect {
    let (summary, next_step) = effect.describe(now);
    let outcome = outcome_on_the_wire(effect.outcome);
    let failover = if let Some(LossCause::Failover(forecast)) = &effect.cause {
        Some(v1::FailoverForecast {
            node: forecast.node.clone(),
            age_ms: millis(forecast.age),
            outage_ms: millis(forecast.outage),
            loss_ms: millis(forecast.loss),
            loss_if_cut_off_ms: millis(forecast.loss_if_cut_off),
        })
    } else {
        None
    };
    let (service, volume) = match effect.subject {
        LossSubject::Cluster | LossSubject::Stack(_) => Default::default(),
        LossSubject::Service(name) => (name, String::new()),
        LossSubject::Volume(name) => (String::new(), name),
    };
    v1::LossEffect {
        failover,
        outcome: outcome.into(),
        service,
        volume,
        stack: effect.stack,
        before: effect.replicas[0],
        after: effect.replicas[1],
        backup_at: if let Some(LossCause::Backup { at, .. }) = effect.cause {
            Some(at.millis())
        } else {
            None
        },
        may_stop: effect.may_stop,
        summary,
        next_step: next_step.unwrap_or_default(),
    }
}
