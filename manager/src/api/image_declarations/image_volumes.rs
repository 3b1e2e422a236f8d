//! Keeps the data in an image's `VOLUME`, or in a mount without a name, from one task to the next, for a service that
//! does not come from `muster up`.
//!
//! One replica gets a pinned volume, and a global service one on each node. Several replicas get none unless their
//! label asks for it, because a volume for each slot would tie all of them to their nodes.
//!
//! A service that already runs without such a volume has that data in its containers. The leader pins that of a single
//! replica [where it is](muster_core::volumes::image_volumes). Until then, and with several replicas, each change that
//! replaces or removes one of its tasks is a loss.

use muster_core::admission::change::Change;
use muster_types::{
    consent::{Loss, LossKind},
    container::ContainerSpec,
    mount::Mount,
    parse::QuotedInput,
    project::{IMAGE_VOLUMES_LABEL, KEEP, SCRATCH},
    registry::RegistryCredentials,
    runs::ServiceRole,
    service::ServiceSpec,
    show,
};
use tonic::Status;

use super::ImageInspector;

/// Maximum number of directories in a message. The others are counted.
const TARGETS_MAX: usize = 4;

impl ImageInspector {
    /// Adds a named volume to the spec for each of the image's volumes and each mount without a name, where the
    /// module's rules call for one. Returns warnings.
    pub(in crate::api) async fn keep_image_volumes(
        &self,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
        credentials: &[RegistryCredentials],
    ) -> Result<Vec<String>, Status> {
        let mut warnings = Vec::new();
        let choice = read_choice(spec)?;
        if spec.mode.is_job() {
            return Ok(warnings);
        }
        // The import has checked the volumes of Swarm's containers.
        let is_imported = before.is_none() && spec.runs.origin().is_some();
        if spec.role != ServiceRole::Ordinary || spec.task.has_compose_semantics || is_imported {
            return Ok(warnings);
        }
        if choice == Some(SCRATCH) {
            spec.remove_kept();
            return Ok(warnings);
        }
        for mount in before.map(kept_mounts).unwrap_or_default() {
            spec.add_kept(mount);
        }
        if before.is_some_and(|before| has_same_directories(before, spec)) {
            return Ok(warnings);
        }
        let mut targets = self
            .unnamed_volumes(&spec.task.container, credentials)
            .await;
        if let Some(before) = before.filter(|before| before.may_have_undeclared_data())
            && choice.is_none()
            && !targets.is_empty()
        {
            let in_containers = self
                .unnamed_volumes(&before.task.container, credentials)
                .await;
            targets.retain(|target| !in_containers.contains(target));
        }
        if targets.is_empty() {
            return Ok(warnings);
        }

        let name = spec.name.clone();
        let directories = show::listed(&targets, TARGETS_MAX);
        if spec.mode.replicas() > Some(1) && choice.is_none() {
            warnings.push(format!(
                "service {name} has several replicas, and each keeps {directories}, a volume without a name, only as \
                 long as its task runs; its next update needs the label {IMAGE_VOLUMES_LABEL}={KEEP} for a pinned \
                 volume in each slot, or {IMAGE_VOLUMES_LABEL}={SCRATCH} if it does not need that data"
            ));
            return Ok(warnings);
        }
        for target in &targets {
            spec.add_kept(spec.kept_volume(target));
        }
        let place = match spec.mode.replicas() {
            Some(_) => "in a volume that is pinned to its node",
            None => "on each node, where it gets no backups",
        };
        warnings.push(format!(
            "service {name} keeps the data in {directories}, a volume without a name, {place}; the \
             label {IMAGE_VOLUMES_LABEL}={SCRATCH} turns that off"
        ));
        Ok(warnings)
    }

