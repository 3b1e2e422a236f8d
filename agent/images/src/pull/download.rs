//! One layer: from the registry into the process that unpacks it.

use std::{path::PathBuf, process::Stdio};

use futures_util::StreamExt;
use tokio::time::sleep;

use crate::{
    digest::Digester,
    error::{ContentError, PullError, RegistryError},
    layer::{UnpackProcess, UnpackedLayer},
    manifest::Descriptor,
    registry::{Piece, Repository, compare},
    store::Store,
};

/// Maximum number of attempts in a row without progress.
const ATTEMPTS_MAX: u32 = 5;
/// Minimum number of bytes that count as progress. A registry that breaks each connection after a few
/// bytes must not keep a pull busy for ever.
const PROGRESS_MIN: u64 = 1 << 20;

pub(super) struct Download<'a> {
    store: &'a Store,
    repository: &'a Repository,
    layer: &'a Descriptor,
    count: &'a (dyn Fn(u64) + Send + Sync),
    unpacking: UnpackProcess,
    /// Reason why the process that unpacks the layer has exited.
    damage: Option<ContentError>,
    digester: Digester,
    received: u64,
    /// Failed attempts since the last progress.
    failures: u32,
}

impl<'a> Download<'a> {
    /// `dir` does not exist yet. `count` gets the number of bytes in each piece.
    pub(super) fn start(
        store: &'a Store,
        repository: &'a Repository,
        layer: &'a Descriptor,
        dir: PathBuf,
        count: &'a (dyn Fn(u64) + Send + Sync),
    ) -> Result<Self, ContentError> {
        let unpacking = UnpackProcess::start(store, dir, Stdio::piped(), None);
        Ok(Self {
            store,
            repository,
            layer,
            count,
            unpacking: unpacking.map_err(|error| store.failure(error))?,
            damage: None,
            digester: Digester::new(),
            received: 0,
            failures: 0,
        })
    }

    /// Reads the layer to its end, in several attempts if necessary.
    pub(super) async fn finish(mut self, diff_id: &str) -> Result<UnpackedLayer, PullError> {
        while self.received < self.layer.size {
            let before = self.received;
            let Err(error) = self.read_on().await else {
                break;
            };
            if self.received - before >= PROGRESS_MIN {
                self.failures = 0;
            }
            self.failures += 1;
            if self.failures >= ATTEMPTS_MAX || !self.may_pass(&error) {
                return Err(error);
            }
            let layer = &self.layer.digest;
            let at = self.received;
            tracing::debug!(layer, at, %error, "reading a layer again");
            sleep(self.store.shared.retry_policy.delay * 2_u32.pow(self.failures - 1)).await;
        }
        // A damaged layer with the wrong digest is the fault of the registry.
        compare(&self.layer.digest, &self.digester.finish(), "layer")?;
        if let Some(damage) = self.damage {
            return Err(damage.into());
        }
        let unpacked = self.unpacking.finish(self.store).await?;
        compare(diff_id, &unpacked.diff_id, "unpacked layer")?;
        Ok(unpacked)
    }

    /// Reads from the first missing byte to the end.
    async fn read_on(&mut self) -> Result<(), PullError> {
        if self.failures > 0 {
            // The token may have expired.
            self.repository.forget_tokens();
        }
        let digest = &self.layer.digest;
        let mut pieces = self.repository.blob(digest, self.received).await?;
        while let Some(piece) = pieces.next().await {
            self.take(piece?).await?;
        }
        if self.received < self.layer.size {
            let here = self.received;
            let size = self.layer.size;
            let wrong = format!("it sent {here} of {size} bytes of a layer");
            return Err(RegistryError::Unreachable(wrong).into());
        }
        Ok(())
    }

    async fn take(&mut self, piece: Piece) -> Result<(), PullError> {
        let length = piece.len() as u64;
        self.received += length;
        if self.received > self.layer.size {
            let wrong = "a layer is larger than its manifest says";
            return Err(ContentError::Damaged(wrong.to_owned()).into());
        }
        self.digester.update(&piece);
        (self.count)(length);
        if self.damage.is_none() && self.unpacking.write(&piece).await.is_err() {
            self.damage = Some(match self.unpacking.finish(self.store).await {
                Err(damage @ ContentError::Damaged(_)) => damage,
                Err(error) => return Err(error.into()),
                Ok(_) => ContentError::Damaged("a layer has trailing data".to_owned()),
            });
        }
        Ok(())
    }
    /// Returns whether another attempt may help.
    fn may_pass(&self, error: &PullError) -> bool {
        match error {
            PullError::Registry(error) => match error {
                RegistryError::Unreachable(_) | RegistryError::Unknown(_) => true,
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
