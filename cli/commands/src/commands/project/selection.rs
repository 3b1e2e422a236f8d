//! Decides what `muster up` and `muster run` do with each selected service, given what the cluster has.
//!
//! The Compose reader has reduced the stack to the named services and their dependencies. [`ServiceChoices::decide`]
//! takes out those that must stay as they are, before any image is built or any file is packed for them.
//! [`ServiceChoices::finish`] completes the specs after their mounts are placed.

use std::collections::{BTreeMap, BTreeSet};

use muster_compose::{
    Project, Stack,
    project::selection::ServiceSelection,
    stack::{DependencyCondition, service_name},
};
use muster_proto::v1::stack_service::Recreate;
use muster_types::{
    mount::Mount,
    parse::{self, QuotedInput},
    service::ServiceSpec,
};

use super::ClusterView;
use crate::{commands::stack::deploy::DeployedPart, error::Error, flags::apart};

#[derive(clap::Args, Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub struct SelectionFlags {
    /// Deploy only the named services, without their dependencies
    #[arg(long)]
    pub no_deps: bool,
    /// Replace the tasks of the named services, or of all, even if they are unchanged
    #[arg(long)]
    pub force_recreate: bool,
    /// Replace the tasks of the named services' dependencies, even if they are unchanged
    #[arg(long)]
    pub always_recreate_deps: bool,
    /// Leave the containers of deployed services as they are, even if the files have changed
    #[arg(long)]
    pub no_recreate: bool,
    /// Create the services without starting them, and leave running ones as they are
    #[arg(long)]
    pub no_start: bool,
    /// Run this number of replicas, until the next `muster up` of the service
    #[arg(long, value_name = "SERVICE=N", value_parser = scale)]
    pub scale: Vec<(String, u32)>,
    /// Deploy only these services and their dependencies (default: all of the active profiles)
    #[arg(value_name = "SERVICE", help_heading = "Arguments")]
    pub services: Vec<String>,
}

fn scale(text: &str) -> Result<(String, u32), String> {
    let Some((service, count)) = text.split_once('=') else {
        return Err("it has no number; write it like web=3".to_owned());
    };
    let replicas = parse::replicas(count).map_err(|error| crate::flags::reason(&error))?;
    Ok((service.to_owned(), replicas))
}

impl SelectionFlags {
    pub(super) fn check(&self) -> Result<(), Error> {
        let recreating = [
            ("--force-recreate", self.force_recreate),
            ("--always-recreate-deps", self.always_recreate_deps),
        ];
        apart(("--no-recreate", self.no_recreate), &recreating)?;
        apart(("--no-start", self.no_start), &recreating)
    }

    pub(super) fn selection(&self) -> ServiceSelection {
        ServiceSelection {
            names: self.services.clone(),
            omits_dependencies: self.no_deps,
        }
    }

    /// Writes `--scale` into the project, so the checks of the files apply to it too.
    pub(super) fn apply_scale(&self, project: &mut Project) -> Result<(), Error> {
        for (name, replicas) in &self.scale {
            let key = project.service_key(name).map(str::to_owned);
            let Some(key) = key.filter(|key| !project.selected.unselected.contains(key)) else {
                return Err(Error::Usage(format!(
                    "--scale names {}, which is no service that this command deploys; check the name, or add it to \
                     the services",
                    QuotedInput(name)
                )));
            };
            if project.is_global(&key) {
                return Err(Error::Usage(format!(
                    "{key} is a global service, which has one task on each node; leave it out of --scale"
                )));
            }
            project.set_scale(&key, *replicas);
        }
        Ok(())
    }
}

/// Why a project is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Up,
    /// `muster run` needs the named service to exist, and its dependencies to run.
    Run {
        /// The images of running services are built too.
        rebuilds: bool,
    },
}

/// The decisions about the selected services. The sets have their keys.
#[derive(Debug, Default)]
pub(super) struct ServiceChoices {
    is_partial: bool,
    /// Deployed with the definition of the files, but not started.
    unstarted: BTreeSet<String>,
    /// Deployed with the definition that the cluster has.
    never_recreated: BTreeSet<String>,
    recreated: BTreeSet<String>,
    pub(super) notes: Vec<String>,
    /// Reasons not to deploy.
    pub(super) obstacles: Vec<String>,
}

impl ServiceChoices {
    /// Decides about each selected service, and unselects those whose definition in the files is not needed.
    pub(super) fn decide(
        flags: &SelectionFlags,
        purpose: Purpose,
        project: &Project,
        stack: &mut Stack,
        cluster: &ClusterView,
    ) -> Self {
        let mut choices = Self {
            is_partial: !flags.services.is_empty() || flags.no_recreate || flags.no_start,
            ..Self::default()
        };
        let mut left_alone = BTreeSet::new();
        for (key, service) in &stack.services {
            let name = &service.spec.name;
            let is_named = flags.services.is_empty() || project.selected.named.contains(key);
            let is_unstarted = flags.no_start || (is_named && purpose != Purpose::Up);
            let is_forced = if is_named {
                flags.force_recreate
            } else {
                flags.always_recreate_deps
            };
            let Some(deployed) = cluster.service(name) else {
                if is_unstarted {
                    choices.unstarted.insert(key.clone());
                }
                continue;
            };
            if !is_named && deployed.is_stopped() && !deployed.is_only_created() {
                left_alone.insert(key.clone());
                choices.notes.push(format!(
                    "service {name} stays stopped; `muster start {key}` starts it"
                ));
            } else if flags.no_start && (flags.no_recreate || !deployed.is_stopped()) {
                left_alone.insert(key.clone());
                choices.notes.push(format!(
                    "service {name} is deployed already, and stays as it is"
                ));
            } else if is_unstarted {
                if deployed.is_stopped() {
                    choices.unstarted.insert(key.clone());
                }
            } else if flags.no_recreate {
                choices.never_recreated.insert(key.clone());
            } else if is_forced {
                choices.recreated.insert(key.clone());
            }
        }
        for key in &left_alone {
            stack.unselect(key);
        }
        if !flags.no_start {
            choices.obstacles = unmet_dependencies(stack, &left_alone);
        }
        choices.obstacles.extend(former_writers(stack, cluster));
        for key in &choices.never_recreated {
            stack.unselect(key);
        }
        if choices.is_partial {
            stack.drop_unused_objects();
        }
        choices
    }

