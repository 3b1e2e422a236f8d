//! Applications with their addresses, their state and their data. An application is a stack, or a service outside one.
//!
//! The first page lists them, and the pages of stacks and services show the same for one. The state of a site comes
//! from [`SiteState`], so it never contradicts the incidents above it.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use muster_cli::{commands::stack::history, format::text::Truncate};
use muster_proto::v1::{self, stack_revision::Status};
use muster_types::{
    problem::{Problem, SiteState, SubjectKind},
    service::STACK_LABEL,
};

use super::{
    addresses::{self, Address},
    services, volumes,
};
use crate::{
    parts::{self, Tone},
    table::{Cell, table, table_of},
    view::{Loaded, View},
};

/// Maximum number of addresses in a row of the list. The application's page has all.
const ADDRESSES_MAX: usize = 3;

/// The parts of applications that the cluster's overview lacks.
pub(super) struct RoutesAndVolumes {
    routes: Loaded<Vec<v1::RouteInfo>>,
    volumes: Loaded<Vec<v1::Volume>>,
}

#[derive(Debug, Default)]
pub(super) struct Application<'a> {
    pub(super) name: &'a str,
    pub(super) is_stack: bool,
    pub(super) services: Vec<&'a v1::ServiceOverview>,
    /// The revisions that are kept, the oldest first. A stack that another client has deployed has none.
    pub(super) revisions: &'a [v1::StackRevision],
    pub(super) addresses: Vec<Address<'a>>,
    pub(super) volumes: Vec<&'a v1::Volume>,
    pub(super) has_problem: bool,
}

/// A stack and a service outside of it may have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ApplicationKey<'a> {
    name: &'a str,
    is_stack: bool,
}

impl<'a> ApplicationKey<'a> {
    fn of_stack(name: &'a str) -> Self {
        Self {
            name,
            is_stack: true,
        }
    }

    fn of_service(service: &'a v1::ServiceOverview) -> Self {
        match &service.stack {
            Some(stack) => Self::of_stack(stack),
            None => Self {
                name: &service.name,
                is_stack: false,
            },
        }
    }

    fn empty_application(self) -> Application<'a> {
        Application {
            name: self.name,
            is_stack: self.is_stack,
            ..Application::default()
        }
    }
}

impl RoutesAndVolumes {
    pub(super) fn load(view: &View<'_>) -> Self {
        Self {
            routes: addresses::load_routes(view),
            volumes: volumes::load_volumes(view),
        }
    }

    fn routes(&self) -> &[v1::RouteInfo] {
        self.routes.get().map_or(&[], Vec::as_slice)
    }

    fn volumes(&self) -> &[v1::Volume] {
        self.volumes.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the applications in the order of their names.
    pub(super) fn applications<'a>(&'a self, view: &'a View<'_>) -> Vec<Application<'a>> {
        group(view.cluster, self.routes(), self.volumes(), &view.problems)
    }

    pub(super) fn addresses_of<'a>(&'a self, service: &'a v1::ServiceOverview) -> Vec<Address<'a>> {
        let mut addresses: Vec<_> = self
            .routes()
            .iter()
            .filter(|route| route.service == service.name && is_site(route))
            .map(Address::Route)
            .collect();
        if !service.ports.is_empty() {
            addresses.push(Address::Ports(service));
        }
        addresses
    }

    pub(super) fn volumes_of(&self, service: &v1::ServiceOverview) -> Vec<&v1::Volume> {
        self.volumes()
            .iter()
            .filter(|volume| volume.services.contains(&service.name))
            .collect()
    }
}

/// A redirect only leads to another address.
fn is_site(route: &v1::RouteInfo) -> bool {
    route.redirect.is_empty()
}

