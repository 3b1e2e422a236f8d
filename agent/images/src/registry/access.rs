//! Authentication at registries.
//!
//! A registry that rejects a request names its scheme in the header `WWW-Authenticate`. For the scheme `Bearer`, this
//! module gets a token from the token server that the header names. For any other scheme it sends the password.
//! [`Server`] decides which hosts get a response to their challenge. If a token server redirects to another origin,
//! the credentials are not sent there.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_auth::{ChallengeRef, parser::ChallengeParser};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use serde::Deserialize;

use super::{failure, server, server::Server};
use crate::error::RegistryError;

/// Maximum size of the response with a token.
const TOKEN_RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Name of this client at servers that issue tokens.
const CLIENT_ID: &str = "muster";

/// Credentials of a user at a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub username: String,
    pub secret: Secret,
}

/// Proof of a user's identity. Its Debug output contains no part of it.
#[derive(Clone, PartialEq, Eq)]
pub enum Secret {
    Password(String),
    /// A token that some registries issue in exchange for a password.
    IdentityToken(String),
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Secret::Password(_) => "Password(..)",
            Secret::IdentityToken(_) => "IdentityToken(..)",
        })
    }
}

/// A registry's demand for a token.
struct Challenge {
    /// URL of the token server.
    realm: String,
    service: Option<String>,
    scope: Option<String>,
}

/// The response of a token server. Servers differ in which of the two fields holds the token.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl Credentials {
    fn identity_token(&self) -> Option<&str> {
        match &self.secret {
            Secret::IdentityToken(token) => Some(token),
            Secret::Password(_) => None,
        }
    }

    /// Returns the value of `Authorization` for basic authentication. An identity token has none, because only a
    /// token server accepts it.
    pub(super) fn basic_header(&self) -> Option<HeaderValue> {
        let Secret::Password(password) = &self.secret else {
            return None;
        };
        let encoded = BASE64_STANDARD.encode(format!("{}:{password}", self.username));
        secret_header(format!("Basic {encoded}")).ok()
    }
}

/// Maximum number of redirects of a token server.
const REDIRECTS_MAX: usize = 5;

/// Returns a header value that is marked as sensitive, so its Debug output does not show it.
fn secret_header(text: String) -> Result<HeaderValue, RegistryError> {
    let mut header = HeaderValue::try_from(text)
        .map_err(|_| RegistryError::Unknown("its token is not a valid string".to_owned()))?;
    header.set_sensitive(true);
    Ok(header)
}

impl Server {
    /// Returns the value of `Authorization` that responds to the challenge in the headers of a rejection. Returns
    /// `None` if the registry offers no token and there is no password.
    pub(super) async fn authorize(
        &self,
        headers: &HeaderMap,
        credentials: Option<&Credentials>,
    ) -> Result<Option<HeaderValue>, RegistryError> {
        let Some(challenge) = bearer_challenge(headers) else {
            return Ok(credentials.and_then(Credentials::basic_header));
        };
        let token = self.fetch_token(&challenge, credentials).await?;
        secret_header(format!("Bearer {token}")).map(Some)
    }

    async fn fetch_token(
        &self,
        challenge: &Challenge,
        credentials: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let request = self.token_request(challenge, credentials)?;
        let response = self.follow_token_redirects(request).await?;
        let response = server::error_for_status(response).await?;
        let body = server::read_body(response, TOKEN_RESPONSE_BYTES_MAX).await?;
        let issued: TokenResponse = serde_json::from_slice(&body).map_err(|_| no_token())?;
        issued.token.or(issued.access_token).ok_or_else(no_token)
    }

    /// Builds the request to the token server. An identity token is posted as the refresh token of an OAuth 2 form.
    /// Any other request is a GET, with the password if there is one.
    fn token_request(
        &self,
        challenge: &Challenge,
        credentials: Option<&Credentials>,
    ) -> Result<reqwest::Request, RegistryError> {
        let mut url = reqwest::Url::parse(&challenge.realm)
            .map_err(|error| RegistryError::Unknown(format!("its token server: {error}")))?;
        let mut fields = Vec::new();
        if let Some(service) = challenge.service.as_deref() {
            fields.push(("service", service));
        }
        if let Some(scope) = challenge.scope.as_deref().or(self.scope.as_deref()) {
            fields.push(("scope", scope));
        }
        let request = if let Some(token) = credentials.and_then(Credentials::identity_token) {
            fields.push(("grant_type", "refresh_token"));
            fields.push(("client_id", CLIENT_ID));
            fields.push(("refresh_token", token));
            // A form has the same encoding as the query of a URL.
            let mut form = reqwest::Url::parse("form:/").map_err(|_| no_token())?;
            form.query_pairs_mut().extend_pairs(fields);
            let form = form.query().unwrap_or_default().to_owned();
            let request = self.http.post(url).body(form);
            request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        } else {
            url.query_pairs_mut().extend_pairs(fields);
            let request = self.http.get(url);
            match credentials.and_then(Credentials::basic_header) {
                Some(header) => request.header(AUTHORIZATION, header),
                None => request,
            }
        };
        request.build().map_err(failure::of_request)
    }

    /// Sends a request to a token server, and returns the last response, whatever its status.
    async fn follow_token_redirects(
        &self,
        mut request: reqwest::Request,
    ) -> Result<reqwest::Response, RegistryError> {
        let mut redirects = 0;
        loop {
            let attempt = request.try_clone().ok_or_else(no_token)?;
            let response = self
                .http
                .execute(attempt)
                .await
                .map_err(failure::of_request)?;
            let Some(target) = server::redirect_target(&response) else {
                return Ok(response);
            };
            if redirects == REDIRECTS_MAX {
                return Ok(response);
            }
            redirects += 1;
            // The password is in the header, and the identity token in the body.
            if target.origin() != request.url().origin() {
                request.headers_mut().remove(AUTHORIZATION);
                *request.body_mut() = None;
            }
            *request.url_mut() = target;
        }
    }
}

/// Returns the first challenge that has the scheme `Bearer` and names a token server.
fn bearer_challenge(headers: &HeaderMap) -> Option<Challenge> {
    let headers = headers.get_all(WWW_AUTHENTICATE).iter();
    let values = headers.filter_map(|header| header.to_str().ok());
    for challenge in values.flat_map(ChallengeParser::new).flatten() {
        if challenge.scheme.eq_ignore_ascii_case("bearer")
            && let Some(realm) = parameter(&challenge, "realm")
        {
            return Some(Challenge {
                realm,
                service: parameter(&challenge, "service"),
                scope: parameter(&challenge, "scope"),
            });
        }
    }
    None
}

fn parameter(challenge: &ChallengeRef<'_>, name: &str) -> Option<String> {
    let (_, value) = challenge
        .params
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value.to_unescaped())
}

fn no_token() -> RegistryError {
    RegistryError::Unknown("its token server gave no token".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_challenges() {
        let sample =
            r#"Basic realm="a\"b", Bearer realm="https://a.test/token",service=a,scope="b:pull""#;
        muster_fuzz::bytes(&[sample], |input| {
            let Ok(value) = HeaderValue::from_bytes(input) else {
                return false;
            };
            bearer_challenge(
                &[(WWW_AUTHENTICATE, value)]
                    .into_iter()
                    .collect::<HeaderMap>(),
            )
            .is_some()
        });
    }
}