    /// Gives the services their final specs, and returns what the managers must know about the selection.
    pub(super) fn finish(
        &self,
        project: &Project,
        stack: &mut Stack,
        cluster: &ClusterView,
    ) -> DeployedPart {
        for (key, service) in &mut stack.services {
            if !self.unstarted.contains(key) {
                continue;
            }
            let deployed = cluster.service(&service.spec.name);
            if deployed.is_none_or(ServiceSpec::is_only_created) {
                service.spec.create_only();
            } else {
                service.spec.stop();
            }
        }
        let mut recreation = BTreeMap::new();
        for key in &self.recreated {
            recreation.insert(key.clone(), Recreate::Always);
        }
        for key in &self.never_recreated {
            reselect_as_deployed(key, stack, cluster);
            recreation.insert(key.clone(), Recreate::Never);
        }
        let kept = project
            .service_keys()
            .filter(|key| !stack.services.contains_key(*key))
            .map(|key| service_name(&stack.name, key))
            .collect();
        DeployedPart {
            is_partial: self.is_partial,
            kept,
            recreation,
        }
    }

    /// Returns an obstacle if the leader would ignore the selection, and so deploy or remove more than it says.
    pub(super) fn leader_obstacle(
        &self,
        prunes_beside_profile: bool,
        cluster: &ClusterView,
    ) -> Option<String> {
        let needs_selection =
            self.is_partial || !self.recreated.is_empty() || prunes_beside_profile;
        (needs_selection && !cluster.project.knows_selection).then(|| {
            "the leader has version 0.3, which neither deploys a part of a project nor recreates services; upgrade \
             the managers, or run `muster up` without services and flags"
                .to_owned()
        })
    }
}

/// Selects a service again, with its deployed spec. Only its number of replicas comes from the files.
fn reselect_as_deployed(key: &str, stack: &mut Stack, cluster: &ClusterView) {
    let Some(mut service) = stack.unselected.remove(key) else {
        return;
    };
    if let Some(deployed) = cluster.service(&service.spec.name) {
        let mut spec = deployed.clone();
        spec.start();
        if std::mem::discriminant(&spec.mode) == std::mem::discriminant(&service.spec.mode) {
            spec.mode = service.spec.mode;
        }
        if spec.task.container.image != service.spec.task.container.image {
            service.build = None;
        }
        service.spec = spec;
    }
    stack.services.insert(key.to_owned(), service);
}

/// Returns an obstacle for each service that waits for more than the start of a service that stays `stopped`.
fn unmet_dependencies(stack: &Stack, stopped: &BTreeSet<String>) -> Vec<String> {
    let mut obstacles = Vec::new();
    for (key, service) in &stack.services {
        for dependency in &service.depends_on {
            let required = &dependency.service;
            let goal = match dependency.condition {
                DependencyCondition::Started => continue,
                DependencyCondition::Healthy => "is healthy",
                DependencyCondition::Completed => "has completed",
            };
            if stopped.contains(required) {
                obstacles.push(format!(
                    "{key} waits until {required} {goal}, but {required} is stopped; run `muster start {required}`, or \
                     add --no-deps"
                ));
            }
        }
    }
    obstacles
}

/// Returns an obstacle for each volume that the files have moved from an unselected service to a selected one. Both
/// would write to it, although the files declare only one writer.
fn former_writers(stack: &Stack, cluster: &ClusterView) -> Vec<String> {
    let mut obstacles = Vec::new();
    for (former_key, former) in &stack.unselected {
        let deployed = cluster.service(&former.spec.name);
        let Some(deployed) = deployed.filter(|deployed| !deployed.is_stopped()) else {
            continue;
        };
        let declared_volumes = written_volumes(&former.spec);
        for volume in written_volumes(deployed).difference(&declared_volumes) {
            for (key, service) in &stack.services {
                if written_volumes(&service.spec).contains(volume) {
                    obstacles.push(format!(
                        "the files move volume {volume} from {former_key} to {key}, and {former_key} still writes to \
                         it; deploy both with `muster up {former_key} {key}`"
                    ));
                }
            }
        }
    }
    obstacles
}

fn written_volumes(spec: &ServiceSpec) -> BTreeSet<&str> {
    let mounts = spec.task.container.mounts.iter();
    mounts
        .filter(|mount| mount.is_exclusive() && mount.volume_options().is_some())
        .filter_map(Mount::data_source)
        .collect()
}
