//! Finds the project that a command is about.
//!
//! The daily commands need only the project's name. So an error in the files is tolerated, unless the name or the
//! context depends on it. The other contents of the files are used as far as they could be read.

use muster_compose::{
    Finding, Findings, Project, Severity, Stack,
    stack::{DependencyCondition, service_name},
};

use super::ProjectFlags;
use crate::{
    commands::stack::deploy::{check_context, check_name},
    context::Context,
    environment::CommandEnvironment,
    error::Error,
};

/// The project of the working directory, or the one that flags or variables choose. It may have no files.
#[derive(Debug)]
pub(crate) struct CurrentProject {
    /// The name of its stack.
    pub(crate) name: String,
    pub(super) files: Project,
    /// The stack as far as the files could be read.
    pub(super) declared: Stack,
    /// The files were loaded without an error, so no service of an included file is missing.
    pub(super) has_services_of_all_files: bool,
    context_error: Option<Finding>,
}

/// Returns `given`, or else the name of the working directory's project.
pub(in crate::commands) fn stack_name(
    given: Option<String>,
    context: &Context<'_>,
) -> Result<String, Error> {
    if let Some(name) = given {
        return Ok(name);
    }
    let project = CurrentProject::find(&ProjectFlags::default(), context.environment);
    let project = project.map_err(|_| {
        Error::Usage(
            "no stack is named, and this directory has no readable Compose project; name one of `muster stack ls`"
                .to_owned(),
        )
    })?;
    project.check_context(context)?;
    Ok(project.name)
}

impl CurrentProject {
    /// Fails if there is no project, or if its name is uncertain.
    pub(crate) fn find(
        flags: &ProjectFlags,
        environment: &dyn CommandEnvironment,
    ) -> Result<Self, Error> {
        let mut findings = Findings::default();
        let files = flags.load(environment, &mut findings)?;
        let variable = environment.variable("COMPOSE_PROJECT_NAME");
        let is_named =
            flags.project_name.is_some() || variable.is_some_and(|name| !name.is_empty());
        if !is_named && let Some(error) = error_in_name(&files, &findings) {
            return Err(Error::Failed(format!(
                "the project is unknown; fix this error, or name the stack with -p\n{error}"
            )));
        }
        check_name(&files.compose_name)?;
        let has_services_of_all_files = !findings.has_errors();
        let declared = files.stack(&files.compose_name, &mut findings);
        let context_error = errors(&findings).find(|error| error.key == "x-muster.context");
        Ok(Self {
            name: files.compose_name.clone(),
            files,
            declared,
            has_services_of_all_files,
            context_error,
        })
    }

    /// Fails if the files are for another cluster than the one that the command goes to. That holds with -p too.
    pub(in crate::commands) fn check_context(&self, context: &Context<'_>) -> Result<(), Error> {
        if let Some(error) = &self.context_error {
            return Err(Error::Failed(format!(
                "the project's context is unknown; fix this error and try again\n{error}"
            )));
        }
        check_context(&self.declared, context)
    }

    /// Returns the keys of the services in the files, of all profiles.
    pub(crate) fn service_keys(&self) -> impl Iterator<Item = &String> {
        let active = self.files.root.get("services");
        let active = active.and_then(|services| services.as_map());
        let active = active.into_iter().flat_map(|services| services.keys());
        active.chain(self.files.inactive.keys())
    }

    /// Returns whether the files have a service with this full name.
    pub(super) fn declares(&self, service: &str) -> bool {
        self.service_keys().any(|key| self.is_key_of(key, service))
    }

    /// Returns whether the service with this full name belongs only to profiles that are not active.
    pub(super) fn is_inactive(&self, service: &str) -> bool {
        let mut keys = self.files.inactive.keys();
        keys.any(|key| self.is_key_of(key, service))
    }

    /// Returns the full names of the services that this one depends on, each with the state that it waits for.
    pub(super) fn dependencies(&self, service: &str) -> Vec<(String, DependencyCondition)> {
        let declared = self.declared.services.values();
        declared
            .filter(|declared| declared.spec.name == service)
            .flat_map(|declared| &declared.depends_on)
            .map(|on| (service_name(&self.name, &on.service), on.condition))
            .collect()
    }

    /// Returns whether `service` has `restart: true` in its dependency on `dependency`. Both are full names.
    pub(super) fn restarts_with(&self, service: &str, dependency: &str) -> bool {
        let key = self.service_keys().find(|key| self.is_key_of(key, service));
        let services = self.files.root.get("services");
        let depends_on = key.and_then(|key| services?.get(key)?.get("depends_on")?.as_map());
        depends_on.into_iter().flatten().any(|(key, settings)| {
            let restart = settings.text_of("restart");
            self.is_key_of(key, dependency)
                && restart.is_some_and(|text| muster_types::parse::truth(text) == Ok(true))
        })
    }

    /// Returns the full names of the declared services in waves. Each wave depends only on those before it.
    pub(super) fn waves(&self) -> Vec<Vec<String>> {
        let mut waves = Vec::new();
        for keys in self.declared.waves() {
            let names = keys.into_iter().map(|key| service_name(&self.name, key));
            waves.push(names.collect());
        }
        waves
    }

    fn is_key_of(&self, key: &str, service: &str) -> bool {
        service_name(&self.name, key) == service
    }
}

fn errors(findings: &Findings) -> impl Iterator<Item = Finding> + use<> {
    let all = findings.list().into_iter();
    all.filter(|finding| finding.level == Severity::Error)
}

/// Returns an error without which the project might have another name.
fn error_in_name(files: &Project, findings: &Findings) -> Option<Finding> {
    if !files.is_complete {
        return errors(findings).next();
    }
    let name = files.root.get("name")?.at;
    errors(findings).find(|error| error.line == name.line && error.column == name.column)
}