    /// Returns a loss for each service whose containers have such data, if the change replaces or removes one.
    pub(in crate::api) async fn losses_in_containers(&self, change: &Change) -> Vec<Loss> {
        let updates = change
            .services()
            .filter_map(|(before, after)| Some((before?, after)));
        let updates: Vec<_> = updates.collect();
        let mut losses = Vec::new();
        for (before, after) in updates {
            if !before.may_have_undeclared_data()
                || after.has_scratch_volumes()
                || before.is_stopped()
                || (keeps_containers(before, after) && !after.is_stopped())
            {
                continue;
            }
            let targets = self.unnamed_volumes(&before.task.container, &[]).await;
            if targets.is_empty() {
                continue;
            }
            let way_to_keep = if before.mode.replicas() == Some(1) {
                "repeat the command once `muster volume ls` shows it, which takes seconds if all nodes are upgraded, \
                 the task runs, and `muster status` shows no problem of the service"
                    .to_owned()
            } else {
                format!(
                    "save the data with `muster cp SOURCE DESTINATION`, and accept a volume that starts \
                     empty with the label {IMAGE_VOLUMES_LABEL}={KEEP}"
                )
            };
            let description = format!(
                "service {} has data in {}, a volume without a name, that is deleted with each task that this change \
                 stops; if it does not need that data, give it the label {IMAGE_VOLUMES_LABEL}={SCRATCH}; otherwise \
                 {way_to_keep}",
                after.name,
                show::listed(&targets, TARGETS_MAX)
            );
            losses.extend(Loss::of_service(LossKind::EmptyVolume, after, description));
        }
        losses
    }

    /// Returns the targets of the nameless mounts, and the directories that the image declares as volumes and that have
    /// no mount. An image that neither its registry nor a node provides has none.
    async fn unnamed_volumes(
        &self,
        container: &ContainerSpec,
        credentials: &[RegistryCredentials],
    ) -> Vec<String> {
        // Without a pin, the registry has just failed, or is not to be queried.
        let declared = match container.pin {
            Some(_) => self
                .declarations(container, credentials)
                .await
                .unwrap_or_default(),
            None => self.declarations_on_nodes(container).await,
        };
        let mut targets = declared.unwrap_or_default().volumes;
        targets.retain(|target| {
            target.starts_with('/') && target != "/" && !container.has_target(target)
        });
        targets.extend(nameless(container).map(|mount| mount.target.clone()));
        targets.sort();
        targets.dedup();
        targets
    }
}

fn read_choice(spec: &ServiceSpec) -> Result<Option<&'static str>, Status> {
    match spec.labels.get(IMAGE_VOLUMES_LABEL).map(String::as_str) {
        None => Ok(None),
        Some(KEEP) => Ok(Some(KEEP)),
        Some(SCRATCH) => Ok(Some(SCRATCH)),
        Some(other) => Err(Status::invalid_argument(format!(
            "the label {IMAGE_VOLUMES_LABEL} cannot be {}; write {KEEP} or {SCRATCH}",
            QuotedInput(other)
        ))),
    }
}

fn nameless(container: &ContainerSpec) -> impl Iterator<Item = &Mount> {
    container.mounts.iter().filter(|mount| mount.is_nameless())
}

fn kept_mounts(spec: &ServiceSpec) -> Vec<Mount> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter(|mount| spec.keeps(mount)).cloned().collect()
}

/// Returns whether the image, the label and the mounts leave no directory to decide on.
fn has_same_directories(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let old = &before.task.container;
    let new = &after.task.container;
    old.image == new.image
        && old.pin == new.pin
        && old.mounts.iter().all(|mount| new.has_target(&mount.target))
        && nameless(new).eq(nameless(old))
        && before.labels.get(IMAGE_VOLUMES_LABEL) == after.labels.get(IMAGE_VOLUMES_LABEL)
}

/// Returns whether the change leaves all running containers of the service in place.
fn keeps_containers(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let has_fewer_replicas = after.mode.replicas() < before.mode.replicas();
    if has_fewer_replicas || after.task.demands_more_than(&before.task) {
        return false;
    }
    let mut next = after.template();
    // A request may leave out the revisions of secrets and configs, which then stay.
    for mount in next
        .spec
        .container
        .files
        .iter_mut()
        .filter(|mount| mount.pin.is_none())
    {
        let mut earlier = before.task.container.files.iter();
        mount.pin = earlier
            .find(|old| old.kind == mount.kind && old.name == mount.name)
            .and_then(|old| old.pin);
    }
    next.can_keep_container_of(&before.template())
}
