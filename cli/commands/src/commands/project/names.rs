//! Decides which service a name on the command line stands for.
//!
//! A *short* name is a service's key in the Compose file, such as `web`. A *full* name is its name in the cluster, such
//! as `shop_web`. Either may be followed by a slot, as in `web.2`.
//!
//! - In a project, a short name stands for the project's service. Every other name is a full one.
//! - If the short name is also the full name of another service, the command fails, because both are likely.
//! - If a flag such as `-p` chooses the project, a name never stands for a service outside of it.

use muster_compose::stack::service_name;
use muster_types::{parse::QuotedInput, stack::owner};

use super::{ProjectFlags, current::CurrentProject, included_names};
use crate::{
    commands::stack::objects, connect::Daemon, context::Context, error::Error, view::ServiceView,
};

/// The services of the cluster, as a command in a project names them.
#[derive(Debug)]
pub(in crate::commands) struct ServiceNames {
    /// The project, or the reason why there is none.
    project: Result<CurrentProject, String>,
    /// A flag has chosen the project.
    is_chosen: bool,
    services: Vec<ServiceView>,
}

/// A name as the cluster knows it.
#[derive(Debug)]
pub(in crate::commands) struct FullName {
    pub(in crate::commands) name: String,
    /// The user has typed a short name.
    pub(in crate::commands) was_short: bool,
}

/// Returns the full name for a command that takes a service or a task. Outside of a project, it sends no request.
pub(in crate::commands) async fn full_name(
    flags: &ProjectFlags,
    name: &str,
    daemon: &Daemon,
    context: &Context<'_>,
) -> Result<FullName, Error> {
    let mut names = ServiceNames::without_services(flags, context)?;
    if names.project.is_ok() {
        names.read_services(daemon).await?;
    }
    names.resolve(name, context)
}

/// Finds a service of the stack by its short name, or else by its full name.
pub(in crate::commands) fn find_in_stack<'a>(
    services: &'a [ServiceView],
    stack: &str,
    name: &str,
) -> Option<&'a ServiceView> {
    let candidates = [service_name(stack, name), name.to_owned()];
    candidates.iter().find_map(|candidate| {
        services.iter().find(|service| {
            service.spec.name == *candidate && owner(&service.spec.labels) == Some(stack)
        })
    })
}

impl ServiceNames {
    pub(in crate::commands) async fn read(
        flags: &ProjectFlags,
        daemon: &Daemon,
        context: &Context<'_>,
    ) -> Result<Self, Error> {
        let mut names = Self::without_services(flags, context)?;
        names.read_services(daemon).await?;
        Ok(names)
    }

    /// Reads the services of the cluster. They can show that the project's name is uncertain.
    async fn read_services(&mut self, daemon: &Daemon) -> Result<(), Error> {
        self.services = objects::services(daemon).await?;
        let doubt = self
            .project()
            .and_then(|project| included_names::check_services(&project.files, &self.services));
        match doubt {
            Some(reason) if self.is_chosen => return Err(Error::Failed(reason)),
            Some(reason) => self.project = Err(reason),
            None => {}
        }
        Ok(())
    }

    fn without_services(flags: &ProjectFlags, context: &Context<'_>) -> Result<Self, Error> {
        let is_chosen = flags.chooses_project();
        let project = match CurrentProject::find(flags, context.environment) {
            Ok(project) => Ok(project),
            Err(error) if is_chosen => return Err(error),
            Err(error) => Err(error.to_string()),
        };
        if is_chosen && let Ok(project) = &project {
            project.check_context(context)?;
        }
        Ok(Self {
            project,
            is_chosen,
            services: Vec::new(),
        })
    }

    pub(super) fn project(&self) -> Option<&CurrentProject> {
        self.project.as_ref().ok()
    }

    /// Returns the project for a command that is about all of it.
    pub(super) fn whole_project(&self, context: &Context<'_>) -> Result<&CurrentProject, Error> {
        let project = self.project.as_ref();
        let project = project.map_err(|reason| Error::Failed(reason.clone()))?;
        project.check_context(context)?;
        Ok(project)
    }

    /// Returns the deployed services of the project, with their single runs.
    pub(super) fn of_project(&self) -> impl Iterator<Item = &ServiceView> {
        self.services
            .iter()
            .filter(|service| self.is_of_project(service))
    }

    /// Returns the service with exactly this full name.
    pub(super) fn service(&self, name: &str) -> Option<&ServiceView> {
        let mut services = self.services.iter();
        services.find(|service| service.spec.name == name)
    }

