//! The routes of a service, and the analysis of its canaries.

use std::collections::BTreeSet;

use super::{LIST_MAX, Result, SERVICE_WAIT_MAX, ValidationError, at_most, count};
use crate::{canary::Percent, service::ServiceSpec};

pub(super) fn check(spec: &ServiceSpec) -> Result {
    let routes = &spec.endpoint.routes;
    let mut names = BTreeSet::new();
    count("routing.routes", "routes", routes.len(), LIST_MAX)?;
    if let Some(route) = routes.iter().find(|route| !names.insert(route.name())) {
        return Err(ValidationError::new(
            "routing.routes",
            format!("the route {} is given twice", route.name()),
            "leave one of them out",
        ));
    }
    let Some(analysis) = spec.update.analysis else {
        return Ok(());
    };
    let (happened, to_do) = if spec.update.canary == 0 {
        (
            "there are no canaries to analyze",
            "add --canary 1, or x-muster.canary.replicas to the Compose file",
        )
    } else if routes.iter().all(|route| route.port == 0) && !spec.enables_traefik() {
        (
            "canaries are judged by the requests through a route, and the service has none",
            "add a route, or use --canary-weight 0, or set x-muster.canary.weight to 0 in the Compose file",
        )
    } else if !(Percent(1)..=Percent::ALL).contains(&analysis.weight)
        || analysis.max_errors > Percent::ALL
    {
        (
            "the canaries' weight or error limit is not a share of the requests",
            "use 0.01% to 100%",
        )
    } else if analysis.duration.is_zero() {
        (
            "canaries cannot be judged in no time",
            "use a duration like 5m",
        )
    } else {
        return at_most(
            "routing.analysis.duration_ms",
            "canary duration",
            analysis.duration,
            SERVICE_WAIT_MAX,
        );
    };
    Err(ValidationError::new("routing.analysis", happened, to_do))
}
