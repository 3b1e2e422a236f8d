//! Spares registries repeated requests. Docker Hub counts each request for a manifest, and a service whose
//! pulls fail would use up the allowance of all hosts behind the same address.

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
/// Delay after status 429 if the registry names none, and the longest one. Docker Hub counts in six hours.
const DELAY_DEFAULT: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// The attempts to read a layer cover delays up to this one.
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
        let found = documents
            .iter()
            .find(|one| one.digest == digest && one.repository == repository);
        found.map(|found| found.bytes.clone())
    }

    pub(super) fn keep(&self, repository: String, bytes: Vec<u8>) -> Arc<[u8]> {
        let digest = digest::of(&bytes);
        let bytes = Arc::<[u8]>::from(bytes);
        let mut documents = self.documents.locked();
        documents.push_back(Document {
            repository,
            digest,
            bytes: bytes.clone(),
        });
        while documents.len() > DOCUMENTS_MAX
            || documents.iter().map(|one| one.bytes.len()).sum::<usize>() > BYTES_MAX
        {
            documents.pop_front();
        }
        bytes
    }

    pub(super) fn check_limit(&self, account: &str) -> Result<(), RegistryError> {
        let mut limits = self.limits.locked();
        let now = Instant::now();
        limits.retain(|_, until| *until > now);
        limits
            .get(account)
            .map_or(Ok(()), |until| Err(limited(*until - now)))
    }

    /// `headers` are those of a response with status 429.
    pub(super) fn note_limit(&self, account: String, headers: &HeaderMap) -> RegistryError {
        let delay = retry_after(headers).unwrap_or(DELAY_DEFAULT).min(DELAY_MAX);
        self.limits.locked().insert(account, Instant::now() + delay);
        limited(delay)
    }
}

pub(super) fn requests_long_delay(headers: &HeaderMap) -> bool {
    retry_after(headers).is_some_and(|delay| delay > DELAY_SHORT_MAX)
}

/// The header has seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let at = SystemTime::try_from(jiff::fmt::rfc2822::parse(text).ok()?.timestamp()).ok()?;
        Some(at.duration_since(SystemTime::now()).unwrap_or_default())
    })
}

fn limited(delay: Duration) -> RegistryError {
    let delay = show::duration(Duration::from_secs(delay.as_secs().max(1)));
    RegistryError::Limited(format!("status 429, next attempt in {delay}"))
}