    /// Returns the named services, each once. One wrong name fails the call.
    pub(super) fn select(
        &self,
        names: &[String],
        context: &Context<'_>,
    ) -> Result<Vec<&ServiceView>, Error> {
        let mut selected: Vec<&ServiceView> = Vec::new();
        for name in names {
            let full_name = self.resolve(name, context)?.name;
            let service = self.named(&full_name).ok_or_else(|| self.unknown(name))?;
            if selected.iter().all(|other| other.id != service.id) {
                selected.push(service);
            }
        }
        Ok(selected)
    }

    /// Returns the services for `stop`, `start` and `restart`: the named ones, or else those of the active profiles.
    pub(super) fn select_or_active(
        &self,
        names: &[String],
        context: &Context<'_>,
    ) -> Result<Vec<&ServiceView>, Error> {
        if !names.is_empty() {
            return self.select(names, context);
        }
        let project = self.whole_project(context)?;
        if self.of_project().next().is_none() {
            return Err(Error::Failed(not_deployed(&project.name)));
        }
        let services = self.of_project();
        Ok(services
            .filter(|service| service.spec.role.run_kind().is_none())
            .filter(|service| !project.is_inactive(&service.spec.name))
            .collect())
    }

    /// Sorts services into waves, each of which depends only on those before it. Services that the files do not have
    /// come last.
    pub(super) fn in_waves<'a>(
        &self,
        mut services: Vec<&'a ServiceView>,
    ) -> Vec<Vec<&'a ServiceView>> {
        let mut waves = Vec::new();
        for names in self
            .project()
            .map(CurrentProject::waves)
            .unwrap_or_default()
        {
            let wave = services.extract_if(.., |service| names.contains(&service.spec.name));
            waves.push(wave.collect());
        }
        waves.push(services);
        waves.retain(|wave| !wave.is_empty());
        waves
    }

    /// Applies the rules of this module. A name that is not short is returned as it is, and may stand for nothing.
    pub(super) fn resolve(&self, name: &str, context: &Context<'_>) -> Result<FullName, Error> {
        let unchanged = FullName {
            name: name.to_owned(),
            was_short: false,
        };
        let Some(project) = self.project() else {
            return Ok(unchanged);
        };
        let stack = &project.name;
        let Some((short, slot)) = self.split_short(project, name) else {
            let (service, _) = split_slot(name);
            let is_foreign = self
                .named(service)
                .is_some_and(|service| !self.is_of_project(service));
            if self.is_chosen && is_foreign {
                return Err(self.unknown(name));
            }
            return Ok(unchanged);
        };
        let full_name = service_name(stack, short);
        if !self.is_chosen
            && let Some(other) = self.service(short)
        {
            return Err(Error::Failed(format!(
                "{short} is a service of project {stack}, and also the full name of another service; write \
                 {full_name} for the first, or the id {} for the second",
                other.id
            )));
        }
        project.check_context(context)?;
        if !self.is_deployed(&full_name) {
            return Err(Error::Failed(format!(
                "service {short} of project {stack} is not deployed; `muster up {short}` deploys it"
            )));
        }
        Ok(FullName {
            name: format!("{full_name}{slot}"),
            was_short: true,
        })
    }

    /// Splits a short name into the key of its service and its slot. A key may have dots of its own.
    fn split_short<'a>(
        &self,
        project: &CurrentProject,
        name: &'a str,
    ) -> Option<(&'a str, &'a str)> {
        let readings = [(name, ""), split_slot(name)];
        readings.into_iter().find(|(key, _)| {
            let full_name = service_name(&project.name, key);
            self.is_deployed(&full_name) || project.declares(&full_name)
        })
    }

    /// Finds a service by its full name or its whole id. The prefix of an id could be a mistyped short name.
    fn named(&self, name: &str) -> Option<&ServiceView> {
        self.service(name)
            .or_else(|| self.services.iter().find(|service| service.id == name))
    }

    fn is_deployed(&self, full_name: &str) -> bool {
        self.service(full_name)
            .is_some_and(|service| self.is_of_project(service))
    }

    fn is_of_project(&self, service: &ServiceView) -> bool {
        self.project()
            .is_some_and(|project| owner(&service.spec.labels) == Some(project.name.as_str()))
    }

    fn unknown(&self, name: &str) -> Error {
        let name = QuotedInput(name);
        Error::Failed(match &self.project {
            Ok(project) => format!(
                "project {0} has no service {name}; `muster stack services {0}` lists them",
                project.name
            ),
            Err(reason) => format!("no service has the full name {name}, and {reason}"),
        })
    }
}

pub(super) fn not_deployed(project: &str) -> String {
    format!(
        "project {project} is not deployed; `muster up` deploys it, and `muster stack ls` lists the others"
    )
}

/// Splits `web.2` into `web` and `.2`.
fn split_slot(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('.').unwrap_or(name.len()))
}
