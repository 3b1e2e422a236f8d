//! Completes and checks a service of a deployment with what its image declares.
//!
//! Docker Compose passes the data in an image's volumes on from one container of a service to the next, and many
//! projects rely on that. So `muster up` starts no image whose volumes are unknown.

mod image_volumes;

use std::sync::Arc;

use muster_proto::v1::{ImageDeclarations, volume_request::Request};
use muster_types::{
    container::ContainerSpec,
    health::HealthPolicy,
    project_containers::{IMAGE_HEALTH_LABEL, IMAGE_PORTS_LABEL, PortRange},
    registry::RegistryCredentials,
    service::ServiceSpec,
};
use tonic::Status;

use crate::{api::handling::admission::DeploymentNeeds, handle::Handle};

/// Reads what an image declares, such as its volumes, and applies that to the specs of services.
#[derive(Debug)]
pub(super) struct ImageInspector {
    handle: Arc<Handle>,
}

impl ImageInspector {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    /// Completes the spec of a deployment's service from its image. A service of `muster up` gets a volume at each
    /// declared directory that has no mount. A service that another one waits for must have a health check. Returns a
    /// warning, if there is one.
    pub(super) async fn follow_image(
        &self,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
        credentials: &[RegistryCredentials],
        needs: DeploymentNeeds,
    ) -> Result<Option<String>, Status> {
        let container = &spec.task.container;
        let needs_check = needs.health_check
            && container.health == HealthPolicy::FromImage
            && container.checks.ready.is_none();
        let image = &container.image;
        let is_pinned = container.pin.is_some();
        let with_same_image = before.filter(|before| {
            let old = &before.task.container;
            (&old.image, &old.pin) == (image, &container.pin)
        });
        // A warning is worth a query only if the image has just been resolved.
        if !(spec.task.has_compose_semantics
            || needs_check && is_pinned && with_same_image.is_none())
        {
            return Ok(None);
        }
        let was_inspected = with_same_image.is_some_and(|before| before.task.has_compose_semantics);
        let (declared, warning) = match self.declarations(container, credentials).await {
            Ok(declared) => (declared, None),
            Err(_) if was_inspected || !spec.task.has_compose_semantics => (None, None),
            Err(why) => {
                let problem = format!(
                    "image {image} cannot be read ({why}), and no node reports it; check its name and \
                     `muster registry ls`, or pull or load it on a node"
                );
                if needs.image {
                    return Err(Status::failed_precondition(problem));
                }
                // An image that could not be resolved has a warning already.
                (None, is_pinned.then_some(problem))
            }
        };
        let lacks_check = needs_check
            && declared
                .as_ref()
                .is_some_and(|declared| !declared.has_health_check);
        let problem = lacks_check.then(|| {
            format!(
                "another service depends on it with service_healthy, but neither the file nor image {image} has a \
                 health check; add a healthcheck, or use service_started"
            )
        });
        match problem {
            // `stack deploy` has always accepted it.
            _ if !spec.task.has_compose_semantics => {
                Ok(problem.map(|problem| format!("service {}: {problem}", spec.name)))
            }
            Some(problem) => Err(Status::failed_precondition(problem)),
            None => {
                record_in_labels(spec, with_same_image, declared.as_ref());
                keep_volumes(spec, before, declared);
                Ok(warning)
            }
        }
    }

    /// Returns what the image declares. It queries this host and the image's registry with each of the credentials,
    /// and then all nodes.
    pub(super) async fn declarations(
        &self,
        container: &ContainerSpec,
        credentials: &[RegistryCredentials],
    ) -> Result<Option<ImageDeclarations>, String> {
        let host = &self.handle.config.preflight;
        let mut declarations = host
            .image_declarations(container, credentials.first())
            .await;
        for next_credentials in credentials.iter().skip(1) {
            if declarations.is_err() {
                declarations = host
                    .image_declarations(container, Some(next_credentials))
                    .await;
            }
        }
        let Err(why) = declarations else {
            return declarations;
        };
        self.declarations_on_nodes(container)
            .await
            .map(Some)
            .ok_or(why)
    }

    pub(super) async fn declarations_on_nodes(
        &self,
        container: &ContainerSpec,
    ) -> Option<ImageDeclarations> {
        // The rest of the spec can have passwords.
        let only_image = ContainerSpec {
            pin: container.pin.clone(),
            ..ContainerSpec::new(&container.image)
        };
        let responses = self
            .handle
            .query_nodes(&Request::InspectImage(Box::new((&only_image).into())))
            .await;
        let reported = responses
            .into_iter()
            .filter_map(|(_, response)| response.ok()?.image);
        // Without a pin, the nodes may have different images.
        reported.reduce(|mut merged, next| {
            merged.volumes.extend(next.volumes);
            merged.exposed_ports.extend(next.exposed_ports);
            merged.has_health_check &= next.has_health_check;
            merged
        })
    }
}

/// Records the image's exposed ports and whether it has a health check, for Docker's API of all nodes. If the image
/// cannot be read, the labels of the earlier spec with the same image stay.
fn record_in_labels(
    spec: &mut ServiceSpec,
    with_same_image: Option<&ServiceSpec>,
    declared: Option<&ImageDeclarations>,
) {
    let ports = declared.and_then(|declared| {
        let ports = declared.exposed_ports.iter().map(String::as_str);
        PortRange::label(ports.filter_map(PortRange::parse).collect())
    });
    let has_health_check = declared.is_some_and(|declared| declared.has_health_check);
    let health = has_health_check.then(|| "true".to_owned());
    for (key, mut value) in [(IMAGE_PORTS_LABEL, ports), (IMAGE_HEALTH_LABEL, health)] {
        if declared.is_none() {
            value = with_same_image.and_then(|before| before.labels.get(key).cloned());
        }
        spec.labels.remove(key);
        if let Some(value) = value {
            spec.labels.insert(key.to_owned(), value);
        }
    }
}

/// Mounts a volume at each directory that the image declares. A volume of the earlier spec is dropped only if the
/// pinned image is known not to declare its directory.
fn keep_volumes(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
    declared: Option<ImageDeclarations>,
) {
    let mounts = before
        .iter()
        .flat_map(|before| &before.task.container.mounts);
    let kept: Vec<_> = mounts.filter(|mount| spec.keeps(mount)).collect();
    let is_certain = declared.is_some() && spec.task.container.pin.is_some();
    let mut targets = declared.unwrap_or_default().volumes;
    if !is_certain {
        targets.extend(kept.iter().map(|mount| mount.target.clone()));
    }
    targets.sort();
    for target in targets
        .iter()
        .filter(|target| target.starts_with('/') && *target != "/")
    {
        if !spec.task.container.has_target(target) {
            let kept_mount = kept.iter().find(|mount| mount.is_at(target));
            let mount =
                kept_mount.map_or_else(|| spec.kept_volume(target), |mount| (*mount).clone());
            spec.task.container.mounts.push(mount);
        }
    }
}
