//! Registry credentials: their form in requests to the engine, and the check whether a registry
//! accepts one.

use std::{path::Path, time::Duration};

use bollard::auth::DockerCredentials;
use muster_types::registry::{CredentialsError, RegistryCredentials, RegistrySecret};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::{client, failure};

/// Maximum time for a registry to respond. A user waits for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn credentials(login: &RegistryCredentials) -> DockerCredentials {
    let (password, identitytoken) = match login.secret.clone() {
        RegistrySecret::Password(password) => (Some(password), None),
        RegistrySecret::IdentityToken(token) => (None, Some(token)),
    };
    DockerCredentials {
        username: Some(login.username.clone()),
        password,
        identitytoken,
        serveraddress: Some(login.registry.in_docker().to_owned()),
        ..DockerCredentials::default()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginBody {
    message: String,
    #[serde(rename = "IdentityToken")]
    identity_token: String,
}

/// Lets the engine query the registry. Returns the token that some registries issue in place of the
/// password. `bollard` does not have this call.
pub(super) async fn check(
    socket: &Path,
    login: &RegistryCredentials,
) -> std::result::Result<Option<String>, CredentialsError> {
    let (password, identity_token) = match &login.secret {
        RegistrySecret::Password(password) => (password.as_str(), ""),
        RegistrySecret::IdentityToken(token) => ("", token.as_str()),
    };
    let question = json!({
        "username": login.username,
        "password": password,
        "identitytoken": identity_token,
        "serveraddress": login.registry.in_docker(),
    });
    let question = question.to_string().into_bytes();
    let response = timeout(
        RESPONSE_TIMEOUT,
        client::exchange(socket, http::Method::POST, "/auth", question),
    )
    .await;
    let response = response.map_err(|_elapsed| {
        CredentialsError::Unknown(format!("no response in {} s", RESPONSE_TIMEOUT.as_secs()))
    })?;
    let response = response.map_err(|error| {
        CredentialsError::Unknown(format!("Docker Engine does not respond: {error}"))
    })?;
    read(
        login.registry.as_str(),
        response.status().as_u16(),
        response.body(),
    )
}

/// Engines respond to rejected credentials with 401 or 500, depending on their version.
fn read(
    registry: &str,
    status: u16,
    body: &[u8],
) -> std::result::Result<Option<String>, CredentialsError> {
    let response: LoginBody = serde_json::from_slice(body).unwrap_or_default();
    if (200..300).contains(&status) {
        return Ok(Some(response.identity_token).filter(|token| !token.is_empty()));
    }
    let said = failure::one_line(&response.message);
    if failure::is_denial(registry, &said) {
        Err(CredentialsError::Rejected(said))
    } else {
        Err(CredentialsError::Unknown(said))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_responses_are_understood() {
        let read = |status, body: &str| read("127.0.0.1:5000", status, body.as_bytes());
        let accepted = r#"{"IdentityToken":"","Status":"Login Succeeded"}"#;
        assert_eq!(read(200, accepted), Ok(None));
        assert_eq!(read(204, ""), Ok(None));
        let token = r#"{"IdentityToken":"eyJ0","Status":"Login Succeeded"}"#;
        assert_eq!(read(200, token), Ok(Some("eyJ0".to_owned())));
        for (status, text) in [
            (
                500,
                "login attempt to http://127.0.0.1:5000/v2/ failed with status: 401 Unauthorized",
            ),
            (
                401,
                "Get \"https://registry-1.docker.io/v2/\": unauthorized: incorrect username or password",
            ),
        ] {
            let body = json!({"message": text}).to_string();
            let rejected = CredentialsError::Rejected(text.to_owned());
            assert_eq!(read(status, &body), Err(rejected));
        }
        let away = r#"{"message":"Get \"http://127.0.0.1:5000/v2/\": dial tcp 127.0.0.1:5000: connect: connection refused"}"#;
        assert!(
            matches!(read(500, away), Err(CredentialsError::Unknown(said)) if said.contains("refused"))
        );
    }
}
