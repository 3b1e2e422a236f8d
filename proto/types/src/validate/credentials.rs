//! Registry credentials.

use super::{Result, ValidationError};
use crate::{
    parse::QuotedInput,
    registry::{RegistryCredentials, RegistrySecret},
    show,
};

/// Far longer than the user names of any registry.
const USERNAME_BYTES_MAX: usize = 256;
/// The longest passwords are keys of service accounts, with about 2.5 KiB.
const SECRET_BYTES_MAX: usize = 16 << 10;

/// Returns the first rule that the credentials break. No message contains a part of the secret.
pub fn credentials(credentials: &RegistryCredentials) -> Result {
    let registry = &credentials.registry;
    let (name, secret) = match &credentials.secret {
        RegistrySecret::Password(text) => ("password", text),
        RegistrySecret::IdentityToken(text) => ("identity token", text),
    };
    // An identity token names its user itself.
    let needs_user = matches!(credentials.secret, RegistrySecret::Password(_));
    if needs_user && credentials.username.is_empty() {
        return Err(ValidationError::new(
            "username",
            format!("the credentials for {registry} have no user name"),
            "log in with `muster registry login --username NAME SERVER`",
        ));
    }
    if credentials.username.len() > USERNAME_BYTES_MAX
        || credentials.username.contains(char::is_control)
    {
        return Err(ValidationError::new(
            "username",
            format!(
                "{} cannot be the name of a user at {registry}",
                QuotedInput(&credentials.username)
            ),
            format!("use up to {USERNAME_BYTES_MAX} characters on one line"),
        ));
    }
    if secret.is_empty() {
        return Err(ValidationError::new(
            "secret",
            format!("the {name} for {registry} is empty"),
            "give the one that the registry issued",
        ));
    }
    if secret.len() > SECRET_BYTES_MAX {
        return Err(ValidationError::new(
            "secret",
            format!(
                "the {name} for {registry} is larger than {}",
                show::bytes(SECRET_BYTES_MAX as u64)
            ),
            "check that it is the right one",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    #[test]
    fn each_mistake_has_its_sentence() {
        let said = |username: &str, secret: RegistrySecret| {
            let credentials = super::credentials(&RegistryCredentials {
                registry: Registry::docker_hub(),
                username: username.to_owned(),
                secret,
            });
            credentials
                .err()
                .map(|invalid| invalid.text)
                .unwrap_or_default()
        };
        let password = |text: &str| RegistrySecret::Password(text.to_owned());
        let token = |text: &str| RegistrySecret::IdentityToken(text.to_owned());
        assert_eq!(said("anna", password("hunter2")), "");
        assert_eq!(said("", token("abc")), "");
        let messages = [
            said("", password("hunter2")),
            said("an\nna", password("hunter2")),
            said("anna", password("")),
            said("", token(&"a".repeat(SECRET_BYTES_MAX + 1))),
        ];
        expect_test::expect![[r#"
            the credentials for docker.io have no user name; log in with `muster registry login --username NAME SERVER`
            "an\nna" cannot be the name of a user at docker.io; use up to 256 characters on one line
            the password for docker.io is empty; give the one that the registry issued
            the identity token for docker.io is larger than 16KiB; check that it is the right one"#]].assert_eq(&messages.join("\n"));
    }
}
