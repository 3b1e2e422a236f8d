//! `--with-registry-auth`: takes the logins for the images of services from docker's configuration,
//! and sends them with the services.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{
    registry::{Login, Registry},
    task::Settings,
    validate,
};
use tonic::Code;

use super::docker_config::DockerConfig;
use crate::{connect::Daemon, context::Context, error::Error};

/// Returns docker's login for a registry.
pub(crate) fn docker_login(registry: &Registry, context: &mut Context<'_>) -> Result<Login, Error> {
    let config = DockerConfig::read(context.surroundings)?;
    if let Some(warning) = config.warning() {
        context.out.warn(&[warning]);
    }
    let login = config.login(registry, context.surroundings)?;
    let login = login.ok_or_else(|| {
        Error::Failed(format!(
            "docker has no login for {registry} ({}); run `docker login {registry}` first, or leave --with-registry-auth \
             out",
            config.place()
        ))
    })?;
    check(&login)?;
    Ok(login)
}

fn check(login: &Login) -> Result<(), Error> {
    validate::login(login).map_err(|invalid| unusable(&login.registry, &invalid.to_string()))
}

fn unusable(registry: &Registry, why: &str) -> Error {
    Error::Failed(format!(
        "docker's login for {registry} cannot be used: {why}"
    ))
}

#[derive(clap::Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthFlag {
    /// Let the nodes pull with your docker login for the image's registry
    ///
    /// The login comes from the configuration of the docker command on this host, also if a program
    /// such as docker-credential-pass keeps it. The cluster stores it encrypted, for these services alone.
    #[arg(long)]
    pub with_registry_auth: bool,
}

/// The credentials of a deployment.
#[derive(Debug, Default)]
pub struct Credentials(Vec<Login>);

impl Credentials {
    pub fn of_image(&self, image: &str) -> Option<v1::Login> {
        let registry = Registry::of_image(image);
        self.0
            .iter()
            .find(|login| login.registry == registry)
            .map(Into::into)
    }
}

impl AuthFlag {
    /// Returns the credentials for these images, if the flag was given. An older leader has none for single
    /// services, and stores them for their whole registries.
    pub async fn credentials(
        self,
        images: impl IntoIterator<Item = &str>,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<Credentials, Error> {
        let mut credentials = Credentials::default();
        if !self.with_registry_auth {
            return Ok(credentials);
        }
        let is_leader_older = daemon.cluster().await?.settings < Settings::Compatibility;
        let config = DockerConfig::read(context.surroundings)?;
        if let Some(warning) = config.warning() {
            context.out.warn(&[warning]);
        }
        let registries: BTreeSet<Registry> = images.into_iter().map(Registry::of_image).collect();
        for registry in registries {
            let Some(login) = config.login(&registry, context.surroundings)? else {
                let place = config.place();
                context.out.warn(&[format!(
                    "docker has no login for {registry} ({place}); nodes pull with the login that `muster registry ls` \
                     shows, or without one"
                )]);
                continue;
            };
            check(&login)?;
            if !is_leader_older {
                // A deployment must not fail half-way on them. The leader reports a registry that is unreachable.
                let request = v1::CheckLoginRequest {
                    login: Some((&login).into()),
                };
                if let Err(status) = daemon.images().check_login(request).await
                    && status.code() == Code::Unauthenticated
                {
                    return Err(unusable(
                        &registry,
                        &format!(
                            "the registry refuses it ({}); run `docker login {registry}`",
                            status.message()
                        ),
                    ));
                }
                credentials.0.push(login);
                continue;
            }
            let stored = daemon.store_login(&login, context.out).await;
            stored.map_err(|error| match error.code() {
                Some(Code::PermissionDenied) => unusable(&registry, &error.to_string()),
                _ => error,
            })?;
        }
        Ok(credentials)
    }
}
