//! Registry credentials.

use muster_types::{
    parse,
    registry::{Registry, RegistryCredentials, RegistrySecret, StoredCredentials},
};

use super::{ConvertError, Result, field};
use crate::v1;

impl From<&RegistrySecret> for v1::LoginSecret {
    fn from(domain: &RegistrySecret) -> Self {
        match domain.clone() {
            RegistrySecret::Password(password) => Self {
                password,
                ..Self::default()
            },
            RegistrySecret::IdentityToken(identity_token) => Self {
                identity_token,
                ..Self::default()
            },
        }
    }
}

impl TryFrom<v1::LoginSecret> for RegistrySecret {
    type Error = ConvertError;
    fn try_from(wire: v1::LoginSecret) -> Result<Self> {
        match (wire.password.is_empty(), wire.identity_token.is_empty()) {
            (false, true) => Ok(RegistrySecret::Password(wire.password)),
            (true, false) => Ok(RegistrySecret::IdentityToken(wire.identity_token)),
            (true, true) => Err(ConvertError::new("password", "is missing")),
            (false, false) => Err(ConvertError::new(
                "password",
                "is there together with an identity token",
            )),
        }
    }
}

impl From<&RegistryCredentials> for v1::Login {
    fn from(domain: &RegistryCredentials) -> Self {
        Self {
            registry: domain.registry.to_string(),
            username: domain.username.clone(),
            secret: Some((&domain.secret).into()),
        }
    }
}

impl TryFrom<v1::Login> for RegistryCredentials {
    type Error = ConvertError;
    fn try_from(wire: v1::Login) -> Result<Self> {
        Ok(Self {
            registry: registry(&wire.registry)?,
            username: wire.username,
            secret: field::required("secret", wire.secret)?,
        })
    }
}

/// Reads the address of a registry.
pub fn registry(wire: &str) -> Result<Registry> {
    parse::registry(wire)
        .map_err(|error| ConvertError::new("registry", format!("is not valid: {error}")))
}

impl From<&StoredCredentials> for v1::StoredLogin {
    fn from(domain: &StoredCredentials) -> Self {
        Self {
            registry: domain.registry.to_string(),
            username: domain.username.clone(),
            created_at: domain.created_at.millis(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(secret: RegistrySecret) -> RegistryCredentials {
        RegistryCredentials {
            registry: Registry::of_image("ghcr.io/team/app:1"),
            username: "anna".to_owned(),
            secret,
        }
    }

    #[test]
    fn credentials_round_trip() {
        for secret in [
            RegistrySecret::Password("hunter2".to_owned()),
            RegistrySecret::IdentityToken("eyJ0".to_owned()),
        ] {
            let credentials = credentials(secret);
            assert_eq!(
                RegistryCredentials::try_from(v1::Login::from(&credentials)),
                Ok(credentials)
            );
        }
    }

    #[test]
    fn credentials_have_exactly_one_secret() {
        let rejected = |password: &str, identity_token: &str| {
            let secret = v1::LoginSecret {
                password: password.to_owned(),
                identity_token: identity_token.to_owned(),
            };
            let rejected = RegistrySecret::try_from(secret).expect_err("not one secret");
            rejected.to_string()
        };
        assert_eq!(rejected("", ""), "password is missing");
        assert_eq!(
            rejected("a", "b"),
            "password is there together with an identity token"
        );
    }

    #[test]
    fn secrets_are_not_printed() {
        let request = v1::StoreLoginRequest {
            login: Some((&credentials(RegistrySecret::Password("hunter2".to_owned()))).into()),
        };
        let shown = format!("{request:?}");
        assert!(
            shown.contains("anna") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
