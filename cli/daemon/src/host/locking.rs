//! Managers whose keys are locked on their disks, as the cluster wants it.
//!
//! A manager that finds its keys locked at the start waits for the unlock key. Its containers keep
//! running, and this host serves only requests about itself until then.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, bail};
use muster_proto::unlock_key::UnlockKey;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Host;
use crate::identity::record::{Lock, Record};

/// Response of a locked manager.
pub(crate) const LOCKED: &str = "this manager is locked; run `muster unlock` here and type the unlock key, which a \
                                 manager that runs shows with `muster unlock-key`";
/// Delay before the keys on the disk are written again after a failure.
const RETRY: Duration = Duration::from_secs(5);

impl Host {
    /// Waits for the unlock key.
    pub(super) fn stay_locked(&self) {
        tracing::warn!("{LOCKED}");
        self.locked.store(true, Ordering::Relaxed);
        self.proxy.reject(LOCKED, None);
    }

    /// Notes that this host has no locked manager any more.
    pub(super) fn clear_lock(&self) {
        self.locked.store(false, Ordering::Relaxed);
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.locked.load(Ordering::Relaxed)
    }

    /// Starts the locked manager. Changes nothing if the key is wrong.
    pub(crate) async fn unlock(&self, key: UnlockKey) -> anyhow::Result<Record> {
        let mut slot = self.member.lock().await;
        let record = match slot.as_ref() {
            Some(_) => None,
            None => Record::read(&self.data_dir.member())?.filter(Record::is_locked),
        };
        let Some(record) = record.filter(|_| self.is_locked()) else {
            bail!("this host has no locked manager; see its state with `muster info`");
        };
        let started = self.resume_member(record.unlocked(key)?).await;
        let member = started.context(
            "the key is right, but the node could not start; fix the cause and repeat the command",
        )?;
        let record = member.record().clone();
        self.clear_lock();
        self.announce(Some(&member));
        *slot = Some(member);
        tracing::info!("this manager was unlocked");
        Ok(record)
    }

    /// Locks the keys on the disk with the cluster's present unlock key, or unlocks them.
    async fn adopt_lock(&self, manager: &muster_manager::Handle) -> anyhow::Result<()> {
        let lock = Lock::from(manager.unlock_key()?);
        let mut slot = self.member.lock().await;
        let Some(member) = slot.as_mut() else {
            return Ok(());
        };
        // The manager may have been replaced since.
        if member.record().raft_id != Some(manager.raft_id()) {
            return Ok(());
        }
        if member.set_lock(lock)? {
            self.announce(Some(member));
        }
        Ok(())
    }
}

/// Follows the cluster's unlock key until `shutdown`.
pub(crate) async fn follow(host: Arc<Host>, shutdown: CancellationToken) {
    let mut changes = host.changes();
    while !shutdown.is_cancelled() {
        changes.mark_unchanged();
        let manager = host.announced_manager();
        let adopted = async {
            let Some(manager) = manager else {
                return std::future::pending().await;
            };
            let mut applied = manager.replica().changes();
            let mut known = None;
            // The state may have it already.
            applied.mark_changed();
            while applied.changed().await.is_ok() {
                // A manager that has just started may not have the state yet.
                let cluster = manager.replica().read(|state| {
                    let cluster = state.cluster();
                    cluster.map(|cluster| cluster.unlock_key.clone())
                });
                if cluster.is_none() || cluster == known {
                    continue;
                }
                match host.adopt_lock(&manager).await {
                    Ok(()) => known = cluster,
                    Err(error) => {
                        tracing::error!(
                            "the keys on this manager's disk are not locked as the cluster wants it: {error:#}"
                        );
                        sleep(RETRY).await;
                        applied.mark_changed();
                    }
                }
            }
            // The manager has stopped.
            std::future::pending().await
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            _ = changes.changed() => {}
            () = adopted => {}
        }
    }
}
