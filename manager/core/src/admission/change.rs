//! What a request does to services, networks, secrets and configs.
//!
//! Every way to change a service or a stack yields a [`Change`]: [`Change::of_command`] for single objects, and
//! [`crate::stacks::StackPlan`] for stacks. [`crate::admission`] judges it, and the audit log has its summary. It does
//! not know which RPC or client it came from.

mod summary;

use std::collections::BTreeSet;

use muster_types::{
    file::{ContentChange, FileKind, FilePin},
    network::NetworkSpec,
    runs::ServiceRole,
    service::{Service, ServiceSpec},
};

use crate::{
    command::Command,
    routing::review::{self, RouteReview},
    state::State,
    volumes::{
        effects::{self, DataEffect},
        standbys,
    },
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Change {
    /// Set for the deployment or rollback of a whole stack.
    pub stack: Option<String>,
    /// The specs are earlier ones, and not those of the request.
    pub is_rollback: bool,
    /// In the order in which they change.
    pub objects: Vec<PlannedChange>,
    /// The specs of the networks that are created.
    pub new_networks: Vec<NetworkSpec>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Service,
    Network,
    File(FileKind),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    /// A secret or config gets other content.
    NewContent,
    /// The spec needs no other containers, but the service has given up. Its tasks start again.
    Restart,
    /// A job gets an earlier spec, and does not run.
    Restore,
    Keep,
    /// The service is unchanged, and some of its tasks are not ready.
    KeepUnsettled,
    /// The service is removed before any other changes.
    Vacate,
    Remove,
}

#[derive(Clone, Debug, PartialEq)]
pub struct PlannedChange {
    pub kind: ObjectKind,
    pub name: String,
    pub operation: Operation,
    /// The specs of a service that changes.
    pub before: Option<Box<ServiceSpec>>,
    pub after: Option<Box<ServiceSpec>>,
}

impl PlannedChange {
    pub(crate) fn new(kind: ObjectKind, name: &str, operation: Operation) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            operation,
            before: None,
            after: None,
        }
    }

    pub(crate) fn of_service(before: Option<&ServiceSpec>, after: ServiceSpec) -> Self {
        Self {
            kind: ObjectKind::Service,
            name: after.name.clone(),
            operation: before.map_or(Operation::Create, |_| Operation::Update),
            before: before.cloned().map(Box::new),
            after: Some(Box::new(after)),
        }
    }

    #[must_use]
    pub fn is_kept(&self) -> bool {
        matches!(self.operation, Operation::Keep | Operation::KeepUnsettled)
    }
}

impl Change {
    /// Returns the creation or update of one service.
    #[must_use]
    pub fn of_service(before: Option<&ServiceSpec>, after: &ServiceSpec) -> Self {
        Self {
            objects: vec![PlannedChange::of_service(before, after.clone())],
            ..Self::default()
        }
    }

    /// Returns what a command about one service, secret or config changes. That is nothing if its object is gone, and
    /// `apply` then rejects it.
    #[must_use]
    pub fn of_command(state: &State, command: &Command) -> Self {
        if let Command::CreateService { spec, .. } = command {
            Self::of_service(None, spec)
        } else if let Command::UpdateService { id, spec, .. } = command
            && let Some(service) = state.service(*id)
        {
            Self::of_service(Some(&service.spec), spec)
        } else if let Command::RollbackService { id, .. } = command
            && let Some(service) = state.service(*id)
            && let Some(previous) = &service.previous
        {
            Self {
                is_rollback: true,
                ..Self::of_service(Some(&service.spec), &previous.spec)
            }
        } else if let Command::UpdateFile { id, content, .. } = command
            && let Some(file) = state.file(*id)
        {
            let (operation, revision) = match content {
                ContentChange::Kept => (Operation::Update, None),
                ContentChange::RolledOut => (Operation::NewContent, Some(file.newest())),
                ContentChange::New(_) => (Operation::NewContent, Some(file.next)),
            };
            let kind = ObjectKind::File(file.spec.kind);
            let mut objects = vec![PlannedChange::new(kind, &file.spec.name, operation)];
            if let Some(revision) = revision {
                let file_id = file.id;
                let readers = following(state, FilePin { file_id, revision });
                objects.extend(
                    readers.map(|(service, spec)| {
                        PlannedChange::of_service(Some(&service.spec), spec)
                    }),
                );
            }
            Self {
                objects,
                ..Self::default()
            }
        } else {
            Self::default()
        }
    }

