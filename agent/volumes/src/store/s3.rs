//! A store at a server that speaks S3. The bucket is addressed by path, and must exist.

use std::{
    error::Error,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use muster_types::backup::S3Credentials;
use reqwest::{Client, Method, StatusCode, Url, header, redirect};
use rustic_core::BytesList;
use rusty_s3::{Credentials, S3Action, UrlStyle, actions::ListObjectsV2};
use tokio::runtime::Runtime;

use super::Objects;
use crate::{JobError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the first request, which is small, and for the others. A pack needs 0.3 Mbit/s to make it.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);
/// Delays in seconds before the repetitions of a request. A server that has never responded gets only the first.
const BACKOFF: [u64; 5] = [1, 2, 4, 8, 16];
const SIGNATURE_VALIDITY: Duration = Duration::from_hours(2);

pub(super) struct Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    prefix: String,
    client: Client,
    runtime: Runtime,
    has_responded: AtomicBool,
}

/// Returns the region in a host name such as `s3.eu-central-1.amazonaws.com`.
fn region_of(endpoint: &Url) -> Option<String> {
    let labels: Vec<&str> = endpoint.domain()?.split('.').collect();
    match labels.as_slice() {
        ["s3", "dualstack", region, _, _, ..] | ["s3", region, _, _, ..]
            if region.contains('-') =>
        {
            Some((*region).to_owned())
        }
        _ => None,
    }
}

fn client(has_tls: bool) -> std::result::Result<Client, Box<dyn Error>> {
    let mut roots = rustls::RootCertStore::empty();
    if has_tls {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let tls = rustls::ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::ring::default_provider(),
    ))
    .with_safe_default_protocol_versions()?
    .with_root_certificates(roots)
    .with_no_client_auth();
    Ok(Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(redirect::Policy::none())
        .build()?)
}

impl Bucket {
    pub(super) fn new(
        endpoint: &str,
        name: &str,
        prefix: &str,
        credentials: &[u8],
    ) -> Result<Self> {
        let S3Credentials {
            key_id,
            secret_key,
            session_token,
            region,
        } = S3Credentials::parse(credentials).map_err(JobError::Other)?;
        let make = || -> std::result::Result<Self, Box<dyn Error>> {
            let url: Url = endpoint.parse()?;
            let region = region
                .or_else(|| region_of(&url))
                .unwrap_or_else(|| "us-east-1".to_owned());
            Ok(Self {
                client: client(url.scheme() == "https")?,
                bucket: rusty_s3::Bucket::new(url, UrlStyle::Path, name.to_owned(), region)?,
                credentials: match session_token {
                    Some(token) => Credentials::new_with_token(key_id, secret_key, token),
                    None => Credentials::new(key_id, secret_key),
                },
                prefix: prefix.to_owned(),
                runtime: tokio::runtime::Builder::new_multi_thread()
                    .worker_threads(1)
                    .enable_all()
                    .build()?,
                has_responded: AtomicBool::new(false),
            })
        };
        make().map_err(|error| {
            JobError::Other(format!(
                "{endpoint} cannot be used: {error}; check the store's URL"
            ))
        })
    }

    fn failed(&self, what: &str) -> JobError {
        JobError::Other(format!(
            "the store {} {what}",
            self.bucket.base_url().as_str().trim_end_matches('/')
        ))
    }

    /// Returns `None` if the object or the range does not exist.
    fn request(
        &self,
        method: &Method,
        url: &Url,
        range: Option<&Range<u64>>,
        body: &Bytes,
    ) -> Result<Option<Bytes>> {
        let has_responded = self.has_responded.load(Ordering::Relaxed);
        let mut delays = BACKOFF
            .into_iter()
            .take(if has_responded { BACKOFF.len() } else { 1 });
        loop {
            let mut request = self
                .client
                .request(method.clone(), url.clone())
                .body(body.clone());
            request = request.timeout(if has_responded {
                REQUEST_TIMEOUT
            } else {
                FIRST_TIMEOUT
            });
            if let Some(range) = range {
                request = request.header(
                    header::RANGE,
                    format!("bytes={}-{}", range.start, range.end.saturating_sub(1)),
                );
            }
            let response = self.runtime.block_on(async {
                let response = request.send().await?;
                self.has_responded.store(true, Ordering::Relaxed);
                Ok::<_, reqwest::Error>((response.status(), response.bytes().await?))
            });
            let (what, may_pass) = match response {
                Ok((status, body)) if status.is_success() => return Ok(Some(body)),
                Ok((status, body)) => match error_code(&body).as_str() {
                    "NoSuchKey" | "InvalidRange" if method != Method::PUT => return Ok(None),
                    code => rejection(method, status, code),
                },
                Err(error) => (unreachable(&error.without_url()), true),
            };
            match delays
                .next()
                .filter(|_| may_pass && super::first_error().is_none())
            {
                Some(delay) => thread::sleep(Duration::from_secs(delay)),
                None => return Err(self.failed(&what)),
            }
        }
    }
}

