//! Turns the move of a route into the updates of two services.

use muster_core::{admission::change::Change, command::RoutingCommand, state::State};
use muster_proto::v1;
use muster_types::{parse, validate};
use prost::Message;
use tonic::Status;

use crate::{
    api::handling::{changes, lookup},
    status,
};

/// Returns `None` if the service has the route already, as after a repeated request.
pub(super) fn admit(
    state: &State,
    request: &v1::MoveRouteRequest,
) -> Result<Option<(RoutingCommand, Vec<String>)>, Status> {
    let name = parse::route_name(&request.route).map_err(|error| status::malformed(&error))?;
    let to = lookup::service(state, &request.service)?;
    let holder = state.services().find_map(|service| {
        Some((
            service,
            service
                .spec
                .endpoint
                .routes
                .iter()
                .position(|route| route.name() == name)?,
        ))
    });
    let (from, position) = holder.ok_or_else(|| {
        Status::not_found(format!(
            "no service has the route {name} outside its labels; `muster route ls` lists them"
        ))
    })?;
    let [mut without, mut with] = [from, to].map(|service| service.spec.clone());
    let mut route = without.endpoint.routes.remove(position);
    if ![0, route.port.into()].contains(&request.port) {
        let port = u16::try_from(request.port)
            .ok()
            .filter(|_| route.port != 0 && from.id != to.id);
        route.port = port.ok_or_else(|| {
            Status::invalid_argument(
                "this move cannot set that port; use `muster service update --route-add ROUTE SERVICE`, or \
                 x-muster.routes in the Compose file",
            )
        })?;
    }
    if from.id == to.id {
        return Ok(None);
    }
    if route.port != 0
        && !state
            .tasks_of_service(to.id)
            .any(|task| task.is_active() && task.status.is_ready())
    {
        return Err(Status::failed_precondition(format!(
            "service {0} has no ready task; check `muster service ps {0}`",
            with.name
        )));
    }
    with.endpoint.routes.push(route);
    let updates = [(from, without), (to, with)];
    let mut change = Change::default();
    for (service, spec) in &updates {
        validate::service_spec(spec, v1::ServiceSpec::from(spec).encoded_len()).map_err(
            |error| Status::failed_precondition(format!("service {}: {error}", spec.name)),
        )?;
        change
            .objects
            .extend(Change::of_service(Some(&service.spec), spec).objects);
    }
    let warnings = changes::admit(state, &change, &[], changes::Remarks::default())?;
    let updates = updates.map(|(service, spec)| (service.id, service.version, spec));
    Ok(Some((RoutingCommand::MoveRoute(updates.into()), warnings)))
}
