//! Derives what the visitors of each site see from the effects of one loss.
//!
//! A site suffers from its own service, from the one that authenticates its requests, and from each one that these
//! depend on. The module does not know to which hosts a site's public name leads.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use muster_types::{
    id::ServiceId,
    problem::{Problem, ProblemCause},
    route::table::RoutedService,
    show,
    stack::owner,
    time::Timestamp,
};

use super::{LossCause, LossEffect, LossSubject, Outcome, StandbyLoss, services};
use crate::{
    cluster::liveness::ClusterView, routing, stacks::dependencies::Dependencies, state::State,
    volumes,
};

/// Maximum number of services in the sentence about a site.
const NAMES_MAX: usize = 3;

/// What the visitors of one site see in one loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteLoss {
    pub name: String,
    pub stack: Option<String>,
    pub state: SiteOutcome,
    /// The services that cause this.
    pub services: BTreeSet<String>,
    /// Each of these services has `may_stop`.
    pub may_stop: bool,
    /// `None` unless the services lose the host of their volumes.
    pub backup: Option<SiteBackup>,
}

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteOutcome {
    Restarts,
    FailsOver,
    Unknown,
    AwaitsPromotion,
    AwaitsRestore,
    AwaitsHost,
    /// Its tasks run, and its clients get errors or refusals without the loss too.
    FailsAlready,
    /// It is offline without the loss too.
    OfflineAlready,
}

/// The backups that a restore of a site needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteBackup {
    /// The start of the oldest one.
    At(Timestamp),
    /// The volume with this name has none that outlives its host.
    Missing(String),
}

impl SiteOutcome {
    #[must_use]
    pub fn outcome(self) -> Outcome {
        match self {
            Self::Restarts | Self::FailsOver => Outcome::Restarts,
            Self::Unknown => Outcome::Unknown,
            Self::AwaitsPromotion
            | Self::AwaitsRestore
            | Self::AwaitsHost
            | Self::FailsAlready
            | Self::OfflineAlready => Outcome::Stops,
        }
    }
}

impl SiteLoss {
    #[must_use]
    pub fn describe(&self, now: Timestamp) -> String {
        let services: Vec<String> = self
            .services
            .iter()
            .map(|name| format!("service {name}"))
            .collect();
        let services = show::listed(&services, NAMES_MAX);
        let state = match self.state {
            SiteOutcome::Restarts => format!("is interrupted by the restart of {services}"),
            SiteOutcome::FailsOver => "is interrupted until its stack has failed over".to_owned(),
            SiteOutcome::Unknown => format!("may fail with {services}"),
            SiteOutcome::AwaitsPromotion => {
                "is offline until you promote its standby copy".to_owned()
            }
            SiteOutcome::AwaitsRestore => "is offline until you restore".to_owned(),
            SiteOutcome::AwaitsHost => "is offline until the host returns".to_owned(),
            SiteOutcome::FailsAlready => {
                format!("fails already, because of {services}; see `muster status`")
            }
            SiteOutcome::OfflineAlready => format!("is offline, and lacks {services} already"),
        };
        let allowed = if self.may_stop && self.state >= SiteOutcome::Unknown {
            ", as may_stop allows"
        } else {
            ""
        };
        let backup = match &self.backup {
            Some(SiteBackup::At(at)) => {
                format!("; backup {} old", show::age(now.since(*at)).to_lowercase())
            }
            Some(SiteBackup::Missing(volume)) => {
                format!("; no backup of volume {volume} outlives the host")
            }
            None => String::new(),
        };
        format!("{} {state}{allowed}{backup}", self.name)
    }

    /// Adds what a further service does to the site. Only the services with the worst outcome count.
    fn add(&mut self, other: Self) {
        if other.state.outcome() < self.state.outcome() {
            return;
        }
        if other.state.outcome() > self.state.outcome() {
            *self = other;
            return;
        }
        self.state = self.state.max(other.state);
        self.services.extend(other.services);
        self.may_stop &= other.may_stop;
        self.backup = worse_backup(self.backup.take(), other.backup);
    }
}

fn worse_backup(one: Option<SiteBackup>, other: Option<SiteBackup>) -> Option<SiteBackup> {
    match (one, other) {
        (Some(SiteBackup::At(one)), Some(SiteBackup::At(other))) => {
            Some(SiteBackup::At(one.min(other)))
        }
        (Some(missing @ SiteBackup::Missing(_)), _)
        | (_, Some(missing @ SiteBackup::Missing(_))) => Some(missing),
        (one, other) => one.or(other),
    }
}

/// Returns the sites whose clients are not served although their tasks are ready, whichever host is lost.
pub(super) fn failing_already(problems: &[Problem]) -> Vec<SiteLoss> {
    let mut losses = Vec::new();
    for problem in problems {
        let names = if let ProblemCause::RouteFailing { route, .. } = &problem.cause {
            std::slice::from_ref(route)
        } else if matches!(problem.cause, ProblemCause::PortRefused { .. }) {
            problem.offline.as_slice()
        } else {
            continue;
        };
        losses.extend(names.iter().map(|name| SiteLoss {
            name: name.clone(),
            stack: problem.stack.clone(),
            state: SiteOutcome::FailsAlready,
            services: [problem.subject.name.clone()].into(),
            may_stop: false,
            backup: None,
        }));
    }
    losses
}

/// The sites of the cluster. It serves all losses of one check.
pub(super) struct Sites<'a> {
    /// The sites that each service serves, or whose requests it authenticates. Each has its name and its stack.
    by_service: BTreeMap<&'a str, BTreeSet<(String, Option<&'a str>)>>,
    dependencies: Dependencies<'a>,
}

