//! What a change has done to routes: whether their tasks listen, and which ones have closed.

use std::{collections::BTreeSet, time::Duration};

use muster_proto::v1;
use muster_types::{problem::Problem, service::ServiceSpec};
use tokio::time::{Instant, sleep};

use crate::{
    connect::{Daemon, Host},
    error::Error,
    format::text::one_line,
    out::Out,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A port may have opened since its node's last report.
const REFUSAL_MIN: Duration = Duration::from_secs(5);
/// A sidecar without a health check counts as started at once, so it gets its minute to listen here.
const REFUSAL_MIN_OF_OWNER: Duration = Duration::from_secs(50);
/// Time until the leader knows that a port has closed with a sidecar. Nodes report each second.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Nodes report a port after 10 s.
const CHECK_MAX: Duration = Duration::from_secs(45);

async fn list(daemon: &Daemon) -> Result<Vec<v1::RouteInfo>, Error> {
    let request = v1::ListRoutesRequest::default();
    let response = daemon.routes().list_routes(request).await?;
    Ok(response.into_inner().routes)
}

fn sentence(wire: Option<v1::Problem>) -> Option<String> {
    Some(one_line(&Problem::try_from(wire?).ok()?.to_string()))
}

/// Fails if a route of these services, or of the owners of their networks, has ready tasks, and none of them listens.
pub async fn confirm(host: &Host, specs: &[&ServiceSpec]) -> Result<(), Error> {
    let routed = specs
        .iter()
        .filter(|spec| !spec.endpoint.routes.is_empty() || spec.enables_traefik());
    let owners: BTreeSet<_> = specs
        .iter()
        .filter_map(|spec| spec.task.network_owner())
        .collect();
    let names = &routed
        .map(|spec| spec.name.as_str())
        .collect::<BTreeSet<_>>()
        | &owners;
    if names.is_empty() {
        return Ok(());
    }
    confirm_chosen(host, |route| names.contains(&*route.service), &owners).await
}

/// The same for the route with this host and path.
pub async fn confirm_one(host: &Host, name: &str) -> Result<(), Error> {
    let is_chosen = |route: &v1::RouteInfo| name.strip_prefix(&route.host) == Some(&route.path);
    confirm_chosen(host, is_chosen, &BTreeSet::new()).await
}

async fn confirm_chosen(
    host: &Host,
    is_chosen: impl Fn(&v1::RouteInfo) -> bool,
    owners: &BTreeSet<&str>,
) -> Result<(), Error> {
    let began = Instant::now();
    let mut refused_since = None;
    while began.elapsed() < CHECK_MAX || refused_since.is_some() {
        let listed = match Daemon::connect(host).await {
            Ok(daemon) => list(&daemon)
                .await
                .map_err(|error| (error.is_passing(), error)),
            Err(error) => Err((true, error)),
        };
        let mut routes = match listed {
            Ok(routes) => routes,
            Err((is_passing, error)) => {
                sleep(POLL_INTERVAL).await;
                if is_passing && began.elapsed() + POLL_INTERVAL < CHECK_MAX {
                    continue;
                }
                return Err(Error::Failed(format!(
                    "the change is in effect, but its routes were not checked; see `muster route ls`\n{error}"
                )));
            }
        };
        let may_be_stale = began.elapsed() < REPORT_DELAY
            && routes.iter().any(|route| owners.contains(&*route.service));
        routes.retain(|route| is_chosen(route) && (route.is_unchecked || route.refusal.is_some()));
        if routes.is_empty() && !may_be_stale {
            return Ok(());
        }
        refused_since.take_if(|_| routes.iter().all(|route| route.refusal.is_none()));
        let refusal_min = if routes.iter().all(|route| owners.contains(&*route.service)) {
            REFUSAL_MIN_OF_OWNER
        } else {
            REFUSAL_MIN
        };
        if let Some(refusal) = routes.into_iter().find_map(|route| sentence(route.refusal))
            && refused_since.get_or_insert_with(Instant::now).elapsed() >= refusal_min
        {
            return Err(Error::Failed(format!(
                "the change is in effect, but a route does not work\n{refusal}"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::Failed(
        "the change is in effect, but no task has responded at the port of a route; see `muster route ls` \
         and `muster service logs SERVICE`, and give a server that starts slowly a health check".to_owned(),
    ))
}

/// The reasons of all closed routes before a removal.
#[derive(Debug)]
pub struct ClosedRoutes(BTreeSet<String>);

impl ClosedRoutes {
    /// An error must not prevent the removal.
    pub async fn read(daemon: &Daemon) -> Self {
        Self(
            list(daemon)
                .await
                .into_iter()
                .flatten()
                .filter_map(|route| sentence(route.problem))
                .collect(),
        )
    }

    pub async fn warn_of_new(self, daemon: &Daemon, out: &mut Out) {
        out.warn(
            &(&Self::read(daemon).await.0 - &self.0)
                .into_iter()
                .collect::<Vec<_>>(),
        );
    }
}
