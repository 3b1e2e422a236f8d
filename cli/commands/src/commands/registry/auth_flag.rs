//! `--with-registry-auth`: takes the credentials for the images of services from docker's
//! configuration, and sends them with the services.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{
    registry::{Registry, RegistryCredentials},
    validate,
};
use tonic::Code;

use super::docker_config::DockerConfig;
use crate::{connect::Daemon, context::Context, error::Error};

/// Returns docker's credentials for a registry.
pub(crate) fn docker_credentials(
    registry: &Registry,
    context: &mut Context<'_>,
) -> Result<RegistryCredentials, Error> {
    let config = DockerConfig::read(context.environment)?;
    if let Some(warning) = config.warning() {
        context.out.warn(&[warning]);
    }
    let login = config.login(registry, context.environment)?;
    let login = login.ok_or_else(|| {
        Error::Failed(format!(
            "docker has no credentials for {registry} ({}); run `docker login {registry}` first, \
             or leave --with-registry-auth out",
            config.place()
        ))
    })?;
    check(&login)?;
    Ok(login)
}

fn check(login: &RegistryCredentials) -> Result<(), Error> {
    validate::credentials(login).map_err(|invalid| unusable(&login.registry, &invalid.to_string()))
}

fn unusable(registry: &Registry, why: &str) -> Error {
    Error::Failed(format!(
        "docker's credentials for {registry} cannot be used: {why}"
    ))
}

#[derive(clap::Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthFlag {
    /// Let the nodes pull with your docker login for the image's registry
    ///
    /// The credentials come from the configuration of the docker command on this host, also if a helper
    /// such as docker-credential-pass keeps them. The cluster stores them encrypted, for these
    /// services alone.
    #[arg(long)]
    pub with_registry_auth: bool,
}

/// The credentials of a deployment.
#[derive(Debug, Default)]
pub struct DeployCredentials(Vec<RegistryCredentials>);

impl DeployCredentials {
    pub fn of_image(&self, image: &str) -> Option<v1::Login> {
        let registry = Registry::of_image(image);
        self.0
            .iter()
            .find(|login| login.registry == registry)
            .map(Into::into)
    }
}

impl AuthFlag {
    /// Returns the credentials for these images, if the flag was given.
    pub async fn credentials(
        self,
        images: impl IntoIterator<Item = &str>,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<DeployCredentials, Error> {
        let mut credentials = DeployCredentials::default();
        if !self.with_registry_auth {
            return Ok(credentials);
        }
        let config = DockerConfig::read(context.environment)?;
        if let Some(warning) = config.warning() {
            context.out.warn(&[warning]);
        }
        let registries: BTreeSet<Registry> = images.into_iter().map(Registry::of_image).collect();
        for registry in registries {
            let Some(login) = config.login(&registry, context.environment)? else {
                let place = config.place();
                context.out.warn(&[format!(
                    "docker has no credentials for {registry} ({place}); nodes pull with the \
                     credentials that `muster registry ls` shows, or without any"
                )]);
                continue;
            };
            check(&login)?;
            // A deployment must not fail half-way on them. The leader reports a registry that is unreachable.
            let request = v1::CheckLoginRequest {
                login: Some((&login).into()),
            };
            if !context.host.uses_token()
                && let Err(status) = daemon.images().check_login(request).await
                && status.code() == Code::Unauthenticated
            {
                return Err(unusable(
                    &registry,
                    &format!(
                        "the registry rejects them ({}); run `docker login {registry}`",
                        status.message()
                    ),
                ));
            }
            credentials.0.push(login);
        }
        Ok(credentials)
    }
}
