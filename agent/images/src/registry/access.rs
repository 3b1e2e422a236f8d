//! Authentication at registries.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_auth::parser::ChallengeParser;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use serde::Deserialize;

use super::{failure, server, server::Server};
use crate::error::RegistryError;

/// Maximum size of the response with a token.
const TOKEN_MAX: usize = 256 << 10;
/// Name of this client at servers that issue tokens.
const CLIENT: &str = "muster";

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
    realm: String,
    service: Option<String>,
    scope: Option<String>,
}

/// Some servers use the one name and some the other.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl Credentials {
    /// Returns the header that proves a password. Identity tokens need a token server.
    pub(super) fn basic(&self) -> Option<HeaderValue> {
        let Secret::Password(password) = &self.secret else {
            return None;
        };
        let encoded = BASE64_STANDARD.encode(format!("{}:{password}", self.username));
        secret_header(format!("Basic {encoded}")).ok()
    }
}

/// Maximum number of redirects of a token server.
const REDIRECTS_MAX: usize = 5;

fn secret_header(text: String) -> Result<HeaderValue, RegistryError> {
    let wrong = |_| RegistryError::Unknown("its token is not a valid string".to_owned());
    let mut header = HeaderValue::try_from(text).map_err(wrong)?;
    header.set_sensitive(true);
    Ok(header)
}

impl Server {
    /// Returns the header that responds to the challenge among these headers, if there is one.
    pub(super) async fn respond(
        &self,
        headers: &HeaderMap,
        access: Option<&Credentials>,
    ) -> Result<Option<HeaderValue>, RegistryError> {
        match bearer_challenge(headers) {
            Some(challenge) => {
                secret_header(format!("Bearer {}", self.token(&challenge, access).await?)).map(Some)
            }
            None => Ok(access.and_then(Credentials::basic)),
        }
    }

    async fn token(
        &self,
        challenge: &Challenge,
        access: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let scope = challenge.scope.as_deref().or(self.scope.as_deref());
        let mut url = reqwest::Url::parse(&challenge.realm)
            .map_err(|error| RegistryError::Unknown(format!("its token server: {error}")))?;
        let identity = access.and_then(|access| match &access.secret {
            Secret::IdentityToken(token) => Some(token),
            Secret::Password(_) => None,
        });
        let fields = [
            ("service", challenge.service.as_deref()),
            ("scope", scope),
            ("grant_type", identity.map(|_| "refresh_token")),
            ("client_id", identity.map(|_| CLIENT)),
            ("refresh_token", identity.map(String::as_str)),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        let request = if identity.is_some() {
            let mut form = reqwest::Url::parse("form:/").map_err(|_| unusable())?;
            form.query_pairs_mut().extend_pairs(fields);
            let form = form.query().unwrap_or_default().to_owned();
            let request = self.http.post(url).body(form);
            request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        } else {
            url.query_pairs_mut().extend_pairs(fields);
            let request = self.http.get(url);
            match access.and_then(Credentials::basic) {
                Some(basic) => request.header(AUTHORIZATION, basic),
                None => request,
            }
        };
        let mut request = request.build().map_err(failure::of_request)?;
        let mut redirects = 0..REDIRECTS_MAX;
        let response = loop {
            let response = self
                .http
                .execute(request.try_clone().ok_or_else(unusable)?)
                .await;
            let response = response.map_err(failure::of_request)?;
            let Some((next, _)) = server::redirect(&response).zip(redirects.next()) else {
                break server::success(response).await?;
            };
            if next.origin() != request.url().origin() {
                request.headers_mut().remove(AUTHORIZATION);
                *request.body_mut() = None;
            }
            *request.url_mut() = next;
        };
        let body = server::whole(response, TOKEN_MAX).await?;
        let issued: TokenResponse = serde_json::from_slice(&body).map_err(|_| unusable())?;
        let token = issued.token.or(issued.access_token);
        token.ok_or_else(unusable)
    }
}

fn bearer_challenge(headers: &HeaderMap) -> Option<Challenge> {
    let headers = headers.get_all(WWW_AUTHENTICATE).iter();
    let values = headers.filter_map(|header| header.to_str().ok());
    values
        .flat_map(ChallengeParser::new)
        .flatten()
        .find_map(|challenge| {
            let field = |wanted: &str| {
                let mut fields = challenge.params.iter();
                let (_, value) = fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
                Some(value.to_unescaped())
            };
            let is_bearer = challenge.scheme.eq_ignore_ascii_case("bearer");
            is_bearer.then_some(())?;
            Some(Challenge {
                realm: field("realm")?,
                service: field("service"),
                scope: field("scope"),
            })
        })
}

fn unusable() -> RegistryError {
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
