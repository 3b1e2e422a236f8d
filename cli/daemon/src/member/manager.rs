//! This node's own manager: opens its store, serves it at the port, and keeps its certificate
//! valid.

use std::{sync::Arc, time::Duration};

use muster_ca::{IdentityKeeper, NodeKey};
use muster_manager::{Manager, RunError, Start as Beginning};
use muster_raft::{consensus::grpc::Grpc, platform::Platform};
use muster_types::version::RaftId;
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneSyncService;

use super::environment::MemberEnvironment;
use crate::{
    clock::now,
    identity::record::{Record, Store},
    member::preflight::LocalHost,
    settings::HttpService,
    storage::data_dir::remove,
    transport::{dial::TlsDialer, proxy::ManagerProxy},
};

/// Maximum time that a manager may spend on reading its state from disk before it signs its own
/// certificate.
const HEAL_MAX: Duration = Duration::from_secs(10);

/// Opens this node's manager. Creates its store first if it has none. After an interruption, a
/// repeated call continues where the last one stopped.
pub(super) async fn open(
    environment: &MemberEnvironment,
    record: &mut Record,
    raft_id: RaftId,
    keeper: &IdentityKeeper,
    preflight: &Arc<LocalHost>,
    beginning: Beginning,
) -> anyhow::Result<Manager> {
    let dir = environment.data_dir.member();
    if record.store == Store::Former {
        remove(&environment.data_dir.manager())?;
        record.store = Store::Begun;
        record.write(&dir)?;
    }
    let beginning = match record.store {
        Store::Own => beginning,
        Store::Begun | Store::Former => Beginning::Member,
    };
    let config = muster_manager::Config {
        data_dir: environment.data_dir.path().to_owned(),
        cluster_id: record.cluster_id,
        node_id: record.node_id,
        raft_id: raft_id.0,
        advertise_addr: record.advertise_addr.clone(),
        cluster_key: record.cluster_key()?,
        preflight: Arc::clone(preflight) as _,
        election_timeout: environment.settings.election_timeout,
    };
    let transport = Arc::new(Grpc::new(Arc::new(TlsDialer::new(keeper.clone()))));
    let manager = Manager::open(config, Platform::of_host(transport), beginning).await?;
    if record.store != Store::Own {
        record.store = Store::Own;
        record.write(&dir)?;
    }
    Ok(manager)
}

/// Runs the manager until `shutdown`. A manager that the other managers have removed exits earlier.
/// Its node keeps running, because the manager does not decide about the node.
pub(super) async fn run_until_shutdown(
    manager: Manager,
    proxy: ManagerProxy,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    match manager.run(shutdown.clone()).await {
        Err(RunError::Dismissed(why)) => {
            tracing::warn!("this node's manager has exited: {why}");
            proxy.reject(&why.to_string(), why.reason());
            shutdown.cancelled().await;
            Ok(())
        }
        exited => Ok(exited?),
    }
}

/// Returns the services of the manager, which reach other nodes with the identity of `keeper`.
pub(super) fn services(manager: &muster_manager::Handle, keeper: &IdentityKeeper) -> HttpService {
    let routes = manager.services(Arc::new(TlsDialer::new(keeper.clone())));
    BoxCloneSyncService::new(routes.prepare())
}

/// Has the manager sign its own certificate if the present one is outside of its time or belongs to another
/// Raft id. Other nodes would otherwise not accept it as this manager.
pub(super) async fn heal(
    environment: &MemberEnvironment,
    record: Record,
    keeper: &IdentityKeeper,
    manager: &muster_manager::Handle,
) -> anyhow::Result<Record> {
    let identity = keeper.identity();
    let why = if identity.expires_at <= now() {
        "had expired"
    } else if keeper.credentials().is_premature(now()) {
        "was not valid yet"
    } else if identity.raft_id != record.raft_id {
        "was not issued for its present manager"
    } else {
        return Ok(record);
    };
    let public_key = NodeKey::from_pem(&record.identity.key)?.public_der();
    let changes = manager.replica().watch();
    let signed = async {
        loop {
            match manager.certify_self(&public_key) {
                Ok(grant) if grant.raft_id.map(RaftId) == record.raft_id => return grant,
                // The node was demoted and promoted in the meantime. The other managers have to
                // remove this manager first, and will notify it.
                Ok(_) => tracing::debug!("this manager is about to be replaced"),
                // The manager is still reading its state from disk.
                Err(why) => tracing::debug!(
                    "this manager cannot sign its certificate yet: {}",
                    why.message()
                ),
            }
            changes.changed().await;
        }
    };
    match tokio::time::timeout(HEAL_MAX, signed).await {
        Ok(grant) => {
            let healed = Record {
                is_self_signed: true,
                ..record.granted(grant)?
            };
            healed.write(&environment.data_dir.member())?;
            keeper.replace(healed.credentials()?)?;
            tracing::warn!(
                "this node's certificate {why}; the manager has signed a new one itself"
            );
            Ok(healed)
        }
        Err(_elapsed) => {
            tracing::error!(
                "this node's certificate {why}, and its manager cannot sign a new one; recover on another manager"
            );
            Ok(record)
        }
    }
}
