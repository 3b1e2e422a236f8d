//! The HTTP client for an ACME authority. It keeps `Retry-After`, which the library's errors lack.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use muster_ca::routes::CertificateError;
use muster_types::lock::MutexExt;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The longest limits of Let's Encrypt last a week.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);

/// The header of the last response. Only with an error does it delay the next attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RetryAfter {
    pub(super) poll: Duration,
    pub(super) attempt: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct AcmeClient {
    client: reqwest::Client,
    retry_after: Arc<Mutex<RetryAfter>>,
}

impl AcmeClient {
    /// `retry_after` gets the value of each response.
    pub(super) fn new(
        further_roots: &str,
        retry_after: Arc<Mutex<RetryAfter>>,
    ) -> Result<Self, CertificateError> {
        let client = muster_ca::https::client(further_roots)
            .timeout(REQUEST_TIMEOUT)
            .build()?;
        Ok(Self {
            client,
            retry_after,
        })
    }

    async fn send(
        self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, CertificateError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let response = self
            .client
            .execute(request.try_into()?)
            .await
            .map_err(|error| {
                let cause =
                    std::iter::successors(Some(&error as &dyn std::error::Error), |&error| {
                        error.source()
                    })
                    .last();
                format!(
                    "the authority cannot be reached ({})",
                    cause.unwrap_or(&error)
                )
            })?;
        let (mut parts, body) = Response::<reqwest::Body>::from(response).into_parts();
        let delay = muster_ca::https::retry_after(&parts.headers)
            .unwrap_or_default()
            .min(RETRY_AFTER_MAX);
        *self.retry_after.locked() = RetryAfter {
            poll: delay,
            attempt: if parts.status.is_success() {
                Duration::ZERO
            } else {
                delay
            },
        };
        // The library rejects renewal information without it.
        parts
            .headers
            .insert(header::RETRY_AFTER, delay.as_secs().max(1).into());
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        if parts.status.is_server_error()
            || !parts.status.is_success() && !body.trim_ascii().starts_with(b"{")
        {
            return Err(format!("the authority responds with {}", parts.status).into());
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

impl HttpClient for AcmeClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        self.clone().send(request).map_err(Error::Other).boxed()
    }
}
