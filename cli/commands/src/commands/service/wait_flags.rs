//! `--detach` and `--quiet`, and the wait that they control.

use muster_types::{
    endpoint::PortConfig,
    progress::{EarlierRollout, ServiceChange},
    version::Version,
};

use crate::{
    context::Context,
    error::Error,
    view::{ServiceView, service::RolloutView},
    wait::watch::{self, ServiceWait, Verbosity},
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
}

impl WaitFlags {
    pub async fn wait(
        &self,
        accepted: AcceptedChange<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        if self.detach {
            return Ok(());
        }
        // Scripts can use the printed id while the wait continues.
        context.out.flush()?;
        let AcceptedChange {
            service_id,
            name,
            change,
            version,
            rollout_before,
            ports_before,
        } = accepted;
        let wait = ServiceWait {
            host: &context.host,
            service_id,
            name,
            change: ServiceChange {
                version: Version(version),
                is_rollback: change == Change::Rollback,
                rollout_before,
                ports_before,
                is_resumed: false,
            },
            verbosity: if self.quiet {
                Verbosity::Quiet
            } else {
                Verbosity::Progress
            },
        };
        watch::until_converged(wait, context.out).await
    }
}
