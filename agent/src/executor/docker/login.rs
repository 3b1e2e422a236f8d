//! Logins at registries: their form in requests to the engine, and the question whether a registry
//! accepts one.

use std::{path::Path, time::Duration};

use bollard::auth::DockerCredentials;
use muster_types::registry::{Login, LoginSecret, Unconfirmed};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::{client, failure};

/// Maximum time for a registry to answer. A person waits for it.
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(super) fn credentials(login: &Login) -> DockerCredentials {
    let (password, identitytoken) = match login.secret.clone() {
        LoginSecret::Password(password) => (Some(password), None),
        LoginSecret::IdentityToken(token) => (None, Some(token)),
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

/// Lets the engine ask the registry. Returns the token that some registries issue in place of the
/// password. `bollard` does not have this call.
pub(super) async fn check(
    socket: &Path,
    login: &Login,
) -> std::result::Result<Option<String>, Unconfirmed> {
    let (password, identity_token) = match &login.secret {
        LoginSecret::Password(password) => (password.as_str(), ""),
        LoginSecret::IdentityToken(token) => ("", token.as_str()),
    };
    let question = json!({
        "username": login.username,
        "password": password,
        "identitytoken": identity_token,
        "serveraddress": login.registry.in_docker(),
    });
    let question = question.to_string();
    let request = format!(
        "POST /auth HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{question}",
        question.len()
    );
    let answer = timeout(ANSWER_MAX, client::exchange(socket, request.as_bytes())).await;
    let answer = answer.map_err(|_elapsed| {
        Unconfirmed::Unknown(format!("no answer in {} s", ANSWER_MAX.as_secs()))
    })?;
    let answer = answer
        .map_err(|error| Unconfirmed::Unknown(format!("Docker Engine does not answer: {error}")))?;
    read(login.registry.as_str(), answer.status, &answer.body)
}

/// Engines answer a refused login with 401 or 500, depending on their version.
fn read(
    registry: &str,
    status: u16,
    body: &[u8],
) -> std::result::Result<Option<String>, Unconfirmed> {
    let answer: LoginBody = serde_json::from_slice(body).unwrap_or_default();
    if (200..300).contains(&status) {
        return Ok(Some(answer.identity_token).filter(|token| !token.is_empty()));
    }
    let said = failure::one_line(&answer.message);
    match failure::is_denial(registry, &said) {
        true => Err(Unconfirmed::Refused(said)),
        false => Err(Unconfirmed::Unknown(said)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_answers_are_understood() {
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
            let refused = Unconfirmed::Refused(text.to_owned());
            assert_eq!(read(status, &body), Err(refused));
        }
        let away = r#"{"message":"Get \"http://127.0.0.1:5000/v2/\": dial tcp 127.0.0.1:5000: connect: connection refused"}"#;
        assert!(
            matches!(read(500, away), Err(Unconfirmed::Unknown(said)) if said.contains("refused"))
        );
    }
}
