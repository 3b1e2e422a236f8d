//! Completes `volumes_from` with the volumes that have no name in the Compose file.
//!
//! The command line copies all other mounts. It cannot copy these, because only the admission of their service knows
//! the volumes that an image declares.

use muster_core::{stacks::release::DeployRequest, state::State};
use muster_types::{service::ServiceSpec, stack::owner};
use tonic::Status;

/// Gives each service of the request the unnamed volumes of its sources. A source that the request lacks is taken as it
/// is deployed. A service of another stack is no source.
///
/// Fails if a source does not exist, because the service would write to directories that nothing shares.
pub(super) fn share_unnamed_volumes(
    state: &State,
    request: &mut DeployRequest,
) -> Result<(), Status> {
    let mut completed: Vec<(usize, ServiceSpec)> = Vec::new();
    for (index, service) in request.services.iter().enumerate() {
        let sources = service.spec.volume_sources();
        if sources.is_empty() {
            continue;
        }
        let mut spec = service.spec.clone();
        for source in sources {
            let Some(source_spec) = find(state, request, &source.service) else {
                return Err(Status::failed_precondition(format!(
                    "service {name} takes volumes from {source}, which its stack does not have; deploy {source} first, \
                     or leave out --no-deps",
                    name = spec.name,
                    source = source.service
                )));
            };
            spec.mount_kept_volumes_of(source_spec, source.read_only);
        }
        completed.push((index, spec));
    }
    for (index, spec) in completed {
        request.services[index].spec = spec;
    }
    Ok(())
}

fn find<'a>(state: &'a State, request: &'a DeployRequest, name: &str) -> Option<&'a ServiceSpec> {
    let mut requested = request.services.iter().map(|service| &service.spec);
    requested.find(|spec| spec.name == name).or_else(|| {
        let deployed = &state.service_named(name)?.spec;
        (owner(&deployed.labels) == Some(request.stack.as_str())).then_some(deployed)
    })
}
