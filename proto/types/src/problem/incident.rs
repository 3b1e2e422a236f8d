//! Groups problems by their cause. `muster status`, the dashboard and notifications all show these groups.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, ProblemCause as Cause, SiteState};
use crate::{next_step::NextStep, show};

/// A headline has to fit a phone's notification.
const OFFLINE_SHOWN_MAX: usize = 3;

/// A problem, with those that follow from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident<'a> {
    pub root: &'a Problem,
    pub effects: Vec<&'a Problem>,
}

impl<'a> Incident<'a> {
    /// Incidents from which sites suffer come first.
    ///
    /// A problem whose cause is not among these is an incident of its own.
    pub fn group(problems: impl IntoIterator<Item = &'a Problem>) -> Vec<Self> {
        let (roots, effects): (Vec<&Problem>, Vec<_>) = problems
            .into_iter()
            .partition(|one| one.caused_by.is_none());
        let alone = |root| Self {
            root,
            effects: Vec::new(),
        };
        let places: BTreeMap<_, _> = roots
            .iter()
            .enumerate()
            .rev()
            .map(|(at, root)| (root.id(), at))
            .collect();
        let mut incidents: Vec<_> = roots.into_iter().map(alone).collect();
        for effect in effects {
            match effect.caused_by.as_ref().and_then(|id| places.get(id)) {
                Some(at) => incidents[*at].effects.push(effect),
                None => incidents.push(alone(effect)),
            }
        }
        incidents.sort_by_cached_key(|incident| !incident.problems().any(Problem::hurts_sites));
        incidents
    }

    pub fn problems(&self) -> impl Iterator<Item = &'a Problem> + Clone {
        [self.root].into_iter().chain(self.effects.iter().copied())
    }

    /// Returns whether the headline says more than the root's own reason.
    #[must_use]
    pub fn needs_headline(&self) -> bool {
        !self.effects.is_empty() || self.root.hurts_sites()
    }

    /// Returns the effect and its cause. It has no output of tasks.
    #[must_use]
    pub fn headline(&self) -> String {
        let cause = self.root.clause();
        if !self.needs_headline() {
            return cause;
        }
        // Sites come before the services that no client knows.
        let order = if self.problems().any(Problem::closes_routes) {
            [SiteState::Offline, SiteState::Failing, SiteState::Impaired]
        } else {
            [SiteState::Failing, SiteState::Impaired, SiteState::Offline]
        };
        let effects: Vec<String> = order
            .into_iter()
            .filter_map(|state| self.effect(state))
            .collect();
        if effects.is_empty() {
            return cause;
        }
        format!("{}, because {cause}", effects.join(", and "))
    }

    /// Names the sites and services that the incident puts into this state. Routes come first.
    fn effect(&self, state: SiteState) -> Option<String> {
        let mut sorted = BTreeSet::new();
        for problem in self.problems() {
            let names = if state == SiteState::Offline {
                &problem.offline
            } else {
                &problem.impaired
            };
            for name in names {
                if SiteState::of(name, self.problems()) == state {
                    sorted.insert((*name == problem.subject.name, name));
                }
            }
        }
        let names: Vec<String> = sorted.into_iter().map(|(_, name)| name.clone()).collect();
        let verb = match names.len() {
            0 => return None,
            1 => "is",
            _ => "are",
        };
        Some(format!(
            "{} {verb} {}",
            show::listed(&names, OFFLINE_SHOWN_MAX),
            state.as_str()
        ))
    }

    /// Returns each problem with its reason, and with its next step unless only the root's can help.
    pub fn entries(&self) -> impl Iterator<Item = (&'a Problem, String, Option<NextStep>)> {
        // The host and its data are intact, so nothing should be given up.
        let is_of_clock = matches!(self.root.cause, Cause::ClockRejected { .. });
        self.problems().enumerate().map(move |(at, problem)| {
            let only_waits = is_of_clock
                || matches!(
                    problem.cause,
                    Cause::TasksUnplaced { .. }
                        | Cause::NoEligibleNode { .. }
                        | Cause::ServiceOffline { .. }
                        | Cause::RouteFailing { .. }
                        | Cause::BackupOverdue { .. }
                );
            (
                problem,
                problem.reason(),
                (at == 0 || !only_waits).then(|| problem.next_step()),
            )
        })
    }
}

impl Cause {
    /// Failing tasks pass through several of these kinds.
    #[must_use]
    pub fn is_of_tasks(&self) -> bool {
        matches!(
            self,
            Self::TasksUnplaced { .. }
                | Self::CrashLoop { .. }
                | Self::TasksUnhealthy { .. }
                | Self::TasksGivenUp { .. }
                | Self::TasksUnready { .. }
                | Self::ReplicasMissing { .. }
        )
    }
}

