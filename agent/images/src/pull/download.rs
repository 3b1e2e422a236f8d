//! Downloads one layer, and streams it into the process that unpacks it.
//!
//! After a failure the download continues at the first missing byte, so the process receives each byte once. A
//! layer is returned only if both its compressed and its uncompressed content have the expected digests.

use std::{path::PathBuf, process::Stdio};

use futures_util::StreamExt;
use tokio::time::sleep;

use crate::{
    digest::Digester,
    error::{ContentError, PullError, RegistryError},
    layer::{UnpackProcess, UnpackedLayer},
    manifest::Descriptor,
    registry::{Chunk, Repository, verify_digest},
    store::Store,
};

/// Maximum number of attempts in a row without progress.
const ATTEMPTS_MAX: u32 = 5;
/// Minimum number of bytes that count as progress. A registry that breaks each connection after a few
/// bytes must not keep a pull busy for ever.
const PROGRESS_BYTES_MIN: u64 = 1 << 20;

pub(super) struct Download<'a> {
    store: &'a Store,
    repository: &'a Repository,
    layer: &'a Descriptor,
    on_bytes: &'a (dyn Fn(u64) + Send + Sync),
    unpack_process: UnpackProcess,
    /// The damage that made the process exit early. The download goes on after it, because only the digest shows
    /// whether the layer itself is damaged or the registry has sent other content.
    damage: Option<ContentError>,
    digester: Digester,
    received: u64,
    /// Failed attempts since the last progress.
    failures: u32,
}

impl<'a> Download<'a> {
    /// Starts the process that unpacks the layer into `dir`, which must not exist yet. `on_bytes` is called with the
    /// size of each chunk that arrives.
    pub(super) fn start(
        store: &'a Store,
        repository: &'a Repository,
        layer: &'a Descriptor,
        dir: PathBuf,
        on_bytes: &'a (dyn Fn(u64) + Send + Sync),
    ) -> Result<Self, ContentError> {
        let unpack_process = UnpackProcess::start(store, dir, Stdio::piped(), None);
        Ok(Self {
            store,
            repository,
            layer,
            on_bytes,
            unpack_process: unpack_process.map_err(|error| store.content_error(error))?,
            damage: None,
            digester: Digester::new(),
            received: 0,
            failures: 0,
        })
    }

    /// Reads the layer to its end, in several attempts if necessary.
    pub(super) async fn finish(mut self, diff_id: &str) -> Result<UnpackedLayer, PullError> {
        while self.received < self.layer.size {
            let received_before = self.received;
            let Err(error) = self.read_rest().await else {
                break;
            };
            if self.received - received_before >= PROGRESS_BYTES_MIN {
                self.failures = 0;
            }
            self.failures += 1;
            if self.failures >= ATTEMPTS_MAX || !self.is_retryable(&error) {
                return Err(error);
            }
            let layer = &self.layer.digest;
            let at = self.received;
            tracing::debug!(layer, at, %error, "reading a layer again");
            sleep(self.store.shared.retry_policy.delay * 2_u32.pow(self.failures - 1)).await;
        }
        // If the digest differs, the registry is at fault, so that error takes precedence over the damage.
        verify_digest(&self.layer.digest, &self.digester.finish(), "layer")?;
        if let Some(damage) = self.damage {
            return Err(damage.into());
        }
        let unpacked = self.unpack_process.finish(self.store).await?;
        verify_digest(diff_id, &unpacked.diff_id, "unpacked layer")?;
        Ok(unpacked)
    }

    /// Reads from the first missing byte to the end.
    async fn read_rest(&mut self) -> Result<(), PullError> {
        if self.failures > 0 {
            // The token may have expired.
            self.repository.forget_tokens();
        }
        let digest = &self.layer.digest;
        let mut chunks = self.repository.blob(digest, self.received).await?;
        while let Some(chunk) = chunks.next().await {
            self.consume(chunk?).await?;
        }
        if self.received < self.layer.size {
            let received = self.received;
            let size = self.layer.size;
            let reason = format!("it sent {received} of {size} bytes of a layer");
            return Err(RegistryError::Unreachable(reason).into());
        }
        Ok(())
    }

    async fn consume(&mut self, chunk: Chunk) -> Result<(), PullError> {
        let length = chunk.len() as u64;
        self.received += length;
        if self.received > self.layer.size {
            let reason = "a layer is larger than its manifest says";
            return Err(ContentError::Damaged(reason.to_owned()).into());
        }
        self.digester.update(&chunk);
        (self.on_bytes)(length);
        if self.damage.is_none() && self.unpack_process.write(&chunk).await.is_err() {
            let damage = match self.unpack_process.finish(self.store).await {
                Err(damage @ ContentError::Damaged(_)) => damage,
                Err(error) => return Err(error.into()),
                Ok(_) => ContentError::Damaged("a layer has trailing data".to_owned()),
            };
            self.damage = Some(damage);
        }
        Ok(())
    }

    /// Returns whether another attempt may help.
    fn is_retryable(&self, error: &PullError) -> bool {
        match error {
            PullError::Registry(error) => match error {
                RegistryError::Unreachable(_) | RegistryError::Unknown(_) => true,
                // The token may have expired, so one attempt with a new token is worthwhile.
                RegistryError::Denied(_) => self.failures == 1,
                RegistryError::Missing(_)
                | RegistryError::Tls(_)
                | RegistryError::NoHostRoots
                | RegistryError::Limited(_) => false,
            },
            PullError::Name(_) | PullError::Content(_) => false,
        }
    }
}
