//! Clusters that begin on this host: a new one, or one that continues from a backup. A failure
//! leaves nothing behind.

use muster_ca::{ClusterKey, NodeKey, unlock};
use muster_manager::{Start as Beginning, bootstrap};
use muster_raft::{
    platform::random::HostRandom, recovery::RecoveredCluster, storage::backup::Backup,
};
use muster_types::{
    cluster::ClusterSpec,
    id::{ClusterId, NodeId},
    node::Role,
};
use tokio::net::TcpListener;

use super::{Force, Host};
use crate::{
    clock::now,
    engine,
    identity::record::{AddressSource, Identity, Lock, Phase, Record, Store, hex},
    member::Member,
    transitions::restore,
};

impl Host {
    /// Creates a cluster of this host alone. With `locks`, the keys of its managers are locked.
    pub(crate) async fn init(&self, advertise_addr: &str, locks: bool) -> anyhow::Result<Record> {
        let mut slot = self.member.lock().await;
        self.reject_members(slot.as_ref())?;
        let source = self.address_source(advertise_addr);
        let (advertise_addr, listener) = self.listen(advertise_addr).await?;
        match self.create(advertise_addr, source, locks, listener).await {
            Ok(member) => {
                let record = member.record().clone();
                self.announce(Some(&member));
                *slot = Some(member);
                Ok(record)
            }
            Err(error) => {
                self.erase().await?;
                Err(error)
            }
        }
    }

    async fn create(
        &self,
        advertise_addr: String,
        source: AddressSource,
        locks: bool,
        listener: TcpListener,
    ) -> anyhow::Result<Member> {
        let cluster_id = ClusterId::from_bits(rand::random());
        let node_id = NodeId::from_bits(rand::random());
        let node_key = NodeKey::generate()?;
        let cluster_key = ClusterKey::generate()?;
        let unlock_key = locks.then(unlock::generate).transpose()?;
        let spec = ClusterSpec::default();
        let public_key = node_key.public_der();
        let begun = bootstrap::begin(
            cluster_id,
            node_id,
            &public_key,
            (&cluster_key, unlock_key.as_ref()),
            spec,
            now(),
            &HostRandom,
        )?;
        let record = Record {
            phase: Phase::Creating,
            cluster_id,
            node_id,
            advertise_addr: advertise_addr.clone(),
            role: Role::Manager,
            raft_id: Some(bootstrap::FIRST_RAFT_ID),
            store: Store::Own,
            managers: vec![advertise_addr],
            incarnation: 1,
            recovering: None,
            is_self_signed: false,
            address_source: Some(source),
            families: crate::settings::IpFamilies::Both,
            engine: Some(engine::choose(&self.settings).await),
            identity: Identity {
                roots: begun.root_pem,
                certificate: begun.certificate_pem,
                key: node_key.key_pem(),
                cluster_key: Some(hex(&cluster_key.bytes())),
                lock: Lock::from(unlock_key),
            },
        };
        let dir = self.data_dir.member();
        record.write(&dir)?;
        let member = self
            .start(
                record.clone(),
                Beginning::Cluster(begun.bootstrap),
                listener,
            )
            .await?;
        self.settle(member, record).await
    }

    /// Checks whether a cluster could be restored here, as far as that is possible without the
    /// backup.
    pub(crate) async fn check_restore(&self, advertise_addr: &str) -> anyhow::Result<()> {
        let slot = self.member.lock().await;
        self.reject_members(slot.as_ref())?;
        self.listen(advertise_addr).await.map(|_| ())
    }

    /// Creates a cluster of this host alone that continues from a backup.
    pub(crate) async fn restore(
        &self,
        advertise_addr: &str,
        force: Force,
        tokens: restore::RestoredTokens,
        backup: Vec<u8>,
    ) -> anyhow::Result<(Record, RecoveredCluster)> {
        let mut slot = self.member.lock().await;
        self.reject_members(slot.as_ref())?;
        let (advertise_addr, listener) = self.listen(advertise_addr).await?;
        let mut backup = restore::read(backup).await?;
        if tokens == restore::RestoredTokens::Revoked {
            muster_core::cluster::recovery::revoke_tokens(&mut backup.state);
        }
        match self
            .go_on_from(backup, advertise_addr, force, listener)
            .await
        {
            Ok((member, recovered)) => {
                let record = member.record().clone();
                self.announce(Some(&member));
                *slot = Some(member);
                Ok((record, recovered))
            }
            Err(error) => {
                self.erase().await?;
                Err(error)
            }
        }
    }

    async fn go_on_from(
        &self,
        backup: Backup,
        advertise_addr: String,
        force: Force,
        listener: TcpListener,
    ) -> anyhow::Result<(Member, RecoveredCluster)> {
        let (record, recovered) =
            restore::prepare(&self.data_dir, backup, advertise_addr, force, &listener).await?;
        let record = Record {
            engine: Some(engine::choose(&self.settings).await),
            ..record
        };
        let member = self
            .start(record.clone(), Beginning::Again, listener)
            .await?;
        Ok((self.settle(member, record).await?, recovered))
    }

    /// Records that the member is complete.
    async fn settle(&self, mut member: Member, record: Record) -> anyhow::Result<Member> {
        match member
            .take_on(Record {
                phase: Phase::Member,
                ..record
            })
            .await
        {
            Ok(()) => Ok(member),
            Err(error) => {
                member.stop().await;
                self.proxy.close();
                Err(error)
            }
        }
    }
}