impl<'a> Sites<'a> {
    pub(super) fn of<'r>(
        state: &'a State,
        routed: impl Fn(ServiceId) -> Option<&'r RoutedService>,
    ) -> Self {
        let mut by_service: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for service in state.services() {
            if service.is_dormant() || service.spec.mode.replicas() == Some(0) {
                continue;
            }
            let stack = owner(&service.spec.labels);
            let routes = routed(service.id);
            for name in routing::sites(service, routes) {
                let sites = by_service.entry(service.spec.name.as_str()).or_default();
                sites.insert((name, stack));
            }
            for rule in routes.into_iter().flat_map(|routes| &routes.rules) {
                for authenticator in rule
                    .authenticators()
                    .filter_map(|(id, _)| state.service(id))
                {
                    let sites = by_service
                        .entry(authenticator.spec.name.as_str())
                        .or_default();
                    sites.insert((rule.name(), stack));
                }
            }
        }
        Self {
            by_service,
            dependencies: Dependencies::of(state),
        }
    }

    /// Returns the name and the stack of each site that needs the service.
    pub(super) fn needing(&self, service: &str) -> BTreeSet<(&str, Option<&'a str>)> {
        let dependents = self.dependencies.dependents(service);
        let of_dependents = dependents.iter().map(|name| self.by_service.get(*name));
        let sites = of_dependents
            .chain([self.by_service.get(service)])
            .flatten()
            .flatten();
        sites.map(|(name, stack)| (name.as_str(), *stack)).collect()
    }

    /// Returns what the services that run nowhere do to their sites, whichever host is lost.
    pub(super) fn offline_already(&self, view: ClusterView<'_>) -> Vec<SiteLoss> {
        let mut losses = Vec::new();
        for service in view.state.services() {
            if services::runs_nowhere(view, service) {
                let cause = services::effect(service, Outcome::Stops, None, [0, 0]);
                let name = &service.spec.name;
                losses.extend(self.losses_by(name, &cause, SiteOutcome::OfflineAlready, None));
            }
        }
        losses
    }

    /// Returns the sites that suffer from `effects` or are `offline_already`, the worst first.
    pub(super) fn losses(
        &self,
        state: &State,
        effects: &[LossEffect],
        standbys: &StandbyLoss<'_>,
        offline_already: &[SiteLoss],
        has_quorum: bool,
    ) -> Vec<SiteLoss> {
        let backups = backups(effects);
        let mut parts = offline_already.to_vec();
        for effect in effects {
            let LossSubject::Service(name) = &effect.subject else {
                continue;
            };
            let mounted: Vec<_> = state
                .service_named(name)
                .into_iter()
                .flat_map(|service| volumes::of_service(state, service))
                .map(|volume| volume.name)
                .collect();
            let mut backup = None;
            let site_state = match effect.outcome {
                // The service that an impaired one depends on has an effect of its own.
                Outcome::Continues
                | Outcome::Fewer
                | Outcome::DataUnavailable
                | Outcome::Impaired => {
                    continue;
                }
                Outcome::Restarts => {
                    let promoted = &standbys.promoted_volumes;
                    if mounted.iter().any(|volume| promoted.contains(&**volume)) {
                        SiteOutcome::FailsOver
                    } else {
                        SiteOutcome::Restarts
                    }
                }
                Outcome::Unknown | Outcome::Overloads => SiteOutcome::Unknown,
                Outcome::Stops => {
                    for volume in &mounted {
                        backup = worse_backup(backup, backups.get(&**volume).cloned());
                    }
                    let awaits_promotion =
                        matches!(effect.cause, Some(LossCause::AwaitsPromotion(_)));
                    match &backup {
                        Some(SiteBackup::At(_)) if has_quorum => SiteOutcome::AwaitsRestore,
                        None if awaits_promotion => SiteOutcome::AwaitsPromotion,
                        Some(_) | None => SiteOutcome::AwaitsHost,
                    }
                }
            };
            parts.extend(self.losses_by(name, effect, site_state, backup.as_ref()));
        }

        let mut by_site: BTreeMap<_, SiteLoss> = BTreeMap::new();
        for part in parts {
            let key = (part.name.clone(), part.stack.clone());
            match by_site.get_mut(&key) {
                Some(site) => site.add(part),
                None => _ = by_site.insert(key, part),
            }
        }
        let mut losses: Vec<SiteLoss> = by_site.into_values().collect();
        losses.sort_by_key(|site| (Reverse(site.state.outcome()), site.may_stop));
        losses
    }

    fn losses_by(
        &self,
        service: &str,
        effect: &LossEffect,
        state: SiteOutcome,
        backup: Option<&SiteBackup>,
    ) -> Vec<SiteLoss> {
        let losses = self
            .needing(service)
            .into_iter()
            .map(|(name, stack)| SiteLoss {
                name: name.to_owned(),
                stack: stack.map(str::to_owned),
                state,
                services: [service.to_owned()].into(),
                may_stop: effect.may_stop,
                backup: backup.cloned(),
            });
        losses.collect()
    }
}

/// Returns the backups of the volumes that the loss makes unavailable.
fn backups(effects: &[LossEffect]) -> BTreeMap<&str, SiteBackup> {
    let mut backups = BTreeMap::new();
    for effect in effects {
        let LossSubject::Volume(name) = &effect.subject else {
            continue;
        };
        let backup = if let Some(LossCause::Backup { at, .. }) = &effect.cause {
            SiteBackup::At(*at)
        } else {
            SiteBackup::Missing(name.clone())
        };
        backups.insert(name.as_str(), backup);
    }
    backups
}
