//! `muster recover`: after the quorum is lost, turns one manager into a cluster of its own with the
//! state that it has.
//!
//! The agent and its containers are not affected. The new store is created beside the present one.
//! The node's new identity is recorded before the new store replaces the old one so that the next
//! daemon can finish the recovery.

use anyhow::{Context, anyhow};
use muster_core::{cluster::recovery::Survivor, rejection::Rejection};
use muster_raft::recovery::{self, RecoveredCluster, RecoveryError};

use crate::{
    identity::record::{Record, RecoveryIdentity},
    storage::data_dir::DataDir,
};

/// Creates the new store. The manager must have stopped.
pub(crate) async fn prepare(
    data_dir: &DataDir,
    record: &Record,
    address: String,
) -> anyhow::Result<(Record, RecoveredCluster)> {
    let survivor = Survivor {
        id: record.node_id,
        address: address.clone(),
        certificate: None,
    };
    recovery::discard(data_dir.path())?;
    let recovered = recovery::prepare(data_dir.path(), &survivor, crate::clock::now())
        .await
        .map_err(unprepared)?;
    let RecoveredCluster {
        raft_id,
        incarnation,
        ..
    } = recovered;
    let begun = RecoveryIdentity {
        raft_id,
        incarnation,
        advertise_addr: address,
    };
    let record = Record {
        recovering: Some(begun),
        ..record.clone()
    };
    record.write(&data_dir.member())?;
    Ok((record, recovered))
}

/// A new manager has no state if it lost the other managers before it received any.
fn unprepared(why: RecoveryError) -> anyhow::Error {
    match why {
        RecoveryError::State(Rejection::NoCluster) => anyhow!(
            "this manager has not received the cluster's state from the others yet, so it has nothing to recover from; \
             run the command on a manager that has it, or restore a backup with `muster restore FILE` on a host in no \
             cluster"
        ),
        why => why.into(),
    }
}

/// Puts the new store in its place. Continues where an interrupted call stopped.
pub(crate) fn finish(data_dir: &DataDir, record: Record) -> anyhow::Result<Record> {
    let Some(RecoveryIdentity {
        raft_id,
        incarnation,
        advertise_addr,
    }) = record.recovering.clone()
    else {
        // A new store that is not in the record is left over from an incomplete preparation.
        recovery::discard(data_dir.path())?;
        return Ok(record);
    };
    recovery::put_in_place(data_dir.path())
        .context("the recovery is not complete; start the daemon again")?;
    let record = Record {
        raft_id: Some(raft_id),
        incarnation,
        managers: vec![advertise_addr.clone()],
        address_source: record
            .address_source
            .filter(|_| record.advertise_addr == advertise_addr),
        advertise_addr,
        recovering: None,
        ..record
    };
    record.write(&data_dir.member())?;
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_without_state_is_not_advised_to_create_a_cluster() {
        let said = unprepared(RecoveryError::State(Rejection::NoCluster)).to_string();
        assert!(
            said.contains("run the command on a manager that has it")
                && !said.contains("muster init"),
            "{said}"
        );
    }
}