fn error_code(body: &[u8]) -> String {
    let body = String::from_utf8_lossy(body);
    let rest = body.split_once("<Code>").map_or("", |(_, rest)| rest);
    rest.chars()
        .take_while(char::is_ascii_alphanumeric)
        .take(64)
        .collect()
}

/// Returns the rest of a sentence about the store, and whether a repetition may succeed.
fn rejection(method: &Method, status: StatusCode, code: &str) -> (String, bool) {
    let what = match code {
        "NoSuchBucket" => "does not exist; create the bucket, or check the URL",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
            "rejects the credentials; check the access key and the secret key"
        }
        "AuthorizationQueryParametersError" | "PermanentRedirect" | "InvalidRegion" => {
            "is in another region; use its host name, and add AWS_REGION to the credentials"
        }
        _ if status == StatusCode::INSUFFICIENT_STORAGE || code.contains("Quota") => {
            "is full; make room there, or raise its quota"
        }
        "AccessDenied" if method != Method::GET => {
            "is read-only for these credentials; allow them to write and delete objects"
        }
        "AccessDenied" | "RequestTimeTooSkewed" => {
            "denies access; check the rights of the credentials, and this host's clock"
        }
        _ => {
            let may_pass = status.is_server_error()
                || status == StatusCode::TOO_MANY_REQUESTS
                || code == "RequestTimeout";
            return (
                format!(
                    "responds with {}; check the server and the URL",
                    format!("{status} {code}").trim_end()
                ),
                may_pass,
            );
        }
    };
    (what.to_owned(), false)
}

fn unreachable(error: &(dyn Error + 'static)) -> String {
    let cause = std::iter::successors(Some(error), |&error| error.source())
        .last()
        .unwrap_or(error);
    format!(
        "is unreachable ({cause}); check the server and its certificate, and write s3+http:// for one without TLS"
    )
}

impl Objects for Bucket {
    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(format!("{}{directory}/", self.prefix));
        let mut found = Vec::new();
        loop {
            let body = self
                .request(
                    &Method::GET,
                    &action.sign(SIGNATURE_VALIDITY),
                    None,
                    &Bytes::new(),
                )?
                .unwrap_or_default();
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page =
                page.map_err(|_| self.failed("does not respond like an S3 server; check the URL"))?;
            let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
            found.extend(
                page.contents
                    .iter()
                    .map(|object| (name(&object.key), object.size.unwrap_or_default())),
            );
            match page.next_continuation_token {
                Some(token) => action.with_continuation_token(token),
                None => return Ok(found),
            }
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let url = self
            .bucket
            .get_object(Some(&self.credentials), &format!("{}{path}", self.prefix))
            .sign(SIGNATURE_VALIDITY);
        self.request(&Method::GET, &url, range.as_ref(), &Bytes::new())
    }

    fn write(&self, path: &str, content: BytesList) -> Result<()> {
        let url = self
            .bucket
            .put_object(Some(&self.credentials), &format!("{}{path}", self.prefix))
            .sign(SIGNATURE_VALIDITY);
        self.request(
            &Method::PUT,
            &url,
            None,
            &content.into_vec().concat().into(),
        )
        .map(drop)
    }

    fn remove(&self, path: &str) -> Result<()> {
        let url = self
            .bucket
            .delete_object(Some(&self.credentials), &format!("{}{path}", self.prefix))
            .sign(SIGNATURE_VALIDITY);
        self.request(&Method::DELETE, &url, None, &Bytes::new())
            .map(drop)
    }
}