impl Problem {
    /// Identifies the problem while its details change. Webhooks get this, and the state keeps it.
    #[must_use]
    pub fn id(&self) -> String {
        let kind = if self.cause.is_of_tasks() {
            "tasks"
        } else {
            self.cause.kind()
        };
        let id = format!(
            "{kind}/{}/{}",
            self.subject.kind.as_str(),
            self.subject.name
        );
        if let Cause::AcmeNotConfigured { route: part }
        | Cause::WildcardNotCertified { route: part }
        | Cause::OrderFailed { route: part, .. }
        | Cause::OwnCertificateExpires { route: part, .. }
        | Cause::RouteClosed { route: part, .. }
        | Cause::RouteFailing { route: part, .. }
        | Cause::ZoneInherited { route: part }
        | Cause::AddressNotUpdated { route: part, .. }
        | Cause::AddressConflict { route: part, .. }
        | Cause::AddressUnserved { route: part }
        | Cause::AddressUnreachable { route: part, .. }
        | Cause::AddressStale { route: part, .. }
        | Cause::BackupFailed { store: part, .. }
        | Cause::BackupOverdue { store: part }
        | Cause::StoreInherited { store: part }
        | Cause::TokenExpires { token: part, .. }
        | Cause::TokenSuspended { token: part }
        | Cause::PortExposed { detail: part, .. }
        | Cause::WebhookFailed { webhook: part, .. } = &self.cause
        {
            return format!("{id}/{part}");
        }
        // A stack has a standby for each node with its volumes.
        if let Cause::StandbyMissing { standby }
        | Cause::StandbyBehind { standby }
        | Cause::FailoverPending { standby }
        | Cause::FailoverBlocked { standby } = &self.cause
        {
            return format!("{id}/{}", standby.primary);
        }
        id
    }

    fn hurts_sites(&self) -> bool {
        self.closes_routes() || !self.impaired.is_empty()
    }

    fn closes_routes(&self) -> bool {
        self.offline.iter().any(|name| *name != self.subject.name)
    }

    fn clause(&self) -> String {
        let subject = &self.subject;
        let name = &self.subject.name;
        match &self.cause {
            Cause::NodeDown => format!("{name} is down"),
            Cause::ClockDiffers { node, .. } => format!("the clocks of {name} and {node} differ"),
            Cause::ClockRejected { .. } => format!("a wrong clock keeps {name} down"),
            Cause::CertificateExpired { .. } => format!("the certificate of {name} has expired"),
            Cause::SessionRejected { .. } => format!("the leader rejects {name}"),
            Cause::EngineUnavailable { .. } => format!("the engine of {name} is unavailable"),
            Cause::ManagerUnreachable => format!("the manager on {name} does not respond"),
            Cause::DiskLow { .. } | Cause::ManagerDiskFull => {
                format!("a disk of {name} is nearly full")
            }
            Cause::DiskFailed { .. } => format!("a disk of {name} has failed"),
            Cause::MemoryLow { .. } => format!("{name} is short of memory"),
            Cause::DeploymentFailed { revision, .. } => {
                format!("revision {revision} of {subject} failed")
            }
            Cause::DeploymentRolledBack { revision, .. } => {
                format!("revision {revision} of {subject} was rolled back")
            }
            Cause::RollbackFailed { .. } => format!("the rollback of {subject} failed"),
            Cause::RolloutFailed { .. } => format!("the rollout of {subject} failed"),
            Cause::RolledBack { .. } => format!("the update of {subject} was rolled back"),
            Cause::TasksUnplaced { .. } | Cause::NoEligibleNode { .. } => {
                format!("{subject} cannot be placed")
            }
            Cause::OutOfMemory { .. } => format!("{subject} ran out of memory"),
            Cause::CrashLoop { .. } => format!("{subject} keeps failing"),
            Cause::TasksUnhealthy { .. } => format!("{subject} fails its health check"),
            Cause::TasksGivenUp { .. } | Cause::JobFailed { .. } | Cause::RunFailed { .. } => {
                format!("{subject} failed")
            }
            Cause::ReplicasMissing { .. }
            | Cause::ServiceOffline { .. }
            | Cause::TasksUnready { .. } => {
                format!("{subject} is not ready")
            }
            Cause::RouteRefused { .. } => format!("a route of {subject} does not reach its server"),
            Cause::RouteFailing { .. } => format!("{subject} responds with errors"),
            Cause::PortRefused { .. } => {
                format!("{subject} listens at none of its published ports")
            }
            Cause::WebhookFailed { webhook, .. } => format!("webhook {webhook} fails"),
            Cause::QuorumAtRisk { .. } => "the cluster stops if another manager fails".to_owned(),
            Cause::BackupOverdue { store } => {
                format!("the backup of {subject} to {store} is overdue")
            }
            Cause::OrderFailed { route, .. } => {
                format!("the order of a certificate for {route} failed")
            }
            Cause::LogSinkFailed { .. } => "logs do not reach their sink".to_owned(),
            Cause::LogsDropped { .. } => "the log sink lacks lines".to_owned(),
            Cause::KeyRotationUnfinished => "the rotation of keys is not finished".to_owned(),
            Cause::NoPrimary => format!("{subject} has no primary"),
            Cause::RouteClosed { .. } => format!("a route of {subject} is closed"),
            Cause::VolumeNodeDown { node, .. } => format!("{subject} is on {node}, which is down"),
            Cause::VolumeNodeRemoved { .. } | Cause::VolumeMissing { .. } => {
                format!("{subject} is missing")
            }
            Cause::StandbyMissing { .. } => format!("{subject} has no standby copy"),
            Cause::StandbyBehind { .. } => format!("the standby copy of {subject} is behind"),
            Cause::FailoverPending { .. } => format!("{subject} waits for its failover"),
            Cause::FailoverBlocked { .. } => format!("{subject} cannot fail over"),
            Cause::BackupFailed { store, .. } => {
                format!("the backup of {subject} to {store} failed")
            }
            Cause::TokenExpires { token, expires_at } => {
                format!("token {token} is valid only until {expires_at}")
            }
            other => format!("{subject} has the problem {}", other.kind()),
        }
    }
}