fn group<'a>(
    cluster: &'a v1::ClusterOverview,
    routes: &'a [v1::RouteInfo],
    volumes: &'a [v1::Volume],
    problems: &'a [Problem],
) -> Vec<Application<'a>> {
    let mut applications = BTreeMap::new();
    let mut keys_of_services = BTreeMap::new();
    for stack in &cluster.stacks {
        let key = ApplicationKey::of_stack(&stack.name);
        let application = Application {
            revisions: &stack.revisions,
            ..key.empty_application()
        };
        applications.insert(key, application);
    }
    for service in &cluster.services {
        let key = ApplicationKey::of_service(service);
        keys_of_services.insert(service.name.as_str(), key);
        let application = applications
            .entry(key)
            .or_insert_with(|| key.empty_application());
        application.services.push(service);
    }
    let routed = routes
        .iter()
        .filter(|route| is_site(route))
        .map(Address::Route);
    let published = cluster
        .services
        .iter()
        .filter(|service| !service.ports.is_empty())
        .map(Address::Ports);
    for address in routed.chain(published) {
        if let Some(key) = keys_of_services.get(address.service())
            && let Some(application) = applications.get_mut(key)
        {
            application.addresses.push(address);
        }
    }
    for volume in volumes {
        let mut keys: BTreeSet<ApplicationKey<'a>> = volume
            .services
            .iter()
            .filter_map(|service| keys_of_services.get(service.as_str()).copied())
            .collect();
        // A stack keeps a volume that none of its services mounts any more.
        if let Some(stack) = volume.labels.get(STACK_LABEL) {
            keys.insert(ApplicationKey::of_stack(stack));
        }
        for key in keys {
            if let Some(application) = applications.get_mut(&key) {
                application.volumes.push(volume);
            }
        }
    }
    for problem in problems {
        let key = match &problem.stack {
            Some(stack) => Some(ApplicationKey::of_stack(stack)),
            None if problem.subject.kind == SubjectKind::Service => {
                keys_of_services.get(problem.subject.name.as_str()).copied()
            }
            None => None,
        };
        if let Some(key) = key
            && let Some(application) = applications.get_mut(&key)
        {
            application.has_problem = true;
        }
    }
    applications.into_values().collect()
}

pub(super) fn revision_state(revision: &v1::StackRevision) -> (Tone, &'static str) {
    let tone = match revision.status() {
        Status::Deploying | Status::RollingBack => Tone::Busy,
        Status::Deployed if revision.failure.is_some() => Tone::Bad,
        Status::Deployed => Tone::Good,
        Status::Failed | Status::RolledBack | Status::RollbackFailed => Tone::Bad,
        Status::Cancelled | Status::Unspecified => Tone::Idle,
    };
    (tone, history::status(revision))
}

/// Returns the status of the addresses that these services have. `state` is the worst one of those addresses.
///
/// A service without a running task is no problem at first, but it does not serve either.
fn status_for_clients(state: SiteState, services: &[&v1::ServiceOverview]) -> (Tone, &'static str) {
    let is_wanted = services.iter().any(|service| service.desired > 0);
    let lacks_tasks = services
        .iter()
        .any(|service| service.desired > 0 && service.running == 0);
    match state {
        SiteState::Offline | SiteState::Failing | SiteState::Impaired => {
            (Tone::Bad, state.as_str())
        }
        SiteState::Serving if !is_wanted => (Tone::Idle, "stopped"),
        SiteState::Serving if lacks_tasks => (Tone::Busy, "starting"),
        SiteState::Serving => (Tone::Good, state.as_str()),
    }
}

impl Application<'_> {
    /// Returns what clients get. An application without addresses has the state of its tasks.
    pub(super) fn state(&self, problems: &[Problem]) -> (Tone, &'static str) {
        let worst = self
            .addresses
            .iter()
            .map(|address| address.state(problems))
            .max();
        if let Some(state) = worst {
            let names: BTreeSet<&str> = self
                .addresses
                .iter()
                .map(|address| address.service())
                .collect();
            let mut reachable = self.services.clone();
            reachable.retain(|service| names.contains(service.name.as_str()));
            return status_for_clients(state, &reachable);
        }
        if let [service] = self.services.as_slice()
            && !self.is_stack
        {
            return services::state(service, self.has_problem);
        }
        let (running, desired) = services::task_counts(&self.services);
        let has_waiting_service = self
            .services
            .iter()
            .any(|service| service.waiting > 0 || service.has_schedule);
        if self.has_problem {
            (Tone::Bad, "problem")
        } else if running < desired {
            (Tone::Busy, "starting")
        } else if desired > 0 {
            (Tone::Good, "running")
        } else if has_waiting_service {
            (Tone::Idle, "waiting")
        } else {
            (Tone::Idle, "stopped")
        }
    }

    /// Returns the time of the last release, and what it was.
    pub(super) fn last_release(&self, view: &View<'_>) -> Option<(u64, Markup)> {
        if let Some(latest) = self.revisions.last() {
            let (tone, status) = revision_state(latest);
            let description = html! {
                "revision " (latest.number) ", " (parts::ago(view, latest.created_at))
                @if tone != Tone::Good { " " (parts::status((tone, status))) }
            };
            return Some((latest.created_at, description));
        }
        let latest = self
            .services
            .iter()
            .max_by_key(|service| service.deployed_at)?;
        let description = html! {
            (Truncate::Short.image(&latest.image)) ", " (parts::ago(view, latest.deployed_at))
            @if latest.is_updating { " " (parts::status((Tone::Busy, "updating"))) }
        };
        Some((latest.deployed_at, description))
    }
}

