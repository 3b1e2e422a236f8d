//! `--detach` and `--quiet`, and the wait that they control.

use muster_proto::v1;
use muster_types::{
    endpoint::PortConfig,
    progress::{EarlierRollout, ServiceChange},
    version::Version,
};
use tonic::Streaming;

use crate::{
    connect::{CALLS_MAX, Daemon, together},
    context::Context,
    error::Error,
    view::{ServiceView, service::RolloutView},
    wait::watch::{self, RouteCheck, ServiceWait, ServiceWatch, Verbosity},
};

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitFlags {
    /// Return immediately instead of waiting for the service to converge
    #[arg(short, long)]
    pub detach: bool,
    /// Do not show the progress
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new spec, from create, scale or update.
    Spec,
    /// The previous spec, at the user's request.
    Rollback,
}

/// A change that the daemon has accepted.
#[derive(Debug)]
pub struct AcceptedChange<'a> {
    pub service_id: &'a str,
    pub name: &'a str,
    pub change: Change,
    pub version: u64,
    pub rollout_before: Option<EarlierRollout>,
    pub ports_before: Vec<PortConfig>,
}

impl<'a> AcceptedChange<'a> {
    /// Describes a change of an existing service, which has the new `version`.
    #[must_use]
    pub fn of(before: &'a ServiceView, change: Change, version: u64) -> Self {
        Self {
            service_id: &before.id,
            name: &before.spec.name,
            change,
            version,
            rollout_before: before.rollout.as_ref().map(RolloutView::identity),
            ports_before: before.ports.clone(),
        }
    }

    fn service_change(&self) -> ServiceChange {
        ServiceChange {
            version: Version(self.version),
            is_rollback: self.change == Change::Rollback,
            rollout_before: self.rollout_before,
            ports_before: self.ports_before.clone(),
            is_resumed: false,
        }
    }

    async fn watch(&self, daemon: &Daemon) -> Option<Streaming<v1::WatchServiceResponse>> {
        watch::open(daemon, self.service_id, &self.service_change())
            .await
            .ok()
    }
}

/// Opens the watches of changes that are waited for one after another, so the waits share one round trip.
///
/// Returns an entry for each change. It is `None` after an error and beyond the limit of calls. The wait then opens its
/// own watch, and reports the error.
pub async fn open_watches(
    changes: &[AcceptedChange<'_>],
    daemon: &Daemon,
) -> Vec<Option<ServiceWatch>> {
    let first_changes = changes.iter().take(CALLS_MAX);
    let streams = together(first_changes.map(|change| change.watch(daemon))).await;
    let mut watches: Vec<Option<ServiceWatch>> = streams
        .into_iter()
        .map(|stream| stream.map(ServiceWatch::new))
        .collect();
    watches.resize_with(changes.len(), || None);
    watches
}

impl WaitFlags {
    pub async fn wait(
        &self,
        accepted: AcceptedChange<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        self.wait_on(accepted, None, RouteCheck::InWait, context)
            .await
    }

    /// Like [`Self::wait`], with this change's entry from [`open_watches`].
    pub async fn wait_on(
        &self,
        accepted: AcceptedChange<'_>,
        opened: Option<ServiceWatch>,
        route_check: RouteCheck,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        if self.detach {
            return Ok(());
        }
        // Scripts can use the printed id while the wait continues.
        context.out.flush()?;
        let wait = ServiceWait {
            host: &context.host,
            service_id: accepted.service_id,
            name: accepted.name,
            change: accepted.service_change(),
            route_check,
            verbosity: if self.quiet {
                Verbosity::Quiet
            } else {
                Verbosity::Progress
            },
        };
        watch::until_converged(wait, opened, context.out).await
    }
}
