//! Checks the pinned volumes of a service's spec before the spec goes to the log.
//!
//! The admission of services calls this for each creation and update, also within a stack. A spec is rejected if its
//! tasks could never reach their volumes. An update is not rejected for an obstacle that the service has already.

use std::collections::BTreeSet;

use muster_core::{
    plan::pins::Pins,
    services::constraints,
    state::State,
    volumes::{self, host_storage, other_files},
};
use muster_types::{
    backup::group,
    host_storage::is_path,
    id::{NodeId, ServiceId},
    mount::MountSource,
    parse::QuotedInput,
    service::{Mode, Service, ServiceSpec},
    stack::owner,
    volume::{
        ExpectedContent, Pinning, SCOPE_CLUSTER, SCOPE_LABEL, SHARES_DATA_LABEL, scope_label,
    },
    waiting::{VolumeObstacle, WaitingOn},
    writer::ON_ISOLATION_LABEL,
};
use tonic::Status;

use super::{SURVEY_WAIT, VolumesApi};

impl VolumesApi {
    /// Rejects a spec whose tasks could never get to their volumes, and returns warnings. `current` is the service
    /// that is updated.
    pub(in crate::api) async fn admit_volumes(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        current: Option<&Service>,
    ) -> Result<Vec<String>, Status> {
        if spec
            .labels
            .keys()
            .any(|key| key.starts_with(muster_types::backup::LABEL_PREFIX))
        {
            self.handle
                .replica
                .read(|state| super::labels::check(state, spec, current))?;
        }
        let mounts = &spec.task.container.mounts;
        let mut warnings = Vec::new();
        for check in [unused_scope_warning, unused_sharing_warning] {
            let earlier = current.and_then(|current| check(&current.spec));
            warnings.extend(check(spec).filter(|warning| Some(warning) != earlier.as_ref()));
        }
        if mounts.iter().all(|mount| spec.pinning(mount).is_none()) {
            return Ok(warnings);
        }
        check_scopes(spec)?;
        // For a stack, the reader of its file gives this warning.
        if let Some(warning) = group::warning(spec)
            && owner(&spec.labels).is_none()
        {
            let previous_warning = current.and_then(|current| group::warning(&current.spec));
            if previous_warning.as_ref() != Some(&warning) {
                warnings.push(warning);
            }
        }
        let replica = &self.handle.replica;
        let service = replica.read(|state| volumes::drafted(state, spec));
        let service = Service { id, ..service };
        if volumes::pins_volumes(&service.template, spec) {
            if volumes::pins_host_storage(&service.template, spec) {
                self.admit_storage(&service);
            }
            let unbound = replica.read(|state| unbound_volumes(state, &service));
            if !unbound.is_empty() {
                self.survey(&unbound, false, SURVEY_WAIT).await;
                let down = self.handle.leases.down_now();
                warnings.extend(
                    replica.read(|state| unreported_node_warning(state, &down, &service, &unbound)),
                );
            }
        }
        warnings.extend(replica.read(|state| check_placement(state, &service, current))?);
        Ok(warnings)
    }

    /// Makes a service that writes to shared storage stop when its node is isolated, unless its spec chooses
    /// otherwise. Returns a warning if the service did not have that default before.
    pub(in crate::api) fn stop_in_isolation(
        &self,
        spec: &mut ServiceSpec,
        current: Option<&Service>,
        is_deployment: bool,
    ) -> Option<String> {
        let current = current.map(|service| &service.spec);
        let replica = &self.handle.replica;
        let data = replica.read(|state| {
            volumes::writers::stop_in_isolation(state, current, spec, is_deployment)
        })?;
        Some(format!(
            "service {} writes to the shared storage {data}, so its task stops when its node loses the managers; the \
             label {ON_ISOLATION_LABEL}=keep lets it run on beside its successor",
            spec.name
        ))
    }

    /// Adds the host storage that the service will pin to the next surveys of all nodes.
    fn admit_storage(&self, service: &Service) {
        let replica = &self.handle.replica;
        let now = tokio::time::Instant::now();
        let storages =
            replica.read(|state| host_storage::to_pin(state, service).collect::<Vec<_>>());
        for session in self.handle.sessions.volumes().into_values() {
            let admitted = storages
                .iter()
                .cloned()
                .map(|(name, storage)| (name, (storage, now)));
            session.latest().admitted.extend(admitted);
        }
    }
}

/// Rejects a service whose tasks cannot run where its volumes are, unless `current` has the same obstacle. Returns
/// warnings about the data that the tasks will get.
fn check_placement(
    state: &State,
    service: &Service,
    current: Option<&Service>,
) -> Result<Vec<String>, Status> {
    if let Some(reason) = obstacle(state, service) {
        let current_reason = current.and_then(|current| obstacle(state, current));
        if current_reason.as_ref() != Some(&reason) {
            return Err(Status::failed_precondition(reason));
        }
    }
    let mut warnings = Vec::new();
    warnings.extend(shared_volume_warning(state, service, current));
    warnings.extend(separate_data_warning(state, service));
    for finding in other_files::of(state, service) {
        let is_new =
            current.is_none_or(|current| other_files::of(state, current).all(|old| old != finding));
        if is_new {
            warnings.push(finding.to_string());
        }
    }
    Ok(warnings)
}