    /// Returns the spec that each changed service has, if it exists, and the one that it gets.
    pub fn services(&self) -> impl Iterator<Item = (Option<&ServiceSpec>, &ServiceSpec)> {
        let objects = self.objects.iter();
        objects.filter_map(|one| Some((one.before.as_deref(), one.after.as_deref()?)))
    }

    /// Returns whether a service gets a spec that writes to data.
    #[must_use]
    pub fn has_writers(&self) -> bool {
        self.services()
            .any(|(_, after)| !after.written_data().is_empty())
    }

    /// Returns the services that get a spec or are removed.
    fn touched_services(&self) -> impl Iterator<Item = &PlannedChange> {
        self.objects.iter().filter(|one| {
            one.kind == ObjectKind::Service
                && (one.after.is_some()
                    || matches!(one.operation, Operation::Remove | Operation::Vacate))
        })
    }

    /// Returns the specs of all services after the change.
    pub(crate) fn resulting_specs<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = &'a ServiceSpec> {
        let touched: BTreeSet<&str> = self
            .touched_services()
            .map(|one| one.name.as_str())
            .collect();
        let untouched = state
            .services()
            .map(|service| &service.spec)
            .filter(move |spec| !touched.contains(spec.name.as_str()));
        untouched.chain(self.services().map(|(_, after)| after))
    }

    /// Finds the standbys that end because their settings are left out. `standby: false` is consent to that.
    pub(crate) fn lost_standbys(&self, state: &State) -> Vec<DataEffect> {
        if state.standbys().is_empty() {
            return Vec::new();
        }
        let before = standbys::settings(state);
        let choices = standbys::choices(self.resulting_specs(state));
        let mut effects = Vec::new();
        for standby in state.standbys().iter() {
            let stack = standby.stack.as_str();
            if let Some(choice) = choices.get(stack)
                && before.contains_key(stack)
                && choice.is_on.is_none()
                && choice.resolve(standbys::cluster_max_loss(state)).is_none()
                && let Some(volume) = standby.volumes.keys().next()
            {
                effects.push(DataEffect::LosesStandby(volume.clone()));
            }
        }
        effects
    }

    /// A rollback may close routes, so it gets no errors. It needs consent to open them.
    #[must_use]
    pub fn route_review(&self, state: &State) -> RouteReview {
        let mut review = review::of_services(
            state,
            &self
                .touched_services()
                .map(|one| (&*one.name, one.after.as_deref()))
                .collect(),
        );
        if self.is_rollback {
            review.warnings.extend(
                review
                    .removed
                    .iter()
                    .map(|name| format!("the rollback removes the route {name}")),
            );
            review.warnings.append(&mut review.errors);
        }
        review
    }

    /// Returns what the change does to the data of its services.
    #[must_use]
    pub fn data_effects(&self, state: &State) -> Vec<DataEffect> {
        let updates = self.services();
        let (before, after): (Vec<_>, Vec<_>) = updates
            .filter_map(|(before, after)| Some((before?, after)))
            .unzip();
        if !before.is_empty() {
            let mut effects = effects::of_change(state, &before, &after, self.is_rollback);
            effects.extend(self.lost_standbys(state));
            return effects;
        }
        // A new service has no earlier data. Swarm has placed the volumes of an imported one.
        let created = self.services().map(|(_, after)| after);
        let created: Vec<_> = created.filter(|spec| !is_of_import(spec)).collect();
        let mut effects = effects::of_change(state, &[], &created, self.is_rollback);
        effects.retain(|effect| matches!(effect, DataEffect::Scattered(_)));
        effects
    }
}

/// Returns whether a new service with this spec is the copy of one that Swarm runs or has run.
pub(crate) fn is_of_import(spec: &ServiceSpec) -> bool {
    spec.role == ServiceRole::Held || spec.runs.origin().is_some()
}

/// Returns the services that use another revision of the file, each with its spec for `newest`. A job keeps its
/// revision until it runs again.
pub(crate) fn following(
    state: &State,
    newest: FilePin,
) -> impl Iterator<Item = (&Service, ServiceSpec)> {
    let is_behind = move |pin: &FilePin| pin.file_id == newest.file_id && *pin != newest;
    let behind = state.services().filter(move |service| {
        let mut mounts = service.spec.task.container.files.iter();
        service.run.is_none() && mounts.any(|mount| mount.pin.as_ref().is_some_and(is_behind))
    });
    behind.map(move |service| {
        let mut spec = service.spec.clone();
        let mounts = spec.task.container.files.iter_mut();
        for pin in mounts.filter_map(|mount| mount.pin.as_mut()) {
            if is_behind(pin) {
                *pin = newest;
            }
        }
        (service, spec)
    })
}