/// Renders the table of all applications. Those that need attention come first.
pub(super) fn list(view: &View<'_>) -> Markup {
    let loaded = RoutesAndVolumes::load(view);
    let mut applications = loaded.applications(view);
    applications.sort_by_cached_key(|application| {
        let is_suffering = application.state(&view.problems).0 == Tone::Bad;
        (!is_suffering, !application.has_problem)
    });
    let columns = [
        "Name",
        "Status",
        "Addresses",
        "Last release",
        "Backup",
        "Standby",
    ];
    let if_empty = "No applications yet. Deploy a Compose project with `muster up`.";
    table_of(
        view,
        "Applications",
        &columns,
        if_empty,
        applications,
        |application| row(view, &application),
    )
}

fn row<'a>(view: &View<'_>, application: &Application<'a>) -> Vec<Cell<'a>> {
    let section = if application.is_stack {
        "stacks"
    } else {
        "services"
    };
    let count = application.addresses.len();
    let addresses = html! {
        @for address in application.addresses.iter().take(ADDRESSES_MAX) { div { (address.render(view)) } }
        @if count > ADDRESSES_MAX { div.muted { (count - ADDRESSES_MAX) " more" } }
        @if count == 0 { span.muted { "–" } }
    };
    let (released_at, release) = application.last_release(view).unwrap_or_default();
    vec![
        Cell::Link(section, application.name),
        Cell::status(application.state(&view.problems)),
        Cell::Custom(count as u64, addresses),
        Cell::Custom(released_at, release),
        volumes::oldest_backup(view, &application.volumes),
        volumes::oldest_standby(&application.volumes),
    ]
}

/// Renders the table of these addresses, or nothing if there are none. `services` includes those that have them.
pub(super) fn addresses_section(
    view: &View<'_>,
    addresses: &[Address<'_>],
    services: &[&v1::ServiceOverview],
) -> Markup {
    if addresses.is_empty() {
        return Markup::default();
    }
    let rows = addresses.iter().map(|address| {
        let mut behind = services.to_vec();
        behind.retain(|service| service.name == address.service());
        vec![
            Cell::Custom(0, address.render(view)),
            Cell::status(status_for_clients(address.state(&view.problems), &behind)),
            Cell::Link("services", address.service()),
        ]
    });
    let columns = ["Address", "Status", "Service"];
    table(view, "Addresses", &columns, "", rows.collect())
}

#[cfg(test)]
mod tests {
    use muster_types::problem::ProblemCause;

    use super::*;

    fn service(name: &str, stack: Option<&str>, running: u32) -> v1::ServiceOverview {
        v1::ServiceOverview {
            name: name.to_owned(),
            stack: stack.map(str::to_owned),
            running,
            desired: 1,
            ..v1::ServiceOverview::default()
        }
    }

    fn cluster(running_web_tasks: u32) -> v1::ClusterOverview {
        v1::ClusterOverview {
            services: vec![
                service("shop", None, 1),
                service("shop_db", Some("shop"), 1),
                service("shop_web", Some("shop"), running_web_tasks),
            ],
            ..v1::ClusterOverview::default()
        }
    }

    fn routes() -> [v1::RouteInfo; 1] {
        [v1::RouteInfo {
            host: "shop.test".to_owned(),
            service: "shop_web".to_owned(),
            ..v1::RouteInfo::default()
        }]
    }

    #[test]
    fn a_service_outside_a_stack_is_an_application_with_its_own_volumes() {
        let cluster = cluster(1);
        let routes = routes();
        let volumes = [v1::Volume {
            name: "data".to_owned(),
            services: vec!["shop_db".to_owned(), "shop_web".to_owned()],
            ..v1::Volume::default()
        }];
        let counts: Vec<_> = group(&cluster, &routes, &volumes, &[])
            .iter()
            .map(|application| {
                let counts = [
                    application.services.len(),
                    application.addresses.len(),
                    application.volumes.len(),
                ];
                (application.is_stack, counts)
            })
            .collect();
        assert_eq!(counts, [(false, [1, 0, 0]), (true, [2, 1, 1])]);
    }

    #[test]
    fn an_application_has_the_state_that_its_clients_see() {
        let mut harmless = Problem::new(SubjectKind::Volume, "data", ProblemCause::BackupMissing);
        harmless.stack = Some("shop".to_owned());
        let mut outage = Problem::new(SubjectKind::Service, "shop_db", ProblemCause::NoPrimary);
        outage.impaired = vec!["shop.test".to_owned()];
        let routes = routes();
        for (running_web_tasks, problems, expected) in [
            (1, vec![], "serving"),
            (0, vec![], "starting"),
            (1, vec![harmless], "serving"),
            (1, vec![outage], "impaired"),
        ] {
            let cluster = cluster(running_web_tasks);
            let applications = group(&cluster, &routes, &[], &problems);
            assert_eq!(applications[1].state(&problems).1, expected);
        }
    }
}
