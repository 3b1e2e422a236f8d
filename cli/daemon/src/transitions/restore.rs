//! `muster restore`: creates a cluster of this host alone from a backup.
//!
//! The host gets a new node id, whichever nodes the backup contains. If a restore fails before the
//! host is a member, nothing of it is kept.

use std::sync::Arc;

use anyhow::{Context, bail};
use muster_ca::{IdentityKeeper, NodeKey};
use muster_core::{cluster::recovery::Survivor, state::State};
use muster_manager::bootstrap;
use muster_proto::v1;
use muster_raft::{
    platform::network::HostNetwork,
    recovery::{
        self, RecoveredCluster,
        alive::{self, ProbeReport},
    },
    storage::backup::{self, Backup},
};
use muster_types::{id::NodeId, node::Role, time::Timestamp};
use tokio::net::TcpListener;

use crate::{
    identity::record::{Identity, Phase, Record, Store, hex},
    storage::data_dir::DataDir,
    transitions::force::Force,
    transport::{advertise, dial::TlsDialer},
};

/// Maximum size of a backup from the command line. The backup is held in memory.
pub(crate) const BACKUP_BYTES_MAX: usize = 1 << 30;

/// Reads a file that `muster backup` wrote.
pub(crate) async fn read(bytes: Vec<u8>) -> anyhow::Result<Backup> {
    let read = tokio::task::spawn_blocking(move || backup::read(&bytes)).await;
    Ok(read.context("reading the backup was interrupted; repeat the command")??)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoredTokens {
    Kept,
    Revoked,
}

/// Reads the cluster's state from a backup store.
pub(crate) async fn fetch(
    repository: v1::BackupRepository,
    backup_id: String,
) -> anyhow::Result<(Vec<u8>, Option<v1::StoredBackup>)> {
    let job = v1::VolumeJob {
        action: v1::volume_job::Action::Dump.into(),
        repository: Some(repository),
        backup_id,
        ..v1::VolumeJob::default()
    };
    let (mut status, bytes) = muster_agent::run_volume_job(&job, &[]).await;
    if status.state() != v1::volume_job_status::State::Done {
        bail!("nothing was restored: {}", status.error);
    }
    Ok((bytes, status.backups.pop()))
}

/// Creates the manager's store. Returns the record of the node that this host is about to become.
pub(crate) async fn prepare(
    data_dir: &DataDir,
    backup: Backup,
    advertise_addr: String,
    force: Force,
    listener: &TcpListener,
) -> anyhow::Result<(Record, RecoveredCluster)> {
    let Backup {
        state,
        cluster_key,
        made_at: _,
    } = backup;
    let node_id = NodeId::from_bits(rand::random());
    let node_key = NodeKey::generate()?;
    let now = crate::clock::now();
    let successor =
        bootstrap::take_over(&state, node_id, &node_key.public_der(), &cluster_key, now)?;
    let mut record = Record {
        phase: Phase::Creating,
        cluster_id: successor.cluster_id,
        node_id,
        advertise_addr: advertise_addr.clone(),
        role: Role::Manager,
        raft_id: None,
        store: Store::Own,
        managers: vec![advertise_addr.clone()],
        incarnation: 0,
        recovering: None,
        is_self_signed: false,
        address_source: None,
        families: crate::settings::IpFamilies::Both,
        engine: None,
        identity: Identity {
            roots: successor.roots_pem,
            certificate: successor.certificate_pem,
            key: node_key.key_pem(),
            cluster_key: Some(hex(&cluster_key.bytes())),
            lock: successor.unlock_key.into(),
        },
    };
    if force == Force::No {
        reject_beside_managers(&state, &record, now, listener).await?;
    }
    record.write(&data_dir.member())?;
    let survivor = Survivor {
        id: node_id,
        address: advertise_addr,
        certificate: Some(successor.certificate),
    };
    let recovered = recovery::found(data_dir.path(), state, &survivor, now).await?;
    record.raft_id = Some(recovered.raft_id);
    record.incarnation = recovered.incarnation;
    record.write(&data_dir.member())?;
    Ok((record, recovered))
}

/// Rejects the restore while managers of the cluster run. They know more than the backup, and the
/// restore would shut them out.
async fn reject_beside_managers(
    state: &State,
    record: &Record,
    now: Timestamp,
    listener: &TcpListener,
) -> anyhow::Result<()> {
    let keeper =
        IdentityKeeper::new(record.credentials()?).context("the new certificate cannot be used")?;
    let ProbeReport { running, unclear } = alive::managers(
        state,
        now,
        Arc::new(TlsDialer::new(keeper)),
        Arc::new(HostNetwork),
    )
    .await;
    if !running.is_empty() {
        bail!(
            "managers of this cluster still run and know more than the backup ({}); if they have \
             lost their quorum, run `muster recover` on one of them, else stop their daemons \
             first; --force shuts them out, and changes made since the backup are lost",
            running.join(", ")
        );
    }
    let mut undetermined = Vec::new();
    for (address, why) in unclear {
        // The address may be this host's own, where no manager responds yet.
        if advertise::check(&address, listener).await.is_err() {
            undetermined.push(format!("{address}: {why}"));
        }
    }
    if undetermined.is_empty() {
        return Ok(());
    }
    bail!(
        "cannot determine whether managers of this cluster still run ({}); stop the processes \
         that listen there, or repeat with --force if they are not managers of this cluster",
        undetermined.join(", ")
    )
}