/// Rejects the scope `cluster` on a volume that cannot be pinned.
fn check_scopes(spec: &ServiceSpec) -> Result<(), Status> {
    for mount in &spec.task.container.mounts {
        if let MountSource::Volume { name, options } = &mount.source
            && options
                .labels
                .get(SCOPE_LABEL)
                .is_some_and(|scope| scope == SCOPE_CLUSTER)
            && spec.pinning(mount) == Some(Pinning::Never)
        {
            return Err(Status::invalid_argument(format!(
                "volume {name} cannot have the scope cluster in a global service, or with a node \
                 or a task in its name; remove the scope"
            )));
        }
    }
    Ok(())
}

/// Warns of a label that sets the scope of a path which the service does not mount.
fn unused_scope_warning(spec: &ServiceSpec) -> Option<String> {
    let is_used = |key: &str| {
        spec.task.container.mounts.iter().any(|mount| {
            matches!(
                &mount.source,
                MountSource::Bind { path, .. } if scope_label(path) == key
            )
        })
    };
    let prefix = format!("{SCOPE_LABEL}.");
    let key = spec
        .labels
        .keys()
        .find(|key| key.starts_with(&prefix) && !is_used(key))?;
    Some(format!(
        "the label {} has no effect, because it names the source of no bind mount; correct or \
         remove it",
        QuotedInput(key)
    ))
}

fn unused_sharing_warning(spec: &ServiceSpec) -> Option<String> {
    let value = spec.labels.get(SHARES_DATA_LABEL)?;
    (!spec.shares_data() && value != "false").then(|| {
        format!(
            "the label {SHARES_DATA_LABEL} has no effect with the value {}; set it to true, or \
             remove it",
            QuotedInput(value)
        )
    })
}

/// Warns of a node that may have data of a volume that is not bound to a node yet. A node that has never reported may
/// have any volume. A node that is down has reported its named volumes, but not the host paths that are new in this
/// spec.
fn unreported_node_warning(
    state: &State,
    down: &BTreeSet<NodeId>,
    service: &Service,
    unbound: &[String],
) -> Option<String> {
    let (node, name) = match volumes::silent_nodes(state).next() {
        Some(node) => (node, unbound.first()?),
        None => (
            *down.iter().find(|node| state.node(**node).is_some())?,
            unbound.iter().find(|name| {
                volumes::of_service(state, service)
                    .any(|mounted| mounted.name == **name && mounted.storage.is_some())
            })?,
        ),
    };
    Some(format!(
        "node {} is down or not upgraded, and has not reported its volumes; if it has data of \
         volume {name}, `muster volume ls` will show a conflict",
        volumes::node_name(state, node)
    ))
}

/// Returns the names of the volumes that the service pins, and for which the nodes must still be searched: those
/// without a node, and host storage without data.
fn unbound_volumes(state: &State, service: &Service) -> Vec<String> {
    let unbound = volumes::of_service(state, service).filter(|mounted| {
        mounted.pinning == Pinning::Always
            && state.volumes().get(&mounted.name).is_none_or(|volume| {
                volume.node.is_none()
                    || volume.storage.is_some() && volume.content == ExpectedContent::New
            })
    });
    unbound
        .map(|mounted| mounted.name.into_owned())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Returns why the service's tasks cannot reach their volumes, if only another spec or a move of the data can change
/// that.
fn obstacle(state: &State, service: &Service) -> Option<String> {
    let pins = Pins::new(state);
    volumes::distinct_slots(service).find_map(|slot| {
        match pins.locate(service, &service.template, slot) {
            Ok(location) => {
                let (name, node) = location?;
                let rejection = constraints::check(&service.template, state.node(node)?).err()?;
                Some(
                    VolumeObstacle::Node {
                        node: volumes::node_name(state, node),
                        rejection,
                    }
                    .describe(&name),
                )
            }
            Err(WaitingOn::Volume { name, obstacle })
                if matches!(*obstacle, VolumeObstacle::Split { .. }) =>
            {
                Some(obstacle.describe(&name))
            }
            Err(_) => None,
        }
    })
}

/// Warns if the service gets other data at a path than a service that has it already.
fn separate_data_warning(state: &State, service: &Service) -> Option<String> {
    host_storage::to_pin(state, service).find_map(|(name, storage)| {
        let existing = state
            .volumes()
            .at_path(storage.path())
            .next()
            .filter(|_| is_path(&name))?;
        Some(format!(
            "it does not share {} with service {} on node {}, because it runs elsewhere; its own \
             data there is volume {name}",
            storage.path(),
            existing.services.first()?,
            volumes::node_name(state, existing.node?)
        ))
    })
}

/// Warns if more replicas than before share one pinned volume.
fn shared_volume_warning(
    state: &State,
    service: &Service,
    current: Option<&Service>,
) -> Option<String> {
    let replicas = |service: &Service| match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { .. } | Mode::Global | Mode::GlobalJob => 1,
    };
    let count = replicas(service);
    if count <= current.map_or(1, replicas).max(1) {
        return None;
    }
    let locate = |slot| {
        Pins::new(state)
            .locate(
                service,
                &service.template,
                muster_types::task::Slot::Number(slot),
            )
            .ok()?
    };
    let (name, node) = locate(1).filter(|first| Some(first) == locate(2).as_ref())?;
    let node = volumes::node_name(state, node);
    let effect = match service.spec.task.placement.max_replicas_per_node {
        Some(max) if (1..count).contains(&max) => format!(
            "only {max} of {count} replicas can run, because volume {name} is pinned to node \
             {node} and a node takes no more"
        ),
        Some(_) | None => format!(
            "all {count} replicas run on node {node} and share volume {name}, which is pinned there"
        ),
    };
    Some(format!(
        "{effect}; give each its own by adding {{{{.Task.Slot}}}} to the volume's name, or set the \
         volume's scope to node"
    ))
}
