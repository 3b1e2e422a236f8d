//! A store at a server that speaks S3. The bucket must exist.
//!
//! Requests are signed in their URLs, which errors therefore never show. They name the bucket in the path until the
//! server demands it in the host name. A request that fails for a transient reason is retried with a growing delay,
//! until the job's retry timeout is over or another part of the job has failed. All methods block.

mod rejection;
#[cfg(test)]
mod tests;

use std::{
    error::Error,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use md5::{Digest, Md5};
use muster_dial::tls;
use muster_types::backup::S3Credentials;
use reqwest::{Client, ClientBuilder, Method, Url, header, redirect};
use rustic_core::BytesList;
use rusty_s3::{
    Credentials, S3Action, UrlStyle,
    actions::{ListObjectsV2, ListObjectsV2Response},
};
use tokio::{runtime::Runtime, time::timeout};

use self::rejection::Rejection;
use super::Objects;
use crate::{JobError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of requests until the server has responded once. The first request is small.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of later requests. The upload of a pack needs 0.3 Mbit/s to meet it. A download only has to make progress
/// within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);
/// Delay before the first retry. It doubles with each further retry, up to [`BACKOFF_MAX`].
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Maximum memory that is reserved for a response before its body has arrived. It is enough for a pack.
const RESERVED_BYTES_MAX: u64 = 32 << 20;
const SIGNATURE_VALIDITY: Duration = Duration::from_hours(2);
const LIST_ROOT: &str = "<ListBucketResult";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

pub(super) struct Bucket {
    /// Makes URLs that have the bucket in their path.
    by_path: rusty_s3::Bucket,
    /// Makes URLs that have the bucket in their host name. `None` if the server's URL has an IP address.
    by_host: Option<rusty_s3::Bucket>,
    /// True once the server has rejected a request with the bucket in its path.
    needs_host: AtomicBool,
    credentials: Credentials,
    prefix: String,
    client: Client,
    runtime: Runtime,
    has_responded: AtomicBool,
    /// Time for which a request is retried. A server that has never responded gets only one retry.
    retry_timeout: Duration,
    sleep: fn(Duration),
}

/// What a request has besides its method and its URL.
enum Payload {
    None,
    Range(Range<u64>),
    /// The content, and its MD5 in Base64. A bucket with Object Lock takes no object without a checksum.
    Content(Bytes, String),
}

enum Response {
    Success(Bytes),
    /// The duration is the value of `Retry-After`, or zero.
    Rejected(Rejection, Duration),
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

fn builder(has_tls: bool) -> ClientBuilder {
    let roots = if has_tls {
        tls::host_roots()
    } else {
        rustls::RootCertStore::empty()
    };
    Client::builder()
        .tls_backend_preconfigured(tls::trusting(roots))
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(redirect::Policy::none())
}

impl Bucket {
    pub(super) fn new(
        endpoint: &str,
        name: &str,
        prefix: &str,
        credentials: &[u8],
        retry_timeout: Duration,
    ) -> Result<Self> {
        let credentials = S3Credentials::parse(credentials).map_err(JobError::Other)?;
        Self::build(endpoint, name, prefix, credentials, retry_timeout).map_err(|error| {
            JobError::Other(format!(
                "{endpoint} cannot be used: {error}; check the store's URL"
            ))
        })
    }

    fn build(
        endpoint: &str,
        name: &str,
        prefix: &str,
        credentials: S3Credentials,
        retry_timeout: Duration,
    ) -> std::result::Result<Self, Box<dyn Error>> {
        let S3Credentials {
            key_id,
            secret_key,
            session_token,
            region,
        } = credentials;
        let url: Url = endpoint.parse()?;
        let region = region
            .or_else(|| region_of(&url))
            .unwrap_or_else(|| "us-east-1".to_owned());
        let bucket =
            |style| rusty_s3::Bucket::new(url.clone(), style, name.to_owned(), region.clone());
        Ok(Self {
            client: builder(url.scheme() == "https").build()?,
            by_path: bucket(UrlStyle::Path)?,
            by_host: url
                .domain()
                .and_then(|_| bucket(UrlStyle::VirtualHost).ok()),
            needs_host: AtomicBool::new(false),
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
            retry_timeout,
            sleep: thread::sleep,
        })
    }

    fn failed(&self, problem: &str) -> JobError {
        JobError::Other(format!(
            "the store {} {problem}",
            self.by_path.base_url().as_str().trim_end_matches('/')
        ))
    }

    /// Sends a request once, and reads the whole response.
    fn send(
        &self,
        method: &Method,
        url: Url,
        payload: &Payload,
    ) -> std::result::Result<Response, Box<dyn Error>> {
        let limit = if self.has_responded.load(Ordering::Relaxed) {
            REQUEST_TIMEOUT
        } else {
            FIRST_TIMEOUT
        };
        let request = self.client.request(method.clone(), url);
        let request = match payload {
            Payload::None => request,
            Payload::Range(range) => request.header(
                header::RANGE,
                format!("bytes={}-{}", range.start, range.end.saturating_sub(1)),
            ),
            Payload::Content(content, md5) => {
                request.header("content-md5", md5).body(content.clone())
            }
        };
        self.runtime.block_on(async {
            // An error must not show the URL, which has a signature.
            let hide = reqwest::Error::without_url;
            let mut response = timeout(limit, request.send()).await?.map_err(hide)?;
            self.has_responded.store(true, Ordering::Relaxed);
            let seconds = response.headers().get(header::RETRY_AFTER);
            let seconds = seconds.and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
            let announced = response.content_length().unwrap_or_default();
            let mut body = Vec::with_capacity(announced.min(RESERVED_BYTES_MAX) as usize);
            let status = response.status();
            while let Some(chunk) = timeout(limit, response.chunk()).await?.map_err(hide)? {
                body.extend_from_slice(&chunk);
            }
            Ok(if status.is_success() {
                Response::Success(body.into())
            } else {
                let delay = Duration::from_secs(seconds.unwrap_or_default().into());
                Response::Rejected(Rejection::read(status, &body), delay)
            })
        })
    }

    /// Sends a request, and retries it after transient failures. `signed` returns its URL. The result is `None` if the
    /// object or the range does not exist.
    fn request(
        &self,
        method: &Method,
        signed: impl Fn(&rusty_s3::Bucket) -> Url,
        payload: &Payload,
    ) -> Result<Option<Bytes>> {
        let began = Instant::now();
        let mut slept = Duration::ZERO;
        let mut backoff = BACKOFF_FIRST;
        loop {
            let needs_host = self.needs_host.load(Ordering::Relaxed);
            let by_host = if needs_host {
                self.by_host.as_ref()
            } else {
                None
            };
            let url = signed(by_host.unwrap_or(&self.by_path));
            let (problem, delay) = match self.send(method, url, payload) {
                Ok(Response::Success(body)) => return Ok(Some(body)),
                Ok(Response::Rejected(rejection, _))
                    if rejection.is_absent() && method != Method::PUT =>
                {
                    return Ok(None);
                }
                Ok(Response::Rejected(rejection, _))
                    if rejection.demands_virtual_host()
                        && by_host.is_none()
                        && self.by_host.is_some() =>
                {
                    self.needs_host.store(true, Ordering::Relaxed);
                    continue;
                }
                Ok(Response::Rejected(rejection, delay)) => (
                    rejection.explain(method),
                    rejection.is_transient().then_some(delay.max(backoff)),
                ),
                Err(error) => {
                    let is_transient =
                        slept.is_zero() || self.has_responded.load(Ordering::Relaxed);
                    (
                        describe_unreachable(&*error),
                        is_transient.then_some(backoff),
                    )
                }
            };
            let Some(delay) = delay else {
                return Err(self.failed(&problem));
            };
            // The time of the first attempt does not count, so a request that took long to fail still gets one retry.
            let spent = if slept.is_zero() {
                Duration::ZERO
            } else {
                began.elapsed().max(slept)
            };
            if spent + delay > self.retry_timeout || super::first_error().is_some() {
                return Err(self.failed(&problem));
            }
            (self.sleep)(delay);
            slept += delay;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Lists the objects with this prefix, and passes each page of the result to `on_page`.
    fn list_pages(
        &self,
        prefix: &str,
        delimiter: Option<&str>,
        mut on_page: impl FnMut(&ListObjectsV2Response),
    ) -> Result<()> {
        let mut token = None::<String>;
        loop {
            let signed = |bucket: &rusty_s3::Bucket| {
                self.list_url(bucket, prefix, delimiter, token.as_deref())
            };
            let body = self.request(&Method::GET, signed, &Payload::None)?;
            let page = parse_list(&body.unwrap_or_default());
            let page = page
                .ok_or_else(|| self.failed("does not respond like an S3 server; check the URL"))?;
            on_page(&page);
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns the signed URL of one page of a listing. `token` is the continuation token of the previous page.
    fn list_url(
        &self,
        bucket: &rusty_s3::Bucket,
        prefix: &str,
        delimiter: Option<&str>,
        token: Option<&str>,
    ) -> Url {
        let mut action = bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.key(prefix));
        if let Some(delimiter) = delimiter {
            action.with_delimiter(delimiter);
        }
        if let Some(token) = token {
            action.with_continuation_token(token.to_owned());
        }
        action.sign(SIGNATURE_VALIDITY)
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

fn last_part(key: &str) -> String {
    key.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Parses a listing after replacing its XML namespace. The parser demands Amazon's, but Google has another, and some
/// servers have none.
fn parse_list(body: &[u8]) -> Option<ListObjectsV2Response> {
    let document = String::from_utf8_lossy(body);
    let (attributes, rest) = document.split_once(LIST_ROOT)?.1.split_once('>')?;
    let end = if attributes.ends_with('/') { "/>" } else { ">" };
    ListObjectsV2::parse_response(&format!("{LIST_ROOT} xmlns=\"{NAMESPACE}\"{end}{rest}")).ok()
}

fn describe_unreachable(error: &(dyn Error + 'static)) -> String {
    let cause = std::iter::successors(Some(error), |&error| error.source())
        .last()
        .unwrap_or(error);
    format!(
        "is unreachable ({cause}); check the server and its certificate, and write s3+http:// for one without TLS"
    )
}

impl Objects for Bucket {
    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let mut listed = Vec::new();
        self.list_pages(&format!("{directory}/"), None, |page| {
            let objects = page.contents.iter();
            listed.extend(
                objects.map(|object| (last_part(&object.key), object.size.unwrap_or_default())),
            );
        })?;
        Ok(listed)
    }

    fn directories(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
        self.list_pages(prefix, Some("/"), |page| {
            let prefixes = page.common_prefixes.iter();
            names.extend(prefixes.map(|common| last_part(common.prefix.trim_end_matches('/'))));
        })?;
        Ok(names)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let key = self.key(path);
        let signed = |bucket: &rusty_s3::Bucket| {
            bucket
                .get_object(Some(&self.credentials), &key)
                .sign(SIGNATURE_VALIDITY)
        };
        self.request(
            &Method::GET,
            signed,
            &range.map_or(Payload::None, Payload::Range),
        )
    }

    fn write(&self, path: &str, content: BytesList) -> Result<()> {
        let key = self.key(path);
        let content = Bytes::from(content.into_vec().concat());
        let md5 = BASE64_STANDARD.encode(Md5::digest(&content));
        let signed = |bucket: &rusty_s3::Bucket| {
            let mut action = bucket.put_object(Some(&self.credentials), &key);
            action.headers_mut().insert("content-md5", md5.clone());
            action.sign(SIGNATURE_VALIDITY)
        };
        self.request(
            &Method::PUT,
            signed,
            &Payload::Content(content, md5.clone()),
        )
        .map(drop)
    }

    fn remove(&self, path: &str) -> Result<()> {
        let key = self.key(path);
        let signed = |bucket: &rusty_s3::Bucket| {
            bucket
                .delete_object(Some(&self.credentials), &key)
                .sign(SIGNATURE_VALIDITY)
        };
        self.request(&Method::DELETE, signed, &Payload::None)
            .map(drop)
    }
}
