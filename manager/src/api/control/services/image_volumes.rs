//! Keeps the data in an image's `VOLUME` from one task to the next, for a service that does not come from `muster up`.
//!
//! One replica gets a pinned volume. A service with several has to say whether it needs the data, because a volume for
//! each slot would tie all of them to their nodes. A change that replaces no task adds no volume, so it restarts none.

use muster_types::{
    consent::{Loss, LossKind},
    container::ContainerSpec,
    mount::Mount,
    parse::QuotedInput,
    project::{IMAGE_VOLUMES_LABEL, KEEP, SCRATCH},
    registry::RegistryCredentials,
    runs::ServiceRole,
    service::{Mode, ServiceSpec},
    show,
};
use tonic::Status;

use super::super::{Control, changes::Remarks};

/// Maximum number of directories in a message. The others are counted.
const TARGETS_MAX: usize = 4;

impl Control {
    pub(super) async fn keep_image_volumes(
        &self,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
        credentials: &[RegistryCredentials],
    ) -> Result<Remarks, Status> {
        let mut remarks = Remarks::default();
        let choice = read_choice(spec)?;
        let Mode::Replicated { replicas } = spec.mode else {
            return Ok(remarks);
        };
        // The import has checked the volumes of Swarm's containers.
        let is_imported = before.is_none() && spec.runs.origin().is_some();
        if spec.role != ServiceRole::Ordinary || is_imported {
            return Ok(remarks);
        }
        if choice == Some(SCRATCH) {
            let kept = kept_mounts(spec);
            spec.task
                .container
                .mounts
                .retain(|mount| !kept.contains(mount));
            return Ok(remarks);
        }
        for mount in before.map(kept_mounts).unwrap_or_default() {
            if !spec.task.container.has_target(&mount.target) {
                spec.task.container.mounts.push(mount);
            }
        }
        let is_unchanged = before.is_some_and(|before| {
            before.task.container == spec.task.container
                && before.task.force_update == spec.task.force_update
                && before.task.placement.constraints == spec.task.placement.constraints
                && before.task.networks == spec.task.networks
                && before.task.resources == spec.task.resources
                && read_choice(before).is_ok_and(|earlier| earlier == choice)
        });
        if is_unchanged {
            return Ok(remarks);
        }
        let targets = self
            .unmounted_volumes(&spec.task.container, credentials)
            .await;
        if targets.is_empty() {
            return Ok(remarks);
        }

        let name = spec.name.clone();
        let directories = show::listed(&targets, TARGETS_MAX);
        if replicas > 1 && choice.is_none() {
            let description = format!(
                "service {name} has several replicas, and each loses the data in {directories}, a VOLUME of its \
                 image, with its task; give it the label {IMAGE_VOLUMES_LABEL}={KEEP} for a pinned volume in each \
                 slot, or {IMAGE_VOLUMES_LABEL}={SCRATCH} if it does not need that data"
            );
            remarks
                .losses
                .extend(Loss::of_service(LossKind::EmptyVolume, spec, description));
            return Ok(remarks);
        }
        if let Some(before) = before.filter(|before| has_undeclared_data(before)) {
            let in_containers = self
                .unmounted_volumes(&before.task.container, credentials)
                .await;
            if targets.iter().any(|target| in_containers.contains(target)) {
                let description = format!(
                    "service {name} has data in {directories}, a VOLUME of its image, that is deleted with its \
                     present task, and its pinned volume starts empty; save the data with `muster cp`, or give it \
                     the label {IMAGE_VOLUMES_LABEL}={SCRATCH} if it does not need that data"
                );
                remarks
                    .losses
                    .extend(Loss::of_service(LossKind::EmptyVolume, spec, description));
            }
        }
        for target in &targets {
            let mount = spec.kept_volume(target);
            spec.task.container.mounts.push(mount);
        }
        remarks.warnings.push(format!(
            "service {name} keeps {directories}, a VOLUME of its image, in a volume that is pinned to its node; the \
             label {IMAGE_VOLUMES_LABEL}={SCRATCH} turns that off"
        ));
        Ok(remarks)
    }

    /// Returns the directories that the image declares as volumes, and that have no mount. An image that neither its
    /// registry nor a node provides has none.
    async fn unmounted_volumes(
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

fn kept_mounts(spec: &ServiceSpec) -> Vec<Mount> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter(|mount| spec.keeps(mount)).cloned().collect()
}

/// Returns whether the service has tasks, and nobody has said that their data is scratch space.
fn has_undeclared_data(spec: &ServiceSpec) -> bool {
    spec.mode.replicas() != Some(0) && !matches!(read_choice(spec), Ok(Some(SCRATCH)))
}
