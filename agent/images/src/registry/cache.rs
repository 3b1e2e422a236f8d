//! Remembers manifests, configurations and rate limits, so registries do not receive repeated requests.
//!
//! Docker Hub counts each request for a manifest. Without this cache, a service whose pulls keep failing would use up
//! the allowance of all hosts behind the same address. A document is found only by its digest, and only by the
//! account and repository that it was read with. Nothing is kept on the disk.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

use muster_types::{lock::MutexExt, show};
use reqwest::header::{HeaderMap, RETRY_AFTER};

use crate::{RegistryError, digest};

/// Limits of the kept documents. A manifest or configuration usually has a few KiB.
const DOCUMENTS_MAX: usize = 256;
const BYTES_MAX: usize = 16 << 20;
/// Delay after status 429 if the registry names none.
const DELAY_DEFAULT: Duration = Duration::from_secs(60);
/// Longest delay that is observed. Docker Hub counts requests in windows of six hours.
const DELAY_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// Longest delay that the retries of a layer's download wait out. A longer one stops the pull.
const DELAY_SHORT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// Oldest first.
    documents: Mutex<VecDeque<Document>>,
    /// Time until which each account must not send requests.
    limits: Mutex<BTreeMap<String, Instant>>,
}

#[derive(Debug)]
struct Document {
    repository: String,
    digest: String,
    bytes: Arc<[u8]>,
}

impl Cache {
    pub(super) fn document(&self, repository: &str, digest: &str) -> Option<Arc<[u8]>> {
        let documents = self.documents.locked();
        let document = documents
            .iter()
            .find(|document| document.digest == digest && document.repository == repository)?;
        Some(document.bytes.clone())
    }

    /// Adds a document, and evicts the oldest ones until the cache is within its limits.
    pub(super) fn insert(&self, repository: String, bytes: Vec<u8>) -> Arc<[u8]> {
        let digest = digest::of(&bytes);
        let bytes = Arc::<[u8]>::from(bytes);
        let mut documents = self.documents.locked();
        documents.push_back(Document {
            repository,
            digest,
            bytes: bytes.clone(),
        });
        while documents.len() > DOCUMENTS_MAX
            || documents
                .iter()
                .map(|document| document.bytes.len())
                .sum::<usize>()
                > BYTES_MAX
        {
            documents.pop_front();
        }
        bytes
    }

    /// Fails if a delay that the registry has requested from this account has not passed yet.
    pub(super) fn check_limit(&self, account: &str) -> Result<(), RegistryError> {
        let mut limits = self.limits.locked();
        let now = Instant::now();
        limits.retain(|_, until| *until > now);
        match limits.get(account) {
            Some(until) => Err(rate_limited(*until - now)),
            None => Ok(()),
        }
    }

    /// Records the delay that a response with status 429 requests, and returns the error for that response.
    pub(super) fn record_limit(&self, account: String, headers: &HeaderMap) -> RegistryError {
        let delay = retry_after(headers).unwrap_or(DELAY_DEFAULT).min(DELAY_MAX);
        self.limits.locked().insert(account, Instant::now() + delay);
        rate_limited(delay)
    }
}

pub(super) fn requests_long_delay(headers: &HeaderMap) -> bool {
    retry_after(headers).is_some_and(|delay| delay > DELAY_SHORT_MAX)
}

/// Returns the delay in the header `Retry-After`, which holds either seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = jiff::fmt::rfc2822::parse(text).ok()?;
    let retry_at = SystemTime::try_from(date.timestamp()).ok()?;
    Some(
        retry_at
            .duration_since(SystemTime::now())
            .unwrap_or_default(),
    )
}

fn rate_limited(delay: Duration) -> RegistryError {
    let delay = show::duration(Duration::from_secs(delay.as_secs().max(1)));
    RegistryError::Limited(format!("status 429, next attempt in {delay}"))
}
