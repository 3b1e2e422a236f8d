//! Registries of images, and the credentials that the cluster keeps for them.
//!
//! Credentials belong to one service, or to a whole registry. The cluster keeps their secret encrypted,
//! and gives it to a node that pulls an image with them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{file::SealedContent, parse, time::Timestamp, version::Version};

/// Names of Docker Hub. Images without a registry are there.
const HUB: &str = "docker.io";
const HUBS_OTHER_NAME: &str = "index.docker.io";
/// Name of Docker Hub in Docker's own configuration.
const HUB_IN_DOCKER: &str = "https://index.docker.io/v1/";

/// Address of a registry, `host` or `host:port`. Registries with equal addresses are the same one:
/// letters are in lower case, and Docker Hub is always `docker.io`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Registry(String);

impl Registry {
    /// Creates the address from a name that consists of a host and an optional port.
    pub(crate) fn new(host: &str) -> Self {
        let host = host.to_ascii_lowercase();
        match host.as_str() {
            HUBS_OTHER_NAME => Self(HUB.to_owned()),
            _ => Self(host),
        }
    }

    #[must_use]
    pub fn docker_hub() -> Self {
        Self(HUB.to_owned())
    }

    /// Returns the registry of an image, which its name contains unless it is Docker Hub.
    #[must_use]
    pub fn of_image(image: &str) -> Self {
        match image.split_once('/') {
            Some((host, _)) if parse::image::is_meant_as_domain(host) => Self::new(host),
            Some(_) | None => Self::docker_hub(),
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name of the registry in Docker's configuration, for Docker's credential
    /// helpers, and in requests to Docker Engine.
    #[must_use]
    pub fn in_docker(&self) -> &str {
        match self.0.as_str() {
            HUB => HUB_IN_DOCKER,
            other => other,
        }
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

/// Credentials of a user at a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryCredentials {
    pub registry: Registry,
    pub username: String,
    pub secret: RegistrySecret,
}

impl RegistryCredentials {
    /// Returns the name of the user as people read it. A token names its user only to the registry.
    #[must_use]
    pub fn user(&self) -> &str {
        shown_user(&self.username)
    }
}

/// Returns a user's name as people read it. It is empty for some identity tokens.
#[must_use]
pub fn shown_user(username: &str) -> &str {
    match username {
        "" => "<token>",
        _ => username,
    }
}

/// Proof of a user's identity. Its Debug output contains no part of it.
#[derive(Clone, PartialEq, Eq)]
pub enum RegistrySecret {
    Password(String),
    /// A token that some registries issue in exchange for a password.
    IdentityToken(String),
}

impl fmt::Debug for RegistrySecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            RegistrySecret::Password(_) => "Password(..)",
            RegistrySecret::IdentityToken(_) => "IdentityToken(..)",
        })
    }
}

/// Credentials in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCredentials {
    pub registry: Registry,
    pub version: Version,
    /// Time of the last login.
    pub created_at: Timestamp,
    pub username: String,
    pub secret: SealedContent,
}

/// Credentials for the image of one service, in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceCredentials {
    pub registry: Registry,
    pub username: String,
    pub secret: SealedContent,
}

/// Reason why a registry did not confirm credentials, as reported by the engine or registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialsError {
    /// The registry rejects the credentials.
    Rejected(String),
    /// The registry could not be queried.
    Unknown(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_without_a_registry_is_on_docker_hub() {
        for image in [
            "nginx",
            "team/app:1",
            "docker.io/library/nginx:1",
            "index.docker.io/team/app",
        ] {
            assert_eq!(Registry::of_image(image), Registry::docker_hub(), "{image}");
        }
        for (image, registry) in [
            ("localhost/app", "localhost"),
            ("Registry.example:5000/team/app:1", "registry.example:5000"),
            ("ghcr.io/team/app@sha256:ab", "ghcr.io"),
        ] {
            assert_eq!(Registry::of_image(image).as_str(), registry);
        }
    }

    #[test]
    fn docker_has_its_own_name_for_its_registry() {
        assert_eq!(
            Registry::docker_hub().in_docker(),
            "https://index.docker.io/v1/"
        );
        assert_eq!(Registry::new("ghcr.io").in_docker(), "ghcr.io");
    }

    #[test]
    fn registry_secrets_are_not_printed() {
        let credentials = RegistryCredentials {
            registry: Registry::docker_hub(),
            username: "anna".to_owned(),
            secret: RegistrySecret::Password("hunter2".to_owned()),
        };
        let shown = format!("{credentials:?}");
        assert!(
            shown.contains("anna") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
