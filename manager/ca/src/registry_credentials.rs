//! Encryption of credentials with the cluster key. The registry and the user's name are authenticated so
//! that no secret is ever sent to another registry.

use muster_core::state::State;
use muster_proto::v1;
use muster_types::{
    file::SealedContent,
    registry::{Registry, RegistryCredentials, RegistrySecret, ServiceCredentials},
    service::ServiceSpec,
};
use prost::Message as _;

use super::{ClusterKey, SealError};

pub fn seal(key: &ClusterKey, login: &RegistryCredentials) -> Result<SealedContent, SealError> {
    let secret = v1::LoginSecret::from(&login.secret).encode_to_vec();
    let about = about(&login.registry, &login.username);
    key.seal(&secret, &about).map(SealedContent::new)
}

/// Returns the credentials for an image of the registry, in the order in which to try them: those of
/// the specs, then the cluster's.
pub fn candidates<'a>(
    state: &State,
    registry: &Registry,
    specs: impl IntoIterator<Item = &'a ServiceSpec>,
) -> Vec<ServiceCredentials> {
    let own = specs
        .into_iter()
        .filter_map(|spec| spec.credentials.as_deref());
    let mut found: Vec<_> = own
        .filter(|own| own.registry == *registry)
        .cloned()
        .collect();
    found.dedup();
    found.extend(
        state
            .registry_credentials(registry)
            .map(|login| ServiceCredentials {
                registry: login.registry.clone(),
                username: login.username.clone(),
                secret: login.secret.clone(),
            }),
    );
    found
}

pub fn open(
    key: &ClusterKey,
    login: &ServiceCredentials,
) -> Result<RegistryCredentials, SealError> {
    let about = about(&login.registry, &login.username);
    let bytes = key.open(login.secret.bytes(), &about)?;
    let secret = v1::LoginSecret::decode(bytes.as_slice())
        .ok()
        .and_then(|secret| RegistrySecret::try_from(secret).ok());
    Ok(RegistryCredentials {
        registry: login.registry.clone(),
        username: login.username.clone(),
        secret: secret.ok_or(SealError::Unopened)?,
    })
}

/// No registry's address contains a line break.
pub fn about(registry: &Registry, username: &str) -> Vec<u8> {
    format!("muster registry login, 1\n{registry}\n{username}").into_bytes()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn credentials_decrypt_only_for_their_own_registry_and_user() {
        let key = ClusterKey::generate().unwrap();
        let login = RegistryCredentials {
            registry: Registry::docker_hub(),
            username: "anna".to_owned(),
            secret: RegistrySecret::Password("hunter2".to_owned()),
        };
        let stored = ServiceCredentials {
            registry: login.registry.clone(),
            username: login.username.clone(),
            secret: seal(&key, &login).unwrap(),
        };
        assert_eq!(open(&key, &stored), Ok(login));
        let other_user = ServiceCredentials {
            username: "bert".to_owned(),
            ..stored.clone()
        };
        let other_registry = ServiceCredentials {
            registry: Registry::of_image("ghcr.io/app"),
            ..stored
        };
        for other in [other_user, other_registry] {
            assert_eq!(open(&key, &other), Err(SealError::Unopened));
        }
    }
}
