//! Posts lines of JSON.

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Client, Url, header, redirect};
use tokio_rustls::rustls::ClientConfig;

use super::sender::SendFailure;

pub(super) struct HttpSink {
    client: Client,
    url: Url,
    authorization: Option<String>,
}

impl HttpSink {
    /// A password without a user is a bearer token.
    pub(super) fn new(mut url: Url, tls: ClientConfig) -> reqwest::Result<Self> {
        let decoded = |part: &str| {
            percent_encoding::percent_decode_str(part)
                .decode_utf8_lossy()
                .into_owned()
        };
        let authorization = match (url.username(), url.password().map(decoded)) {
            ("", token) => token.map(|token| format!("Bearer {token}")),
            (user, password) => {
                let both = format!("{}:{}", decoded(user), password.unwrap_or_default());
                Some(format!("Basic {}", BASE64_STANDARD.encode(both)))
            }
        };
        let _ = (url.set_password(None), url.set_username(""));
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent("muster")
            .redirect(redirect::Policy::none())
            .build()?;
        Ok(Self {
            client,
            url,
            authorization,
        })
    }

    pub(super) async fn send(&self, records: &[u8]) -> Result<(), SendFailure> {
        let mut request = self
            .client
            .post(self.url.clone())
            .header(header::CONTENT_TYPE, "application/x-ndjson");
        if let Some(value) = &self.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let mut response = request
            .body(records.to_vec())
            .send()
            .await
            .map_err(reqwest::Error::without_url)?;
        let status = response.status();
        // A connection with an unread body is not used again.
        while let Ok(Some(_)) = response.chunk().await {}
        if status.is_success() {
            return Ok(());
        }
        Err(SendFailure {
            reason: format!("it responds with {status}"),
            blames_content: matches!(status.as_u16(), 400 | 413 | 422),
        })
    }
}
